"""The extra keyword arguments of ``swarm.crawl``: fields, and options that were passed as if they were fields."""

from __future__ import annotations

import re
import warnings
from collections.abc import Collection, Mapping
from typing import Any, Final

from swarm.apps.crawler.jobs.options import find_option
from swarm.client.jobs.option_types import Kind, Option, Part
from swarm.errors import MalformedInput

#: Options that are rejected even with a valid selector. Extending this list would break existing calls.
_RESERVED: Final = ("scope", "include", "exclude", "depth", "max_pages", "since", "follow_nofollow")
#: Options whose names are more likely to be those of fields.
_FIELD_NAMES: Final = ("name", "label", "body", "header", "table")
#: A pseudo-element, an XPath step or a filter that selects a value. Options select elements.
_VALUE_SELECTOR: Final = re.compile(r"::|/@|text\(\)|(?:^|\s)[a-z]+:")
#: A value that may be a misspelled choice.
_WORD: Final = re.compile(r"[\w-]+")


def split_keywords(keywords: Mapping[str, Any], parameters: Collection[str]) -> tuple[dict[str, str], dict[str, str]]:
    """Return the fields and the options among keyword arguments. ``parameters`` are the function's named ones.

    A value that is one of an option's choices, as in ``auto="product"``, sets that option.

    Raises:
        MalformedInput: A keyword is neither. The message has the right spelling.
    """
    fields, options = {}, {}
    for name, value in keywords.items():
        option = find_option(name)
        option = option if option is not None and "crawl" in option.commands else None
        is_page_field = value is True and (option is None or option.part is Part.FIELD)
        if name in _RESERVED or not (isinstance(value, str) or value is False or is_page_field):
            raise MalformedInput(f"{name}= is not a field selector; use {_suggest(name, option, value, parameters)}")
        if value is False:
            continue
        if value is True:
            fields[name] = f"{name}:"
        elif option and option.part is not Part.COMMAND and value in option.list_choices():
            options[option.name] = value
        else:
            fields[name] = value
            if (
                option
                and option.kind is not Kind.FLAG
                and name not in _FIELD_NAMES
                and not _VALUE_SELECTOR.search(value)
                and (not option.choices or _WORD.fullmatch(value))
            ):
                warnings.warn(
                    f"{name}={value!r} is read as a field; for the option, use {_spell(option, value, parameters)}, "
                    f"and for a field without this warning, extract={{{name!r}: {value!r}}}",
                    stacklevel=3,
                )
    return fields, options


def _suggest(name: str, option: Option | None, value: Any, parameters: Collection[str]) -> str:
    """Return the argument to use in place of one that is not a field."""
    if option is not None:
        return _spell(option, value, parameters)
    if isinstance(value, Mapping):
        return "options= for a dictionary of options, or extract= for one of fields"
    return f"options={{{name!r}: {value!r}}} for an option"


def _spell(option: Option, value: Any, parameters: Collection[str]) -> str:
    """Return the argument that sets an option."""
    if name := next((name for name in (option.name, f"{option.name}_s") if name in parameters), None):
        return f"{name}={value!r}"
    if option.part is Part.COMMAND and option.name != "strict":
        return f"swarm crawl {option.flag}, or swarm.outputs.save"
    if option.part is Part.REQUEST:
        return f"request={{{option.name!r}: …}}"  # the value may be a secret
    return f"options={{{option.name!r}: {value!r}}}"
