"""Selector parsing: CSS for lexbor, XPath for libxml2.

A selector is XPath if it starts with a path ("/", "./", "../"), a parenthesis, an attribute ("@href"), an axis or a
function ("string(//h1)"). Otherwise it is CSS, with ``::text`` and ``::attr(name)``. Both mean what they mean in
parsel. lexbor runs the CSS that it interprets identically (four times as fast), and libxml2 runs the rest as XPath.
CSS that parsel rejects goes to lexbor as written, and means what it means in a browser.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence
from typing import Final

import attrs
import cssselect
from cssselect import parser as css
from parsel.csstranslator import GenericTranslator, HTMLTranslator
from selectolax.lexbor import LexborHTMLParser, SelectolaxError

from swarm.apps.crawler.extract.lexbor_css import adapt_css
from swarm.errors import MalformedInput

MAX_SELECTOR_CHARACTERS: Final = 2_000
_XPATH_START: Final = re.compile(r"[/(@]|\.\.?(/|$)|[a-z-]+\(")
#: Tried after CSS, because ``parent::text`` selects the text of a ``parent`` element.
_AXIS_OR_EXTENSION: Final = re.compile(
    r"(?:(?:ancestor|descendant)(?:-or-self)?|(?:following|preceding)(?:-sibling)?|attribute|child|parent|self)::"
    r"|(?:re|set):[a-z-]+\("
)
_PREDICATE: Final = re.compile(r"\[[^\[\]]*\]")
_FINAL_ATTRIBUTE: Final = re.compile(r"(?:@|attribute::)([\w:-]+)[\s)]*$")
_FINAL_TEXT: Final = re.compile(r"text\(\)[\s)]*$")
_OUTER_FUNCTION: Final = re.compile(r"[(\s]*(?!id\(|node\()((?:re:)?[a-z-]+)\(")
_PSEUDO_ELEMENT: Final = re.compile(r"""(?:(\s*)::text|::attr\(\s*["']?([\w:-]+)["']?\s*\))\s*(?=,|$)""")

_PLAIN_NAME: Final = re.compile(r"[a-zA-Z][a-zA-Z0-9_-]*|\*")
#: A temporary attribute that marks the row being searched.
ROW: Final = "swarm-row"
#: An element's own text, and its text including descendants.
TEXT: Final = "::text"
ALL_TEXT: Final = " ::text"
_COMBINATORS: Final = {" ": " ", ">": " > ", "+": " + ", "~": " ~ "}
_OPERATORS: Final = frozenset({"=", "~=", "|=", "^=", "$=", "*="})
_POSITIONS: Final = frozenset({"first-child", "last-child", "only-child"})

#: A tokenizer that is just precise enough to find where paths start.
_XPATH_TOKEN: Final = re.compile(r""""[^"]*"|'[^']*'|//?|[\w.:@$*-]+|\s+|.""", re.DOTALL)
#: After these tokens, "/" starts a new path instead of continuing one.
_BEFORE_A_PATH: Final = frozenset({"", "(", ",", "|", "=", "<", ">", "+", "-"})


@attrs.frozen(kw_only=True)
class Selector:
    """A parsed selector.

    Args:
        text: The selector as written.
        html: The XPath for a page with lowercase names; empty for CSS that cannot be translated.
        xml: The XPath for case-sensitive names; empty likewise.
        css: The equivalent CSS for lexbor, if there is any.
        css_in_row: The same for searching a row.
        take: What to return of a match of ``css``: "" for its HTML, ``TEXT``, ``ALL_TEXT`` or an attribute's name.
        attribute: The name of the attribute that the selector returns, if any.
        gives_text: Whether it returns text, as opposed to an element or an attribute.
        is_extended: Whether cssselect cannot read it. The keys of stored submissions depend on this.
    """

    text: str
    html: str
    xml: str
    css: str | None = None
    css_in_row: str | None = None
    take: str = ""
    attribute: str = ""
    gives_text: bool = False
    is_extended: bool = False

    @property
    def is_url(self) -> bool:
        """True if the selector returns a URL, which may be relative."""
        return self.attribute in ("href", "src")

    def names(self, element: str) -> bool:
        """Return whether the selector mentions this element name."""
        text = self.text.lower()
        return element in text and re.search(rf"(?<![\w.#-]){element}(?![\w-])", text) is not None


def read_selector(name: str, text: str, *, in_row: bool = False) -> Selector:
    """Parse a selector.

    Args:
        name: The field name, for error messages.
        text: CSS or XPath.
        in_row: The selector applies to a row (``each``), so "//" in XPath starts at the row.

    Raises:
        MalformedInput: The selector is invalid.
    """
    if len(text) > MAX_SELECTOR_CHARACTERS:
        raise MalformedInput(f"selector {name!r} has more than {MAX_SELECTOR_CHARACTERS} characters")
    try:
        return _read(text, in_row)
    except (cssselect.SelectorError, ValueError, RecursionError) as exc:
        raise selector_error(name, text, exc) from exc


def read_element_css(name: str, text: str) -> str | None:
    """Return a selector as CSS for lexbor, or None if it is XPath or selects text or an attribute.

    Raises:
        MalformedInput: The selector is invalid.
    """
    selector = read_selector(name, text)
    found = selector if selector.css is not None else _read_browser_css(text)
    return None if found is None or found.take else found.css


@functools.lru_cache(maxsize=1_000)
def _read(text: str, in_row: bool) -> Selector:
    if _XPATH_START.match(text):
        return _read_xpath(text, in_row)
    try:
        return _read_css(text)
    except (cssselect.SelectorError, ValueError):
        selector = _read_xpath(text, in_row) if _AXIS_OR_EXTENSION.match(text) else _read_browser_css(text)
        if selector is None:
            raise
        return attrs.evolve(selector, is_extended=True)


def _read_xpath(text: str, in_row: bool) -> Selector:
    xpath = _make_relative(text) if in_row else text
    return _from_xpath(text, xpath, xpath)


def _from_xpath(text: str, html: str, xml: str) -> Selector:
    """Build a selector, inferring what it returns from its outermost function and its last step."""
    path = html
    while _PREDICATE.search(path):
        path = _PREDICATE.sub("", path)
    function, attribute = _OUTER_FUNCTION.match(path), _FINAL_ATTRIBUTE.search(path)
    if attribute and (function is None or function[1] not in ("count", "boolean", "not", "string-length")):
        return Selector(text=text, html=html, xml=xml, attribute=attribute[1].lower())
    return Selector(text=text, html=html, xml=xml, gives_text=bool(function or _FINAL_TEXT.search(path)))


def _read_browser_css(text: str) -> Selector | None:
    """Parse CSS that has no XPath translation. Return None if lexbor rejects it too."""
    takes = {name.lower() or (ALL_TEXT if space else TEXT) for space, name in _PSEUDO_ELEMENT.findall(text)}
    query = _PSEUDO_ELEMENT.sub("", text)
    if len(takes) > 1 or "::" in query or ":contains(" in query:
        return None
    try:
        LexborHTMLParser("").css(query)  # within :is(), an invalid selector would be ignored
        query = adapt_css(query)
    except (SelectolaxError, ValueError):
        return None
    take = takes.pop() if takes else ""
    gives_text = take in (TEXT, ALL_TEXT)
    query = f":is({query})"  # an element that matches several alternatives is returned once
    return Selector(
        text=text,
        html="",
        xml="",
        css=query,
        css_in_row=query,
        take=take,
        attribute="" if gives_text else take,
        gives_text=gives_text,
    )


def _read_css(text: str) -> Selector:
    selector = _from_xpath(text, HTMLTranslator().css_to_xpath(text), GenericTranslator().css_to_xpath(text))
    parsed = cssselect.parse(text)
    if len(parsed) > 1:
        return selector
    tree, take = parsed[0].parsed_tree, parsed[0].pseudo_element
    if isinstance(take, css.FunctionalPseudoElement):
        take = str(take.arguments[0].value).lower()
    elif take is not None:
        take = TEXT
    if take and isinstance(tree, css.CombinedSelector) and _is_universal(tree.subselector):
        # In parsel, "h1 ::text" includes the heading's own text.
        if take != TEXT or tree.combinator != " ":
            return selector
        tree, take = tree.selector, ALL_TEXT
    if take == TEXT and _is_universal(tree):
        return attrs.evolve(selector, css=":root", css_in_row=f"[{ROW}]", take=ALL_TEXT)
    css_in_row = _to_lexbor_css(tree, f":is([{ROW}], [{ROW}] *)")
    return attrs.evolve(selector, css=_to_lexbor_css(tree, ""), css_in_row=css_in_row, take=take or "")


def _is_universal(tree: object) -> bool:
    return isinstance(tree, css.Element) and not tree.element and not tree.namespace


def _to_lexbor_css(tree: object, row: str) -> str | None:
    """Translate a selector for lexbor, or return None unless it is known to match exactly as in libxml2.

    Classes and IDs become attribute selectors, which stay case-sensitive on pages without a doctype.

    Args:
        tree: The selector as parsed by cssselect.
        row: A condition for the outermost element of a combined selector, which could otherwise lie outside the row.
    """
    match tree:
        case css.Element(namespace=None, element=element):
            return (element or "*") if _PLAIN_NAME.fullmatch(element or "*") else None
        case css.Class(selector=base, class_name=value):
            return _add_condition(base, row, f'[class~="{_escape_string(value)}"]')
        case css.Hash(selector=base, id=value):
            return _add_condition(base, row, f'[id="{_escape_string(value)}"]')
        case css.Attrib(selector=base, namespace=None, attrib=name, operator=operator, value=value, flag=flag):
            if not _PLAIN_NAME.fullmatch(name):
                return None
            if operator == "exists":
                return _add_condition(base, row, f"[{name}]")
            if operator in _OPERATORS and value is not None and value.value:
                return _add_condition(base, row, f'[{name}{operator}"{_escape_string(value.value)}" {flag or "s"}]')
        case css.Pseudo(selector=base, ident=ident):
            if ident in _POSITIONS:
                return _add_condition(base, row, f":{ident}")
        case css.Function(selector=base, name="nth-child", arguments=arguments):
            step, first = css.parse_series(arguments)
            return _add_condition(base, row, f":nth-child({step}n{first:+})")
        case css.Relation(selector=base, arguments=arguments):
            return _add_relation(base, row, arguments)
        case css.CombinedSelector(selector=outer, combinator=combinator, subselector=inner):
            return _combine(outer, combinator, inner, row)
    return None


def _combine(outer: object, combinator: str, inner: object, row: str) -> str | None:
    outside = _to_lexbor_css(outer, row)
    inside = _to_lexbor_css(inner, "")
    if outside is None or inside is None or (row and combinator in "+~"):
        return None
    is_outermost = not isinstance(outer, css.CombinedSelector)
    return outside + (row if is_outermost else "") + _COMBINATORS[combinator] + inside


def _add_relation(base: object, row: str, arguments: Sequence[tuple[css.Token, css.Selector]]) -> str | None:
    parts = []
    for combinator, selector in arguments:
        if (inner := _to_lexbor_css(selector.parsed_tree, "")) is None:
            return None
        parts.append(f"{combinator.value} {inner}")
    return _add_condition(base, row, f":has({', '.join(parts)})")


def _add_condition(base: object, row: str, condition: str) -> str | None:
    simple = _to_lexbor_css(base, row)
    return None if simple is None else simple + condition


def _escape_string(value: str) -> str:
    return "".join(f"\\{ord(char):x} " if char in '"\\\n\r\f' else char for char in value)


def _make_relative(xpath: str) -> str:
    """Make the paths of an XPath relative to the row, except inside predicates."""
    parts: list[str] = []
    previous = ""
    depth = 0
    for lexeme in _XPATH_TOKEN.findall(xpath):
        if lexeme.startswith("/") and previous in _BEFORE_A_PATH and not depth:
            parts.append(".")
        parts.append(lexeme)
        depth += (lexeme == "[") - (lexeme == "]")
        previous = lexeme if lexeme.strip() else previous
    return "".join(parts)


def selector_error(name: str, text: str, exc: Exception) -> MalformedInput:
    """Build the error for an invalid selector."""
    return MalformedInput(f"selector {name!r} ({text[:200]}) is invalid: {exc}")
