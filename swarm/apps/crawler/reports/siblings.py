"""What a job's pages show about each URL pattern, so that a page can be judged by its siblings.

The pages are kept in a temporary database. They may be added in any order.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from swarm.apps.crawler.links.patterns import FEW_PAGES, is_top_level, is_unrelated, sibling_pattern
from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.web.head import declares_end
from swarm.client.results import find_original, list_pages
from swarm.content.login import is_login_url
from swarm.stored_text import is_permanent_redirect
from swarm.system.files.scratch import ScratchDatabase

if TYPE_CHECKING:
    from swarm.client.jobs.report import JobFinding
    from swarm.client.results import Result
    from swarm.content.manifest import ContentRef, UrlOutcome

#: Healthy sites have broken links and discontinued products, but they stand for less than this share of the rows.
MAX_MISSING_SHARE: Final = 0.2
#: A response took over if it has this share of the pages during its time. Concurrent requests finish out of order.
SUDDEN_SHARE: Final = 0.6
#: If a response has less than this share of a pattern's repeated responses, aliases are normal for that pattern.
ONLY_REPEAT_SHARE: Final = 0.9
#: The copies of a notice differ in size by at most this much. Small pages that differ more have their own content.
MAX_VARYING_BYTES: Final = 16
#: An error page repeats its path at most this often, as in its title, its text and its links.
MAX_ECHOES: Final = 10
#: Pages are grouped by their markup only in a sample, which is held in memory at once.
MAX_SAMPLED_PAGES: Final = 40
MAX_SAMPLE_BYTES: Final = 512 * 1024
_NUMBER: Final = re.compile(r"\d")

#: ``body`` identifies the response, and ``source`` is the task that has it. A duplicate has only its source at first.
#: One that redirects permanently is an alias, and never gets a body. ``content`` identifies the rows, and only HTML has
#: a ``size``. Pages have the same ``response`` if they have the same body, or are the bare pages of one pattern.
#: ``is_whole`` is null unless the end of a document shows it.
_TABLES: Final = (
    """page (task, url, pattern, name, time, rows, body, size, content, source, is_alias, response, is_bare,
        is_whole, PRIMARY KEY (task, url))""",
    "repeated (response PRIMARY KEY, pages)",
    "template (pattern PRIMARY KEY, smallest, size)",
    "pattern (pattern PRIMARY KEY, pages, originals, with_rows, rows, own, repeats, has_names)",
)
_RESOLVE_DUPLICATES: Final = """
    UPDATE page SET (rows, body, response, size, content) = (
        SELECT rows, body, body, size, content FROM page AS original WHERE original.task = page.source)
    WHERE source != task AND body IS NULL AND NOT is_alias
"""
#: Where each page is one item, even the smallest has the site's template. A *bare* page has less than half that size,
#: and has no row or the same as other such pages. That holds for a notice even if it has a time or a request ID.
_FIND_BARE_PAGES: Final = (
    "CREATE INDEX IF NOT EXISTS by_response ON page (response)",
    "CREATE INDEX IF NOT EXISTS by_time ON page (pattern, time)",
    "CREATE INDEX IF NOT EXISTS by_url ON page (url)",
    "DELETE FROM template",
    "UPDATE page SET is_bare = NULL, response = body WHERE is_bare",
    """
    INSERT INTO template SELECT pattern, smallest, min(size) FROM page JOIN (
        SELECT pattern, content AS smallest, min(size) AS least FROM page WHERE rows > 0 GROUP BY pattern
    ) USING (pattern)
    WHERE rows > 0 AND source = task AND content != smallest GROUP BY pattern
    HAVING max(rows) = 1
    """,
    """
    UPDATE page SET is_bare = 1 WHERE EXISTS (
        SELECT 1 FROM template WHERE template.pattern = page.pattern AND 2 * page.size < template.size
        AND (page.rows = 0 OR page.content = smallest))
    """,
    f"""
    UPDATE page SET is_bare = NULL WHERE is_bare AND pattern IN (
        SELECT pattern FROM page WHERE is_bare GROUP BY pattern HAVING max(size) - min(size) > {MAX_VARYING_BYTES})
    """,  # noqa: S608 -- a constant
    f"""
    UPDATE page SET response = pattern WHERE is_bare AND body IN (
        SELECT body FROM page WHERE is_bare GROUP BY body HAVING count(*) <= {FEW_PAGES})
    """,  # noqa: S608 -- a constant
)
#: A pattern's *own* pages have rows, and a response that at most a few URLs share.
_COUNT_PAGES: Final = (
    "DELETE FROM repeated",
    "DELETE FROM pattern",
    f"INSERT INTO repeated SELECT response, count(*) FROM page GROUP BY 1 HAVING count(response) > {FEW_PAGES}",  # noqa: S608
    """
    INSERT INTO pattern SELECT pattern, count(*), sum(source = task), sum(rows > 0 AND source = task),
        sum(rows * (source = task)), sum(rows > 0 AND source = task AND pages IS NULL),
        sum(rows > 0 AND pages IS NOT NULL), min(name) != max(name)
    FROM page LEFT JOIN repeated USING (response) GROUP BY pattern
    """,
)
#: The responses of many URLs whose siblings have their own rows. Unless the query selects the page, URLs with the same
#: last segment are aliases.
_SUSPECTS: Final = f"""
    SELECT response, count(*), max(page.rows), min(time), max(time) FROM page
    JOIN repeated USING (response) JOIN pattern USING (pattern)
    WHERE own > 1 GROUP BY response
    HAVING count(DISTINCT CASE WHEN has_names THEN name ELSE url END) > {FEW_PAGES}
"""  # noqa: S608 -- a constant
_PATTERNS: Final = "pattern IN (SELECT pattern FROM page WHERE response = ?1)"
#: Per response, the bare pages and the pages without rows, in patterns where most have one.
_ODD_PAGES: Final = f"""
    SELECT response, count(*), min(url), is_bare AND count(DISTINCT CASE WHEN has_names THEN name ELSE url END) > 1
    FROM page JOIN pattern USING (pattern) JOIN template USING (pattern)
    WHERE body IS NOT NULL AND (is_bare OR (page.rows = 0 AND own > {FEW_PAGES} AND 2 * with_rows > originals))
    GROUP BY response HAVING count(*) > 1 OR max(page.rows) = 0 ORDER BY min(url)
"""  # noqa: S608 -- a constant
#: Some sites never close their documents, so a page is compared with the others of its host.
_UNCLOSED_PAGES: Final = """
    SELECT count(*), min(url) FROM page WHERE NOT is_whole AND substr(pattern, 1, instr(pattern, '/')) IN (
        SELECT substr(pattern, 1, instr(pattern, '/')) FROM page WHERE is_whole)
"""
#: The pages of every pattern take turns, with and without rows. Patterns that have both come first.
_SAMPLE: Final = f"""
    SELECT url, pattern, body, rows > 0, similar FROM (
        SELECT url, pattern, body, rows, row_number() OVER (alike ORDER BY body) AS turn, count(*) OVER alike AS similar
        FROM page WHERE source = task AND size <= ? WINDOW alike AS (PARTITION BY pattern, rows > 0)
    ) JOIN (SELECT pattern, with_rows, originals FROM pattern) USING (pattern)
    WHERE turn <= {FEW_PAGES + 1}
    ORDER BY turn > 2, with_rows IN (0, originals), turn, with_rows DESC, originals DESC, url LIMIT {MAX_SAMPLED_PAGES}
"""  # noqa: S608 -- constants


class SampledPage(NamedTuple):
    """A page whose markup is compared. ``similar`` counts its siblings that also have rows, or also have none."""

    url: str
    pattern: str
    body: str
    has_rows: bool
    similar: int


class Siblings(NamedTuple):
    """The pages that were served, for one URL pattern or for a whole job."""

    pages: int = 0
    #: The pages other than duplicates.
    originals: int = 0
    pages_with_rows: int = 0
    rows: int = 0


class SiblingIndex:
    """The pages that a job was served, by URL pattern. Call ``count`` after adding pages and before asking."""

    def __init__(self) -> None:
        self.total = Siblings()
        self._is_counted = False

    @cached_property
    def _database(self) -> ScratchDatabase:
        return ScratchDatabase(*_TABLES)

    def add(self, result: Result) -> None:
        """Record the pages of a completed task."""
        if result.role == "file" or result.cid is None or result.problem:
            return
        if original := find_original(result):
            is_alias = is_permanent_redirect(result.detail or "")
            self._insert(result, result.urls[0], source=original, is_alias=is_alias)
        elif result.manifest is None and result.reason is None:  # an interrupted export has written its rows
            for url in result.urls[:1]:
                self._insert(result, url, rows=1, body=result.task)
        for page in list_pages(result):
            if page.body is not None and page.reason is None and not page.is_sitemap_or_feed:
                self._add_page(result, page, page.body)

    def _add_page(self, result: Result, page: UrlOutcome, body: ContentRef) -> None:
        rows = 1 if page.record_count is None else page.record_count  # without fields, the page is the row
        size = body.size_bytes if "html" in page.headers.get("content-type", "html") else None
        content = (page.records or body).cid
        self._insert(result, page.url, rows=rows, body=body.cid, size=size, content=content, is_whole=_is_whole(page))

    def _insert(
        self,
        result: Result,
        url: str,
        *,
        rows: int = 0,
        body: str | None = None,
        size: int | None = None,
        content: str | None = None,
        source: str | None = None,
        is_alias: bool = False,
        is_whole: bool | None = None,
    ) -> None:
        if url.count("/") >= len("///"):  # a plugin may report anything
            self._is_counted = False
            name = url.partition("?")[0].rstrip("/").rpartition("/")[2]
            place = (result.task, url, sibling_pattern(url), name, result.finished_at)
            values = (rows, body, size, content, source or result.task, is_alias, body)
            self._database.execute(
                "REPLACE INTO page VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, NULL, ?)", *place, *values, is_whole
            )

    def count(self) -> None:
        """Summarise the pages that have been added."""
        if self._is_counted:
            return
        self._is_counted = True
        for sql in (_RESOLVE_DUPLICATES, *_FIND_BARE_PAGES, *_COUNT_PAGES):
            self._database.execute(sql)
        self.total = self._sum("SELECT total(pages), total(originals), total(with_rows), total(rows) FROM pattern")

    def find(self, url: str) -> Siblings:
        """Return the pages with a URL's pattern."""
        return self._sum(
            "SELECT pages, originals, with_rows, rows FROM pattern WHERE pattern = ?", sibling_pattern(url)
        )

    def _sum(self, sql: str, *values: object) -> Siblings:
        return Siblings(*(int(value or 0) for value in self._database.execute(sql, *values) or ()))

    def list_sample(self) -> list[SampledPage]:
        """Return a few pages of each pattern, if only some of the job's pages have rows."""
        self.count()
        if self.total.pages_with_rows in (0, self.total.originals):
            return []
        return [SampledPage(*row) for row in self._database.select_rows(_SAMPLE, MAX_SAMPLE_BYTES)]

    def has_rows(self, url: str) -> bool:
        """Return whether the page at a URL had rows."""
        return self._database.execute("SELECT 1 FROM page WHERE url = ? AND rows > 0", url) is not None

    def has_page(self, url: str) -> bool:
        """Return whether the page at a URL was served."""
        return self._database.execute("SELECT 1 FROM page WHERE url = ?", url) is not None

    def find_catch_all(self, url: str) -> str | None:
        """Return a page that shows that a URL is a relative link of the page that the site has for unknown URLs.

        A link such as ``shop/`` then leads from ``/a/shop/`` to ``/a/shop/shop/``, which differs at most in its path.
        """
        *directories, name = url.split("/")[3:]
        sql = """
            SELECT child.url FROM page AS child JOIN page AS parent
            ON parent.url = substr(child.url, 1, length(child.url) - length(?1)) || ?2
            WHERE substr(child.url, -length(?1)) = ?1 AND abs(child.size - parent.size) <= ?3
            ORDER BY length(child.url), child.url
        """
        for directory in dict.fromkeys(reversed(directories)):
            ending = f"/{directory}/{name}"
            if found := self._database.execute(sql, f"/{directory}{ending}", ending, MAX_ECHOES * len(f"/{directory}")):
                return str(found[0])
        return None

    def select_items(self, url: str, links: Iterable[str]) -> set[str]:
        """Return a page's links to pages with rows. If it has a row itself, they must be of a more common kind."""
        own = self.find(url).pages_with_rows if self.has_rows(url) else 0
        return {link for link in links if self.has_rows(link) and self.find(link).pages_with_rows > own}

    def is_most_of_site(self, urls: int) -> bool:
        """Return whether this many URLs outnumber the pages that were served."""
        return urls > max(FEW_PAGES, self.total.pages)

    def hides_rows(self, url: str, count: int) -> bool:
        """Return whether ``count`` URLs like this one, which are not meant for the crawler, resemble pages with rows.

        Their siblings alone are weak evidence, because ``/account/orders`` is next to the public ``/account/help``.
        """
        siblings = self.find(url).pages_with_rows
        if count > FEW_PAGES or has_number(url):
            return siblings > 0
        return siblings > FEW_PAGES and not is_top_level(sibling_pattern(url))

    def may_be_list(self, url: str, count: int) -> bool:
        """Return whether ``count`` closed URLs resemble pages that were served, and so may link to rows.

        The siblings of a login page are the pages of an account. A word with a single sibling, in the directory of the
        items, is a view or a command: ``/topic/new`` and ``/topic/active`` beside ``/topic/1/tea``.
        """
        pattern = sibling_pattern(url)
        if self.find(url).pages == 1 and not has_number(url):
            sql = "SELECT 1 FROM pattern WHERE with_rows > 0 AND pattern != ?1 AND instr(pattern, ?2) = 1"
            if self._database.execute(sql, pattern, pattern.partition("*")[0] + "*"):
                return False
        if not self.breaks_series(url, count) or (is_top_level(pattern) and not has_number(url)):
            return False
        return not any(map(is_login_url, self._database.select("SELECT url FROM page WHERE pattern = ?", pattern)))

    def breaks_series(self, url: str, count: int) -> bool:
        """Return whether the site served the siblings of ``count`` URLs that it refused. They may lead to rows."""
        return self.find(url).pages > 0 and (count > FEW_PAGES or not is_unrelated(sibling_pattern(url)))

    def estimate_rows(self, url: str) -> float:
        """Return the usual number of rows of a URL's siblings. A lone one says nothing if others have the rows."""
        siblings = self.find(url)
        if siblings.originals == 1 and self.total.pages_with_rows > FEW_PAGES:
            return 0.0
        return siblings.rows / max(siblings.originals, 1)

    def is_large_loss(self, rows: float) -> bool:
        """Return whether missing pages with this many rows are more than a healthy site has."""
        return rows > FEW_PAGES and rows >= MAX_MISSING_SHARE * (rows + self.total.rows)

    def list_findings(self) -> Iterator[JobFinding]:
        """Yield the findings on pages that may have been cut off, or replaced by a notice with status 200."""
        notices = set()
        count = checksum = 0
        example = ""
        for response, *details in self._database.select_rows(_SUSPECTS):
            if self._is_notice(response, *details):
                notices.add(response)
                sql = "SELECT url FROM page JOIN pattern USING (pattern) WHERE response = ? AND own > 1 ORDER BY url"
                for url in self._database.select(sql, response):
                    count += 1
                    checksum += zlib.crc32(url.encode())
                    example = example or url
        if count:
            yield replace(catalog.REPLACED_PAGES.create(count, example), checksum=checksum)
        yield from self._list_odd_pages(notices)
        count, example = self._database.execute(_UNCLOSED_PAGES)
        if count:
            yield catalog.UNCLOSED_PAGES.create(count, example)

    def _list_odd_pages(self, notices: set[str]) -> Iterator[JobFinding]:
        """Yield the findings on pages that are too few to prove a loss. An item may be sold out or discontinued."""
        found: dict[catalog.FindingType, tuple[int, str]] = {}
        for response, count, url, are_bare in self._database.select_rows(_ODD_PAGES):
            if response not in notices:
                kind = catalog.BARE_PAGES if are_bare else catalog.ROWLESS_ITEMS
                total, example = found.get(kind, (0, url))
                found[kind] = (total + count, example)
        return (kind.create(count, example) for kind, (count, example) in found.items())

    def _is_notice(self, response: str, pages: int, rows: int, first: float | None, last: float | None) -> bool:
        sql = f"SELECT total(repeats), total(own) FROM pattern WHERE own > 1 AND {_PATTERNS}"  # noqa: S608
        repeats, own = self._database.execute(sql, response)
        if rows and pages < ONLY_REPEAT_SHARE * repeats:
            return False
        if pages >= MAX_MISSING_SHARE * (pages + own):
            return True
        sql = f"SELECT count(*) FROM page WHERE {_PATTERNS} AND time BETWEEN ?2 AND ?3"  # noqa: S608
        return first is not None and pages >= SUDDEN_SHARE * self._database.execute(sql, response, first, last)[0]


def _is_whole(page: UrlOutcome) -> bool | None:
    """Return whether a document has its closing tag, or None if the lack of it is no sign of a cut."""
    if page.has_closing_tag is False and (not page.answers or declares_end(page.answers[-1].head)):
        return None
    return page.has_closing_tag


def has_number(url: str) -> bool:
    """Return whether a URL's path or query has a number, as the members of a series do."""
    return _NUMBER.search(url.split("/", 3)[-1]) is not None
