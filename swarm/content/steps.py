"""Steps: the requests that a crawl's options ask for, as opposed to the links that it discovers.

A worker reports a page's steps beside its links: the next page, and each row's detail page and files. The root turns
them into tasks without applying its heuristics. Readers then join the results (``swarm.client.joins``).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, Any, Final, Literal

from msgspec import Meta, field

from swarm.errors import MalformedInput
from swarm.system.net.urls import canonical, join_url
from swarm.wire import Count, Response, Url

#: The field that holds a row's link to its detail page.
DETAIL_URL: Final = "_detail_url"
#: A key in the ``meta`` of every task of a crawl whose rows need joining. Its value is a ``Join``.
JOIN_KEY: Final = "_join"

#: The number of a page's rows that are compared with those of other pages.
MAX_SAMPLE_ROWS: Final = 20
MAX_KEYS: Final = 30
#: The number of latest items among which a repeated one is recognised. Each task's spec carries their digests.
MAX_RECENT_ITEMS: Final = 500
ITEM_DIGEST_CHARS: Final = 10

#: The row selector of ``--auto list``, and what precedes a ``Step.pattern`` that is appended to it.
AUTO_LIST: Final = "auto:list"
PATTERN_MARK: Final = "like="
#: The spec key of the model that ``--auto`` learned from a sample of the site, and what precedes it in a row selector.
TEMPLATES: Final = "templates"
TEMPLATES_MARK: Final = " templates="

_COUNTER: Final = re.compile(r"\+([1-9][0-9]{0,8})")

Role = Literal["next", "detail", "file"]


_Digest = Annotated[str, Meta(max_length=64)]


class Sample(Response, frozen=True, kw_only=True):
    """The digests of a page's rows: of all together, and of each of the first ones."""

    digest: _Digest = ""
    #: The number of all its rows.
    size: Count = 0
    rows: Annotated[tuple[_Digest, ...], Meta(max_length=MAX_SAMPLE_ROWS)] = ()
    #: The digest of its last row.
    last_row: _Digest = ""


class Progress(Response, frozen=True, kw_only=True):
    """What the pages of a pagination have contained and declared so far."""

    #: The number of pages with rows.
    pages: Count = 0
    #: The number of rows, or None if it is unknown, for example because the crawl began in the middle of the list.
    #: If the site declares a total, it excludes ``repeats``.
    rows: Count | None = None
    #: The number of rows that the site declares.
    total: Count | None = None
    #: The latest explicit statement of whether more pages follow.
    has_more: bool | None = None
    #: The first page shows no sign of a second.
    may_be_only_page: bool = False
    #: Digests of the top-level keys of the latest page, if it is JSON.
    keys: Annotated[tuple[_Digest, ...], Meta(max_length=MAX_KEYS)] = ()
    first: Sample = Sample()
    latest: Sample = Sample()
    #: The latest page has a closing ``</html>`` tag. None if it was rendered or is not an HTML document.
    is_closed: bool | None = None
    #: The number of items that an earlier page also had.
    repeats: Count = 0
    #: The joined digests of the latest items, if the site declares a total.
    recent: Annotated[str, Meta(max_length=MAX_RECENT_ITEMS * ITEM_DIGEST_CHARS)] = ""
    #: The sum of the amounts by which the total fell. Each removed item may have pushed another onto an earlier page.
    removed: Count = 0
    #: Digests of the ``Claims.frame`` of the latest page with rows, or None if there is none.
    frame: Annotated[tuple[_Digest, ...], Meta(max_length=MAX_KEYS)] | None = None
    #: The number of items on the largest page, or the increment of an offset once the site has confirmed it.
    page_size: Count = 0
    #: The pages before the latest one differ in size, so a short page need not be the last.
    is_uneven: bool = False
    #: The pages so far are smaller than the increment of an offset.
    skips_rows: bool = False
    #: The number of consecutive pages that had no rows and looked alike, and the digest of their appearance.
    empty_pages: Count = 0
    empty_digest: _Digest = ""
    #: The URL of the latest page with rows.
    latest_url: Url | None = None
    #: The number above the rows of the first page, which may be their total.
    count_above: Count | None = None
    #: Digests of the hidden matches of ``next`` that lost to another link on the latest page.
    passed_links: Annotated[tuple[_Digest, ...], Meta(max_length=MAX_KEYS)] = ()

    @property
    def has_short_page(self) -> bool:
        """True if the latest page has fewer rows than the first, as a last page usually does."""
        return self.latest.size < self.first.size

    @property
    def looks_finished(self) -> bool:
        """True if full pages were followed by a short one, and nothing says that the list goes on."""
        return self.has_short_page and not (self.is_uneven or self.has_more or self.is_short)

    @property
    def expected_rows(self) -> int | None:
        """The number of items that the list has had while it was read."""
        return None if self.total is None else self.total + self.removed

    @property
    def is_short(self) -> bool:
        """True if the site has declared more rows than were read."""
        return self.rows is not None and self.rows < (self.expected_rows or 0)

    @property
    def looks_capped(self) -> bool:
        """True if several pages ended with a full one, before the number that is printed above the rows."""
        is_unreached = self.rows is not None and self.rows < (self.count_above or 0)
        return is_unreached and self.pages > 1 and not self.has_short_page

    @property
    def is_complete(self) -> bool:
        """True if the site has said that the list has no further rows."""
        # A total that equals the size of the first page may describe only that page.
        is_total_reached = self.pages > 1 and self.total is not None and self.rows == self.expected_rows
        return is_total_reached or (self.has_more is False and not self.is_short)


class Step(Response, frozen=True, kw_only=True):
    """A request that a page leads to. The root puts it in the new task's spec."""

    role: Role
    url: Url
    #: The first page of the pagination, or the page with the row.
    origin: Url
    #: The values that ``next_param`` sets in the request body. None removes a parameter.
    body_params: Annotated[dict[str, Any], Meta(max_length=100)] = field(default_factory=dict)
    #: The previous page said that this one exists.
    is_expected: bool = False
    #: This page may be the previous one, which lacked its number or one of its cursors, or had a disabled link.
    is_probe: bool = False
    #: The offset grew by more than the size of the site's pages.
    is_misaligned: bool = False
    #: The page with the row, after redirects, unless that is ``origin``.
    source: Url | None = None
    #: The URL as the page wrote it, if its escapes differ. A signature may cover them.
    spelling: Url | None = None
    #: The request is the same as the previous one, so only the site can know the position. Set by the root.
    is_repeat: bool = False
    #: The state after the previous page. Set by the root. Tasks stored by earlier releases may lack it.
    progress: Progress | None = None
    #: Digests of the markup of the records that ``auto:list`` found on an earlier page.
    pattern: Annotated[str, Meta(max_length=500, pattern=r"\A[0-9a-f/ ]*\Z")] = ""


class Join(Response, frozen=True, kw_only=True):
    """The instructions for assembling a crawl's rows, or the role of a task that only contributes to them."""

    role: Role | None = None
    detail_fields: tuple[str, ...] = ()
    download: tuple[str, ...] = ()
    unique: tuple[str, ...] = ()
    #: The job renders pages, so its links keep their hash routes.
    keeps_routes: bool = False


def is_paginated(spec: Mapping[str, Any]) -> bool:
    """Return whether a task is a page of an explicit pagination."""
    return bool(spec.get("next") or spec.get("next_param"))


def read_increment(value: str) -> int | None:
    """Return the increment of a ``next_param`` value such as ``+1``, or None if the value is a selector."""
    match = _COUNTER.fullmatch(value)
    return int(match[1]) if match else None


def is_counted(spec: Mapping[str, Any]) -> bool:
    """Return whether a pagination only counts, so that nothing but an empty or repeated page ends it."""
    values = spec.get("next_param")
    return isinstance(values, dict) and bool(values) and all(read_increment(str(value)) for value in values.values())


def selectors_of(spec: Mapping[str, Any]) -> dict[str, str]:
    """Return the selectors of a task's records."""
    return {**spec.get("extract", {}), **({DETAIL_URL: spec["detail"]} if spec.get("detail") else {})}


def add_pattern(each: str | None, pattern: str) -> str | None:
    """Return a row selector with the pattern that an earlier page has passed on."""
    if pattern and each == AUTO_LIST:
        return f"{each} {PATTERN_MARK}{pattern}"
    return each


def add_model(each: str | None, model: str) -> str | None:
    """Return a row selector with the site's model, which must be its last part."""
    if model and each is not None and each.startswith("auto:"):
        return each + TEMPLATES_MARK + model
    return each


def get_row_selector(spec: Mapping[str, Any]) -> str | None:
    """Return the row selector of a task's records."""
    each = add_pattern(spec.get("each"), (spec.get("step") or {}).get("pattern", ""))
    return add_model(each, spec.get(TEMPLATES, ""))


def resolve_link(value: object, base_url: str, *, keep_route: bool = False) -> str | None:
    """Return the canonical URL that a field's value links to, or None if it is not an HTTP link."""
    if not isinstance(value, str) or not value.strip() or value.lstrip().startswith("<"):
        return None
    try:
        return canonical(join_url(base_url, value.strip()), keep_route=keep_route)
    except (MalformedInput, ValueError):
        return None


def list_links(
    record: Mapping[str, Any], download: Iterable[str], base_url: str, *, keep_route: bool = False
) -> Iterator[tuple[Role, str]]:
    """Return the role and URL of a record's detail page and files."""
    return ((role, url) for role, url, _ in list_written_links(record, download, base_url, keep_route=keep_route))


def list_written_links(
    record: Mapping[str, Any], download: Iterable[str], base_url: str, *, keep_route: bool = False
) -> Iterator[tuple[Role, str, str]]:
    """Like ``list_links``, and also yield each absolute URL before it was made canonical."""
    if url := resolve_link(record.get(DETAIL_URL), base_url, keep_route=keep_route):
        yield "detail", url, join_url(base_url, record[DETAIL_URL].strip())
    for value in map(record.get, download):
        for link in value if isinstance(value, list) else [value]:
            if url := resolve_link(link, base_url):
                yield "file", url, join_url(base_url, str(link).strip())
