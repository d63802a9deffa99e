"""Field expressions: a selector or a data source, followed by optional filters.

Selectors are CSS or XPath (``apps.crawler.extract.selectors``). Sources (``apps.crawler.extract.page_data``) and
filters are keywords that end in a colon, and do not collide with any HTML selector. Filters apply from left to right::

    .price::text regex:[0-9.]+              part of the matched text
    .price number:                          the number in the element
    .description text:                      the element's text, including that of its descendants
    main markdown:                          the whole element as Markdown
    a.tag::text all:                        a list of all matches; the other filters apply to each
    json:items[0].name                      a JMESPath query on a JSON response
    #__NEXT_DATA__::text json:props.title   a query on JSON embedded in the page
    json:html css:h2::text                  a selector on HTML embedded in JSON
    jsonld:Product[0].name                  a query on the page's JSON-LD
    links:, markdown:                       all links, or the main content
    auto:Price number:                      a column of a row that ``--each auto:TYPE`` found
"""

from __future__ import annotations

import enum
import functools
import importlib.util
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import attrs
import orjson

from swarm.errors import ConfigurationError, MalformedInput
from swarm.system.process.extras import install_hint

if TYPE_CHECKING:
    from swarm.apps.crawler.extract.page_data import PageData
    from swarm.apps.crawler.extract.selectors import Selector

AUTO: Final = "auto"
JSON: Final = "json"
JSONLD: Final = "jsonld"
LINKS: Final = "links"
#: A source and a filter, and the label of the workers that have the ``markdown`` extra.
MARKDOWN: Final = "markdown"
REGEX: Final = "regex"
TEXT: Final = "text"
NUMBER: Final = "number"
ALL: Final = "all"
_HEADERS: Final = re.compile(r"\s*headers:")
#: ``css:`` outside quotes and JMESPath's braces.
_CSS: Final = re.compile(r""""[^"]*"|'[^']*'|\{[^{}]*\}|(\scss:)""")
#: A data source, which replaces the selector.
_SOURCE: Final = re.compile(rf"\s*({JSON}|{JSONLD}|{LINKS}|{MARKDOWN}|{AUTO}):")
#: A filter keyword outside quotes. ``text:``, ``number:``, ``all:`` and ``markdown:`` count only if their argument is
#: empty or a decimal mark, so that the same words can appear in a regular expression.
_STEP: Final = re.compile(
    rf""""[^"]*"|'[^']*'|\s(?:({JSON}|{REGEX}):|({TEXT}|{NUMBER}|{ALL}|{MARKDOWN}):"""
    rf"""(?=[.,]?\s*$|[.,]?\s+(?:{JSON}|{REGEX}|{TEXT}|{NUMBER}|{ALL}|{MARKDOWN}):))"""
)

Step = Callable[[Any], Any]


@attrs.frozen
class _PageStep:
    """A step that consults the value's page, or reports to it what could not be read."""

    apply: Callable[[Any, PageData | None], Any]
    #: In a list, an item for which the step returns None keeps its position.
    keeps_nulls: bool = False

    def __call__(self, value: Any) -> Any:
        return self.apply(value, None)


def _apply_step(step: Step, value: Any, page: PageData | None) -> Any:
    return step.apply(value, page) if isinstance(step, _PageStep) else step(value)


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
    """A parsed field expression.

    Args:
        selector: The selector, or None if the field has a source.
        source: The name of a ``PageData`` property, ``auto``, or "" if the field has a selector.
        argument: The text after ``auto:``.
        steps: The filters, in order. They are never called with None.
        gives_json: True if the last source or filter returns JSON, which may be a list or an object.
        is_list: True if the field has the ``all:`` filter.
        markup: The part before ``css:``, which gives the HTML that ``selector`` searches.
        element_steps: For an ``auto`` field that starts with ``number:``, the filters for its column's element.
        is_markdown: True if the selector's matches are converted to Markdown before ``steps`` are applied.
    """

    selector: Selector | None = None
    source: str = ""
    argument: str = ""
    steps: tuple[Step, ...] = ()
    gives_json: bool = False
    is_list: bool = False
    markup: Field | None = None
    element_steps: tuple[Step, ...] = ()
    is_markdown: bool = False

    def apply_steps(self, value: Any, page: PageData | None = None) -> Any:
        """Apply the filters to a value. For a list field with a selector, that is the list of its matches."""
        for step in self.steps:
            if value is None:
                return [] if self.is_list else None
            value = _apply_step(step, value, page)
        return value


@functools.lru_cache(maxsize=1_000)
def read_field(name: str, text: str, *, in_row: bool = False, in_xml: bool = False) -> Field:
    """Parse a field, for an XML document if ``in_xml`` is set. See ``read_selector`` for the other arguments.

    Raises:
        MalformedInput: The expression is invalid. The message names the field.
    """
    from swarm.apps.crawler.extract.selectors import MAX_SELECTOR_CHARACTERS, read_selector, selector_error

    if len(text) > MAX_SELECTOR_CHARACTERS:
        raise MalformedInput(f"selector {name!r} has more than {MAX_SELECTOR_CHARACTERS} characters")
    if _HEADERS.match(text):
        raise MalformedInput(f"selector {name!r}: headers:NAME can be used only to find the next page")
    if embedded := split_embedded(text):
        inner = read_field(name, embedded[1])
        if inner.selector is None or inner.markup is not None:
            raise MalformedInput(f"selector {name!r}: css: must be followed by one CSS or XPath selector")
        return attrs.evolve(inner, markup=read_field(name, embedded[0], in_row=in_row, in_xml=in_xml))
    match = _SOURCE.match(text)
    source = match[1] if match else ""
    (_, first), *rest = split_filters(text[match.end() :] if match else text)
    selector = None if source else read_selector(name, first, in_row=in_row)
    is_list = (ALL, "") in rest
    rest = [step for step in rest if step != (ALL, "")]
    kind = _classify_input(selector, source, in_xml=in_xml)
    try:
        is_markdown = _needs_conversion(rest, selector, kind)
        steps = list(_build_steps(rest, kind, is_list=is_list))
        if is_list:
            steps = [_PageStep(functools.partial(_apply_to_items, steps))]
        if source not in ("", AUTO) and first:
            if source == MARKDOWN:
                raise ValueError("markdown: takes no argument; use regex: to extract part of the text")
            steps.insert(0, _compile_jmespath(first))
    except (ValueError, re.error, OverflowError, RecursionError) as exc:  # jmespath's errors are ValueErrors
        raise selector_error(name, text, exc) from exc
    last = rest[-1][0] if rest else source
    reads_element = source == AUTO and not is_list and bool(rest) and rest[0][0] == NUMBER
    return Field(
        selector=selector,
        source=f"{source}_by_type" if source == JSONLD and first else source,
        argument=first if source == AUTO else "",
        steps=tuple(steps),
        gives_json=last in (JSON, JSONLD, LINKS),
        is_list=is_list,
        element_steps=tuple(_build_steps(rest, _Input.MARKUP, is_list=False)) if reads_element else (),
        is_markdown=is_markdown,
    )


def _needs_conversion(steps: list[tuple[str, str]], selector: Selector | None, kind: _Input) -> bool:
    """Return whether a field applies ``markdown:`` to HTML. Plain text is returned as it is."""
    keywords = [keyword for keyword, _ in steps]
    if MARKDOWN not in keywords:
        return False
    if selector is None or steps[0] != (MARKDOWN, "") or MARKDOWN in keywords[1:]:
        raise ValueError(
            "markdown: must directly follow a selector, as in 'main markdown:' or 'json:html css:body markdown:'"
        )
    return kind is not _Input.TEXT


def split_embedded(text: str) -> tuple[str, str] | None:
    """Return the parts of a field before and after ``css:``, if that follows a JSON query."""
    if match := next((match for match in _CSS.finditer(text) if match[1]), None):
        outer = text[: match.start()]
        if (split_filters(outer)[-1][0] or source_of(outer)) in (JSON, JSONLD):
            return outer, text[match.end() :].strip()
    return None


def source_of(text: str) -> str:
    """Return the data source of a field expression, or "" if it starts with a selector."""
    match = _SOURCE.match(text)
    return match[1] if match else ""


def selector_of(text: str) -> str:
    """Return a field expression without the filters that follow its selector."""
    return text if _SOURCE.match(text) else split_filters(text)[0][1]


def wants_markdown(fields: Iterable[str]) -> bool:
    """Return whether any of the fields needs the ``markdown`` extra."""
    return any(source_of(text) == MARKDOWN or (MARKDOWN, "") in split_filters(text) for text in fields)


def has_markdown() -> bool:
    """Return whether the ``markdown`` extra is installed."""
    return all(importlib.util.find_spec(name) for name in ("trafilatura", "html_to_markdown"))


def check_dependencies(fields: Iterable[str]) -> None:
    """Check that the optional packages that these fields need are installed.

    Raises:
        ConfigurationError: A package is missing.
    """
    if wants_markdown(fields) and not has_markdown():
        raise ConfigurationError(
            "markdown: requires additional packages", hint=install_hint("html-to-markdown<4", "trafilatura")
        )


def split_filters(text: str) -> list[tuple[str, str]]:
    """Split a field into (keyword, argument) pairs. The first pair is the selector, with an empty keyword."""
    parts, keyword, start = [], "", 0
    for match in _STEP.finditer(text):
        if match[1] or match[2]:
            parts.append((keyword, text[start : match.start()].strip()))
            keyword, start = match[1] or match[2], match.end()
    return [*parts, (keyword, text[start:].strip())]


def _apply_to_items(steps: Sequence[Step], value: Any, page: PageData | None) -> list[Any]:
    """Apply each step to each item of a list, and flatten the results. Only a list of numbers keeps its nulls."""
    items = _list_items(value)
    for step in steps:
        results: list[Any] = []
        for item in items:
            result = None if item is None else _apply_step(step, item, page)
            results += [None] if result is None and (item is None or _keeps_nulls(step)) else _list_items(result)
        items = results
    return items if any(map(_keeps_nulls, steps)) else [item for item in items if item is not None]


def _keeps_nulls(step: Step) -> bool:
    return isinstance(step, _PageStep) and step.keeps_nulls


def _list_items(value: Any) -> list[Any]:
    if value is None:
        return []
    return value if isinstance(value, list) else [value]


def _build_regex_step(pattern: str, *, is_list: bool) -> Step:
    """Build a step that returns the first matching group, or else the whole match. In a list, every match counts."""
    compiled = re.compile(pattern)

    def search(value: Any) -> list[str] | str | None:
        matches = compiled.finditer(value if isinstance(value, str) else orjson.dumps(value).decode())
        texts = (next((group for group in match.groups() if group is not None), match[0]) for match in matches)
        return list(filter(None, texts)) if is_list else next(texts, None)

    return search


def _build_json_step(path: str, *, is_list: bool) -> Step:
    from swarm.apps.crawler.extract.page_data import parse_json

    search = _compile_jmespath(path) if path else None

    def read(value: Any, page: PageData | None) -> Any:
        data, is_truncated = parse_json(value) if isinstance(value, str) else (value, False)
        result = data if search is None or data is None else search(data)
        if is_truncated and page is not None and _may_lack_data(value, result, is_list=is_list):
            page.has_cut_json = True
        return result

    return _PageStep(read)


def _may_lack_data(text: str, result: Any, *, is_list: bool) -> bool:
    """Return whether the result of a ``json:`` filter could change if its text, which ends in a literal, went on."""
    if result is None:  # a list field may search every script, and some complete code reads as an unclosed literal
        return not (is_list and text.rstrip().endswith((";", "}", ")", "*/")))
    return isinstance(result, list | dict)


def _compile_jmespath(path: str) -> Step:
    import jmespath
    from jmespath.functions import Functions

    compiled = jmespath.compile(path)
    for name in _iter_function_names(compiled.parsed):
        if name not in Functions.FUNCTION_TABLE:
            raise ValueError(f"unknown function {name}()")

    def search(data: Any) -> Any:
        try:
            return compiled.search(data)
        except (ValueError, TypeError, ArithmeticError):  # an invalid argument, as in length(null)
            return None

    return search


def _iter_function_names(node: Mapping[str, Any]) -> Iterator[str]:
    if node["type"] == "function_expression":
        yield node["value"]
    for child in node["children"]:
        if isinstance(child, dict):
            yield from _iter_function_names(child)


def _classify_input(selector: Selector | None, source: str, *, in_xml: bool) -> _Input:
    if selector is None:
        return _Input.DATA if source in (JSON, JSONLD) else _Input.TEXT
    if selector.attribute == "content":
        return _Input.DATA
    # The text of feed elements and scripts is often HTML source.
    return _Input.TEXT if selector.gives_text and not in_xml and not selector.names("script") else _Input.MARKUP


def _build_steps(steps: Iterable[tuple[str, str]], kind: _Input, *, is_list: bool) -> Iterator[Step]:
    """Yield a function per step, tracking the kind of string that each passes to the next."""
    for keyword, argument in steps:
        if keyword == JSON:
            yield _build_json_step(argument, is_list=is_list)
            kind = _Input.DATA
        elif keyword == REGEX:
            yield _build_regex_step(argument, is_list=is_list)
            kind = _Input.MARKUP if kind is _Input.DATA else kind  # a number cut out of prose is not a bare number
        elif keyword == TEXT:
            yield _build_text_step(argument, kind)
            kind = _Input.TEXT if kind is _Input.MARKUP else kind
        elif keyword == NUMBER:
            yield _build_number_step(argument, kind)
        elif keyword == MARKDOWN:  # applied with the selector, because links need the page's URL
            kind = _Input.TEXT
        else:
            raise ValueError(f"{ALL}: takes no argument")


def _build_text_step(argument: str, kind: _Input) -> Step:
    from swarm.apps.crawler.extract.values import text_in

    if argument:
        raise ValueError(f"{TEXT}: takes no argument")
    if kind is _Input.TEXT:
        return lambda value: " ".join(value.split()) if isinstance(value, str) else value
    return lambda value: text_in(value) if isinstance(value, str) else value


def _build_number_step(decimal_mark: str, kind: _Input) -> Step:
    from swarm.apps.crawler.extract.values import number_in, number_in_data, number_in_html, text_in

    read = {_Input.TEXT: number_in, _Input.MARKUP: number_in_html, _Input.DATA: number_in_data}[kind]

    def convert(value: Any, page: PageData | None) -> Any:
        if not isinstance(value, str):
            return value
        context = page.numbers if page else None
        number = read(value, decimal_mark, context=context)
        if number is None and context is not None:
            context.add_unreadable(value if kind is _Input.TEXT else text_in(value))
        return number

    return _PageStep(convert, keeps_nulls=True)
