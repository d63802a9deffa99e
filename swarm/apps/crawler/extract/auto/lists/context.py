"""What surrounds the lists of a page: its headline, its sidebars and its prose."""

from __future__ import annotations

import enum
import itertools
import re
from typing import Final

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.auto.lists.boxes import Box, Layout
from swarm.apps.crawler.extract.auto.lists.columns import MAX_LABEL_CHARACTERS
from swarm.apps.crawler.extract.auto.lists.dividers import Dividers
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData

_SECONDARY_NAMES: Final = frozenset(
    {"aside", "cookie", "drawer", "faq", "footer", "modal", "sidebar", "social"}
    | {"breadcrumb", "breadcrumbs", "dropdown", "megamenu", "menu", "nav", "navbar", "navigation", "submenu", "toc"}
    | {"facet", "facets", "filter", "filters", "pagination", "refinement", "refinements"}
    | {"popular", "random", "recently", "recommendations", "recommended", "related", "similar", "upsell", "upsells"}
)
#: Comments are secondary below an article, but they are the content of a forum thread.
_COMMENT_NAMES: Final = frozenset({"comment", "comments"})
#: A page with this much prose apart from its comments has a subject of its own.
MIN_SUBJECT_CHARACTERS: Final = 200
_CAROUSEL_NAMES: Final = frozenset({"carousel", "slick", "slider", "splide", "swiper"})
_BUY_BUTTON: Final = re.compile(r"add to (?:bag|basket|cart)\b", re.IGNORECASE)
#: A product's own button is among this many texts below its name.
MAX_PIECES_TO_BUTTON: Final = 100
#: A page that declares more products lists them.
MAX_VARIANTS: Final = 3
_SINGLE_ITEM_TYPE: Final = re.compile(r"Article|BlogPosting|Product|Recipe")
_SINGLE_ITEM_META: Final = 'meta[property="article:published_time"], meta[property="og:type"][content=product]'
_SHARED_AS_ARTICLE: Final = 'meta[property="og:type"][content=article]'
_PAGER: Final = "[rel=next], [class*=pagination], [class*=pager]"
#: ``p`` is left out, because it also numbers posts and products.
_PAGE_NUMBER: Final = re.compile(r"(?<![a-z])(?:paged?|pg|offset|start|skip)[=/_-]?[1-9]", re.IGNORECASE)


class Place(enum.IntEnum):
    """The parts of a page, from the most prominent."""

    MAIN = 0
    CAROUSEL = 1
    SECONDARY = 2


class Context:
    """A page's layout, and the evidence of what the page is about.

    Attributes:
        prose: The number of characters of prose before each piece of text, outside sidebars and the like.
        is_single_item: The page declares itself an article or a product. Some lists wrongly do.
        buy_button: The index of the text of the first "Add to cart" button below the headline, or None.
        is_numbered: The URL has a page number.
    """

    def __init__(self, page: HtmlPage, data: PageData, *, reads_all: bool = False) -> None:
        root = page.elements("html")[0]
        head = root.css_first("head") or root
        self.layout = layout = Layout(root.css_first("body") or root, reads_all=reads_all)
        self.dividers = Dividers(layout)
        self.site = data.url.partition("//")[2].partition("/")[0].removeprefix("www.")
        self.language = root.attributes.get("lang") or ""
        self.headline = next((box for box in layout.boxes if box.tag == "h1" and box.size), None)
        self.is_single_item = _is_single_item(head, data)
        self.is_shared_as_article = head.css_first(_SHARED_AS_ARTICLE) is not None
        self.is_numbered = _PAGE_NUMBER.search(data.url) is not None
        self.has_pager = root.css_first(_PAGER) is not None
        self._divide(_SECONDARY_NAMES | _COMMENT_NAMES)
        if self.prose[-1] < MIN_SUBJECT_CHARACTERS and not self.is_single_item:
            self._include_thread()
        start = self.headline.text_start if self.headline else len(layout.texts)
        below_headline = enumerate(layout.texts[start : start + MAX_PIECES_TO_BUTTON], start)
        self.buy_button = next((index for index, text in below_headline if _BUY_BUTTON.match(text)), None)

    def _divide(self, secondary_names: frozenset[str]) -> None:
        """Set the names of the secondary parts, and measure the prose outside them."""
        self._secondary_names = secondary_names
        self._places = {self.layout.boxes[0]: Place.MAIN}
        lengths = (
            len(text)
            if len(text) > MAX_LABEL_CHARACTERS and not owner.href and self.find_place(owner) != Place.SECONDARY
            else 0
            for text, owner in zip(self.layout.texts, self.layout.owners, strict=True)
        )
        self.prose = [0, *itertools.accumulate(lengths)]

    def _include_thread(self) -> None:
        """Take the comments for the main content if they are most of its text."""
        size = self.measure_main_text()
        self._divide(_SECONDARY_NAMES)
        if self.measure_main_text() <= 2 * size:
            self._divide(_SECONDARY_NAMES | _COMMENT_NAMES)

    def measure_main_text(self) -> int:
        pieces = zip(self.layout.texts, self.layout.owners, strict=True)
        return sum(len(text) for text, box in pieces if self.find_place(box) == Place.MAIN)

    def find_place(self, box: Box | None) -> Place:
        """Return the part of the page that a box is in, by its name and those of its ancestors."""
        unknown = []
        while box is not None and box not in self._places:
            unknown.append(box)
            box = box.parent
        place = self._places[box] if box else Place.MAIN
        for inner in reversed(unknown):
            place = self._places[inner] = self._enter(inner, place)
        return place

    def _enter(self, box: Box, outer: Place) -> Place:
        headline = self.headline
        if box.tag == "main" or (headline and box.contains(headline)):
            return Place.MAIN
        is_most_of_page = 2 * (box.stop - box.index) > len(self.layout.boxes)
        if headline and headline.index < box.index and is_most_of_page and box.tag not in ("aside", "ul", "ol"):
            return outer  # its class describes the page's layout
        if box.is_named(self._secondary_names) or box.is_identified(self._secondary_names):
            return Place.SECONDARY
        return max(outer, Place.CAROUSEL) if box.is_named(_CAROUSEL_NAMES) else outer


def _is_single_item(head: LexborNode, data: PageData) -> bool:
    types = " ".join(str(node.get("@type")) for node in data.jsonld if isinstance(node, dict))
    if "CollectionPage" in types or "SearchResultsPage" in types or types.count("Product") > MAX_VARIANTS:
        return False
    return bool(_SINGLE_ITEM_TYPE.search(types) or head.css_first(_SINGLE_ITEM_META))
