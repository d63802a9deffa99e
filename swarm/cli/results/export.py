"""The ``swarm results`` command."""

from __future__ import annotations

import contextlib
import mimetypes
import re
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from zoneinfo import ZoneInfo

import click

from swarm.apps.crawler.outputs.database import Table, open_table
from swarm.apps.crawler.outputs.downloads import save_files
from swarm.apps.crawler.outputs.formats import write_rows
from swarm.apps.crawler.outputs.rows import rows_of
from swarm.apps.crawler.outputs.saving import default_rows, has_markdown, name_run, save, stream_rows
from swarm.apps.crawler.outputs.target import DATABASES, MARKDOWN_FORMATS, Target, describe_bare_name
from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.reports.decisions import ExitCode, exit_code
from swarm.cli.base import connect, expect_job, explain_not_found, job_argument, print_notice, print_warning
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.options.output import output_options, target_of, without_ids
from swarm.cli.output import show_live
from swarm.cli.progress import progress_shown
from swarm.cli.references import latest_job
from swarm.cli.results.archives import (
    DEFAULT_NODE,
    DEFAULT_TIMEOUT_S,
    ipfs_options,
    is_archive,
    open_job,
    report_archive,
)
from swarm.cli.results.bad_runs import accept_run, has_content, report_kept_output
from swarm.cli.results.verdicts import print_report, print_verdict
from swarm.client.results import split_group
from swarm.content.calls import COMMAND_FUNCTION
from swarm.content.manifest import UrlOutcome, decode_manifest
from swarm.errors import ApiError, ApiUnreachable, BadRun, ConfigurationError, PeerError, SwarmError
from swarm.model import DISCARDED, Status
from swarm.protocol.deliveries import expand_placeholders
from swarm.system.files.outfile import clean_up_on_signals, open_outfile
from swarm.system.process.command_line import EXIT_INTERRUPTED, Command
from swarm.system.text import shell
from swarm.system.text.counts import number_of
from swarm.system.text.terminal import unwrap

if TYPE_CHECKING:
    from swarm.apps.crawler.outputs.car.writer import WrittenArchive
    from swarm.client.client import Client, Result
    from swarm.client.jobs.report import JobReport
    from swarm.protocol.schedules import RunView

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
        ("save the outputs of swarm each", "swarm results JOB --into ."),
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
@click.option("--into", metavar="DIRECTORY", help="Wait for a job of swarm each, and save its outputs here.")
@click.option("--overwrite", is_flag=True, help="With --into, let commands replace or delete your files.")
@click.option(
    "--follow",
    is_flag=True,
    help="Write each run of a schedule, starting with the latest. Put {date} or {time} in FILE to keep every run.",
)
@click.option(
    "--accept",
    is_flag=True,
    help="Accept a bad, empty or incomplete run: replace the output, make it the --since baseline, and exit with 0.",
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
    into: str | None = None,
    overwrite: bool = False,
    accept: bool = False,
    ipfs: str = DEFAULT_NODE,
    ipfs_timeout_s: float = DEFAULT_TIMEOUT_S,
) -> int:
    """Print or export a job's results, verifying each against its CID.

    JOB is a job ID, a schedule name for its last run, or an archive: FILE.car or ipfs://CID. It defaults to the latest
    job that was started by hand.

    Without -o, prints the rows available now. With -o, waits for the job to finish, and resumes an interrupted export.
    """
    if into is not None:
        return _save_outputs(job, into, [output, output_format, bodies, follow], overwrites=overwrite)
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


def _save_outputs(job: str | None, directory: str, other_outputs: list[object], *, overwrites: bool) -> int:
    from swarm.cli.jobs.each_swarm import save_job  # other exports need none of its imports

    if any(other_outputs):
        raise ConfigurationError("--into cannot be used with -o, --format, --bodies or --follow")
    with connect() as client, clean_up_on_signals():
        job = latest_job(client, job)
        with expect_job(client, job):
            client.job(job)
        return save_job(client, job, Path(directory), overwrites=overwrites)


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
    with expect_job(client, job):
        view = client.job(job)
    name = name or job
    target = _check_markdown(client, job, target, output_format, no_ids=no_ids)
    if accept:
        accept_run(client, job)
    builder = ReportBuilder(view, is_snapshot=target is None and not view.done)
    rows = _RowFilter(failed=failed, changed=changed, no_ids=no_ids)
    on_result = partial(_handle_result, client, builder, bodies, by_url=by_url)
    if target is None:
        _print_rows(client, builder, rows, on_result, output_format)
    else:
        try:
            if not _save(client, builder, target, rows, on_result, force=accept):
                return EXIT_INTERRUPTED
        except BadRun as exc:
            print_verdict(report := builder.finish(client))
            report_kept_output(exc, name, target, output_format=output_format, chosen=rows.label)
            return exit_code(report, is_output_kept=True)
    report = builder.finish(client)
    _print_summary(client, report, name, lists_failures=failed)
    if builder.first_spec.get("function") == COMMAND_FUNCTION and not is_archive(name):
        print_notice(f"to save the commands' outputs, run: {shell.join(['swarm', 'results', name, '--into', '.'])}")
    code = exit_code(report)
    return ExitCode.OK if accept and code != ExitCode.UNAVAILABLE else code


def _check_markdown(
    client: Client, job: str, target: Target | None, output_format: str | None, *, no_ids: bool
) -> Target | None:
    """Return the target to use, which is a Markdown output only if the job has Markdown."""
    if target is not None and target.format in MARKDOWN_FORMATS and not has_markdown(client, job):
        target = target_of(target.location, output_format, target.table, no_ids=no_ids)
    if (warning := describe_bare_name(target, output_format)) and has_markdown(client, job):
        print_warning(warning)
    return target


class _RowFilter(NamedTuple):
    """The options ``--failed``, ``--changed`` and ``--no-ids``."""

    failed: bool
    changed: bool
    no_ids: bool

    @property
    def label(self) -> str:
        """The active flags, which distinguish exports of the same job."""
        return "+".join(name.replace("_", "-") for name, is_on in self._asdict().items() if is_on)

    def select(self, result: Result, table: Table | None = None) -> Iterator[dict[str, Any]]:
        """Return a result's rows. An unchanged page that ``table`` lacks is kept, because it may have a new URL."""
        rows = rows_of(result) if self.failed else default_rows(result)
        if self.changed and (table is None or table.count_at(result.urls)):
            rows = (row for row in rows if row.get("_change") != "unchanged")
        return without_ids(rows, self.no_ids)


@contextlib.contextmanager
def _open_updated_table(target: Target, job: str, rows: _RowFilter) -> Iterator[Table | None]:
    """Open the table that ``--changed`` brings up to date. Yield None if the output has no rows of other runs."""
    if not (rows.changed and target.format in DATABASES):
        yield None
        return
    with open_table(target, name_run(job, rows.label)) as table:
        yield table if table.has_previous else None


def _handle_result(client: Client, builder: ReportBuilder, bodies: str | None, result: Result, *, by_url: bool) -> None:
    """Count a call's gap, and save a result's bodies or print why it is unreadable."""
    task = f"task {result.task} ({result.subject})"
    if result.manifest is not None and not result.urls:
        _count_gap(builder, result)
    if result.problem is not None:
        print_notice(f"error: {task}: {result.problem}; omitted from the output")
    elif bodies and result.cid is not None and result.reason not in DISCARDED:
        try:
            save_bodies(client, result, Path(bodies), by_url=by_url)
        except (PeerError, ApiError) as exc:  # an unreachable root or a full disk aborts the export instead
            print_notice(f"error: {task}: cannot save the body: {exc}")
            builder.count(catalog.UNSAVED_BODIES, result.subject)


def _count_gap(builder: ReportBuilder, result: Result) -> None:
    from swarm.apps.functions.pool.sent_code import SentRoute  # only jobs of calls need the pools

    route = SentRoute(name="function", is_task=False, job=builder.job.id)
    for first, records in split_group(result):
        if first.manifest is not None and (error := route.find_gap_error(first)):
            cause = str(error).partition("function()")[2]
            example = " ".join([f"{first.subject}, which", *cause.split()])
            builder.count(catalog.CALLS_WITH_GAPS, example, len(records) or 1)


def _print_rows(
    client: Client, builder: ReportBuilder, rows: _RowFilter, each: Callable[[Result], None], output_format: str | None
) -> None:
    def record(result: Result) -> None:
        each(save_files(client, result))
        builder.add(result)

    write_rows(stream_rows(client.results(builder.job.id), record, rows.select), output_format or "jsonl", None)


def _print_summary(client: Client, report: JobReport, name: str, *, lists_failures: bool) -> None:
    if client.has_recovered:
        print_notice("the root had lost some results and recovered them from workers")
    failures = report.job.counts.get(Status.FAILED, 0) - report.job.opted_out
    if failures and not lists_failures:
        command = shell.join(["swarm", "results", name, "--failed"])
        print_notice(f"{number_of(failures, 'task')} failed; to see why, run: {command}")
    print_report(report, is_quiet=True)


def _save(
    client: Client,
    builder: ReportBuilder,
    target: Target,
    rows: _RowFilter,
    each: Callable[[Result], None],
    *,
    force: bool,
) -> bool:
    """Save a job's rows while showing progress. Return False if interrupted."""
    job = builder.job
    had_content = has_content(target)
    archives: list[WrittenArchive] = []
    options: dict[str, Any] = {"chosen": rows.label, "force": force, "on_archive": archives.append, "builder": builder}

    def write(each: Callable[[Result], None]) -> int:
        with _open_updated_table(target, job.id, rows) as table:
            return save(client, job.id, target, rows=partial(rows.select, table=table), each=each, **options)

    if job.done:
        with _progress(job.total) as step:

            def on_result(result: Result) -> None:
                each(result)
                step()

            written = write(each=on_result)
    else:
        is_database = target.format in DATABASES and not job.awaits_repair
        when = "as rows arrive, or at the end if it has earlier rows" if is_database else "when the job finishes"
        print_notice(f"{target.name} will be written {when}; Ctrl-C stops waiting but does not cancel the job")
        if job.is_open:
            print_notice(f"the job is still open; if its program was killed, end it with: swarm cancel {job.id}")
        try:
            with progress_shown(client, job.id):
                written = write(each=each)
        except KeyboardInterrupt:
            state = (
                f"{target.name} does not have all rows yet" if is_database else f"nothing was written to {target.name}"
            )
            print_notice(f"\n{state}; the job was not cancelled")
            return False
        if force:  # the root judged the run while we waited
            accept_run(client, job.id)
    _report_written(target, written, archives)
    if had_content and not (written or force) and builder.job.counts.get(Status.FAILED) == builder.job.total:
        print_notice(f"{target.name} was left unchanged")
    return True


def _report_written(target: Target, written: int, archives: list[WrittenArchive]) -> None:
    items = number_of(written, target.item_noun)
    for archive in archives:
        report_archive(archive)
        if archive.rows and not archive.pages:
            items = number_of(archive.rows, "row")
    print_notice(f"{items} in {target.name}")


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


def save_bodies(client: Client, result: Result, directory: Path, *, by_url: bool = False) -> None:
    """Save a result's response bodies to files named after their CIDs or URLs. Existing files are kept."""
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
