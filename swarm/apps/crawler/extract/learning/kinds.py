"""The markup that tells pages of the example's kind from the rest of the site.

A page's kind is its template, not its values: a product without a price is still a product. Any one marker of the
template is enough to keep a page, because a lost row is harder to notice than an extra one.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.learning.findings import PageKinds
from swarm.apps.crawler.extract.learning.locate import find_matches, parse_example
from swarm.apps.crawler.extract.learning.paths import iter_ancestors
from swarm.apps.crawler.extract.learning.repeats import MAX_REPEATS
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.parse import is_found, records_of
from swarm.apps.crawler.extract.required import format_page_condition
from swarm.apps.crawler.extract.templates import compare_shapes, count_names, group_pages
from swarm.apps.crawler.extract.xml_tree import XmlPage
from swarm.apps.crawler.links.patterns import sibling_pattern

MAX_MARKERS: Final = 4
#: Names with digits or punctuation belong to one item or to a style.
_NAME: Final = re.compile(r"[a-zA-Z_][a-zA-Z_-]{0,59}")


class _Page:
    """A sampled page.

    Attributes:
        found: The fields that have a value.
        paths: A digest of the tags and first classes from the root to each element, by its ``mem_id``.
    """

    def __init__(self, tree: HtmlPage, data: PageData, fields: Mapping[str, str]) -> None:
        self.tree = tree
        self.data = data
        self.row = records_of(tree, data, fields)[0]
        self.found = {name for name in fields if is_found(self.row[name])}
        self.pattern = sibling_pattern(data.url)
        links = (link["url"] for link in data.links)
        self.links = {url.partition("#")[0] for url in links if url.startswith(("http://", "https://"))}
        self.paths: dict[int, int] = {}
        for element in tree.elements("body *"):
            outer = self.paths.get(element.parent.mem_id) if element.parent else None
            self.paths[element.mem_id] = hash((outer, element.tag, *_list_classes(element)[:1]))
        self.shape = set(self.paths.values())

    def has(self, css: str) -> bool:
        return bool(self.tree.elements(css))

    def count(self, path: int | None) -> int:
        return sum(one == path for one in self.paths.values())

    def find_unique_path(self, element: LexborNode) -> int | None:
        """Return the path of an element, or of its nearest ancestor, that occurs only once."""
        paths = (self.paths.get(node.mem_id) for node in (element, *iter_ancestors(element)))
        return next((path for path in paths if self.count(path) == 1), None)


def describe_kind(
    pages: Sequence[tuple[HtmlPage | XmlPage, PageData]],
    *,
    examples: Mapping[str, str],
    fields: Mapping[str, str],
    related: Collection[str],
) -> PageKinds:
    """Sort sampled pages by kind, and find CSS selectors that only pages of the first one's kind match.

    Args:
        pages: The page with the examples, and others of the site.
        examples: The values by field.
        fields: The learned selectors.
        related: The URLs that suggest the example's kind. These pages are never taken for another.
    """
    own, *sampled = (_Page(tree, data, fields) for tree, data in pages if isinstance(tree, HtmlPage))
    elements = dict(_locate_values(own, examples))
    same = [own, *_select_alike(own, sampled, elements, related)]
    other = [page for page in sampled if page not in same and page.data.url not in related]
    kinds = _Kinds(same, other, elements)
    return {
        "same": [page.data.url for page in same],
        "other": [page.data.url for page in other],
        "unwanted": [page.data.url for page in other if page.found],
        "markers": _verify(kinds.find_markers(), same, fields),
        "hints": _verify(kinds.find_hints(), same, fields),
    }


class _Kinds:
    """The pages of the example's kind, beginning with its own, and the other pages."""

    def __init__(self, same: Sequence[_Page], other: Sequence[_Page], elements: Mapping[str, LexborNode]) -> None:
        self._same = same
        self._other = other
        self._elements = elements
        #: The fields that other kinds have too, such as a heading.
        self._shared = {name for page in other for name in page.found}
        self._counts = Counter(name for one in same[0].tree.elements("body, body *") for name in _list_names(one))

    def find_markers(self) -> list[str]:
        """Return the outermost markers around the shared fields, which describe the template, and those of the rest."""
        shared = [element for name, element in self._elements.items() if name in self._shared]
        outermost = [marker for element in shared for marker in self._list_around(element)[-1:]]
        return outermost and [*outermost, *self._find_own_fields()]

    def find_hints(self) -> list[str]:
        """Return the markers that do not depend on any value, and those of the fields that are not shared."""
        names = [name for name in self._counts if not any(_is_around(name, one) for one in self._elements.values())]
        hints = list(islice((name for name in names if self._is_marker(name, name)), MAX_MARKERS - 1))
        return hints and [*hints, *self._find_own_fields()]

    def _find_own_fields(self) -> list[str]:
        """Return the innermost markers of the fields that are not shared. They survive a variation of the template."""
        own = [element for name, element in self._elements.items() if name not in self._shared]
        return [marker for element in own for marker in self._list_around(element)[:1]]

    def _list_around(self, element: LexborNode) -> list[str]:
        """Return a marker for an element and for each of its ancestors that has one, from the inside out."""
        markers = []
        node: LexborNode | None = element
        while node is not None and node.tag != "html":
            suffix = "" if node is element else f" {element.tag}"
            markers += [name + suffix for name in _list_names(node) if self._is_marker(name, name + suffix)][:1]
            node = node.parent
        return markers

    def _is_marker(self, name: str, css: str) -> bool:
        if self._counts[name] > 1:  # a style, such as "row", which unseen pages have too
            return False
        return all(page.has(css) for page in self._same) and not any(page.has(css) for page in self._other)


def _locate_values(page: _Page, examples: Mapping[str, str]) -> Iterator[tuple[str, LexborNode]]:
    """Yield the element that shows each example. A heading is preferred to a breadcrumb with the same text."""
    headings = {element.mem_id for element in page.tree.elements("h1, h1 *")}
    for body in page.tree.elements("body"):
        for name, text in examples.items():
            values = (parse_example(text), text.strip())
            matches = [match.element for value in values for match in find_matches(body, value, page.data.base_url)]
            if matches:
                yield name, min(matches, key=lambda element: element.mem_id not in headings)


def _select_alike(
    own: _Page, sampled: Sequence[_Page], elements: Mapping[str, LexborNode], related: Collection[str]
) -> Iterator[_Page]:
    """Yield the pages that are built like the example, or have all its fields in the same places."""
    templates = group_pages([count_names(page.data.source) for page in (own, *sampled)])
    places = {own.paths.get(element.mem_id) for element in elements.values()}
    lists = [page for page in sampled if _has_teasers(page, own, elements.values())]
    for index, page in enumerate(sampled, 1):
        # A list can share most names with its items, but has their values in other places.
        is_alike = index in templates[0] and (not places or bool(places & page.shape))
        has_places = len(places) > 1 and places <= page.shape
        has_fields = page.found >= own.found and (has_places or page.data.url in related)
        if (is_alike or has_fields) and not (_is_list(page, own, elements.values()) or _resembles(page, own, lists)):
            yield page


def _is_list(page: _Page, own: _Page, elements: Iterable[LexborNode]) -> bool:
    """Return whether a page repeats the example's template, as a blog's home page repeats that of a post."""
    present = [element for element in elements if own.paths.get(element.mem_id) in page.shape]
    return bool(present) and all(page.count(own.find_unique_path(element)) > 1 for element in present)


def _has_teasers(page: _Page, own: _Page, elements: Iterable[LexborNode]) -> bool:
    """Return whether a page repeats the element around one value, and links to other pages like the example."""
    links = [url for url in page.links - own.links if sibling_pattern(url) == own.pattern]
    if page.pattern == own.pattern or len(links) <= MAX_REPEATS:
        return False
    containers = (own.find_unique_path(element.parent) for element in elements if element.parent)
    return any(page.count(path) > MAX_REPEATS for path in containers)


def _resembles(page: _Page, own: _Page, lists: Sequence[_Page]) -> bool:
    """Return whether a page is more like a list than like the example. A list with one item repeats nothing."""
    similarity = compare_shapes(page.shape, own.shape)
    return page.pattern != own.pattern and any(compare_shapes(page.shape, one.shape) > similarity for one in lists)


def _list_classes(element: LexborNode) -> list[str]:
    return list(filter(_NAME.fullmatch, (element.attributes.get("class") or "").split()))


def _list_names(element: LexborNode) -> list[str]:
    names = [f".{name}" for name in _list_classes(element)]
    if _NAME.fullmatch(element.id or ""):
        names.append(f"#{element.id}")
    if element.tag in ("article", "main"):
        names.append(element.tag)
    return names


def _is_around(css: str, element: LexborNode) -> bool:
    """Return whether a selector's element contains a value or is a part of it, so that it may vanish with it."""
    return element.css_first(f"{css}, {css} *") is not None


def _verify(markers: Sequence[str], same: Sequence[_Page], fields: Mapping[str, str]) -> list[str]:
    """Return the first markers, unless they would change a row, as they do for XPath that starts at the root."""
    markers = list(dict.fromkeys(markers))[:MAX_MARKERS]
    each = format_page_condition(markers)
    if markers and all(records_of(page.tree, page.data, fields, each=each) == [page.row] for page in same):
        return markers
    return []
