"""The places in a page that hold a value, and the filters that read it from each.

A cost estimates how likely an expression is to fail on the site's other pages. Only the order of costs matters.
"""

from __future__ import annotations

import difflib
import re
import unicodedata
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

import attrs
import orjson

from swarm.apps.crawler.extract.page_data import PageData, absolute, read_json
from swarm.apps.crawler.extract.values import number_in, number_in_data, number_in_html, text_in

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.apps.crawler.extract.html_tree import HtmlPage

Value = str | int | float

#: With more text than this around a value, the element is prose that only mentions it.
MAX_CONTEXT_CHARS: Final = 100
#: An element with more tags, beyond one per character, only wraps a value. This bounds the work in deep pages.
MAX_VALUE_TAGS: Final = 100
#: A longer word before a value may be a name. "Posted By" and "Updated On" are labels.
MAX_PARTICLE_CHARS: Final = 2
INEXACT_COST: Final = 1.0
OWN_TEXT_COST: Final = 1.5
REGEX_COST: Final = 3.0
#: Per word that surrounds the value.
CONTEXT_COST: Final = 0.4
#: People copy what they see, so visible text is preferred to an attribute with the same value.
_ATTRIBUTE_COSTS: Final = {"href": 0.5, "src": 0.5, "datetime": 0.5, "content": 2.0}
OTHER_ATTRIBUTE_COST: Final = 3.0
#: For a JSON-LD node other than the main one.
SUBJECT_COST: Final = 1.5
#: A number that the user cannot see often equals the example by chance.
HIDDEN_NUMBER_COST: Final = 2.0
#: JSON in a script is private to the site's code, unlike JSON-LD.
SCRIPT_COST: Final = 6.0

_NOT_TEXT: Final = frozenset({"script", "style", "noscript", "template", "svg"})
_PLAIN_FORMS: Final = dict(zip("‘’“”–—−\N{SOFT HYPHEN}\N{ZERO WIDTH SPACE}", [*"''\"\"---", "", ""], strict=True))
_NUMBER: Final = r"\d+(?:[.,]\d+)*"
#: A leading zero or a dozen digits make an identifier, such as a postcode or a barcode.
_QUANTITY: Final = re.compile(rf"-?(?!0\d|\d{{12}}){_NUMBER}")
_IDENTIFIER: Final = re.compile(r"[A-Za-z_]\w*", re.ASCII)


@attrs.frozen
class Match:
    """An element that holds a value.

    Args:
        element: The element.
        filters: The filters that read the value, such as `` text:``.
        cost: The cost of reading it in this way.
        attribute: The attribute that holds the value, if it is not in the text.
        text_node: The child that holds the value, if the element's other content must be left out.
    """

    element: LexborNode
    filters: str
    cost: float
    attribute: str = ""
    text_node: LexborNode | None = None


def parse_example(text: str) -> Value:
    """Return an example as a number if it is written as one, and otherwise as text."""
    number = number_in_data(text) if _QUANTITY.fullmatch(text.strip()) else None
    return " ".join(text.split()) if number is None else number


def fold(text: str) -> str:
    """Remove the differences that copying from a browser causes: case, spacing and typographic forms."""
    text = text if text.isascii() else unicodedata.normalize("NFKC", _simplify(text))
    return "".join(text.casefold().split())


def _simplify(text: str) -> str:
    for form, plain in _PLAIN_FORMS.items():  # many times faster than str.translate
        text = text.replace(form, plain)
    return text


def is_same(found: Any, wanted: Any, base_url: str) -> bool:
    """Return whether an extracted value is the wanted one, as a person would copy it."""
    if isinstance(found, list) and isinstance(wanted, list):
        return len(found) == len(wanted) and all(is_same(*pair, base_url) for pair in zip(found, wanted, strict=True))
    if not (isinstance(found, str) and isinstance(wanted, str)):
        return bool(found == wanted)
    return fold(found) == fold(wanted) or ("/" in wanted and absolute(found, base_url) == absolute(wanted, base_url))


def find_matches(root: LexborNode, value: Value, base_url: str) -> list[Match]:
    """Return the matches of a value in an element and its descendants, cheapest first."""
    matches = (*_match_texts(root, value), *_match_attributes(root, value, base_url))
    return sorted(matches, key=lambda match: match.cost)


def find_queries(page: HtmlPage, data: PageData, value: Value) -> Iterator[tuple[str, float]]:
    """Yield the expressions that read a value from the page's JSON-LD or other JSON, with their costs."""
    sizes = {name: len(nodes[0]) for name, nodes in data.jsonld_by_type.items()}
    # The node with the most properties is the page's subject. Others describe its author, its reviews or the site.
    sources = [
        ("jsonld:", {name: nodes}, SUBJECT_COST * (sizes[name] < max(sizes.values())) + (len(nodes) > 1))
        for name, nodes in data.jsonld_by_type.items()
    ]
    sources.append(("json:", data.json, 0.0))
    for script in page.elements('script[type="application/json"][id]'):
        if _IDENTIFIER.fullmatch(script.id or ""):
            sources.append((f"#{script.id}::text json:", read_json(script.text()), SCRIPT_COST))
    for source, document, cost in sources:
        for query, query_cost in query_json(document, value):
            yield source + query, cost + query_cost


def query_json(document: Any, value: Value) -> Iterator[tuple[str, float]]:
    """Yield the JMESPath queries, with filters, that read a value from a JSON document, and their costs."""
    for path, cost, item in walk_json(document):
        if isinstance(item, str):
            if isinstance(value, str) and fold(item) == fold(value):
                yield path, cost + _rate_difference(item, value)
            elif not isinstance(value, str) and len(item) <= MAX_CONTEXT_CHARS and number_in_data(item) == value:
                yield f"{path} number:", cost + HIDDEN_NUMBER_COST + _rate_context(item, value)
        elif item == value and not isinstance(item, bool):
            yield f"{path} number:", cost + HIDDEN_NUMBER_COST  # another page may have it as a string


def walk_json(document: Any) -> Iterator[tuple[str, float, Any]]:
    """Yield the path, cost and value of everything in a JSON document. An index other than 0 is costly."""
    pending: list[tuple[str, float, Any]] = [("", 0.0, document)]
    while pending:
        path, cost, item = pending.pop()
        yield path, cost, item
        if isinstance(item, list):
            pending += [(f"{path}[{index}]", cost + 3 * bool(index), one) for index, one in enumerate(item)][::-1]
        elif isinstance(item, dict):
            for key, one in reversed(item.items()):
                name = key if _IDENTIFIER.fullmatch(key) else orjson.dumps(key).decode()
                pending.append((f"{path}.{name}" if path else name, cost + 0.5, one))


def find_closest_text(root: LexborNode, document: Any, example: str) -> str | None:
    """Return the text of a page or of its JSON document that is most similar to an example, if any is similar."""
    texts = [str(item) for _, _, item in walk_json(document) if isinstance(item, str | int | float)]
    for element, text in _descend(root, "", str):
        texts += [text, *(child.text_content or "" for child in _list_text_nodes(element))]
    # Only the start of a long text is compared, in case the user has copied only the start.
    starts = {" ".join(text.split())[: 2 * len(example) + 10]: text for text in sorted(texts, key=len, reverse=True)}
    folded = {start.casefold(): text for start, text in starts.items()}
    closest = difflib.get_close_matches(example.casefold(), folded, n=1, cutoff=0.3)
    return " ".join(folded[closest[0]].split()) if closest else None


def _descend(root: LexborNode, key: str, reduce: Callable[[str], str]) -> Iterator[tuple[LexborNode, str]]:
    """Yield the elements whose reduced text contains a key, and their text, in document order."""
    pending = [root]
    while pending:
        element = pending.pop()
        if element.is_element_node and element.tag not in _NOT_TEXT and key in reduce(text := element.text()):
            yield element, text
            pending += reversed(list(element.iter()))


def _list_text_nodes(element: LexborNode) -> list[LexborNode]:
    return [node for node in element.iter(include_text=True) if node.is_text_node and (node.text_content or "").strip()]


def _keep_digits(text: str) -> str:
    return re.sub(r"\D+", "", text)


def _match_texts(root: LexborNode, value: Value) -> Iterator[Match]:
    # Digits are compared without separators and trailing zeros, so that 1299.5 finds "1.299,50".
    key = fold(value) if isinstance(value, str) else _keep_digits(f"{Decimal(str(value)):f}").strip("0")
    for element, text in _descend(root, key, fold if isinstance(value, str) else _keep_digits):
        is_short = len("".join(text.split())) <= len(key) + MAX_CONTEXT_CHARS
        if is_short and (markup := element.html or "").count("<") <= MAX_VALUE_TAGS + len(key):
            visible = text_in(markup)
            if not isinstance(value, str) and number_in_html(markup) == value:
                yield Match(element, " number:", _rate_context(visible, value))
            for filters, cost in _read_text(visible, value):
                yield Match(element, f" text:{filters}", cost)
        if next(element.iter(), None) is not None:
            for node in _list_text_nodes(element):
                own = " ".join((node.text_content or "").split())
                if not isinstance(value, str) and len(own) <= MAX_CONTEXT_CHARS and number_in(own) == value:
                    yield Match(element, " number:", OWN_TEXT_COST + _rate_context(own, value), text_node=node)
                for filters, cost in _read_text(own, value):
                    yield Match(element, f" text:{filters}", OWN_TEXT_COST + cost, text_node=node)


def _match_attributes(root: LexborNode, value: Value, base_url: str) -> Iterator[Match]:
    key = fold(value).rstrip("/").rpartition("/")[2] if isinstance(value, str) else ""
    for element in root.traverse():
        for name, text in element.attributes.items() if element.is_element_node else ():
            if not text or name in ("id", "style") or not re.fullmatch(r"[a-z][\w-]*", name):
                continue
            cost = _ATTRIBUTE_COSTS.get(name, OTHER_ATTRIBUTE_COST)
            if not isinstance(value, str):
                if name.startswith(("content", "value", "data-", "title", "aria-")) and _is_number(text, value):
                    yield Match(element, " number:", cost + _rate_context(text, value), attribute=name)
            elif key in fold(text) and is_same(text.strip(), value, base_url):
                is_exact = value in (text.strip(), absolute(text.strip(), base_url))
                yield Match(element, "", cost + (0 if is_exact else _rate_difference(text, value)), attribute=name)
            elif key in fold(text) and name in ("content", "title", "alt", "class", "datetime"):
                for filters, regex_cost in _read_text(text, value):
                    yield Match(element, filters, cost + regex_cost, attribute=name)


def _is_number(text: str, value: float) -> bool:
    return len(text) <= MAX_CONTEXT_CHARS and _keep_digits(text) != "" and number_in_data(text) == value


def _rate_difference(text: str, value: str) -> float:
    """Return the cost of an inexact match. Other word breaks suggest another text, such as a user name."""
    return INEXACT_COST * ((text != value) + 2 * (len(text.split()) != len(value.split())))


def _rate_context(text: str, value: Value) -> float:
    """Return the cost of the words and other numbers around a number."""
    others = sum(number_in(number) != value for number in re.findall(_NUMBER, text))
    return CONTEXT_COST * (len(re.findall(r"[^\W\d]{4,}", text)) + others)


def _read_text(text: str, value: Value) -> Iterator[tuple[str, float]]:
    """Yield the filters that reduce plain text to a value, with their costs."""
    if isinstance(value, str) and fold(text) == fold(value):
        yield "", _rate_difference(text, value)
        return
    if len(text) > len(str(value)) + MAX_CONTEXT_CHARS:
        return
    if isinstance(value, str):
        words = r"\s*".join(map(re.escape, _simplify(value).split()))
        found = re.search(rf"(?<![^\W_]){words}(?![^\W_])", _simplify(text), re.IGNORECASE)
    else:
        found = next((number for number in re.finditer(_NUMBER, text) if number_in(number[0]) == value), None)
    if found is None:
        return
    before, after = text[: found.start()], text[found.end() :]
    cost = REGEX_COST + CONTEXT_COST * len(f"{before} {after}".split())
    left, right = _escape(re.findall(r"\S*\s*$", before)[0]), _escape(re.findall(r"^\s*(?:\w+|\S?)", after)[0])
    if isinstance(value, str):
        cost += _rate_difference(found[0], value)
        # A word after the value is more likely to be a part of it on this page only than a separator.
        is_left_uncertain, is_right_uncertain = _may_be_value(before), bool(re.match(r"\s*\w", after))
        left_cost = REGEX_COST * is_left_uncertain
        pattern = f"(.+?){right}" if right else "(.+)"
        yield f" regex:{left or '^'}{pattern}", cost + left_cost + REGEX_COST * is_right_uncertain
        if is_right_uncertain and (shape := _describe_shape(after)):
            yield f" regex:{left or '^'}(.+?){shape}", cost + left_cost
        if shape := _describe_shape(found[0]):
            is_labelled = re.search(r"[^\w\s]\s*$", before) is not None
            yield f" regex:({shape})", cost + (CONTEXT_COST if is_labelled else -CONTEXT_COST)
    else:
        patterns = [rf"{left}(\d[\d.,]*)"] * bool(left) + [rf"(\d[\d.,]*){right}"] * bool(right)
        yield from ((f" regex:{pattern} number:", cost) for pattern in patterns)


def _may_be_value(before: str) -> bool:
    """Return whether the text before a value ends in a name, like "Leaf Press", and not a label, like "Posted by"."""
    words = before.split()
    return len(words) > 1 and words[-1].isalpha() and words[-1].istitle() and len(words[-1]) > MAX_PARTICLE_CHARS


def _describe_shape(text: str) -> str | None:
    """Return a pattern for texts like this one, such as a date, or None unless it has two numbers to go by."""
    if len(re.findall(r"\d+", text)) < 2:
        return None
    return "".join(r"\w+" if part.isalpha() else _escape(part) for part in re.split(r"([^\W\d_]+)", text.rstrip()))


def _escape(text: str) -> str:
    """Return a readable pattern for the text beside a value. Its numbers may differ on other pages."""
    pattern = re.sub(r"[\\.^$*+?()\[\]{}|]", r"\\\g<0>", text)
    return re.sub(r"\d+", r"\\d+", pattern).replace("'", ".").replace('"', ".")  # a quote would hide later filters
