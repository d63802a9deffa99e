"""What ``--auto`` learns from a sample of a site's pages: the templates of its items, and its furniture.

*Furniture* is what never varies between pages, such as a menu. The model is fixed before a job starts and is part of
each task's spec, so the rows of a page depend only on that page and its task.
"""

from __future__ import annotations

import re
import zlib
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import attrs
from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.auto.page_types import PAGE_TYPES, AutoRow, find_rows
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.nodes import iter_lineage
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.templates import count_names, group_pages
from swarm.apps.crawler.extract.xml_tree import XmlPage

#: Fewer pages may agree by chance.
MIN_AGREEING: Final = 3
#: A single name, such as that of a price, does not identify a template.
MIN_MARKERS: Final = 2
#: Every task carries the model, so it is kept small.
MAX_MARKERS: Final = 6
MAX_FURNITURE: Final = 12
_BLOCKS: Final = "body :is(aside, div, footer, header, nav, ol, section, table, ul)"
_NUMBER: Final = re.compile(r"\d+")
_PARAGRAPH_BREAK: Final = "\n\n"


class SiteModel(NamedTuple):
    """Digests of what a site's pages have in common.

    Attributes:
        blocks: The blocks of links that every page has.
        values: The paragraphs that every article of a template has, and the place of its text.
        templates: For each template of items, the names that its pages have exactly once.
    """

    blocks: Sequence[str] = ()
    values: Sequence[str] = ()
    templates: Sequence[Sequence[str]] = ()

    @classmethod
    def parse(cls, text: str) -> SiteModel:
        blocks, values, *templates = (part.split() for part in f"{text}/".split("/"))
        return cls(blocks, values, [markers for markers in templates if markers])

    def format(self) -> str:
        return "/".join(map(" ".join, (self.blocks, self.values, *self.templates))).rstrip("/")

    def find_rows(self, page_type: str, page: HtmlPage, data: PageData, **options: Any) -> list[AutoRow]:
        """Return a page's rows without the furniture. A page of an unknown template is judged alone."""
        if self.blocks:
            page = HtmlPage(data.source)  # links and the user's own fields are read from the whole page
            for element in [element for digest, element in _iter_blocks(page) if digest in self.blocks][::-1]:
                element.decompose()
        if self.templates and PAGE_TYPES[page_type].is_whole_page:
            names = set(map(_digest, _find_unique(count_names(data.source))))
            options["has_template"] = any(map(names.issuperset, self.templates))
            if options["has_template"] and page_type == "article":
                options["is_text"] = lambda element: _digest(_describe_place(element)) in self.values
        rows = find_rows(page_type, page, data, **options)
        if self.values and page_type == "article":
            return [self._trim_text(row) for row in rows]
        return rows

    def _trim_text(self, row: AutoRow) -> AutoRow:
        paragraphs = row.values["text"].split(_PARAGRAPH_BREAK)
        for edge in (0, -1):
            while len(paragraphs) > 1 and _digest(_NUMBER.sub("0", paragraphs[edge])) in self.values:
                del paragraphs[edge]
        return attrs.evolve(row, values={**row.values, "text": _PARAGRAPH_BREAK.join(paragraphs)})


def learn_model(pages: Sequence[tuple[HtmlPage | XmlPage, PageData]], *, each: str) -> tuple[str, list[str]]:
    """Return the model of a sample as text, and the paragraphs that it leaves out. ``each`` is ``auto:TYPE``."""
    page_type = each.partition(":")[2]
    sample = [(page, data) for page, data in pages if isinstance(page, HtmlPage) and data.is_html]
    names = [count_names(data.source) for _, data in sample]
    groups = group_pages(names)
    model = SiteModel(_find_shared_blocks(sample, page_type) if len(groups) > 1 else ())
    rows = [model.find_rows(page_type, page, data) for page, data in sample]
    values: list[str] = []
    templates = []
    places = []
    for group in groups:
        # One item may have several URLs.
        distinct = {tuple(map(_describe, rows[index])): rows[index] for index in group if rows[index]}
        if len(distinct) > 1:
            templates.append(_find_markers(names, group, rows))
            if page_type == "article":
                values += _find_constant_paragraphs([*distinct.values()])
                places += _find_usual_place([*distinct.values()])
    values = list(dict.fromkeys(values))[:MAX_FURNITURE]
    return SiteModel(model.blocks, [*map(_digest, values + places)], [*filter(None, templates)]).format(), values


def _find_usual_place(pages: Sequence[Sequence[AutoRow]]) -> list[str]:
    """Return the place where most of a template's articles have their longest paragraph, if there is one."""
    places = Counter(_describe_place(rows[0].sources["text"]) for rows in pages)
    return [place for place, count in places.items() if 2 * count > len(pages)]


def _describe_place(element: LexborNode) -> str:
    """Return the tags from an element to the root, and the classes of the element and its parent."""
    lineage = list(iter_lineage(element))
    return repr([[node.tag for node in lineage], [node.attributes.get("class") for node in lineage[:2]]])


def _find_shared_blocks(sample: Sequence[tuple[HtmlPage, PageData]], page_type: str) -> list[str]:
    """Return the outermost blocks that every page has exactly once. A list repeats the byline that its posts share."""
    if len(sample) < MIN_AGREEING or not PAGE_TYPES[page_type].is_whole_page:
        return []
    if all(find_rows(page_type, page, data) for page, data in sample):  # items may agree on a brand or an author
        return []
    counts = (Counter(digest for digest, _ in _iter_blocks(page)) for page, _ in sample)
    shared = set.intersection(*map(_find_unique, counts))
    blocks = []
    inner: set[int] = set()
    for digest, element in _iter_blocks(sample[0][0]):
        if digest in shared and element.mem_id not in inner:
            blocks.append(digest)
            inner.update(node.mem_id for node in element.traverse())
    return blocks[:MAX_FURNITURE]


def _iter_blocks(page: HtmlPage) -> Iterator[tuple[str, LexborNode]]:
    """Yield the digest and the element of each block with several links, unless it only has its parent's text."""
    digests = {}
    for element in page.elements(_BLOCKS):
        if len(element.css("a[href]")) > 1 and (text := element.text(strip=True)):
            digests[element.mem_id] = digest = _digest(text)
            if element.parent is None or digests.get(element.parent.mem_id) != digest:
                yield digest, element


def _find_markers(names: Sequence[Counter[str]], group: Sequence[int], rows: Sequence[Sequence[AutoRow]]) -> list[str]:
    """Return the first names that only a template's pages have exactly once, if at least half of them give a row."""
    items = [_find_unique(names[index]) for index in group if rows[index]]
    others = [_find_unique(page) for index, page in enumerate(names) if index not in group]
    own = set.intersection(*items).difference(*others)
    if not others or 2 * len(items) < len(group) or len(own) < MIN_MARKERS:
        return []
    in_order = dict.fromkeys(name for index in group for name in names[index] if name in own)
    return [*map(_digest, in_order)][:MAX_MARKERS]


def _find_constant_paragraphs(pages: Sequence[Sequence[AutoRow]]) -> list[str]:
    """Return the first or last paragraph if every text has exactly the same, and it has no number but 0.

    A few pages can agree on a quantity by chance. A 0 is taken for a counter, which is higher on other pages.
    """
    texts = [rows[0].values["text"].split(_PARAGRAPH_BREAK) for rows in pages]
    if len(texts) < MIN_AGREEING or any(len(text) < 2 for text in texts):
        return []
    constants = []
    for edge in (0, -1):
        paragraph = texts[0][edge]
        if all(text[edge] == paragraph for text in texts) and _NUMBER.sub("0", paragraph) == paragraph:
            constants.append(paragraph)
    return constants


def _find_unique(counts: Counter[str]) -> set[str]:
    return {name for name, count in counts.items() if count == 1}


def _describe(row: AutoRow) -> str:
    return " | ".join(str(value) for name, value in row.values.items() if value is not None and name[:1] != "_")


def _digest(text: str) -> str:
    return f"{zlib.crc32(text.encode(errors='replace')):x}"
