"""The output of ``swarm crawl``: its rows, its summary and its exit code."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Iterator
from itertools import chain
from typing import TYPE_CHECKING, Any

from swarm.apps.crawler.jobs.definition import JobDefinition, format_arguments
from swarm.apps.crawler.jobs.options import options_of
from swarm.apps.crawler.links.skips import Skip
from swarm.apps.crawler.outputs.downloads import save_files
from swarm.apps.crawler.outputs.formats import write_rows
from swarm.apps.crawler.outputs.saving import default_rows, save, stream_rows
from swarm.apps.crawler.outputs.target import MARKDOWN_FORMATS, Target
from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.reports.decisions import ExitCode, crawl_exit_code
from swarm.cli.base import print_notice
from swarm.cli.crawling.crawl_summary import print_crawl_summary
from swarm.cli.crawling.link_graph import LinkGraph
from swarm.cli.options.output import without_ids
from swarm.cli.progress import progress_shown, show_progress
from swarm.cli.results.archives import report_archive
from swarm.cli.results.bad_runs import has_content, report_kept_output
from swarm.client.jobs.option_types import Part
from swarm.client.jobs.report import JobReport, Severity
from swarm.client.jobs.runner import Run
from swarm.errors import BadRun
from swarm.system.files.outfile import clean_up_on_signals
from swarm.system.text import shell
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from swarm.client.client import Result


def write_crawl(run: Run, definition: JobDefinition, target: Target | None) -> int:
    """Write a crawl's rows while showing its progress, print its summary, and return the exit code.

    Raises:
        JobPaused: A field warning paused the crawl.
    """
    started = time.monotonic()
    client = run.client
    job = run.job
    writer = _CrawlWriter(run, definition)
    previous = target.name if target and has_content(target) else None
    rejection = None
    try:
        written = writer.write(target)
    except BadRun as exc:
        rejection = exc
        written = 0
    report = writer.builder.finish(client)
    run.is_finished = not report.find(catalog.UNREADABLE.code)  # a rerun may be able to read them
    _print_totals(report, target, written=written, is_kept=rejection is not None, took_s=time.monotonic() - started)
    _print_changes(report, writer.changes, target, written=written)
    if previous and report.has_only_failures and not written:
        print_notice(f"{previous} was left unchanged")
    if not (written or rejection):
        _suggest_try(report, definition)
    print_crawl_summary(client, report, writer.graph)
    if rejection and target:
        report_kept_output(rejection, job, target, output_format=definition.output_format, chosen=writer.label)
    code = crawl_exit_code(report, strict=definition.strict, is_output_kept=rejection is not None)
    if code == ExitCode.INCOMPLETE and report.is_complete:
        print_notice("error: --strict does not accept broken links; --exclude skips them")
    return code


class _CrawlWriter:
    """A writer of a crawl's rows, which collects what the summary needs meanwhile."""

    def __init__(self, run: Run, definition: JobDefinition) -> None:
        client = run.client
        self.builder = ReportBuilder(client.job(run.job))
        self.graph = LinkGraph(client) if definition.extract or definition.example else None
        self.changes: Counter[str] = Counter()
        self.label = "no-ids" if definition.no_ids else ""
        self._run = run
        self._client = client
        self._definition = definition

    def write(self, target: Target | None) -> int:
        """Follow the crawl until it finishes, and return the number of rows or pages written."""
        client, job = self._client, self.builder.job.id
        output_format = self._definition.output_format or "jsonl"
        to_terminal = target is None and sys.stdout.isatty()
        if to_terminal and output_format != "jsonl":
            show_progress(client, job)  # this format is printed only after the crawl has finished
        # A progress bar is redundant while rows stream to the terminal.
        with progress_shown(client, job, only_problems=to_terminal), clean_up_on_signals():
            if target is None:
                rows = stream_rows(chain.from_iterable(self._run.results()), self._record, self._select_rows)
                return write_rows(rows, output_format, None)
            options: dict[str, Any] = {"chosen": self.label, "on_archive": report_archive, "builder": self.builder}
            return save(client, job, target, rows=self._select_rows, each=self._add_links, **options)

    def _select_rows(self, result: Result) -> Iterator[dict[str, Any]]:
        for row in without_ids(default_rows(result), self._definition.no_ids):
            if "_change" in row:
                self.changes[row["_change"]] += 1
            yield row

    def _add_links(self, result: Result) -> None:
        if self.graph is not None:
            self.graph.add(result)

    def _record(self, result: Result) -> None:
        self.builder.add(save_files(self._client, result))
        self._add_links(result)


def _print_totals(report: JobReport, target: Target | None, *, written: int, is_kept: bool, took_s: float) -> None:
    rows = number_of(written, target.item_noun if target else "row")
    if target is not None:
        rows += " written" if is_kept else f" in {target.name}"
    print_notice(f"{rows}, from {number_of(report.pages, 'page')} in {took_s:.0f} s")


def _print_changes(report: JobReport, changes: Counter[str], target: Target | None, *, written: int) -> None:
    omitted = changes["gone"] if target is not None and target.format in MARKDOWN_FORMATS else 0
    # After a resume the counts are incomplete, because rows that were already written are not read again.
    if changes and changes.total() == written + omitted and not report.select(Severity.BAD):
        print_notice(", ".join(f"{count} {change}" for change, count in changes.most_common()))


def _suggest_try(report: JobReport, job: JobDefinition) -> None:
    """Print the command that tests the first field of a crawl without rows, unless there is a likelier cause."""
    has_cause = report.select(Severity.BAD) or report.find(catalog.INVALID_ROWS.code) or report.find(Skip.NOFOLLOW)
    if has_cause or report.has_only_failures or not (job.extract and report.pages and report.job.crawl):
        return
    values = {name: job.values.get(name) for name in ("auto", "each", "render", "wait_for", "scroll", "click")}
    values |= {option.name: job.values.get(option.name) for option in options_of("try", Part.LOCAL)}
    if not job.auto:
        values["extract"] = dict([next(iter(job.extract.items()))])
    arguments = format_arguments({name: value for name, value in values.items() if value})
    problem = f"no {job.auto} found" if job.auto else "no selector matched"
    limit = f" on pages that match --extract-from {shell.join(job.extract_from)}" if job.extract_from else ""
    command = shell.join(["swarm", "try", report.job.crawl.rules.start[0], *arguments])
    print_notice(f"{problem}{limit}; debug it with: {command}")
