"""Assembly of a crawl's rows from its list pages, detail pages and files. See ``swarm.content.steps``.

Every reader of results passes them through a ``Joiner``, so all commands and outputs get the same rows.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import attrs
import msgspec
import orjson

from swarm.api.downloads import name_file
from swarm.api.results import SCREENSHOT, WARNING, Result
from swarm.content.steps import DETAIL_URL, JOIN_KEY, Join, Role, list_links, resolve_link
from swarm.model import Cid

__all__: list[str] = []

#: The field that explains why a row lacks its detail fields or a file.
ERROR: Final = "_error"
#: Appended to the name of a downloaded field.
PATH_SUFFIX: Final = "_path"
DETAIL_SCREENSHOT: Final = "_detail_screenshot"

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
    if rest := joiner.finish():
        yield rest


class Joiner:
    """A filter that holds back a list page until its detail pages and files have finished.

    Results of other jobs pass through unchanged. To make ``unique`` keep the same rows whatever the order in which
    pages finish, its pages are held until the end.
    """

    def __init__(self) -> None:
        self._pages: deque[tuple[Result, Join]] = deque()
        self._parts: dict[tuple[Role, str], _Part] = {}
        self._seen_keys: set[bytes] = set()

    def add(self, results: Iterable[Result]) -> list[Result]:
        """Take finished tasks, and return those that are ready. Detail pages and files have no rows of their own."""
        ready = []
        for result in results:
            if (join := _read_join(result)) is None:
                ready.append(result)
                continue
            meta = {name: value for name, value in result.meta.items() if name != JOIN_KEY}
            joined = attrs.evolve(result, meta=meta, role=join.role or "list")
            if join.role is not None:
                self._parts[join.role, result.urls[0]] = _read_part(result, join.role)
                ready.append(attrs.evolve(joined, records=()))
            elif result.records:
                self._pages.append((joined, join))
            else:
                ready.append(joined)
        while self._pages and self._is_ready(*self._pages[0]):
            ready.append(self._join_page(*self._pages.popleft()))
        return ready

    def finish(self) -> list[Result]:
        """Return the remaining list pages, in the order in which they were queued."""
        pages = sorted(self._pages, key=lambda page: (page[0].position, page[0].task))
        self._pages.clear()
        return [self._join_page(*page) for page in pages]

    def _is_ready(self, page: Result, join: Join) -> bool:
        return not join.unique and all(self._has_parts(record, join, _base_url(page)) for record in page.records)

    def _has_parts(self, record: Record, join: Join, base_url: str) -> bool:
        parts = (
            self._parts.get(link) for link in list_links(record, join.download, base_url, keep_route=join.keeps_routes)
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
        return self._parts.get((role, url)) or _Part(error=f"not_fetched: the crawl skipped or has not reached {url}")

    def _is_repeated(self, row: Record, join: Join) -> bool:
        """Record a row's key, and check whether it was seen before. A row without a key is never a repetition."""
        if (key := _read_key(row, join)) is None:
            return False
        is_repeated = key in self._seen_keys
        self._seen_keys.add(key)
        return is_repeated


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
