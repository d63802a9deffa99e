"""Selectors for an element, each with a cost that estimates how likely it is to fail on similar pages."""

from __future__ import annotations

import re
from collections.abc import Container, Iterator, Sequence
from itertools import islice, takewhile
from typing import Final

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.learning.locate import Match, fold
from swarm.apps.crawler.extract.nodes import iter_lineage, iter_siblings

SEMANTIC_COST: Final = 1.0
CLASS_COST: Final = 2.0
#: A class that describes appearance, such as ``mt-4``.
STYLE_COST: Final = 5.0
#: A hashed class holds on other pages, but not after the site is rebuilt.
GENERATED_COST: Final = 7.0
TAG_COST: Final = 4.0
#: For naming an ancestor as well, and for each level between the two.
ANCESTOR_COST: Final = 0.7
LEVEL_COST: Final = 0.1
LABEL_COST: Final = 1.5
#: The text before a value may be a label, or just another value.
UNCERTAIN_LABEL_COST: Final = 7.0
POSITION_COST: Final = 6.0
MAX_ANCESTORS: Final = 8
MAX_LABEL_CHARS: Final = 40
#: An item without a wrapper has at most this many elements after its first.
MAX_FOLLOWERS: Final = 5

_TAG_COSTS: Final = {"h1": 0.5, "title": 2.0, "main": 2.0, "article": 2.5, "time": 2.0, "h2": 3.0, "h3": 3.0}
_SEMANTIC_ATTRIBUTES: Final = (
    "itemprop",
    "property",
    "name",
    "rel",
    "data-testid",
    "data-test",
    "data-qa",
    "data-label",
)
#: Grids name a cell's column in an attribute such as ``data-field``, ``col-id`` or ``aria-colindex``.
_COLUMN_ATTRIBUTE: Final = re.compile(r"(?:[a-z]+-)*(?:field|col(?:umn)?-?(?:id|index|key))")
_SEMANTIC_VALUE: Final = re.compile(r"(?!.*(?:noopener|noreferrer|nofollow))[\w:. -]+")
_LABEL_TAGS: Final = frozenset({"th", "dt", "label"})
#: A label in the same element as its value, as in ``<li>Product Code: TS-1054``.
_OWN_LABEL: Final = re.compile(r"\s*([^\W\d]+(?: [^\W\d]+){0,2}:)\s+\S")
_NAME: Final = re.compile(r"[A-Za-z_][\w-]*", re.ASCII)
#: A part of a name that a person wrote: ``price``, ``productID``, ``h2``. Compare ``1hhimds`` and ``bdVaJa``.
_WORD: Final = re.compile(r"(?:(?:[A-Z]?[a-z]+|[A-Z]+)(?:[A-Z][a-z]{2,})*(?:I[dD]|URL)?)?\d{0,2}|\dxl")
_GENERATED_PREFIX: Final = re.compile(r"_|(?:css|sc|jsx|svelte|astro)-")
_ITEM_ID: Final = re.compile(r"(?<![A-Za-z\d])\d{3,}(?![A-Za-z])")
#: A name from CSS modules, of which only the end changes between builds: ``Price_amount__x3Fz9``.
_MODULE_CLASS: Final = re.compile(r"([A-Za-z][\w-]{3,}?(?:__|--))[\w-]{5,8}", re.ASCII)
#: Classes that only some items of a kind have.
_STATE: Final = re.compile(
    r"(?:^|-)(?:first|last|odd|even|active|loaded|selected|current|featured|sale|new|instock|outofstock)$"
    r"|^(?:is|has|tag|category|product_cat|product_tag)-(?!(?:name|title|link|list|label)s?$)"
)
_STYLE: Final = re.compile(
    r"(?:[mp][trblxyse]?|[whd]|col|row|text|font|bg|flex|grid|gap|items|justify|align|border|rounded|leading|tracking"
    r"|max|min|space|float|pull|inline|block|hidden|relative|absolute|container|wrapper|clearfix|overflow|vertical|position|color|uppercase|bold)"
    r"(?:-.*)?|.*\d.*|.{1,2}"
)


def list_selectors(match: Match, name: str, row: LexborNode | None) -> Iterator[tuple[str, float]]:
    """Yield selectors for a match, relative to a row if one is given. Some may match an earlier element too."""
    element, node = match.element, match.text_node
    css_suffix = f"::attr({match.attribute})" if match.attribute else "" if node is None else "::text"
    is_whole_row = row is not None and row.mem_id == element.mem_id and not css_suffix
    for css, cost in list_css(element, row):
        yield css + css_suffix, cost + POSITION_COST * (is_whole_row and next(element.iter(), None) is not None)
    yield _build_position(element, row) + css_suffix, 2 * POSITION_COST
    if node is None:
        xpath_suffix = f"/@{match.attribute}" if match.attribute else ""
        yield from ((xpath + xpath_suffix, cost) for xpath, cost in list_labelled(element, name, row))
        if "regex:" in match.filters and not match.attribute and (label := _OWN_LABEL.match(element.text())):
            yield f'//{element.tag}[starts-with(normalize-space(), "{label[1]}")]', LABEL_COST
    else:
        yield from list_labelled(node, name, row)
        texts = [child.mem_id for child in element.iter(include_text=True) if child.is_text_node]
        path = _build_position(element, row, as_xpath=True)
        yield f"{path}/text()[{texts.index(node.mem_id) + 1}]", 2 * POSITION_COST + 1


def list_follower_selectors(
    match: Match, name: str, row: LexborNode, followers: Sequence[LexborNode]
) -> Iterator[tuple[str, float]]:
    """Yield selectors that lead from a row through its followers to a match in the last one.

    Each step is to the adjacent element, so a row that lacks a follower does not get the value of the next row.
    """
    *between, last = followers
    start = " + ".join([":scope", *(_describe_follower(one, row)[0][0] for one in between)])
    xpath = "." + "".join(f"/following-sibling::*[1]/self::{one.tag}" for one in followers)
    for selector, cost in list_selectors(match, name, last):
        if selector.startswith(("/", "./")):
            yield xpath + selector.removeprefix("."), cost + ANCESTOR_COST + POSITION_COST * (last.tag == row.tag)
            continue
        inner = selector.removeprefix(":scope") if selector.startswith(":scope") else f" {selector}"
        is_whole = match.element.mem_id == last.mem_id and selector == ":scope"
        for step, step_cost in _describe_follower(last, row)[:3]:
            yield f"{start} + {step}{inner}", step_cost if is_whole else cost + step_cost / 4


def _describe_follower(follower: LexborNode, row: LexborNode) -> list[tuple[str, float]]:
    """Return the simple selectors of a follower, narrowed where they would also match the next row."""
    own, others = dict(describe(follower)), dict(describe(row))
    exclusion = next((f":not({css})" for css in others if css not in own), "")
    return [(css + exclusion * (css in others), cost) for css, cost in own.items()]


def list_followers(row: LexborNode, rows: Container[int]) -> list[LexborNode]:
    """Return the elements between a row and the next, such as the ``dd`` of a ``dt``. ``rows`` has their IDs."""
    siblings = islice(iter_siblings(row, "next"), MAX_FOLLOWERS)
    return list(takewhile(lambda sibling: sibling.mem_id not in rows, siblings))


def list_css(element: LexborNode, row: LexborNode | None) -> Iterator[tuple[str, float]]:
    """Yield CSS that describes an element alone, within an ancestor, or after a sibling."""
    if row is not None and element.mem_id == row.mem_id:
        yield ":scope", TAG_COST
        return
    own = describe(element)
    yield from own
    position = f"{element.tag}:nth-of-type({_count_position(element)})"
    if row is not None:
        yield position, POSITION_COST
    for level, ancestor in enumerate(islice(iter_ancestors(element, row), MAX_ANCESTORS)):
        for outer, outer_cost in describe(ancestor)[:3]:
            for inner, inner_cost in own[:3]:
                # Either part can identify the element, and either can break.
                low, high = sorted((outer_cost, inner_cost))
                cost = 0.7 * low + 0.3 * high + ANCESTOR_COST + LEVEL_COST * level
                yield f"{outer} {inner}", cost
                if not level:
                    yield f"{outer} > {inner}", cost + LEVEL_COST
            if level < 3:
                yield f"{outer} > {_build_steps(element, ancestor)}", POSITION_COST + outer_cost / 2 + level / 2
    if (previous := next(iter_siblings(element, "prev"), None)) is not None:
        for outer, outer_cost in describe(previous)[:2]:
            yield f"{outer} + {element.tag}", TAG_COST + outer_cost / 2


def list_labelled(node: LexborNode, name: str, row: LexborNode | None) -> Iterator[tuple[str, float]]:
    """Yield XPath that finds an element or a text node by the label before it or before its parent."""
    tail = ""
    for level, target in enumerate([node, *islice(iter_ancestors(node, row), 2)]):
        if row is not None and target.mem_id == row.mem_id:
            return
        step = "text()[normalize-space()]" if target.is_text_node else target.tag or "*"
        if (label := _find_previous(target)) is not None:
            text = re.sub(r"[ \t\r\n]+", " ", label.text()).strip(" ")
            if len(text) <= MAX_LABEL_CHARS and '"' not in text and re.search(r"[^\W\d]{2}", text):
                is_certain = (
                    text.rstrip().endswith(":")
                    or label.tag in _LABEL_TAGS
                    or fold(name.replace("_", "")) in fold(text)
                    or (label.is_element_node and "label" in (label.attributes.get("class") or ""))
                )
                # A non-breaking space would be invisible in the selector.
                words = text.partition("\xa0")[0]
                test = f'normalize-space()="{text}"' if words == text else f'starts-with(normalize-space(), "{words}")'
                start = f"//{'text()' if label.is_text_node else label.tag}[{test}]"
                cost = LABEL_COST if is_certain and not re.search(r"\d", text) else UNCERTAIN_LABEL_COST
                is_list_item = label.tag == target.tag and _find_previous(label) is not None
                if is_certain or not is_list_item:
                    yield f"{start}/following-sibling::{step}[1]{tail}", cost + level / 2
            return
        tail = f"/{step}{tail}"


def describe(element: LexborNode) -> list[tuple[str, float]]:
    """Return the simple selectors that match an element and are not specific to its page, cheapest first."""
    tag, attributes = element.tag or "", element.attributes
    tag = tag if _NAME.fullmatch(tag) else "*"
    selectors = [(tag, _TAG_COSTS.get(tag, TAG_COST))]
    for name in (*_SEMANTIC_ATTRIBUTES, *_list_column_attributes(element)):
        if _SEMANTIC_VALUE.fullmatch(value := attributes.get(name) or "") and not _is_generated(value):
            prefix = tag if tag in ("meta", "link", "a") else ""
            selectors.append((f'{prefix}[{name}="{value}"]', SEMANTIC_COST))
    identifier = attributes.get("id") or ""
    if re.fullmatch(r"[A-Za-z][A-Za-z_-]*", identifier) and not (
        _is_generated(identifier) or _repeats_text(identifier, element)
    ):
        selectors.append((f"#{identifier}", CLASS_COST))
    for name in (attributes.get("class") or "").split():
        if not _NAME.fullmatch(name) or _STATE.search(name) or _ITEM_ID.search(name) or _repeats_text(name, element):
            continue
        if not _is_generated(name):
            cost = STYLE_COST if _STYLE.fullmatch(name) else CLASS_COST
            selectors += [(f".{name}", cost), (f"{tag}.{name}", min(cost, selectors[0][1]) + 0.3)]
        elif (module := _MODULE_CLASS.fullmatch(name)) and not _is_generated(module[1]):
            selectors.append((f'[class*="{module[1]}"]', CLASS_COST + 0.5))
        else:
            selectors.append((f".{name}", GENERATED_COST))
    if section := re.match(r"(?:https?://[^/]+)?(/[a-z-]+/)[^/]", attributes.get("href") or ""):
        selectors.append((f'{tag}[href*="{section[1]}"]', CLASS_COST + 1))
    return sorted(selectors, key=lambda selector: selector[1])


def _list_column_attributes(element: LexborNode) -> list[str]:
    is_cell = element.tag == "td" or element.attributes.get("role") in ("cell", "gridcell")
    return list(filter(_COLUMN_ATTRIBUTE.fullmatch, element.attributes)) if is_cell else []


def _is_generated(name: str) -> bool:
    """Return whether a name contains a hash or an ID."""
    return bool(_GENERATED_PREFIX.match(name)) or not all(map(_WORD.fullmatch, re.split(r"[\W_]+", name)))


def iter_ancestors(node: LexborNode, row: LexborNode | None = None) -> Iterator[LexborNode]:
    """Yield a node's ancestors below a row, or below the root element, from its parent upwards."""
    for ancestor in iter_lineage(node.parent):
        if ancestor.tag == "html" or (row is not None and row.mem_id in (ancestor.mem_id, node.mem_id)):
            return
        yield ancestor


def _repeats_text(name: str, element: LexborNode) -> bool:
    """Return whether a name is made from the element's text, as the ID of a heading is."""
    text = re.sub(r"[\W_]", "", element.text()[:200].lower())
    return len(text) > 3 and text in re.sub(r"[\W_]", "", name.lower())


def _find_previous(node: LexborNode) -> LexborNode | None:
    """Return the previous sibling that has text."""
    previous = node.prev
    while previous is not None:
        if (previous.is_element_node or previous.is_text_node) and previous.text().strip(" \t\r\n:\xa0"):
            break
        previous = previous.prev
    return previous


def _count_position(element: LexborNode) -> int:
    return 1 + sum(sibling.tag == element.tag for sibling in iter_siblings(element, "prev"))


def _build_steps(element: LexborNode, ancestor: LexborNode | None, *, as_xpath: bool = False) -> str:
    """Return the path from an ancestor to an element, with a position where an element is not the first of its tag."""
    steps = []
    for node in (element, *iter_ancestors(element, ancestor)):
        position = _count_position(node)
        index = "" if position == 1 else f"[{position}]" if as_xpath else f":nth-of-type({position})"
        steps.append(f"{node.tag}{index}")
    return ("/" if as_xpath else " > ").join(reversed(steps))


def _build_position(element: LexborNode, row: LexborNode | None, *, as_xpath: bool = False) -> str:
    if row is not None and element.mem_id == row.mem_id:
        return "." if as_xpath else ":scope"
    start = ("/html/" if as_xpath else "") if row is None else "./" if as_xpath else ":scope > "
    return start + _build_steps(element, row, as_xpath=as_xpath)
