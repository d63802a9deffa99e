"""Assembly of a crawl's rows from its list pages, detail pages and files. See ``swarm.content.steps``.

Every reader of results passes them through a ``Joiner``, so all commands and outputs get the same rows.
"""

from __future__ import annotations

import pickle
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import attrs
import msgspec
import orjson

from swarm.client.content import split_results
from swarm.client.downloads import name_file
from swarm.client.merged_pages import MergedPages
from swarm.client.results import SCREENSHOT, WARNING, Result
from swarm.content.manifest import UNREADABLE_NUMBERS
from swarm.content.steps import DETAIL_URL, JOIN_KEY, Join, Role, list_links, resolve_link
from swarm.model import Cid
from swarm.system.files.scratch import DiskSet, ScratchDatabase

#: The field that explains why a row lacks its detail fields or a file.
ERROR: Final = "_error"
#: Appended to the name of a downloaded field.
PATH_SUFFIX: Final = "_path"
DETAIL_SCREENSHOT: Final = "_detail_screenshot"
#: A batch of joined pages ends at this number of rows.
BATCH_ROWS: Final = 1_000

Record = dict[str, Any]


class _Part(NamedTuple):
    """A detail page's record, a stored file, or the reason that there is neither."""

    record: Record = {}  # noqa: RUF012 -- never modified
    base_url: str = ""
    path: str | None = None
    cid: Cid = ""
    error: str | None = None


def join_batches(batches: Iterable[Iterable[Result]]) -> Iterator[list[Result]]:
    """Yield the results of each batch that are ready, and finally those that were held back."""
    joiner = Joiner()
    yield from map(joiner.add, batches)
    yield from joiner.drain()


class Joiner:
    """A filter that holds back a list page until its detail pages and files have finished.

    Results of other jobs pass through ``MergedPages``. To make ``unique`` keep the same rows whatever the order in
    which pages finish, its pages are held until the end. Everything that it holds is in temporary databases.
    """

    def __init__(self, *, corrects_changes: bool = True) -> None:
        self._database = ScratchDatabase(
            "page (position, task, value, UNIQUE (position, task))", "part (role, url, value, UNIQUE (role, url))"
        )
        self._seen_keys: DiskSet[bytes] = DiskSet()
        self._merged = MergedPages()
        self._corrects_changes = corrects_changes

    def add(self, results: Iterable[Result]) -> list[Result]:
        """Take finished tasks, and return those that are ready. Detail pages and files have no rows of their own."""
        ready = []
        for result in results:
            if (join := _read_join(result)) is None:
                if not (self._corrects_changes and self._merged.hold(result)):
                    ready.append(result)
                continue
            meta = {name: value for name, value in result.meta.items() if name != JOIN_KEY}
            joined = attrs.evolve(result, meta=meta, role=join.role or "list")
            if join.role is not None:
                part = pickle.dumps(_read_part(result, join.role))
                self._database.execute("REPLACE INTO part VALUES (?, ?, ?)", join.role, result.urls[0], part)
                ready.append(attrs.evolve(joined, records=()))
            elif result.records:
                page = pickle.dumps((joined, join))
                self._database.execute("REPLACE INTO page VALUES (?, ?, ?)", result.position, result.task, page)
            else:
                ready.append(joined)
        return ready + self._take_pages(wait=True)

    def drain(self) -> Iterator[list[Result]]:
        """Yield the remaining pages in batches."""
        while pages := self._take_pages(wait=False):
            yield pages
        yield from filter(None, split_results([self._merged.drain()]))

    def _take_pages(self, *, wait: bool) -> list[Result]:
        """Join one batch of pages in the order in which they were queued. ``wait`` ends it at one that is not ready."""
        pages, rows = [], 0
        while rows < BATCH_ROWS and (first := self._load("SELECT value FROM page ORDER BY position, task LIMIT 1")):
            page, join = first
            if wait and not self._is_ready(page, join):
                break
            self._database.execute("DELETE FROM page WHERE position = ? AND task = ?", page.position, page.task)
            pages.append(self._join_page(page, join))
            rows += len(page.records)
        return pages

    def _find_part(self, role: Role, url: str) -> _Part | None:
        part: _Part | None = self._load("SELECT value FROM part WHERE role = ? AND url = ?", role, url)
        return part

    def _load(self, sql: str, *values: str) -> Any:
        row = self._database.execute(sql, *values)
        return row and pickle.loads(row[0])  # noqa: S301 -- only this object can write to the database

    def _is_ready(self, page: Result, join: Join) -> bool:
        return not join.unique and all(self._has_parts(record, join, _base_url(page)) for record in page.records)

    def _has_parts(self, record: Record, join: Join, base_url: str) -> bool:
        parts = (
            self._find_part(*link) for link in list_links(record, join.download, base_url, keep_route=join.keeps_routes)
        )
        return all(part and self._has_parts(part.record, join, part.base_url) for part in parts)

    def _join_page(self, page: Result, join: Join) -> Result:
        rows, files = [], dict(page.files)
        for record in page.records:
            row, parts = self._join_row(record, join, _base_url(page))
            has_partial_key = any(name in join.detail_fields for name in join.unique) and parts[0].error
            if has_partial_key or not self._is_repeated(row, join):
                rows.append(row)
                files |= {part.path: part.cid for part in parts if part.path}
        return attrs.evolve(
            page,
            records=tuple(rows),
            files=files,
            repeated_rows=len(page.records) - len(rows),
            rows_without_key=sum(_read_key(row, join) is None for row in rows) if join.unique else 0,
        )

    def _join_row(self, record: Record, join: Join, base_url: str) -> tuple[Record, list[_Part]]:
        """Return a complete row, and the parts that it uses: its detail page, if any, and then its files."""
        row = {name: value for name, value in record.items() if name != DETAIL_URL}
        detail, parts, extra = _Part(), [], {}
        if join.detail_fields:
            link = record.get(DETAIL_URL)
            detail = self._get_part("detail", link, base_url, keep_route=join.keeps_routes)
            parts.append(detail)
            row |= {name: detail.record.get(name) for name in join.detail_fields}
            extra[DETAIL_URL] = resolve_link(link, base_url, keep_route=join.keeps_routes)
            if SCREENSHOT in detail.record:
                extra[DETAIL_SCREENSHOT] = detail.record[SCREENSHOT]
            row |= _merge_unreadable(row, detail.record)
            if WARNING in detail.record:
                extra[WARNING] = "; ".join(filter(None, [row.get(WARNING), f"detail page: {detail.record[WARNING]}"]))
        for name in join.download:
            value, page_url = row.get(name), detail.base_url if name in join.detail_fields else base_url
            links = value if isinstance(value, list) else [value] if value else []
            files = [self._get_part("file", link, page_url) for link in links]
            paths = [file.path for file in files]
            row[name + PATH_SUFFIX] = paths if isinstance(value, list) else next(iter(paths), None)
            parts += files
        if join.detail_fields or join.download:
            extra[ERROR] = "; ".join(dict.fromkeys(part.error for part in parts if part.error)) or None
        return row | extra, parts

    def _get_part(self, role: Role, link: object, base_url: str, *, keep_route: bool = False) -> _Part:
        if not link:
            return _Part(error="no_link: the row has no link to a detail page")
        if (url := resolve_link(link, base_url, keep_route=keep_route)) is None:
            return _Part(error=f"invalid_url: {str(link)[:100]} is not an HTTP link")
        return self._find_part(role, url) or _Part(error=f"not_fetched: the crawl skipped or has not reached {url}")

    def _is_repeated(self, row: Record, join: Join) -> bool:
        """Record a row's key, and check whether it was seen before. A row without a key is never a repetition."""
        key = _read_key(row, join)
        return key is not None and not self._seen_keys.insert(key)


def _merge_unreadable(row: Record, detail: Record) -> Record:
    """Return the column of unreadable numbers for a row and its detail page, if either has one."""
    parts = [part for record in (row, detail) if isinstance(part := record.get(UNREADABLE_NUMBERS), dict)]
    return {UNREADABLE_NUMBERS: {name: text for part in parts for name, text in part.items()}} if parts else {}


def _read_key(row: Record, join: Join) -> bytes | None:
    values = [row.get(name) for name in join.unique]
    is_empty = all(value in (None, "", []) for value in values)
    return None if is_empty else orjson.dumps(values, option=orjson.OPT_SORT_KEYS)


def _read_join(result: Result) -> Join | None:
    if JOIN_KEY not in result.meta:
        return None
    try:
        return msgspec.convert(result.meta[JOIN_KEY], Join)
    except msgspec.ValidationError:  # the requester's own metadata
        return None


def _read_part(result: Result, role: Role) -> _Part:
    url = result.urls[0]
    if result.problem is not None:
        return _Part(error=f"unreadable: {url}: {result.problem}")
    if result.manifest is None or not result.manifest.outcomes:
        return _Part(error=f"{result.reason or result.status}: {result.detail or url}")
    outcome = result.manifest.outcomes[0]
    if role == "file" and outcome.body is not None:
        path = name_file(url, outcome.headers.get("content-type", ""), outcome.body.cid, outcome.file_name)
        return _Part(path=path, cid=outcome.body.cid)
    if not result.records:
        return _Part(error=f"no_match: no selector matched on {url}")
    record = {name: value for name, value in result.records[0].items() if name != DETAIL_URL}
    return _Part(record=record, base_url=_base_url(result))


def _base_url(result: Result) -> str:
    outcome = result.manifest.outcomes[0] if result.manifest else None
    return (outcome and (outcome.base_url or outcome.final_url)) or result.urls[0]
