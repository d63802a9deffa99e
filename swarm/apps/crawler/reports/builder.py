"""The single pass over a job's results that builds its report. Its memory does not grow with the job."""

from __future__ import annotations

import contextlib
import hashlib
from collections import Counter
from collections.abc import Container, Iterator, Mapping, Sequence
from functools import cached_property
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final

import attrs
from msgspec.structs import replace

from swarm.apps.crawler.extract.auto.page_types import GUESSED
from swarm.apps.crawler.extract.page_hints import PageHints
from swarm.apps.crawler.extract.parse import is_found
from swarm.apps.crawler.extract.required import PAGE_CONDITION
from swarm.apps.crawler.links.skips import Skip
from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.reports.catalog import FindingType
from swarm.apps.crawler.reports.failures import FailureLog, PageFailure
from swarm.apps.crawler.reports.navigation import Navigation
from swarm.apps.crawler.reports.samples import PageSamples, read_hints
from swarm.apps.crawler.reports.siblings import SiblingIndex
from swarm.apps.crawler.reports.sitemaps import Sitemaps
from swarm.apps.crawler.reports.status import DEFAULT_MAX_PAGES, list_status_findings
from swarm.apps.crawler.reports.templates import Templates, drop_repeated_note
from swarm.client.jobs.report import JobFinding, JobReport, Severity
from swarm.client.joins import ERROR
from swarm.client.results import WARNING, describe_rendering, list_failed_calls
from swarm.content.calls import is_call
from swarm.content.losses import FIELD_LOSSES, LossCode
from swarm.content.manifest import UNREADABLE_NUMBERS
from swarm.content.task_names import read_call_number, read_error
from swarm.errors import SwarmError
from swarm.model import DISCARDED, DUPLICATE, PURPOSES, REPLACED, UNCONFIRMED, Reason, Status
from swarm.stored_text import read_error_reasons, read_excluded_workers, read_unchecked_pages, read_unverified_pages
from swarm.system.files.scratch import DiskSet
from swarm.system.text.counts import number_of
from swarm.wire import RECHECK_KEY

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.client.results import Result
    from swarm.content.manifest import UrlOutcome
    from swarm.model import Cid
    from swarm.wire import JobView

#: The largest job whose report the dashboard shows. The root reads larger jobs one at a time.
MAX_JUDGED_TASKS: Final = 20_000
#: Sites mostly use nofollow for edit forms and sort orders. It is worth overriding if it left fewer pages than this.
_FEW_PAGES: Final = 5
#: The losses that concern only a page's own rows.
_ROW_LOSSES: Final = FIELD_LOSSES | {LossCode.GUEST_PAGE}


@attrs.define
class _Totals:
    pages: int = 0
    pages_with_rows: int = 0
    sitemaps: int = 0
    #: Pages that were read and gave no row.
    rowless: int = 0
    #: Tasks that failed, were cancelled or opted out.
    failures: int = 0
    gaps: int = 0
    #: Cancelled tasks whose calls a pool has sent again.
    replaced: int = 0
    has_opt_outs: bool = False
    is_start_skipped: bool = False
    #: An interrupted export had written some results, so they came without their content.
    is_resumed: bool = False


class ReportBuilder:
    """A collector of findings. Pass it every result of a job, and then call ``finish``.

    Their order matters only if a task or a call has several results. The last one counts.

    Args:
        job: The job's status before its results are read.
        is_snapshot: The reader does not wait for the job, so that status describes what it has read.
        spec: The spec that produced the rows, if it is not that of the job's tasks.
    """

    def __init__(self, job: JobView, *, is_snapshot: bool = False, spec: Mapping[str, Any] | None = None) -> None:
        self.job = job
        self._is_snapshot = is_snapshot
        self._spec = spec
        #: The spec of the job's first task, once ``finish`` has read it.
        self.first_spec: Mapping[str, Any] = {}
        self._counts: dict[FindingType, tuple[int, str]] = {}
        self._totals = _Totals()
        self._failures = FailureLog(job)
        self._siblings = SiblingIndex()
        self.navigation = Navigation(self._siblings)
        self._sitemaps = Sitemaps(self._siblings)
        self._templates = Templates(self._siblings)
        self.samples = PageSamples(self._templates)
        self._opt_outs: Counter[str] = Counter()
        self._guesses: Counter[str] = Counter()
        self._unchecked: Counter[str] = Counter()
        self._exclusions: set[str] = set()
        self._fields_with_values: set[str] = set()
        self._inspected: list[JobFinding] = []
        self._has_read_samples = False

    @cached_property
    def _seen(self) -> DiskSet[Any]:
        """The names of files, and the digests of joined rows."""
        return DiskSet()

    @cached_property
    def _cancelled_calls(self) -> DiskSet[int]:
        return DiskSet()

    def count(self, kind: FindingType, example: str = "", count: int = 1) -> None:
        """Count a finding, and keep its first example."""
        if count:
            total, first = self._counts.get(kind, (0, example))
            self._counts[kind] = total + count, first
            self._totals.gaps += kind.severity is Severity.GAP

    def add(self, result: Result) -> bool:
        """Take one result into account. Return whether it has no gap, so that a later pass need not read it."""
        totals, url = self._totals, result.subject
        gaps_before = totals.gaps
        if RECHECK_KEY in result.meta:  # a second request for a page that has been counted
            return True
        self._add_failures(result)
        self._siblings.add(result)
        if result.detail:
            self._add_checks(result, result.detail)
            self._add_comparison(result, result.detail)
        if result.problem is not None:
            self.count(catalog.UNREADABLE, f"{url}: {result.problem}")
        elif result.cid is None or result.reason == Reason.OPTED_OUT:
            totals.failures += 1
            totals.has_opt_outs |= result.reason == Reason.OPTED_OUT
        elif result.reason == REPLACED:
            self.count(catalog.REPLACED_RESULTS)
        elif result.reason in DISCARDED:
            self.count(catalog.DUPLICATES if result.reason == DUPLICATE else catalog.OUT_OF_SCOPE, url)
            # Its request may have affected other pages, as a cookie does.
            self._add_losses(url, result.discarded_losses, ignored=_ROW_LOSSES)
        elif result.manifest is None:
            totals.is_resumed = True
            totals.pages += 1
            totals.pages_with_rows += 1
        else:
            self._add_pages(result, result.manifest.outcomes)
            self._add_rows(result)
            self._add_joins(result)
        return totals.gaps == gaps_before

    def _add_checks(self, result: Result, detail: str) -> None:
        if result.cid is not None and result.reason == UNCONFIRMED:
            self.count(catalog.UNCONFIRMED_CALLS, f"task {result.task}: {detail}")
        if self._spec is not None:  # the rows were extracted from the stored pages again
            return
        for worker, count in read_unchecked_pages(detail):  # a worker's later count includes the earlier ones
            added = max(count - self._unchecked[worker], 0)
            self._unchecked[worker] += added
            self.count(catalog.UNCHECKED_ROWS, f"worker {worker}", added)

    def _add_comparison(self, result: Result, detail: str) -> None:
        """Count what the root has learnt about a worker by comparing this page."""
        if result.cid is None:
            return
        self._exclusions.update(read_excluded_workers(detail))
        for count, example in read_unverified_pages(detail):
            self.count(catalog.UNVERIFIED_PAGES, example, count)

    def _add_failures(self, result: Result) -> None:
        """Count a result's failures, instead of those of an earlier result of the same task or call."""
        key = result.task
        number = read_call_number(result.urls, result.meta)
        if number is not None and is_call(result.kind, has_urls=False):
            key = result.subject
            self._add_call(number, is_cancelled=result.status == Status.CANCELLED)
        self._failures.withdraw(key)
        failures = []
        if result.status == Status.FAILED or result.reason == Reason.OPTED_OUT:
            failures.append(PageFailure.read(result.subject, result.reason or result.status, result.detail))
        for call in list_failed_calls(result):
            self.count(catalog.FAILED_CALLS, f"{call.subject}: {': '.join(read_error(call.reason, call.detail))}")
        for page in result.manifest.outcomes if result.manifest else ():
            self._totals.is_start_skipped |= page.is_skipped
            if page.reason is not None:
                failures.append(PageFailure.read(page.url or result.subject, page.reason, page.detail))
            elif page.status:
                self._failures.ok_statuses.add(page.status)
        for failure in failures:
            self._failures.add(
                key, failure, is_requested=result.role in ("detail", "file"), is_fetch=result.kind == "fetch"
            )
            self._totals.gaps += 1

    def _add_call(self, number: int, *, is_cancelled: bool) -> None:
        if number in self._cancelled_calls:
            self._cancelled_calls.discard(number)
            self._totals.replaced += 1
        if is_cancelled:
            self._cancelled_calls.add(number)

    def _add_pages(self, result: Result, pages: Sequence[UrlOutcome]) -> None:
        if not result.urls:  # there is no page to check, and a task need not have rows
            self._totals.pages += 1
            self._totals.pages_with_rows += 1
            return
        is_sitemap = any(page.is_sitemap_or_feed for page in pages)
        self._totals.sitemaps += is_sitemap
        self._totals.pages += not is_sitemap
        self._totals.rowless += sum(map(is_rowless, pages))
        # Without fields, each page is a row.
        self._totals.pages_with_rows += bool(result.records) or any(page.record_count is None for page in pages)
        for page in pages:
            self._add_page(page)
            self._add_losses(page.url, page.losses, ignored={LossCode.GUEST_PAGE} if page.record_count == 0 else ())
            self.samples.add(result, page)
            self.navigation.add(page)
            self._sitemaps.add(page)
        rows = (*map(describe_rendering, pages), *result.records)
        if warning := next((row[WARNING] for row in rows if row.get(WARNING)), None):
            self.count(catalog.PARTIAL_PAGES, f"{result.subject}: {warning}")

    def _add_page(self, page: UrlOutcome) -> None:
        if not page.is_sitemap_or_feed:
            self._opt_outs.update(page.opt_outs)
        if page.partial_error:
            self.count(catalog.PARTIAL_DATA, f"{page.url}: {page.partial_error}")
        if page.is_assumed:
            self.count(catalog.ASSUMED_PAGES)
        if page.rendering and page.rendering.is_limited:
            self.count(catalog.SCROLL_LIMIT, page.url)
        if self.job.crawl is None:  # in a crawl, many pages only lead to others
            if page.record_count == 0 and not (page.reason or page.is_skipped):
                self.count(catalog.EMPTY_PAGES, page.url)
        elif page.body is None and page.change != "gone" and (page.status or 0) < HTTPStatus.BAD_REQUEST:
            self.count(catalog.NOT_DOWNLOADED, page.url)

    def _add_losses(self, url: str, losses: Mapping[str, int], *, ignored: Container[str]) -> None:
        for code, count in losses.items():
            if code in catalog.LOSSES and code not in ignored:
                self.count(catalog.LOSSES[code], url, count)

    def _add_rows(self, result: Result) -> None:
        for row in result.broken:
            self.count(catalog.INVALID_ROWS, f"{result.subject}: {row.get('_detail')}")
        for row in result.records:
            self._add_values(row)
            if isinstance(guessed := row.get(GUESSED), list):
                self._guesses.update(map(str, guessed))
            if isinstance(unreadable := row.get(UNREADABLE_NUMBERS), dict):
                for name, text in unreadable.items():
                    self.count(catalog.UNREADABLE_NUMBERS, f"{result.subject}: {name} is {text!r}")
        for name in [name for name in result.files if self._seen.insert(name)]:
            self.count(catalog.FILES)
            if name.endswith(".html"):
                self.count(catalog.HTML_FILES, name)

    def _add_values(self, row: Mapping[str, Any]) -> None:
        names = row.keys() - self._fields_with_values
        self._fields_with_values.update(name for name in names if is_found(row[name]))

    def _add_joins(self, result: Result) -> None:
        if result.role is None and not (self.job.crawl and self.job.crawl.rules.has_steps):
            return
        self.count(catalog.REPEATED_ROWS, count=result.repeated_rows)
        self.count(catalog.ROWS_WITHOUT_KEY, count=result.rows_without_key)
        for row in result.records:
            # A detail URL often differs only in the list page that it returns to.
            values = repr([value for name, value in row.items() if not name.startswith("_")])
            if not self._seen.insert(hashlib.blake2b(values.encode(), digest_size=12).digest()):
                self.count(catalog.IDENTICAL_ROWS)
            reasons = read_error_reasons(str(row.get(ERROR) or ""))
            if any(reason != Reason.OPTED_OUT for reason in reasons):
                kind = catalog.UNFETCHED_PARTS if reasons[0] == catalog.UNFETCHED_PARTS.code else catalog.PARTIAL_ROWS
                self.count(kind, row[ERROR])

    def finish(self, client: Client, *, imposed_max_pages: int = DEFAULT_MAX_PAGES) -> JobReport:
        """Return the report. ``imposed_max_pages`` is a page limit that the job's author could not raise."""
        self.refresh(client)
        if not self._has_read_samples:  # an output is judged before the command's summary
            self._read_samples(client)
            self._has_read_samples = True
        return self.build(imposed_max_pages=imposed_max_pages)

    def _read_samples(self, client: Client) -> None:
        first = next(iter(client.tasks(job=self.job.id)), None)
        self.first_spec = first.spec if first else {}
        spec = self._spec or self.first_spec
        if self._totals.is_resumed:
            spec = self._find_written_values(client, spec)
        self.read_files(_download(client, self.list_files()))
        self.inspect(spec, read_hints(_download(client, list(self.samples.urls))))

    def list_files(self) -> list[Cid]:
        """Return the stored pages and links that ``read_files`` needs, once all results are added."""
        links = (*self._list_link_files(), *self.samples.link_files, *self._sitemaps.list_files(self.job.crawl))
        return [*dict.fromkeys((*self._templates.choose_pages(), *links))]

    def _list_link_files(self) -> list[Cid]:
        """Return the links of the top-level pages, if the crawl has closed links or skipped routes to judge."""
        has_routes = self.job.crawl is not None and Skip.ROUTE in self.job.crawl.left_out
        return self.navigation.files if has_routes or self._failures.count_closed() else []

    def read_files(self, contents: Mapping[Cid, bytes]) -> None:
        """Read the contents of ``list_files``."""
        self.navigation.read(contents)
        self._sitemaps.read(contents, self.job.crawl)
        self._templates.read(contents)
        self.samples.read_links(contents)

    def refresh(self, client: Client) -> None:
        """Wait for the root's review of the job, and read its status. Raise ``ApiError`` if it has been deleted."""
        warnings = () if self._is_snapshot else client.warnings(self.job.id)
        job = client.job(self.job.id)
        if not self._is_snapshot:
            self.job = replace(job, warnings=warnings)

    def _find_written_values(self, client: Client, spec: Mapping[str, Any]) -> Mapping[str, Any]:
        """Look for values of the fields that seem empty in the results that an interrupted export has written."""
        if self._spec is not None:  # the job has other rows, so the fields cannot be checked
            return {}
        results = client.results(self.job.id)
        while self._list_empty_fields(spec) and (result := next(results, None)):
            for row in result.records:
                self._add_values(row)
        return spec

    def _list_empty_fields(self, spec: Mapping[str, Any]) -> list[str]:
        groups = (spec.get("extract"), spec.get("detail_extract"))
        fields = [field for group in groups if isinstance(group, dict) for field in group.items()]
        return [
            name for name, text in fields if name not in self._fields_with_values and not str(text).startswith("auto:")
        ]

    def inspect(self, spec: Mapping[str, Any], hints: Mapping[Cid, PageHints]) -> None:
        """Check the fields and the pages of ``samples``, once all results are added."""
        has_values = bool(self._fields_with_values)
        empty = self._list_empty_fields(spec)
        lacks_data = bool(empty) or not (has_values or self._totals.is_resumed)
        self._siblings.count()
        self._inspected = [*self.samples.inspect(spec, hints, self._siblings, lacks_data=lacks_data)]
        if has_values and empty:
            self._inspected.append(catalog.EMPTY_FIELDS.create(len(empty), fields=", ".join(empty)))
        self._inspected += self._templates.list_findings(spec)
        self._inspected += list_other_kinds(spec, self._totals.rowless)

    def build(self, *, imposed_max_pages: int = DEFAULT_MAX_PAGES) -> JobReport:
        """Return the report on what has been added and inspected so far."""
        totals = self._totals
        self._siblings.count()
        is_bad_run = any(warning.is_bad_run for warning in self.job.warnings)
        self._failures.judge(self._siblings, self.navigation, is_bad_run=is_bad_run)
        status = [*self._list_status(imposed_max_pages)]
        is_limited = any(finding.code in (Skip.MAX_PAGES, Skip.DEPTH) for finding in status)
        findings = [*self._failures.list_findings(), *self._siblings.list_findings()]
        findings += self._sitemaps.list_findings(self.job.crawl)
        findings += self._list_counted(is_limited=is_limited)
        findings = drop_repeated_note([*findings, *self._inspected, *self._list_row_notes(), *status])
        report = JobReport(job=self.job, findings=tuple(findings))
        if not (report.gaps or totals.pages_with_rows):
            if totals.has_opt_outs:
                findings.append(catalog.ALL_OPTED_OUT.create())
            elif totals.pages or totals.sitemaps:
                findings.append(catalog.NO_ROWS.create())
        if report.find(Skip.NOFOLLOW) and totals.pages_with_rows < _FEW_PAGES:
            findings.append(catalog.ENDED_EARLY.create())
        pages = totals.pages or (0 if totals.has_opt_outs else totals.sitemaps)
        is_blocked = not pages or (totals.is_start_skipped and not totals.pages_with_rows)
        return replace(
            report, findings=tuple(findings), pages=pages, has_only_failures=is_blocked and totals.failures > 0
        )

    def _list_status(self, imposed_max_pages: int) -> Iterator[JobFinding]:
        cancelled = max(0, self.job.counts.get(Status.CANCELLED, 0) - self._totals.replaced)
        job = replace(self.job, counts={**self.job.counts, Status.CANCELLED: cancelled})
        for finding in list_status_findings(
            job, self._siblings, imposed_max_pages=imposed_max_pages, navigation=self.navigation
        ):
            # The root counts the same pages of a pagination, but lacks the site's message.
            if finding.code != Skip.PARTIAL_PAGE or catalog.PARTIAL_DATA not in self._counts:
                yield finding

    def _list_counted(self, *, is_limited: bool) -> Iterator[JobFinding]:
        counts = dict(self._counts)
        if is_limited:  # the limit skipped them, and has its own finding
            counts.pop(catalog.UNFETCHED_PARTS, None)
        if catalog.FILES in counts and counts[catalog.FILES][0] == counts.get(catalog.HTML_FILES, (0, ""))[0]:
            del counts[catalog.HTML_FILES]  # the user wanted pages
        return (kind.create(count, example, job=self.job.id) for kind, (count, example) in counts.items())

    def _list_row_notes(self) -> Iterator[JobFinding]:
        for statement in sorted(self._exclusions):
            yield catalog.EXCLUDED_WORKERS.create(statement=statement)
        for purpose in filter(self._opt_outs.get, PURPOSES):
            yield catalog.OPT_OUTS.create(self._opt_outs[purpose], purpose=purpose)
        if self._guesses:
            columns = ", ".join(f"{name} in {number_of(count, 'row')}" for name, count in self._guesses.most_common())
            yield catalog.GUESSES.create(self._guesses.total(), columns=columns)


def _download(client: Client, cids: list[Cid]) -> dict[Cid, bytes]:
    contents: dict[Cid, bytes] = {}
    with contextlib.suppress(SwarmError):  # the rows have been delivered, so a missing page is only a doubt
        contents.update(zip(cids, client.contents(cids), strict=True))
    return contents


def read_report(client: Client, job: str) -> JobReport:
    """Wait for a job to finish, read its results, and return its report."""
    builder = ReportBuilder(client.job(job))
    for batch in client.results_together(job, final=True):
        for result in batch:
            builder.add(result)
    return builder.finish(client)


def is_rowless(page: UrlOutcome) -> bool:
    """Return whether a page was read and gave no row."""
    return page.record_count == 0 and page.body is not None and not page.is_sitemap_or_feed


def list_other_kinds(spec: Mapping[str, Any], rowless: int) -> list[JobFinding]:
    """Return a note if the spec selects pages by their markup or URL, and some gave no row."""
    if rowless and str(spec.get("each")).startswith(PAGE_CONDITION):
        return [catalog.OTHER_KINDS.create(rowless, condition=spec["each"])]
    if rowless and isinstance(globs := spec.get("extract_from"), list | tuple) and globs:
        return [catalog.OTHER_URLS.create(rowless, condition=" or ".join(map(str, globs)))]
    return []
