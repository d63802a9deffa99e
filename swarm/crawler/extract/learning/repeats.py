"""Detection of the repeated rows that example values belong to."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

from selectolax.lexbor import LexborNode

from swarm.crawler.extract.auto.lists.find import is_plausible_list
from swarm.crawler.extract.html_tree import HtmlPage
from swarm.crawler.extract.learning.learn import MAX_MATCHES, is_boilerplate, list_rows
from swarm.crawler.extract.learning.locate import REGEX_COST, Match, Value, find_matches, query_json, walk_json
from swarm.crawler.extract.learning.paths import (
    MAX_FOLLOWERS,
    UNCERTAIN_LABEL_COST,
    is_item_class,
    iter_ancestors,
    iter_siblings,
    list_css,
    list_followers,
    list_labelled,
)
from swarm.crawler.extract.page_data import PageData
from swarm.crawler.extract.selectors import read_selector
from swarm.errors import MalformedInput

#: One value repeats by chance more easily than several do together.
MIN_ROWS: Final = 2
MIN_ROWS_OF_ONE_FIELD: Final = 3
#: A parent that has a run of siblings no more often than this is one item, not a list of them.
MAX_RUNS_PER_ITEM: Final = 2
#: For a selector that matches only other elements than the rows.
EXTRA_ROWS_COST: Final = 20.0
_ITEM_TAGS: Final = frozenset({"li", "tr", "option", "article"})


def find_row_selector(page: HtmlPage, data: PageData, values: Mapping[str, Value]) -> str | None:
    """Return the selector of the rows of which one has these values, or None if they describe the whole page."""
    if data.json is not None:
        return _find_json_rows(data.json, values)
    root = page.elements("html")[0]
    matches = {
        name: find_matches(root.css_first("body") or root, value, data.base_url) for name, value in values.items()
    }
    layout = _Layout(root)
    if _is_subject(layout, matches):
        return None
    groups: list[list[LexborNode]] = []
    contents = [_index_by_ancestor(field) for field in matches.values()]
    for seed in min(matches.values(), key=len)[:MAX_MATCHES]:
        known = {row.mem_id for rows in groups for row in rows}
        is_new = known.isdisjoint(node.mem_id for node in (seed.element, *iter_ancestors(seed.element)))
        if is_new and (rows := layout.find_rows(seed.element, contents)):
            groups.append(rows)
    if not groups:
        return None
    rows = max(groups, key=lambda rows: (not is_boilerplate(rows[0]), len(rows)))
    if (len(matches) == 1 or is_boilerplate(rows[0])) and _stands_alone(layout, rows, matches):
        return None
    return _describe_rows(page, rows) if len(matches) > 1 or _is_main_list(page, data, rows, matches) else None


class _Layout:
    """The peers of a page's elements: those that are reached from the root through similar elements."""

    def __init__(self, root: LexborNode) -> None:
        self._peers = {root.mem_id: [root]}
        #: Elements of one kind share their list, so that a long table is searched only once.
        self._kinds: dict[object, list[LexborNode]] = {}

    def list_peers(self, element: LexborNode) -> list[LexborNode]:
        for node in reversed([element, *iter_ancestors(element)]):
            if node.mem_id not in self._peers and node.parent is not None:
                parents = self._peers[node.parent.mem_id]
                kind = (id(parents), node.tag, node.attributes.get("class"), bool(node.id))
                if kind not in self._kinds:
                    self._kinds[kind] = [one for parent in parents for one in parent.iter() if _is_similar(one, node)]
                self._peers[node.mem_id] = self._kinds[kind]
        return self._peers[element.mem_id]

    def find_rows(self, seed: LexborNode, matches: Sequence[Mapping[int, Match]]) -> list[LexborNode]:
        """Return the smallest repeated element that holds a seed and a match of each field, followed by its peers.

        An item without a wrapper, such as a ``dt`` and its ``dd``, is represented by its first element: its head.
        """
        for row in (seed, *iter_ancestors(seed)):
            if row.tag in ("td", "th") or (len(matches) == 1 and _is_bare(row, seed)):
                continue
            inside = [field[row.mem_id] for field in matches if row.mem_id in field]
            # A description may mention the name that precedes it.
            has_values = sum(match.cost < REGEX_COST for match in inside) == len(matches)
            if not has_values and (heads := self._find_heads(row, matches)):
                return heads
            if len(inside) == len(matches) and (rows := self._find_wrappers(row, inside)):
                return rows
        return []

    def _find_wrappers(self, row: LexborNode, inside: Sequence[Match]) -> list[LexborNode]:
        """Return an element and its peers, if enough of them have a counterpart of each match."""
        holders = [self._find_holders(match.element) for match in inside]
        counts = [(peer, sum(peer.mem_id in ids for ids in holders)) for peer in self.list_peers(row)]
        needed = MIN_ROWS if len(inside) > 1 else MIN_ROWS_OF_ONE_FIELD
        if sum(count == len(inside) for _, count in counts) < needed:
            return []
        return _widen([row, *(peer for peer, count in counts if count and peer.mem_id != row.mem_id)])

    def _find_heads(self, part: LexborNode, matches: Sequence[Mapping[int, Match]]) -> list[LexborNode]:
        """Return the first elements of items that are runs of siblings, beginning with the item that has ``part``."""
        for head in (part, *islice(iter_siblings(part, "prev"), MAX_FOLLOWERS)):
            own = _find_cheapest(field.get(head.mem_id) for field in matches)
            # If all siblings have one tag, as table rows do, only their content tells the heads apart.
            for holders in map(self._find_holders, (own.element, _unwrap(own.element)) if own else ()):
                heads = {one.mem_id: one for one in (head, *self.list_peers(head)) if one.mem_id in holders}
                elements = _locate_in_run(heads, matches)
                if elements and self._are_repeated(heads, elements):
                    return list(heads.values())
        return []

    def _are_repeated(self, heads: Mapping[int, LexborNode], elements: Sequence[LexborNode]) -> bool:
        """Return whether the runs that have a peer of each element are a list, and not the parts of larger items."""
        runs = [[head, *list_followers(head, heads)] for head in heads.values()]
        for holders in map(self._find_holders, elements):
            runs = [run for run in runs if any(part.mem_id in holders for part in run)]
        parents = {head.parent.mem_id for head, *_ in runs if head.parent}
        is_terms = all(head.tag == "dt" for head in heads.values())
        return len(runs) > len(parents) * (1 if is_terms else MAX_RUNS_PER_ITEM)

    def _find_holders(self, element: LexborNode) -> set[int]:
        """Return the IDs of an element's peers and of their ancestors."""
        return {node.mem_id for peer in self.list_peers(element) for node in (peer, *iter_ancestors(peer))}


def _unwrap(element: LexborNode) -> LexborNode:
    """Return the innermost element that has all the text of an element."""
    text = element.text(strip=True)
    while inner := next((child for child in element.iter() if child.text(strip=True) == text), None):
        element = inner
    return element


def _find_cheapest(matches: Iterable[Match | None]) -> Match | None:
    return min(filter(None, matches), key=lambda match: match.cost, default=None)


def _locate_in_run(heads: Mapping[int, LexborNode], matches: Sequence[Mapping[int, Match]]) -> list[LexborNode]:
    """Return the element of each value in the first run, or nothing if one is missing or all are in its head."""
    head = next(iter(heads.values()))
    # Siblings that no selector tells from the heads are the cells of a grid, or the properties of one item.
    classes = set.intersection(*map(_list_classes, heads.values()))
    parts = [head, *(one for one in list_followers(head, heads) if one.tag != head.tag or classes - _list_classes(one))]
    found = [_find_cheapest(field.get(part.mem_id) for part in parts) for field in matches]
    elements = [match.element for match in found if match is not None]
    return [] if None in found or all(_contains(head, element) for element in elements) else elements


def _index_by_ancestor(matches: Sequence[Match]) -> dict[int, Match]:
    """Return the cheapest match in each element, by the element's ID."""
    return {node.mem_id: one for one in reversed(matches) for node in (one.element, *iter_ancestors(one.element))}


def _list_classes(element: LexborNode) -> set[str]:
    return {name for name in (element.attributes.get("class") or "").split() if not is_item_class(name)}


def _is_similar(one: LexborNode, other: LexborNode) -> bool:
    if one.tag != other.tag:
        return False
    first, second = map(_list_classes, (one, other))
    if not (first and second):
        return one.tag in (*_ITEM_TAGS, "dt", "dd") or (first == second and bool(one.id) == bool(other.id))
    return 2 * len(first & second) > min(len(first), len(second))


def _contains(ancestor: LexborNode, element: LexborNode) -> bool:
    return any(node.mem_id == ancestor.mem_id for node in (element, *iter_ancestors(element)))


def _is_bare(element: LexborNode, seed: LexborNode) -> bool:
    """Return whether an element holds just the value and nothing marks it as an item, like a paragraph."""
    return element.mem_id == seed.mem_id and element.tag not in _ITEM_TAGS and "class" not in element.attributes


def _widen(rows: list[LexborNode]) -> list[LexborNode]:
    """Replace rows with their parents while each has its own, so that other fields of an item are in its row."""
    while rows[0].tag not in _ITEM_TAGS:
        parents = [row.parent for row in rows if row.parent is not None]
        if len({parent.mem_id for parent in parents}) < len(rows):
            break
        rows = parents
    return rows


def _is_subject(layout: _Layout, matches: Mapping[str, Sequence[Match]]) -> bool:
    """Return whether a value is the page's headline. Some lists have an ``h1`` in every item."""
    return any(
        match.element.tag == "h1" and _is_whole_text(match) and len(layout.list_peers(match.element)) < MIN_ROWS
        for field in matches.values()
        for match in field[:MAX_MATCHES]
    )


def _is_whole_text(match: Match) -> bool:
    return not match.attribute and match.cost < REGEX_COST


def _stands_alone(layout: _Layout, rows: Sequence[LexborNode], matches: Mapping[str, Sequence[Match]]) -> bool:
    """Return whether the page also shows each value on its own, outside the rows and the menus."""
    row_ids = {row.mem_id for row in rows}
    return all(
        any(
            _is_whole_text(match)
            and len(layout.list_peers(match.element)) < MIN_ROWS_OF_ONE_FIELD
            and not is_boilerplate(match.element)
            and row_ids.isdisjoint(node.mem_id for node in (match.element, *iter_ancestors(match.element)))
            for match in field[:MAX_MATCHES]
        )
        for field in matches.values()
    )


def _is_main_list(
    page: HtmlPage, data: PageData, rows: Sequence[LexborNode], matches: Mapping[str, Sequence[Match]]
) -> bool:
    """Return whether the rows of a single value are what the page is about. Any page repeats some of its elements."""
    # A label that no other row has makes the value a property, as in a table of specifications.
    if any(len(page.all(read_selector("label", xpath), "label")) == 1 for xpath in _list_labels(rows[0], matches)):
        return False
    return is_plausible_list(page, data, rows)


def _list_labels(row: LexborNode, matches: Mapping[str, Sequence[Match]]) -> Iterator[str]:
    for name, field in matches.items():
        for match in (match for match in field if _contains(row, match.element)):
            labels = list_labelled(match.text_node or match.element, name, row.parent if row.tag == "dd" else row)
            yield from (xpath for xpath, cost in labels if cost < UNCERTAIN_LABEL_COST)


def _describe_rows(page: HtmlPage, rows: Sequence[LexborNode]) -> str | None:
    """Return the cheapest selector that matches all of the rows and few other elements."""
    path = " > ".join(node.tag or "*" for node in reversed([rows[0], *iter_ancestors(rows[0])]))
    proposals = [(css, cost) for css, cost in list_css(rows[0], None) if ":nth" not in css and " + " not in css]
    proposals.append((path, EXTRA_ROWS_COST / 2))
    if rows[0].tag == "tr":  # leave out the header
        proposals += [(f"{css}:has(td)", cost + 0.1) for css, cost in proposals]

    def is_extra(element: LexborNode) -> bool:
        """Return False also for an element that is built like a row, but is in another section of the page."""
        if element.mem_id not in extras:
            is_alike = "class" in element.attributes and _is_similar(element, rows[0]) and _outline(element) == outline
            extras[element.mem_id] = not is_alike or is_boilerplate(element)
        return extras[element.mem_id]

    outline, extras = _outline(rows[0]), {row.mem_id: False for row in rows}
    wanted, best, best_cost = set(extras), None, math.inf
    for css, cost in sorted(proposals, key=lambda proposal: (proposal[1], len(proposal[0]))):
        if cost >= best_cost:
            break
        try:
            found = list_rows(page, css)
        except MalformedInput:  # a tag name that is not valid in CSS
            continue
        if wanted <= {element.mem_id for element in found}:
            extra = sum(map(is_extra, found))
            if (total := cost + bool(extra) + EXTRA_ROWS_COST * extra / len(found)) < best_cost:
                best, best_cost = css, total
    return best


def _outline(element: LexborNode) -> list[str | None]:
    return [child.tag for child in element.iter()]


def _find_json_rows(document: object, values: Mapping[str, Value]) -> str | None:
    for path, _, items in walk_json(document):
        if isinstance(items, list) and any(
            isinstance(item, dict) and all(any(query_json(item, value)) for value in values.values()) for item in items
        ):
            return f"json:{path}"
    return None
