"""Findings about pages that failed, and the remedy for each reason."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator
from enum import IntEnum, auto
from http import HTTPStatus
from typing import Final, NamedTuple

from swarm.apps.crawler.links.patterns import sibling_pattern
from swarm.apps.crawler.reports.navigation import Navigation
from swarm.apps.crawler.reports.siblings import SiblingIndex, has_number
from swarm.client.jobs.remedies import Remedy, RemedyStep, build_remedy, format_remedy
from swarm.client.jobs.report import JobFinding, Severity
from swarm.content.login import LOGIN_FAILED, LOGIN_REQUIRED
from swarm.model import Reason
from swarm.stored_text import is_unresolved_host, names_private_address, read_returned_status
from swarm.system.files.scratch import ScratchDatabase
from swarm.system.text.counts import number_of
from swarm.wire import JobView, encode

#: Remedies for the failure reasons that need an explanation.
ADVICE: Final = {
    "address_refused": "pass `--allow-private on` to crawl localhost and private networks",
    "blocked": "the site is blocking or rate-limiting the crawler",
    "disputed": "a worker may be behind a web filter; add another worker, or stop the one that is",
    "forbidden": "skip pages that are not public with `--exclude`, or log in with `--login`, `--cookie` or `--header`",
    "login_failed": "once the cause is fixed, run the command again",
    "login_required": "log in with `--login`, or pass a current session with `--cookie` or `--header`",
    "render_crash": "check the worker's log and free memory; fewer --render-tabs need less",
    "render_incomplete": "a request that the page's scripts need was refused or failed",
    "render_memory": "lower `--scroll` or `--max-clicks`, or skip the page with `--exclude`",
    "render_timeout": "the page's scripts never finished; try it without `--render`, or skip it with `--exclude`",
    "request_gone": "delete the job with swarm rm, then run its command again",
    "no_pdf": "to leave PDFs out of a crawl, pass `--exclude *.pdf`",
    "no_route": "add a worker whose network has the IP version that the site needs",
    "opted_out": "the site does not want this page to be used for the given --purpose",
    "robots_unavailable": "a site is not crawled while its robots.txt is unreadable",
    "session_lost": "run the command again; if the site binds sessions to an IP address, use `--proxy`",
    "tdm_unreadable": "the site may reserve its pages against the given --purpose; ask its owner",
    "too_many_redirects": "open the URL in a browser; if it works there, pass its cookies with `--cookie`",
    "robots": "workers always obey robots.txt",
}
#: Remedies for the reasons that another attempt would repeat.
_CORRECTIONS: Final[dict[str, str]] = {
    Reason.HTTP_4XX: "check the URL",
    Reason.BAD_SPEC: "correct what the error names, and submit a new job",
}
_STATUS_REASONS: Final = (Reason.FORBIDDEN, Reason.HTTP_408, Reason.HTTP_4XX, Reason.HTTP_5XX)
#: None stands for the failures of early releases, which have no status.
BROKEN_LINK_STATUSES: Final = (HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND, HTTPStatus.REQUEST_URI_TOO_LONG, None)


class _Kind(IntEnum):
    """What a failure may mean. The last three depend on the page's siblings."""

    LOST = auto()
    HARMLESS = auto()
    #: The link is for members, or for another application.
    CLOSED = auto()
    #: The site rejected the request, as with HTTP 403 or 406.
    REFUSED = auto()
    #: The site has no such page.
    MISSING = auto()


class PageFailure(NamedTuple):
    """A page that failed. For a task without URLs, ``url`` is its name (``Result.subject``)."""

    url: str
    reason: str
    detail: str
    status: int | None
    is_unresolved: bool

    @classmethod
    def read(cls, url: str, reason: str, detail: str | None) -> PageFailure:
        """Read a stored failure. Workers report its status and cause only in the detail."""
        detail = detail or ""
        return cls(url, reason, detail, read_returned_status(detail), is_unresolved_host(detail))

    @property
    def noun(self) -> str:
        return "page" if "://" in self.url else "task"

    @property
    def example(self) -> str:
        detail = self.detail.removeprefix(f"{self.url} ")
        return f"{self.url}: {detail}" if detail else self.url

    @property
    def needs_login(self) -> bool:
        return self.reason == Reason.HTTP_4XX and self.status == HTTPStatus.UNAUTHORIZED

    @property
    def advice(self) -> str:
        """The template of the remedy, or an empty string."""
        if self.reason == Reason.ADDRESS_REFUSED and self.is_unresolved:
            return "if the name is right and the proxy is safe, use `--allow-unresolved on`"
        if self.reason == LOGIN_FAILED and names_private_address(self.detail):
            return ADVICE[Reason.ADDRESS_REFUSED]
        if self.status == HTTPStatus.NOT_ACCEPTABLE:
            return "name a content type that the site serves, such as `--header Accept:text/html`"
        return ADVICE.get(Reason.FORBIDDEN if self.needs_login else self.reason, "")

    def build_job_remedy(self, job: str, default: str = "") -> Remedy:
        """Return the remedy for a page of a job, which does not fetch a failed page again when options change."""
        remedy = build_remedy(self.advice or default, job=job)
        if self.reason == Reason.ADDRESS_REFUSED:  # its options belong to the swarm, not to the job
            return (*remedy, *build_remedy(", either in a new job or after `swarm retry {job}`", job=job))
        if any(isinstance(step, RemedyStep) and step.options for step in remedy):
            return (*remedy, "; this takes effect only in a new job")
        return remedy


def find_advice(reason: str, detail: str | None) -> str | None:
    """Return the command line's hint for a failure, if there is one."""
    return format_remedy(build_remedy(PageFailure.read("", reason, detail).advice)) or None


class FailureLog:
    """A job's failed pages. They are kept in a temporary database, because a retry withdraws a task's failures."""

    def __init__(self, job: JobView) -> None:
        self._job = job
        self._start = frozenset(job.crawl.rules.start if job.crawl else ())
        self._database: ScratchDatabase | None = None
        #: The error statuses of ``fetch`` tasks, which ``ok_status`` could accept.
        self._fetch_statuses: set[int] = set()
        #: Those of the pages that succeeded. ``ok_status`` must list them too, because it replaces the default.
        self.ok_statuses: Final = {HTTPStatus.OK.value}

    def add(self, task: str, failure: PageFailure, *, is_requested: bool = False, is_fetch: bool = False) -> None:
        """Record a failure. ``is_requested`` is true if the job's options asked for the page, as ``--detail`` does."""
        if is_fetch and failure.status and failure.reason in _STATUS_REASONS:
            self._fetch_statuses.add(failure.status)
        url = failure.url
        kind, pattern = _Kind.LOST, ""
        if failure.reason == Reason.OPTED_OUT:
            kind = _Kind.HARMLESS
        elif self._job.crawl is not None and url not in self._start and "://" in url:
            kind, pattern = _classify_link(failure, is_requested=is_requested), sibling_pattern(url)
        if self._database is None:
            self._database = ScratchDatabase(
                "failure (task, url, reason, detail, kind, pattern, has_number, crc, is_gap, UNIQUE (task, url))"
            )
        values = (url, failure.reason, failure.detail, kind, pattern, has_number(url), zlib.crc32(url.encode()))
        sql = "REPLACE INTO failure VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
        self._database.execute(sql, task, *values, kind is _Kind.LOST)

    def withdraw(self, task: str) -> None:
        if self._database is not None:
            self._database.execute("DELETE FROM failure WHERE task = ?", task)

    def count_closed(self) -> int:
        """Return the number of links that the site closed or refused."""
        sql = "SELECT count(*) FROM failure WHERE kind IN (?, ?)"
        return int(self._database.execute(sql, _Kind.CLOSED, _Kind.REFUSED)[0]) if self._database else 0

    def judge(self, siblings: SiblingIndex, navigation: Navigation, *, is_bad_run: bool) -> None:
        """Decide which of a crawl's failed links are gaps. In a bad run, any closed link may be the cause."""
        if (database := self._database) is None:
            return
        database.execute("CREATE INDEX IF NOT EXISTS by_group ON failure (kind, pattern, has_number)")
        is_shut_out = is_bad_run or siblings.is_most_of_site(self.count_closed())
        groups = "SELECT url, count(*), pattern, has_number FROM failure WHERE kind = ? GROUP BY pattern, has_number"
        missing_rows = sum(
            count * siblings.estimate_rows(url)
            for url, count, *_ in database.select_rows(groups, _Kind.MISSING)
            if count > 1  # such as a link past the last page of a list
        )
        rules: dict[_Kind, Callable[[str, int], bool]] = {
            _Kind.CLOSED: lambda url, count: (
                is_shut_out or siblings.hides_rows(url, count) or siblings.may_be_list(url, count)
            ),
            _Kind.REFUSED: lambda url, count: is_shut_out or siblings.breaks_series(url, count),
            _Kind.MISSING: lambda url, _: siblings.is_large_loss(missing_rows) and siblings.estimate_rows(url) > 0,
        }
        update = "UPDATE failure SET is_gap = ? WHERE kind = ? AND pattern = ? AND has_number = ?"
        for kind, is_gap in rules.items():
            for url, count, *group in database.select_rows(groups, kind):
                database.execute(update, is_gap(url, count), kind, *group)
        _mark_categories(database, navigation)

    def list_findings(self) -> Iterator[JobFinding]:
        """Yield a finding for each reason and severity, with its first page as the example."""
        if self._database is None:
            return
        sql = "SELECT url, reason, detail, is_gap, count(*), sum(crc), min(rowid) FROM failure GROUP BY reason, is_gap"
        for url, reason, detail, is_gap, count, checksum, _ in self._database.connection.execute(sql).fetchall():
            failure = PageFailure.read(url, reason, detail)
            severity = Severity.GAP if is_gap else Severity.NOTE
            statuses = self.ok_statuses | self._fetch_statuses if failure.status in self._fetch_statuses else set()
            yield _build_finding(self._job, failure, severity, count, checksum=checksum, statuses=statuses)


def _mark_categories(database: ScratchDatabase, navigation: Navigation) -> None:
    """Make closed links among a menu's categories gaps. "My account" asks for a login, and often ends that menu."""
    sql = "SELECT url, reason, rowid FROM failure WHERE kind IN (?, ?) AND NOT is_gap"
    for url, reason, row in database.select_rows(sql, _Kind.CLOSED, _Kind.REFUSED):
        needed = 1 if reason in (Reason.FORBIDDEN, Reason.HTTP_4XX) else 2
        if navigation.count_adjacent_lists(url) >= needed:
            database.execute("UPDATE failure SET is_gap = 1 WHERE rowid = ?", row)


def _classify_link(failure: PageFailure, *, is_requested: bool) -> _Kind:
    if failure.reason == Reason.ROBOTS or (failure.reason == Reason.HTTP_4XX and failure.status == HTTPStatus.GONE):
        return _Kind.HARMLESS
    if failure.reason == Reason.HTTP_4XX and failure.status in BROKEN_LINK_STATUSES:
        return _Kind.MISSING
    if is_requested:
        return _Kind.LOST
    if failure.needs_login or failure.reason in (LOGIN_REQUIRED, Reason.BAD_REDIRECT):
        return _Kind.CLOSED
    return _Kind.REFUSED if failure.reason in (Reason.FORBIDDEN, Reason.HTTP_4XX) else _Kind.LOST


def _build_finding(
    job: JobView, failure: PageFailure, severity: Severity, count: int, *, checksum: int, statuses: set[int]
) -> JobFinding:
    outcome = f"failed: {failure.reason}"
    usual = _CORRECTIONS.get(failure.reason, "run the job again, or use `swarm retry {job}`")
    remedy = failure.build_job_remedy(job.id, usual) if severity is Severity.GAP else ()
    if statuses:
        spec = encode({"ok_status": sorted(statuses)}).decode()
        remedy += build_remedy("; to check links, accept error statuses with `--spec {spec}`", spec=spec)
    if failure.reason == Reason.ROBOTS:
        outcome = "disallowed by robots.txt"
        remedy = ()
    elif failure.reason == Reason.OPTED_OUT:
        outcome = f"skipped{', with any links' if job.crawl else ''}: opted out of the job's purpose"
    return JobFinding(
        code=failure.reason,
        severity=severity,
        count=count,
        message=f"{number_of(count, failure.noun)} {outcome}",
        example=failure.url if failure.reason == Reason.ROBOTS else failure.example,
        remedy=remedy,
        source="failure",
        checksum=checksum,
    )
