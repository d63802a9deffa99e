"""The ``swarm results`` command."""

from __future__ import annotations

import contextlib
import mimetypes
import re
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.cli.base import (
    EXIT_FIELD_DROPPED,
    EXIT_INTERRUPTED,
    EXIT_REFUSED,
    Command,
    connect,
    expect_job,
    explain_not_found,
    job_argument,
    print_notice,
    print_warning,
)
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.options.extraction import valid_rows
from swarm.cli.options.output import output_options, target_of, without_ids
from swarm.cli.output import show_live
from swarm.cli.results.archives import (
    DEFAULT_NODE,
    DEFAULT_TIMEOUT_S,
    ipfs_options,
    is_archive,
    open_job,
    report_archive,
)
from swarm.cli.results.bad_runs import accept_run, report_kept_output
from swarm.cli.results.fields import print_repairs, print_warnings
from swarm.cli.results.joins import JoinStats
from swarm.crawler.outputs.downloads import save_files
from swarm.crawler.outputs.formats import write_rows
from swarm.crawler.outputs.rows import rows_of
from swarm.crawler.outputs.target import DATABASES
from swarm.errors import ApiError, ApiUnreachable, BadRun, ConfigurationError, PeerError, SwarmError
from swarm.formatting import shell
from swarm.formatting.terminal import unwrap
from swarm.model import DISCARDED
from swarm.storage.outfile import clean_up_on_signals, open_outfile

if TYPE_CHECKING:
    from swarm.client import Client, Result
    from swarm.content.manifest import UrlOutcome
    from swarm.crawler.outputs.target import Target
    from swarm.protocol.schedules import RunView
    from swarm.wire import JobView

__all__: list[str] = []

#: The interval at which ``--follow`` polls a schedule.
FOLLOW_INTERVAL_S: Final = 10.0
#: The limit for the URL part of a file name. A whole name can have 255 bytes.
MAX_NAME_CHARS: Final = 150


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Print or export a job's results.",
    examples=[
        ("preview the latest job's rows", "swarm results | head"),
        ("export to CSV", "swarm results -o titles.csv"),
        ("write to a database while the job runs", "swarm results -o postgresql://db.example/shop"),
        ("export for Excel", "swarm results -f excel -o titles.csv"),
        ("list failures and their reasons", "swarm results --failed | jq -c 'select(._reason)'"),
        ("save the fetched pages", "swarm results JOB --bodies pages/ --by-url -o pages.jsonl"),
        ("save the whole job as one verifiable archive", "swarm results JOB -o job.car"),
        ("read an archive without a root", "swarm results job.car -o titles.csv"),
        ("write a file for each scheduled run", "swarm results shop --follow -o 'shop-{date}.csv'"),
    ],
)
@job_argument
@output_options
@click.option("--failed", is_flag=True, help="Include rows for failed tasks, with the cause in _reason.")
@click.option("--changed", is_flag=True, help="Omit unchanged pages of a crawl that used --since.")
@click.option("--bodies", metavar="DIRECTORY", help="Save each response body to a file named after its CID.")
@click.option("--by-url", is_flag=True, help="Name the --bodies files after their URL and content type instead.")
@click.option(
    "--follow",
    is_flag=True,
    help="Write each run of a schedule, starting with the latest. Put {date} or {time} in FILE to keep every run.",
)
@click.option(
    "--accept",
    is_flag=True,
    help="Accept a bad, empty or incomplete run: let it replace the output and become the --since baseline.",
)
@ipfs_options
def results(
    *,
    job: str | None,
    output: str | None,
    output_format: str | None,
    table: str,
    no_ids: bool,
    failed: bool,
    changed: bool,
    bodies: str | None,
    by_url: bool,
    follow: bool,
    accept: bool = False,
    ipfs: str = DEFAULT_NODE,
    ipfs_timeout_s: float = DEFAULT_TIMEOUT_S,
) -> int:
    """Print or export a job's results, verifying each against its CID.

    JOB is a job ID, a schedule name for its last run, or an archive: FILE.car or ipfs://CID. It defaults to the latest
    job that was started by hand.

    Without -o, prints the rows available now. With -o, waits for the job to finish, and resumes an interrupted export.
    """
    if by_url and bodies is None:
        raise ConfigurationError("--by-url requires --bodies", hint="example: swarm results --bodies pages/ --by-url")
    if accept and follow:
        raise ConfigurationError("--accept applies to one run and cannot be used with --follow")
    flags = {"accept": accept, "failed": failed, "changed": changed, "no_ids": no_ids, "by_url": by_url}
    if not follow:
        target = target_of(output, output_format, table, no_ids=no_ids, markdown=True)
        with open_job(job, ipfs, ipfs_timeout_s) as source, clean_up_on_signals():
            return write_job(source.client, source.job, target, output_format, bodies, name=source.name, **flags)
    if job is None or output is None or is_archive(job):
        raise ConfigurationError(
            "--follow requires a schedule and -o", hint="example: swarm results shop --follow -o shop.csv"
        )
    with connect() as client, clean_up_on_signals():

        def write(run: str, name: str) -> int:
            run_target = target_of(name, output_format, table, no_ids=no_ids, markdown=True)
            return write_job(client, run, run_target, output_format, bodies, name=run, **flags)

        return _follow(client, job, output, write)


def _follow(client: Client, schedule: str, output: str, write: Callable[[str, str], int]) -> int:
    """Call ``write(job, output_name)`` for a schedule's latest run and each later one, until interrupted."""
    written_at = 0.0
    while True:
        try:
            for run, name in _new_runs(client, schedule, output, since=written_at):
                if run.job is not None and write(run.job.id, name) == EXIT_INTERRUPTED:
                    return EXIT_INTERRUPTED
                written_at = run.at
        except ApiUnreachable as exc:
            if not written_at:
                raise
            print_notice(f"{exc}; retrying")
        time.sleep(FOLLOW_INTERVAL_S)


def _new_runs(client: Client, schedule: str, output: str, *, since: float) -> list[tuple[RunView, str]]:
    """Return the runs after ``since`` with their output names, oldest first. If it is 0, return only the latest."""
    from datetime import datetime
    from zoneinfo import ZoneInfo

    from swarm.protocol.deliveries import expand_placeholders

    hint = "for a job, omit --follow: -o already waits for it to finish"
    with explain_not_found(lambda _: SwarmError(f"--follow requires a schedule, and {schedule} is not one", hint=hint)):
        zone = ZoneInfo(client.schedule(schedule).timezone)
    runs: list[tuple[RunView, datetime]] = []
    for run in client.schedule_runs(schedule):
        due = datetime.fromtimestamp(run.due_at, zone)
        # A run's number depends on the earlier runs of its day.
        if runs and due.date() != runs[-1][1].date() and (not since or run.at <= since):
            break
        if run.job is not None:
            runs.append((run, due))
    numbers: Counter[str] = Counter()
    named = []
    for run, due in reversed(runs):
        series = expand_placeholders(output, due)
        numbers[series] += 1
        named.append((run, expand_placeholders(output, due, numbers[series])))
    return [(run, name) for run, name in named if run.at > since] if since else named[-1:]


def write_job(
    client: Client,
    job: str,
    target: Target | None,
    output_format: str | None,
    bodies: str | None = None,
    *,
    failed: bool = False,
    changed: bool = False,
    no_ids: bool = False,
    by_url: bool = False,
    accept: bool = False,
    name: str | None = None,
) -> int:
    """Write a job's rows, report anything missing from them, and return the exit code.

    ``name`` is the ``JOB`` argument of suggested commands, if that is not the job's ID.
    """
    from swarm.cli.output import number_of
    from swarm.cli.results.verdicts import print_verdict
    from swarm.crawler.outputs.saving import has_markdown
    from swarm.crawler.outputs.target import MARKDOWN_FORMATS, describe_bare_name
    from swarm.model import Reason, Status

    name = name or job
    argument = shell.join([name])
    with expect_job(client, job):
        view = client.job(job)
    if target is not None and target.format in MARKDOWN_FORMATS and not has_markdown(client, job):
        target = target_of(target.location, output_format, target.table, no_ids=no_ids)
    if (warning := describe_bare_name(target, output_format)) and has_markdown(client, job):
        print_warning(warning)
    if accept:
        accept_run(client, job)
    save_body = partial(save_bodies, client, directory=Path(bodies), by_url=by_url) if bodies else None
    collector = _ResultCollector(save_body, failed=failed, changed=changed, no_ids=no_ids)
    if target is None:
        saved = (save_files(client, result) for result in client.results(job))
        write_rows(collector.collect_rows(saved), output_format or "jsonl", None)
    else:
        output_existed = target.has_content or Path(target.location).is_dir()
        try:
            written = _save(client, job, view, target, collector, force=accept)
        except BadRun as exc:
            print_warnings(warnings := client.warnings(job))
            print_verdict(collector.evidence.judge(client.job(job), warnings))
            report_kept_output(exc, name, target, output_format=output_format, chosen=collector.chosen)
            return collector.report_problems() or EXIT_FIELD_DROPPED
        if written is None:
            return EXIT_INTERRUPTED
        if accept and not view.done:  # the verdict came while we waited
            accept_run(client, job)
        print_notice(f"{number_of(written, target.item_noun)} in {target.name}")
        view = client.job(job)
        if output_existed and not (written or accept) and view.counts.get(Status.FAILED) == view.total:
            print_notice(f"{target.name} was left unchanged")
    if client.has_recovered:
        print_notice("the root had lost some results and recovered them from workers")
    if collector.empty_urls:
        print_notice(f"{number_of(len(collector.empty_urls), 'page')} had 0 rows, such as {collector.empty_urls[0]}")
    for line in (*collector.joins.describe(), *collector.notes.describe()):
        print_notice(line)
    for _, message in collector.rendering.describe(client):
        print_notice(message)
    warnings = client.warnings(job) if view.done else ()
    if view.repairs or view.awaits_repair:
        print_repairs(client.job(job))
    print_warnings(warnings)
    verdict = collector.evidence.judge(view, warnings)
    for gap in verdict.dead_links:
        if gap.reason == Reason.OPTED_OUT:
            print_notice(gap.cause)
    if (failed_count := view.counts.get(Status.FAILED, 0) - view.opted_out) and not failed:
        print_notice(f"{number_of(failed_count, 'task')} failed; to see why, run: swarm results {argument} --failed")
    if verdict.gaps or verdict.limits or verdict.doubts:
        print_verdict(verdict)
    is_bad = any(warning.is_bad_run for warning in warnings)
    return collector.report_problems() or (EXIT_FIELD_DROPPED if is_bad and target is not None else 0)


def _save(
    client: Client, job: str, view: JobView, target: Target, collector: _ResultCollector, *, force: bool
) -> int | None:
    """Save a job's rows while showing progress. Return their number, or None if interrupted."""
    from swarm.cli.progress import progress_shown
    from swarm.crawler.outputs.saving import save

    write = partial(
        save,
        client,
        job,
        target,
        rows=collector.rows_in,
        chosen=collector.chosen,
        force=force,
        on_archive=report_archive,
        evidence=collector.evidence,
    )
    if view.done:
        with _progress(view.total) as step:

            def on_result(result: Result) -> None:
                collector.record(result)
                step()

            return write(each=on_result)
    is_database = target.format in DATABASES and not view.awaits_repair
    when = "as rows arrive, or at the end if it has earlier rows" if is_database else "when the job finishes"
    print_notice(f"{target.name} will be written {when}; Ctrl-C stops waiting but does not cancel the job")
    try:
        with progress_shown(client, view.id):
            return write(each=collector.record)
    except KeyboardInterrupt:
        state = f"{target.name} does not have all rows yet" if is_database else f"nothing was written to {target.name}"
        print_notice(f"\n{state}; the job was not cancelled")
        return None


@contextlib.contextmanager
def _progress(total: int) -> Iterator[Callable[[], None]]:
    """Show a progress bar if stderr is a terminal, and yield a function that advances it."""
    if not sys.stderr.isatty():
        yield lambda: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (BarColumn(), MofNCompleteColumn(), TimeRemainingColumn(), TextColumn("{task.description}"))
    progress = Progress(*columns, console=Console(file=unwrap(sys.stderr)), transient=True, redirect_stdout=False)
    with show_live(progress):
        bar = progress.add_task("results verified", total=total)
        yield lambda: progress.update(bar, advance=1)


class _ResultCollector:
    """A row filter that also collects the problems to report afterwards.

    Args:
        save: Saves a result's response bodies, or None to skip them.
        failed: Include rows for failures.
        changed: Omit unchanged pages.
        no_ids: Omit the ID columns.
    """

    def __init__(self, save: Callable[[Result], None] | None, *, failed: bool, changed: bool, no_ids: bool) -> None:
        from swarm.crawler.outputs.render_stats import RenderStats
        from swarm.crawler.outputs.row_notes import RowNotes
        from swarm.crawler.outputs.verdict import Evidence

        self._save = save
        self._failed, self._changed, self._no_ids = failed, changed, no_ids
        choices = {"failed": failed, "changed": changed, "no-ids": no_ids}
        #: The active filters, which distinguish exports of the same job.
        self.chosen = "+".join(name for name, is_on in choices.items() if is_on)
        #: A message for each result that could not be read or verified.
        self.problems: list[str] = []
        #: Pages where no selector matched.
        self.empty_urls: list[str] = []
        #: A message for each row that failed schema validation.
        self.broken: list[str] = []
        self.joins = JoinStats()
        self.rendering = RenderStats()
        self.notes = RowNotes()
        self.evidence = Evidence()

    def collect_rows(self, results: Iterable[Result]) -> Iterator[dict[str, Any]]:
        """Record each result and yield its rows."""
        for result in results:
            self.evidence.record(result)
            self.record(result)
            if result.problem is None:
                yield from self.rows_in(result)

    def rows_in(self, result: Result) -> Iterator[dict[str, Any]]:
        """Return the filtered rows of one result."""
        rows = rows_of(result)
        if self._changed:
            rows = (row for row in rows if row.get("_change") != "unchanged")
        return without_ids(rows if self._failed else valid_rows(rows, self.broken), self._no_ids)

    def report_problems(self) -> int:
        """Print the results that could not be read, and return the exit code."""
        for problem in self.problems:
            print_notice(f"error: {problem}")
        return EXIT_REFUSED if self.problems else 0

    def record(self, result: Result) -> None:
        """Record a result's problems and save its bodies."""
        if result.problem is not None:
            self.problems.append(f"task {result.task} ({result.urls[0]}): {result.problem}; omitted from the output")
            return
        self.joins.record(result)
        self.rendering.record(result)
        self.notes.record(result)
        if self._save is not None and result.cid is not None and result.reason not in DISCARDED:
            try:
                self._save(result)
            except (PeerError, ApiError) as exc:  # an unreachable root or a full disk aborts the export instead
                self.problems.append(f"task {result.task} ({result.urls[0]}): cannot save the body: {exc}")
        outcomes = result.manifest.outcomes if result.manifest else ()
        self.empty_urls += [one.url for one in outcomes if one.record_count == 0 and not (one.reason or one.is_skipped)]


def save_bodies(client: Client, result: Result, directory: Path, *, by_url: bool = False) -> None:
    """Save a result's response bodies to files named after their CIDs or URLs. Existing files are kept."""
    from swarm.content.manifest import decode_manifest

    manifest = result.manifest
    if manifest is None and result.cid is not None:  # its rows were written by an earlier command
        manifest = decode_manifest(client.content(result.cid))
    directory.mkdir(parents=True, exist_ok=True)
    for outcome in manifest.outcomes if manifest else ():
        if outcome.body is None:
            continue
        path = directory / (_readable_name(outcome) if by_url else outcome.body.cid)
        if path.exists():
            continue
        body = client.content(outcome.body.cid)
        with open_outfile(str(path), "wb") as file:
            file.write(body)


def _readable_name(outcome: UrlOutcome) -> str:
    """Return a portable file name such as ``shop.example_tea_1-q5xkz2fa.html``, made unique by the end of the CID."""
    content_type = outcome.headers.get("content-type", "").partition(";")[0].strip().lower()
    suffix = mimetypes.guess_extension(content_type) or ""
    slug = re.sub(r"[^\w.-]+", "_", outcome.url.partition("://")[2], flags=re.ASCII).strip("_.")
    cid = outcome.body.cid if outcome.body else ""
    return f"{slug.removesuffix(suffix)[:MAX_NAME_CHARS]}-{cid[-8:]}{suffix}"
