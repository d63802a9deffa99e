"""A crawl of a generated site returns every row or is reported as incomplete, and is complete if nothing fails.

Set ``PAGINATION_SEEDS`` to try more sites.
"""

from __future__ import annotations

import os
import random
from contextlib import closing
from typing import Any

import pytest

from harness.ledger import World
from swarm.apps.crawler.parsing.parser import open_parser
from tests.conformance.paginated import API, LIST, Crawler, Reply, items, listing

pytestmark = pytest.mark.exhaustive

SEEDS = int(os.environ.get("PAGINATION_SEEDS", "60"))
#: The options for each style of pagination, apart from offsets. The position in the list is always named ``at``.
STYLES = {
    "link": {"next": "a.next"},
    "url": {"next": "json:next"},
    "link header": {"next": "headers:link"},
    "number": {"next_param": {"at": "+1"}},
    "offset": {},
    "cursor": {"next_param": {"at": "json:cursor"}},
    "cursor header": {"next_param": {"at": "headers:x-cursor"}},
    "last row": {"next_param": {"at": "json:items[-1].n"}},
}
NO_RESULTS = (
    "Nothing matched. Please try again.",
    "Keine Treffer",
    "Ничего не найдено",
    "没有更多数据",
    "Sonuç bulunamadı",
)
SLOW_DOWN = ("Too many requests", "Zu viele Anfragen", "Слишком много запросов", "请求过于频繁", "Çok fazla istek")
#: Lines with a range and a total.
RANGES = (
    "{0} to {1} of {2}",
    "Zeile {0} bis {1} von {2}",
    "с {0} по {1} из {2}",
    "共 {2} 条，第 {0}-{1} 条",
    "{2} kayıttan {0}-{1}",
)
#: Lines with only a total.
COUNTS = ("{} results", "Treffer: {}", "Найдено {}", "共{}条", "{} sonuç")
COUNTED = ("number", "offset")


class GeneratedSite:
    """A list of numbers with a random style of pagination."""

    def __init__(self, rng: random.Random) -> None:
        self.style = rng.choice([*STYLES])
        self.is_html = self.style == "link" or (self.style in COUNTED and rng.random() < 0.4)
        self.size = rng.randint(2, 5)
        self.numbers = [*range(rng.randint(1, 5 * self.size))]
        self.pages = -(-len(self.numbers) // self.size)
        self.first_number = rng.choice((0, 1))
        self.total_in = rng.choice(
            (None, "header", "text", "count") if self.is_html else (None, None, "header", "body", "meta")
        )
        self.has_flag = not self.is_html and rng.random() < 0.3
        #: Counted pages link to each other.
        self.has_links = rng.random() < 0.5
        #: A full page has a next page, even if that is empty.
        self.is_lazy = not self.is_html and rng.random() < 0.3
        self.past_end = rng.choice(("empty", 404, 400, "first", "last", "notice")) if self.style in COUNTED else "empty"
        # An API that repeats its only page cannot be told from one that ignores the parameter.
        if self.is_lazy or (self.pages == 1 and not self.is_html and not (self.total_in or self.has_flag)):
            self.past_end = "empty"
        self.start = rng.choice(("", f"?at={self._name(0)}")) if self.style in COUNTED else ""
        self.spec = (LIST if self.is_html else API) | (STYLES[self.style] or {"next_param": {"at": f"+{self.size}"}})
        self.language = rng.randrange(len(RANGES))
        #: From the page with this index on, the list has these numbers.
        self.move: tuple[int, list[int]] | None = None
        self.failure: Any = None
        self.body = b"q=tea" if self.style in COUNTED and not self.has_links and rng.random() < 0.5 else b""
        self.failing_page = self.failures_left = 0

    def inject_move(self, rng: random.Random) -> set[int]:
        """Reorder the list, or change its first page, after that has been read. Return the numbers that stay in it."""
        moved = rng.choice((self.numbers[1:], [-1, *self.numbers], rng.sample(self.numbers, len(self.numbers))))
        self.move = rng.randrange(1, self.pages), moved
        return set(moved) & set(self.numbers)

    def inject_failure(self, rng: random.Random) -> None:
        """Make one page fail, once or always, in a way that its response or an earlier one reveals."""
        self.failing_page, self.failures_left = rng.randrange(self.pages), rng.choice((1, 99))
        self.move = None
        notice = SLOW_DOWN[self.language]
        failures: list[Any] = [Reply("", 500), Reply("", 403), f"<h1>{SLOW_DOWN[0]}</h1>"]
        failures += [f"<h1>{notice}</h1>"] * bool(self.failing_page)  # a first page has none to be compared with
        if not self.is_html:
            failures += [{"success": False, "code": 429}, {"items": [], "errors": ["timeout"]}, {"message": notice}]
            failures += [{"success": False, "message": notice}]
            failures += [{"wait": 5}] * bool(self.failing_page)
        is_declared = self.total_in or self.has_flag
        if self.failing_page and (is_declared or self.has_links or self.style not in COUNTED):
            failures += [Reply("", 404), Reply("", 400), self._build(0), self._build(self.failing_page - 1)]
            failures += [listing([]), "<p>Bitte warten</p>"] if self.is_html else [items([])] * bool(is_declared)
        if self.style in COUNTED and 1 < self.failing_page < self.pages - 1:
            failures += [listing([], f"<p>{notice}</p>") if self.is_html else items([], message=notice)] * 3
        if is_declared and self.failing_page < self.pages - 1:
            failures.append(self._build(self.failing_page, hides_next=True))
        self.failure = rng.choice(failures)

    def __call__(self, query: dict[str, str]) -> Any:
        index = next((index for index in range(99) if self._name(index) == query.get("at")), 0)
        if self.style == "last row" and "at" in query:
            index = int(query["at"]) // self.size + 1
        if index == self.failing_page and self.failures_left:
            self.failures_left -= 1
            return self.failure
        if index * self.size < len(self._list_numbers(index)) or self.past_end == "empty":
            return self._build(index)
        if self.past_end == "notice":
            text = NO_RESULTS[self.language]
            return f"<p>{text}</p>" if self.is_html else items([], code=1003, message=text)
        if isinstance(self.past_end, int):
            return Reply("", self.past_end)
        return self._build(0 if self.past_end == "first" else self.pages - 1)

    def _list_numbers(self, index: int) -> list[int]:
        return self.move[1] if self.move and index >= self.move[0] else self.numbers

    def _name(self, index: int) -> str:
        return str({"number": index + self.first_number, "offset": index * self.size}.get(self.style, f"c{index}"))

    def _build(self, index: int, *, hides_next: bool = False) -> Reply:
        total = len(self._list_numbers(index))
        start = index * self.size
        numbers = self._list_numbers(index)[start : start + self.size]
        has_more = len(numbers) == self.size if self.is_lazy else start + self.size < total
        cursor = self._name(index + 1) if has_more and not hides_next else None
        url = cursor and f"/list?at={cursor}"
        is_linked = url and self.style in COUNTED and self.has_links
        headers = {"X-Total-Count": str(total)} if self.total_in == "header" else {}
        if self.is_html:
            link = f'<a class=next href="{url}">Weiter</a>' if is_linked or (url and self.style == "link") else ""
            pager = f"<div class=pager>{link}</div>"
            return Reply(listing(numbers, f"<p>{self._describe(start, numbers, total)}</p>{pager}"), headers=headers)
        if is_linked or (url and self.style == "link header"):
            headers["Link"] = f'<{url}>; rel="next"'
        if cursor and self.style == "cursor header":
            headers["X-Cursor"] = cursor
        fields = {"url": {"next": url}, "cursor": {"cursor": cursor}}.get(self.style, {})
        fields |= {"body": {"total": total}, "meta": {"meta": {"totalCount": total}}}.get(self.total_in, {})
        fields |= {} if numbers else {"message": NO_RESULTS[self.language]}
        return Reply(items(numbers, **fields, **({"has_more": has_more} if self.has_flag else {})), headers=headers)

    def _describe(self, start: int, numbers: list[int], total: int) -> str:
        if not numbers:
            return NO_RESULTS[self.language]
        if self.total_in == "count":
            return COUNTS[self.language].format(total)
        return RANGES[self.language].format(start + 1, start + len(numbers), total) if self.total_in == "text" else ""


async def test_crawl_returns_every_row_or_is_incomplete(tmp_path):
    violations = []
    with closing(World(tmp_path / "ledger.sqlite")) as world:
        async with open_parser(max_processes=1) as parser:
            crawl = Crawler(world, parser).crawl
            for seed in range(SEEDS):
                rng = random.Random(seed)
                site = GeneratedSite(rng)
                result = await crawl(site, site.spec, site.start, body=site.body)
                if result.numbers != site.numbers or result.causes:
                    violations.append((seed, "without a failure", result.numbers, result.causes, {**vars(site)}))
                if site.total_in not in (None, "count") and site.pages > 1 and site.style != "last row":
                    lasting = site.inject_move(rng)
                    result = await crawl(site, site.spec, site.start, body=site.body)
                    if not (lasting <= set(result.numbers) or result.causes):
                        violations.append((seed, "complete although the list moved", result.numbers, {**vars(site)}))
                site.inject_failure(rng)
                result = await crawl(site, site.spec, site.start, body=site.body)
                if set(result.numbers) != set(site.numbers) and not result.causes:
                    violations.append((seed, "complete with rows missing", result.numbers, vars(site)))
    assert not violations, "\n".join(map(str, violations))
