"""What a field takes of a page: by a selector, or of what the page has without one; then a part of that.

A field is CSS or XPath (``swarm.extract.selectors``), a word with a colon, or both, in the order in which they are to
be done::

    .price::text regex:[0-9.]+              a part of what the selector finds
    .price number:                          the number in it, as a number
    .description text:                      all its text, also what is in other elements of it
    json:items[0].name                      of an answer that is JSON, by JMESPath
    #__NEXT_DATA__::text json:props.title   of JSON that stands in a page
    jsonld:Product[0].name                  of what the page says of itself for search engines
    links:, markdown:                       all its links, its main text

No selector of today's HTML holds such a word. ``swarm.extract.page_data`` has what the words stand for.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import importlib.util
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import attrs
import orjson

from swarm.errors import ConfigurationError, MalformedInput
from swarm.extras import install_hint

if TYPE_CHECKING:
    from swarm.extract.selectors import Selector

__all__ = [
    "FIELDS",
    "JSON",
    "JSONLD",
    "LINKS",
    "MARKDOWN",
    "VALUES",
    "Field",
    "check_here",
    "data_of",
    "has_markdown",
    "labels_of",
    "read_field",
    "selector_of",
    "wants_markdown",
]

JSON: Final = "json"
JSONLD: Final = "jsonld"
LINKS: Final = "links"
MARKDOWN: Final = "markdown"
REGEX: Final = "regex"
TEXT: Final = "text"
NUMBER: Final = "number"
#: The label of workers that know more than selectors, and of those that know ``text:`` and ``number:``, too.
FIELDS: Final = "fields"
VALUES: Final = "values"
#: The label of workers that accept extended selector syntax (``Selector.is_extended``).
SELECTORS: Final = "selectors"
#: What a page has without a selector.
_SOURCE: Final = re.compile(rf"\s*({JSON}|{JSONLD}|{LINKS}|{MARKDOWN}):")
#: What is done with what was found; a word in quotes is a part of the selector. The later two words take nothing but a
#: decimal mark, so that they may stand in a regular expression.
_STEP: Final = re.compile(
    rf""""[^"]*"|'[^']*'|\s(?:({JSON}|{REGEX}):|({TEXT}|{NUMBER}):"""
    rf"""(?=[.,]?\s*$|[.,]?\s+(?:{JSON}|{REGEX}|{TEXT}|{NUMBER}):))"""
)

Step = Callable[[Any], Any]


class _Input(enum.Enum):
    """The kind of string that a step receives."""

    #: Decoded text, in which ``<`` and ``&`` are ordinary characters.
    TEXT = enum.auto()
    #: An element, or a string that may hold HTML.
    MARKUP = enum.auto()
    #: A value written for machines, which may also hold HTML.
    DATA = enum.auto()


@attrs.frozen(kw_only=True)
class Field:
    """A field that was read.

    Args:
        selector: what finds it; None where ``source`` has it.
        source: which of a page's data it is taken of; "" where a selector finds it.
        steps: each makes something of what the one before gave; none is asked to make something of None.
        gives_json: whether what comes out may have parts.
    """

    selector: Selector | None = None
    source: str = ""
    steps: tuple[Step, ...] = ()
    gives_json: bool = False

    def part_of(self, value: Any) -> Any:
        """What the steps make of what was found."""
        for step in self.steps:
            if value is None:
                return None
            value = step(value)
        return value


@functools.lru_cache(maxsize=1_000)
def read_field(name: str, text: str, *, in_row: bool = False, in_xml: bool = False) -> Field:
    """Parse a field, for an XML document if ``in_xml`` is set. See ``read_selector`` for the other arguments.

    Raises:
        MalformedInput: it can't be read; the message names it.
    """
    from swarm.extract.selectors import MAX_SELECTOR_CHARACTERS, read_selector, unreadable

    if len(text) > MAX_SELECTOR_CHARACTERS:
        raise MalformedInput(f"selector {name!r} has more than {MAX_SELECTOR_CHARACTERS} characters")
    found = _SOURCE.match(text)
    source = found[1] if found else ""
    (_, first), *rest = _split(text[found.end() :] if found else text)
    selector = None if source else read_selector(name, first, in_row=in_row)
    try:
        steps = list(_build_steps(rest, _classify_input(selector, source, in_xml=in_xml)))
        if source and first:
            if source == MARKDOWN:
                raise ValueError("it is a text, and regex: takes a part of it")
            steps.insert(0, _search_of(first))
    except (ValueError, re.error, OverflowError, RecursionError) as exc:  # jmespath's errors are ValueErrors
        raise unreadable(name, text, exc) from exc
    last = rest[-1][0] if rest else source
    return Field(
        selector=selector,
        source=f"{source}_by_type" if source == JSONLD and first else source,
        steps=tuple(steps),
        gives_json=last in (JSON, JSONLD, LINKS),
    )


def data_of(text: str) -> str:
    """Which of a page's data a field is taken of, by its word; "" where a selector finds it."""
    found = _SOURCE.match(text)
    return found[1] if found else ""


def selector_of(text: str) -> str:
    """A field without what is then taken of it."""
    return text if _SOURCE.match(text) else _split(text)[0][1]


def wants_markdown(fields: Iterable[str]) -> bool:
    """Whether they need what is an extra."""
    return any(data_of(text) == MARKDOWN for text in fields)


def labels_of(spec: Mapping[str, Any]) -> tuple[str, ...]:
    """The labels that a worker must carry for a task, by its ``spec``: older ones know selectors alone."""
    fields = [spec.get("each") or "", *spec.get("extract", {}).values()]
    is_plain = all(selector_of(text) == text and not data_of(text) for text in fields)
    words = {word for text in fields for word, _ in _split(text)}
    needed = {
        FIELDS: not is_plain or bool(spec.get("schema")),
        MARKDOWN: wants_markdown(fields),
        VALUES: not words.isdisjoint((TEXT, NUMBER)),
        SELECTORS: any(_has_extended_selector(text) for text in fields if text),
    }
    return tuple(label for label, is_needed in needed.items() if is_needed)


def _has_extended_selector(text: str) -> bool:
    with contextlib.suppress(MalformedInput):  # any worker can report an invalid field
        selector = read_field("field", text).selector
        return selector is not None and selector.is_extended
    return False


def has_markdown() -> bool:
    """Whether pages can be made Markdown here."""
    return all(importlib.util.find_spec(name) for name in ("trafilatura", "html_to_markdown"))


def check_here(fields: Iterable[str]) -> None:
    """Refuse fields that can't be taken on this machine.

    Raises:
        ConfigurationError: the extra for them isn't installed.
    """
    if wants_markdown(fields) and not has_markdown():
        raise ConfigurationError("Markdown takes an extra", hint=install_hint("html-to-markdown<4", "trafilatura"))


def _split(text: str) -> list[tuple[str, str]]:
    """What comes first, and each step's word with what it is told."""
    parts, word, begin = [], "", 0
    for found in _STEP.finditer(text):
        if found[1] or found[2]:
            parts.append((word, text[begin : found.start()].strip()))
            word, begin = found[1] or found[2], found.end()
    return [*parts, (word, text[begin:].strip())]


def _part_of_text(pattern: str) -> Step:
    """What the first group that matched holds, else all that matches."""
    compiled = re.compile(pattern)

    def search(value: Any) -> str | None:
        found = compiled.search(value if isinstance(value, str) else orjson.dumps(value).decode())
        if found is None:
            return None
        return next((group for group in found.groups() if group is not None), found[0])

    return search


def _part_of_json(path: str) -> Step:
    from swarm.extract.page_data import read_json

    search = _search_of(path) if path else None

    def read(value: Any) -> Any:
        data = read_json(value) if isinstance(value, str) else value
        return data if search is None or data is None else search(data)

    return read


def _search_of(path: str) -> Step:
    import jmespath
    from jmespath.functions import Functions

    compiled = jmespath.compile(path)
    for name in _functions_in(compiled.parsed):
        if name not in Functions.FUNCTION_TABLE:
            raise ValueError(f"there is no function {name}()")

    def search(data: Any) -> Any:
        try:
            return compiled.search(data)
        except (ValueError, TypeError, ArithmeticError):  # what a function can't take, such as the length of null
            return None

    return search


def _functions_in(part: Mapping[str, Any]) -> Iterator[str]:
    """The functions that a part of an expression calls."""
    if part["type"] == "function_expression":
        yield part["value"]
    for child in part["children"]:
        if isinstance(child, dict):
            yield from _functions_in(child)


def _classify_input(selector: Selector | None, source: str, *, in_xml: bool) -> _Input:
    if selector is None:
        return _Input.DATA if source in (JSON, JSONLD) else _Input.TEXT
    if selector.attribute == "content":
        return _Input.DATA
    # The text of feed elements and scripts is often HTML source.
    return _Input.TEXT if selector.gives_text and not in_xml and not selector.names("script") else _Input.MARKUP


def _build_steps(steps: Iterable[tuple[str, str]], kind: _Input) -> Iterator[Step]:
    """Yield a function per step, tracking the kind of string that each passes to the next."""
    for word, argument in steps:
        if word == JSON:
            yield _part_of_json(argument)
            kind = _Input.DATA
        elif word == REGEX:
            yield _part_of_text(argument)
            kind = _Input.MARKUP if kind is _Input.DATA else kind  # a number cut out of prose is not a bare number
        elif word == TEXT:
            yield _build_text_step(argument, kind)
            kind = _Input.TEXT if kind is _Input.MARKUP else kind
        else:
            yield _build_number_step(argument, kind)


def _build_text_step(argument: str, kind: _Input) -> Step:
    from swarm.extract.values import text_in

    if argument:
        raise ValueError(f"{TEXT}: takes no argument")
    if kind is _Input.TEXT:
        return lambda value: " ".join(value.split()) if isinstance(value, str) else value
    return lambda value: text_in(value) if isinstance(value, str) else value


def _build_number_step(decimal_mark: str, kind: _Input) -> Step:
    from swarm.extract.values import number_in, number_in_data, number_in_html

    read = {_Input.TEXT: number_in, _Input.MARKUP: number_in_html, _Input.DATA: number_in_data}[kind]
    return lambda value: read(value, decimal_mark) if isinstance(value, str) else value
