"""A job's URLs and validated options."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, Generic, TypeVar, cast

import orjson

from swarm.apps.crawler.extract.parse import check_selectors
from swarm.apps.crawler.jobs.options import OPTIONS, find_option, options_of
from swarm.client.jobs.job_options import JobOptions
from swarm.client.jobs.option_types import Kind, Option, Part
from swarm.client.jobs.validation import (
    Interface,
    InvalidOption,
    attribute_errors,
    is_set,
    parse_option,
    spell_option,
)
from swarm.errors import ConfigurationError, MalformedInput
from swarm.system.text import shell
from swarm.wire import OnDrop

#: The pseudo-element at the end of a CSS selector.
_PSEUDO_ELEMENT: Final = re.compile(r"::(?:text|attr\([^()]*\))(?=\s*(?:,|$))")
_UNSET: Final[Mapping[Kind, Any]] = {Kind.FLAG: False, Kind.SWITCH: False, Kind.LIST: ()}
_T = TypeVar("_T")


class _Value(Generic[_T]):
    """A typed attribute for the option of the same name."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, job: JobDefinition, owner: type) -> _T:
        return cast("_T", job[self._name])


class JobDefinition:
    """A job's URLs and options.

    An attribute such as ``job.extract`` is an option's parsed value, or its default. ``job[name]`` is the same value
    without a type, for loops over the option tables.

    Args:
        command: ``crawl``, ``submit`` or ``try``.
        urls: The URLs as given. Except in a crawl, they may be the names of URL lists.
        values: The options by key or name. None means that an option is not set.
        interface: The origin of the values.

    Attributes:
        values: The options that are set, by name, before they are parsed.
        options: The options that every job has.
        spec: The spec of the job's tasks.

    Raises:
        InvalidOption: An option is unknown or invalid.
    """

    extract = _Value[dict[str, str]]()
    each = _Value[str | None]()
    auto = _Value[str | None]()
    example = _Value[dict[str, str]]()
    require = _Value[tuple[str, ...]]()
    schema = _Value[dict[str, Any] | None]()
    extract_from = _Value[tuple[str, ...]]()
    purpose = _Value[str | None]()
    next = _Value[str | None]()
    next_param = _Value[dict[str, str]]()
    detail = _Value[str | None]()
    detail_extract = _Value[dict[str, str]]()
    download = _Value[tuple[str, ...]]()
    unique = _Value[tuple[str, ...]]()
    render = _Value[str | None]()
    screenshot = _Value[bool]()
    url_column = _Value[str | None]()
    columns = _Value[str | None]()
    sheet = _Value[str | None]()
    encoding = _Value[str | None]()
    output = _Value[str | None]()
    output_format = _Value[str | None]()
    table = _Value[str]()
    no_ids = _Value[bool]()
    include = _Value[tuple[str, ...]]()
    exclude = _Value[tuple[str, ...]]()
    max_time = _Value[float]()
    strict = _Value[bool]()
    on_drop = _Value[OnDrop | None]()
    detach = _Value[bool]()
    wait = _Value[bool]()
    kind = _Value[str | None]()
    timeout = _Value[float | None]()
    attempts = _Value[int | None]()
    priority = _Value[int]()
    tier = _Value[str]()
    region = _Value[str | None]()
    profile = _Value[str | None]()
    meta = _Value[dict[str, str]]()
    rate_per_s = _Value[float | None]()
    allow_private = _Value[bool]()
    allow_unresolved = _Value[bool]()

    def __init__(
        self, command: str, urls: Iterable[str], values: Mapping[str, Any], *, interface: Interface = "command line"
    ) -> None:
        self.command = command
        self.urls = tuple(urls)
        self._interface = interface
        self.values: dict[str, Any] = {}
        self._parsed: dict[str, Any] = {}
        for key, value in values.items():
            option = resolve_option(key, command)
            if is_set(option, value):
                self.values[option.name], self._parsed[option.name] = parse_option(option, value, interface)
        self.options = JobOptions.from_parsed(self._parsed, interface)
        self.spec = self._build_spec()

    def __getitem__(self, name: str) -> object:
        option = OPTIONS[name]
        if name in self._parsed:
            return self._parsed[name]
        if option.default is None:
            return {} if option.kind is Kind.PAIRS else _UNSET.get(option.kind)
        return option.parse(option.default) if option.parse else option.default

    @property
    def given_spec(self) -> dict[str, Any] | None:
        """The value of ``--spec``, without the keys that other options add."""
        return self._parsed.get("spec")

    def select(self, part: Part) -> dict[str, Any]:
        """Return the parsed values of the options of one part that are set."""
        return {name: self._parsed[name] for name in OPTIONS if name in self._parsed and OPTIONS[name].part is part}

    def spell(self, option: Option) -> str:
        """Return an option's name as the user wrote it."""
        return spell_option(option, self._interface)

    def _build_spec(self) -> dict[str, Any]:
        page_fields = [name for name, is_on in self.values.items() if OPTIONS[name].part is Part.FIELD and is_on]
        with attribute_errors(OPTIONS["extract"], self._interface):
            if repeated := [name for name in page_fields if name in self.extract]:
                raise ConfigurationError(f"{self.spell(OPTIONS['extract'])}: {repeated[0]} is given twice")
        if page_fields:
            self._parsed["extract"] = self.extract | {name: f"{name}:" for name in page_fields}
        if self.auto:
            self._expand_auto(self.auto)
        for name, value in self._parsed.items():
            required = OPTIONS[name].requires
            if value and required and not self[required] and not (required == "extract" and self.example):
                other = OPTIONS[required]
                hint = other.example and f"example: {self.spell(other)} {shell.quote(other.example)}"
                raise InvalidOption(name, f"{self.spell(OPTIONS[name])} requires {self.spell(other)}", hint=hint)
        if self.extract:
            self._check_fields(self.extract, self.each)
        values = {name: value for name, value in self.select(Part.SPEC).items() if value}
        return (self.given_spec or {}) | {
            name: list(one) if type(one) is tuple else one for name, one in values.items()
        }

    def _expand_auto(self, page_type: str) -> None:
        from swarm.apps.crawler.jobs.auto import expand_auto

        auto = f"{self.spell(OPTIONS['auto'])} {page_type}"
        for name in ("example", "each") if page_type != "table" else ("example",):
            if self[name]:
                raise InvalidOption(name, f"{self.spell(OPTIONS[name])} cannot be used with {auto}")
        used = [name for name in (*self.require, *self.unique, *self.download) if name not in self.detail_extract]
        self._parsed |= expand_auto(page_type, self.extract, self.each, used)

    def _check_fields(self, fields: Mapping[str, str], each: str | None) -> None:
        """Reject invalid fields early, because they would fail every task of the job."""
        extract, row, require = (self.spell(OPTIONS[name]) for name in ("extract", "each", "require"))
        # swarm.crawl() has always accepted names such as _id.
        reserved = [name for name, text in fields.items() if name.startswith("_") and text != f"auto:{name}"]
        if reserved and self._interface != "python":
            raise InvalidOption(
                "extract",
                f"{extract} {reserved[0]}: names that start with _ are reserved for columns such as _url and _reason",
                hint=f"example: {extract} {reserved[0].lstrip('_') or 'title'}={fields[reserved[0]]}",
            )
        if each and (pseudo := _PSEUDO_ELEMENT.search(each)):
            raise InvalidOption(
                "each",
                f"{row} {each}: the selector must match elements, not {pseudo.group()}",
                hint=f"to get each element's text, use: --each {_PSEUDO_ELEMENT.sub('', each).strip() or '*'!r} -e "
                "text='normalize-space(.)'",
            )
        try:
            check_selectors(fields, each=each or None)
        except MalformedInput as exc:
            hint = (
                "use CSS such as title=h1::text, or XPath that starts with // or ./; filters follow the selector, "
                "as in 'title=h1 text:'"
            )
            raise InvalidOption("extract", f"{extract}: {exc}", hint=hint) from exc
        if unknown := [name for name in self.require if name not in fields and name not in self.example]:
            message = f"{require} {unknown[0]} is not an extracted field"
            raise InvalidOption("require", message, hint=f"available fields: {', '.join(fields)}")


def resolve_option(key: str, command: str, *, other_keys: Iterable[str] = ()) -> Option:
    """Return a command's option by its key or name.

    Raises:
        InvalidOption: There is none. The message suggests the most similar option or member of ``other_keys``.
    """
    from swarm.system.process.settings import nearest

    option = find_option(key)
    if option is not None and command in option.commands:
        return option
    if option is not None:
        raise InvalidOption(key, f"{key} applies to {option.commands[0]}, not to {command}")
    similar = nearest(key.lower(), [*(option.key for option in options_of(command)), *other_keys])
    raise InvalidOption(
        key,
        f"unknown option {key}" + (f"; did you mean {similar}?" if similar else ""),
        hint=None if similar else f"list the options with: swarm {command} --help",
    )


def format_arguments(values: Mapping[str, Any]) -> Iterator[str]:
    """Yield the command-line arguments for options by name, including any secrets."""
    for name, value in values.items():
        option = OPTIONS[name]
        flag = option.short or option.flag
        if option.kind in (Kind.FLAG, Kind.SWITCH) and value:
            yield flag
        elif option.kind is not Kind.FLAG:
            yield from (word for text in format_value(option, value) for word in (flag, text))


def format_value(option: Option, value: Any) -> Iterable[str]:
    """Return the command-line value of each repetition of an option's flag."""
    match option.kind:
        case Kind.LIST:
            return tuple(value)
        case Kind.PAIRS:
            return [f"{name}={text}" for name, text in value.items()]
        case Kind.SWITCH:
            return ["on" if value else "off"]
        case Kind.OBJECT if not isinstance(value, str):
            return [orjson.dumps(value).decode()]
    return [str(value)]
