"""Randomly generated shops for testing the field guard.

The seed determines a site's URL style, its optional fields and the order in which its pages are crawled.
"""

from __future__ import annotations

import functools
import random
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any

import attrs

from rendezvous.apps.crawler.policy.field_counts import FieldCounts

Row = dict[str, Any]

FIELDS = ("title", "price", "by_category", "drifts", *(f"optional_{share}" for share in (5, 30, 60, 80, 95)))
#: The number of pages between checks.
PAGES_PER_CHECK = 10

#: Common URL styles for (product, category page, article).
STYLES = [
    ("/products/{slug}", "/collections/{word}?page={page}", "/blogs/{slug}"),
    ("/product/{slug}/", "/product-category/{word}/page/{page}/", "/{slug}/"),
    ("/{slug}.html", "/{word}.html?p={page}", "/blog/{slug}.html"),
    ("/catalogue/{slug}_{n}/index.html", "/catalogue/category/{word}_{of}/page-{page}.html", "/news/{n}"),
    ("/{word}/{slug}", "/{word}/?page={page}", "/magazine/{slug}"),
    ("/index.php?route=product/product&id={n}", "/index.php?route=product/category&id={of}", "/index.php?post={n}"),
    ("/item/{n}", "/list/{of}/{page}", "/2026/12/{slug}"),
    ("/{slug}", "/{word}?page={page}", "/{slug}-story"),
]
_WORDS = ("tea", "coffee", "cups", "pots", "books", "gifts", "sale", "spices", "honey", "jam", "soap", "tools")


def _word(number: int) -> str:
    return _WORDS[number % len(_WORDS)]


def _slug(number: int) -> str:
    return f"{_word(number)}-{_word(number // 7)}" + ("" if number % 3 else f"-{number}") + "abcdefgh"[number % 8] * 2


@attrs.frozen(kw_only=True)
class Page:
    """A crawled page."""

    url: str
    rows: list[Row]
    is_product: bool


#: A page and the pages that it links to.
PageTree = tuple[Page, Sequence["PageTree"]]


class FieldSite:
    """A shop with a magazine.

    Args:
        seed: determines the site.
        run: the number of previous crawls. It changes the order in which pages finish.
    """

    def __init__(self, seed: int, *, run: int = 0) -> None:
        rng = random.Random(seed)
        self.product, self.category, self.article = STYLES[seed % len(STYLES)]
        self.categories = [rng.randint(10, 150) for _ in range(rng.randint(2, 10))]
        self.per_page = rng.choice([12, 20, 24, 48])
        self.articles = rng.randint(0, 120)
        self.has_sitemap = rng.random() < 0.3
        #: The fraction of products that have each field, in the first category and in the last.
        self.fields = {"price": (rng.uniform(0.9, 1.0),) * 2}
        self.fields |= {f"optional_{share}": (share / 100,) * 2 for share in (5, 30, 60, 80, 95)}
        self.fields["drifts"] = (rng.uniform(0.3, 0.95), rng.uniform(0.3, 0.95))
        #: The categories whose products have an extra field, such as an author or a size.
        self.special_categories = {number for number in range(len(self.categories)) if rng.random() < 0.5}
        self.seed, self.run = seed, run

    def crawl(self) -> Iterator[Page]:
        """Yield the pages in completion order."""
        rng = random.Random(self.seed * 1_000 + self.run)
        queue = deque(self._sitemap_links() if self.has_sitemap else self._home_links())
        while queue:
            window = min(len(queue), 8)  # concurrent workers finish slightly out of order
            index = rng.randrange(window)
            page, links = queue[index]
            del queue[index]
            queue.extend(links)
            yield page

    def _home_links(self) -> list[PageTree]:
        return [
            self._info(""),
            *map(self._info, ("about", "contact", "shipping", "terms")),
            *(self._list(number, 1) for number in range(len(self.categories))),
            *(self._article(number) for number in range(min(self.articles, 10))),
        ]

    def _sitemap_links(self) -> list[PageTree]:
        """Return all pages grouped by type, as in a sitemap."""
        return [
            *map(self._info, ("about", "contact", "shipping", "terms")),
            *(
                self._product(category, number)
                for category, size in enumerate(self.categories)
                for number in range(size)
            ),
            *(self._list(number, 1) for number in range(len(self.categories))),
            *(self._article(number) for number in range(self.articles)),
        ]

    def _page(self, path: str, row: Row, *links: PageTree, is_product: bool = False) -> PageTree:
        page = Page(url=f"https://shop{self.seed}.example{path}", rows=[row], is_product=is_product)
        return page, () if self.has_sitemap else links

    def _info(self, name: str) -> PageTree:
        return self._page(f"/{name}", {"title": name or "Shop"})

    def _list(self, category: int, page: int) -> PageTree:
        first, last = (page - 1) * self.per_page, min(page * self.per_page, self.categories[category])
        links = [self._product(category, number) for number in range(first, last)]
        if last < self.categories[category]:
            links.append(self._list(category, page + 1))
        return self._page(
            self.category.format(of=category, word=_word(category), page=page), {"title": _word(category)}, *links
        )

    def _article(self, number: int) -> PageTree:
        next_articles = [self._article(number + 10)] if number + 10 < self.articles else []
        return self._page(
            self.article.format(n=number, slug=_slug(number)), {"title": f"Story {number}"}, *next_articles
        )

    def _product(self, category: int, number: int) -> PageTree:
        rng = random.Random(f"{self.seed} {category} {number}")  # identical in every run
        position = sum(self.categories[:category]) + number
        is_special = category in self.special_categories and rng.random() < 0.97
        row: Row = {"title": f"Thing {position}", "by_category": "some" if is_special else None}
        for name, (first, last) in self.fields.items():
            share = first + (last - first) * position / sum(self.categories)
            row[name] = f"{rng.randint(1, 99)}.50 €" if rng.random() < share else None
        return self._page(
            self.product.format(n=position, slug=_slug(position), word=_word(category)), row, is_product=True
        )


@functools.cache
def _first_run(seed: int) -> FieldCounts:
    counts = FieldCounts()
    for page in FieldSite(seed).crawl():
        counts.add(page.url, FIELDS, page.rows)
    return counts


def pages_until_warning(seed: int, *, has_baseline: bool, breaks: str | None = None) -> int | None:
    """Crawl a site and apply the field guard's rules.

    Args:
        seed: determines the site.
        has_baseline: a previous run is available as a baseline.
        breaks: a field that disappears after the first third of the products.

    Returns:
        The number of pages between the break (or the start) and the first warning, or None if there was no warning.
    """
    baseline = _first_run(seed) if has_baseline else None
    site, counts = FieldSite(seed, run=int(has_baseline)), FieldCounts()
    products = broken = 0
    for number, page in enumerate(site.crawl(), start=1):
        products += page.is_product
        rows = page.rows
        if breaks is not None and products > sum(site.categories) // 3:
            broken, rows = broken + 1, [{**row, breaks: None} for row in rows]
        counts.add(page.url, FIELDS, rows)
        if number % PAGES_PER_CHECK:
            continue
        for name, kind, drop in counts.drops(baseline, list(counts.series)):
            if baseline is not None and baseline.has_series(name, kind):
                if drop.is_sure:
                    return broken if breaks else number
            elif counts.wants_recheck(name):  # simulate a recheck, which confirms only a real break
                if name == breaks and broken:
                    return broken
                counts.postpone_recheck(name)
    return None
