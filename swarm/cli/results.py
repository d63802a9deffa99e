"""``swarm results``: what a job found, each result checked against its CID; on stdout, or wherever ``-o`` says."""

from __future__ import annotations

import contextlib
import itertools
import mimetypes
import re
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.cli.bad_runs import accept_run, report_kept_output
from swarm.cli.base import (
    EXIT_FIELD_DROPPED,
    EXIT_INTERRUPTED,
    EXIT_REFUSED,
    Command,
    connect,
    job_argument,
    latest_job,
    named_job,
)
from swarm.cli.fields import print_warnings, say_warnings
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.options.extraction import fitting, say_broken
from swarm.cli.options.output import output_options, target_of, without_ids
from swarm.errors import BadRun, ConfigurationError, DoorRefused, DoorUnreachable, PeerError
from swarm.model import DISCARDED
from swarm.outputs.formats import write_rows
from swarm.outputs.outfile import open_outfile, tidy_when_told_to_end
from swarm.outputs.rows import URL_FIELDS, rows_of
from swarm.outputs.target import DATABASES

if TYPE_CHECKING:
    from swarm.client import Client, Result
    from swarm.content.manifest import UrlOutcome
    from swarm.outputs.target import Target
    from swarm.protocol.schedules import RunView
    from swarm.wire import JobView

__all__ = ["URL_FIELDS", "results", "rows_of", "save_bodies", "write_rows"]

#: How often it is looked for a new run of a schedule, seconds, and among how many of the last ones.
FOLLOW_S: Final = 10.0
RUNS_LOOKED_AT: Final = 100
#: Of an address in the name of a file, which may have 255 bytes.
MAX_NAME_CHARS: Final = 150


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Print what a job found, verified.",
    examples=[
        ("the latest job's, for a look", "swarm results | head"),
        ("as a table for other programs", "swarm results -o titles.csv"),
        ("into a database, while the job runs", "swarm results -o postgresql://db.example/shop"),
        ("to open in Excel", "swarm results -f excel -o titles.csv"),
        ("with what failed, and why", "swarm results --failed | jq -c 'select(._reason)'"),
        ("the pages themselves", "swarm results JOB --bodies pages/ --by-url -o pages.jsonl"),
        ("of each run of a schedule, a file", "swarm results shop --follow -o 'shop-{date}.csv'"),
    ],
)
@job_argument
@output_options
@click.option("--failed", is_flag=True, help="Rows for tasks that gave nothing, too, with their _reason.")
@click.option("--changed", is_flag=True, help="Of a crawl with --since: no rows for pages that are as they were.")
@click.option("--bodies", metavar="DIRECTORY", help="Save what was fetched, each as a file named by its CID.")
@click.option("--by-url", is_flag=True, help="Name these files by URL and type instead, for people to open.")
@click.option(
    "--follow",
    is_flag=True,
    help="Of a schedule: write the rows of each run, from the last one on. {date} in FILE is the day of the run.",
)
@click.option(
    "--accept",
    is_flag=True,
    help="Accept a bad or empty run: let it replace the output and become the --since baseline.",
)
def results(
    *,
    job: str | None,
    output: str | None,
    shape: str | None,
    table: str,
    no_ids: bool,
    failed: bool,
    changed: bool,
    bodies: str | None,
    by_url: bool,
    follow: bool,
    accept: bool = False,
) -> int:
    """Print what JOB (the latest one unless named) found, each result checked against its CID.

    JOB may be the name of a schedule: that is its last run.

    Prints what is there by now; with -o it waits until all tasks have ended, and goes on where it was cut off.
    """
    if by_url and bodies is None:
        raise ConfigurationError("--by-url names the files of --bodies", hint="swarm results --bodies pages/ --by-url")
    if accept and follow:
        raise ConfigurationError("--accept applies to one run and cannot be used with --follow")
    wanted = {"accept": accept, "failed": failed, "changed": changed, "no_ids": no_ids, "by_url": by_url}
    target = None if follow else target_of(output, shape, table, no_ids=no_ids)
    with connect() as client, tidy_when_told_to_end():
        if not follow:
            return _write(client, latest_job(client, job), target, shape, bodies, **wanted)
        if job is None or output is None:
            raise ConfigurationError("--follow needs a schedule and -o", hint="swarm results shop --follow -o shop.csv")

        def write(run: str, day: str) -> int:
            into = target_of(output.replace("{date}", day), shape, table, no_ids=no_ids)
            return _write(client, run, into, shape, bodies, **wanted)

        return _follow(client, job, write)


def _follow(client: Client, schedule: str, write: Callable[[str, str], int]) -> int:
    """Write the runs of a schedule as they come, from the last one on, until Ctrl-C.

    Args:
        client: of its swarm.
        schedule: its name.
        write: is given each run's job, and the day on which it was due.
    """
    written_at = 0.0
    while True:
        try:
            for run, day in _runs(client, schedule, since=written_at):
                if run.job is not None and write(run.job.id, day) == EXIT_INTERRUPTED:
                    return EXIT_INTERRUPTED
                written_at = run.at
        except DoorUnreachable as fault:
            if not written_at:
                raise
            click.echo(f"{fault}; it is asked again", err=True)
        time.sleep(FOLLOW_S)


def _runs(client: Client, schedule: str, *, since: float) -> list[tuple[RunView, str]]:
    """The runs that began since a moment, the first of them first; the last one alone where that is none."""
    from datetime import datetime
    from zoneinfo import ZoneInfo

    zone = ZoneInfo(client.schedule(schedule).timezone)
    runs = itertools.islice(client.schedule_runs(schedule), RUNS_LOOKED_AT)
    found = [run for run in runs if run.job is not None and run.at > since]
    wanted = found[::-1] if since else found[:1]
    return [(run, f"{datetime.fromtimestamp(run.due_at, zone):%Y-%m-%d}") for run in wanted]


def _write(
    client: Client,
    job: str,
    target: Target | None,
    shape: str | None,
    bodies: str | None,
    *,
    failed: bool,
    changed: bool,
    no_ids: bool,
    by_url: bool,
    accept: bool,
) -> int:
    """Write the rows of one job, and say what isn't among them."""
    from swarm.cli.output import number_of
    from swarm.model import TERMINAL, Status

    with named_job(client, job):
        view = client.job(job)
    if accept:
        accept_run(client, job)
    save_body = partial(save_bodies, client, directory=Path(bodies), by_url=by_url) if bodies else None
    seen = _Seen(save_body, failed=failed, changed=changed, no_ids=no_ids)
    if target is None:
        write_rows(seen.rows_of_all(client.results(job)), shape or "jsonl", None)
    else:
        try:
            written = _save(client, view, target, seen, force=accept)
        except BadRun as exc:
            say_warnings(client, job)
            report_kept_output(exc, job, target, shape=shape, chosen=seen.chosen)
            return seen.report_problems() or EXIT_FIELD_DROPPED
        if written is None:
            return EXIT_INTERRUPTED
        if accept and not view.done:  # the verdict came while we waited
            accept_run(client, job)
        click.echo(f"{number_of(written, target.holds)} in {target.name}", err=True)
        view = client.job(job)
    if client.has_recovered:
        click.echo("some of it was lost at the root; workers still had it, and the root has it again", err=True)
    if seen.empty:
        click.echo(f"{number_of(len(seen.empty), 'page')} had 0 rows, such as {seen.empty[0]}", err=True)
    gave_nothing = view.counts.get(Status.FAILED, 0)
    if gave_nothing and not failed:
        click.echo(f"{number_of(gave_nothing, 'task')} failed; --failed shows why", err=True)
    say_broken(seen.broken, "; --failed shows all")
    if open_tasks := view.total - sum(view.counts.get(status, 0) for status in TERMINAL):
        click.echo(f"{open_tasks} of {view.total} tasks haven't ended; swarm watch {job}", err=True)
    verdicts = [warning for warning in client.warnings(job) if warning.is_bad_run] if view.done else []
    print_warnings(verdicts)
    return seen.report_problems() or (EXIT_FIELD_DROPPED if verdicts and target is not None else 0)


def _save(client: Client, view: JobView, target: Target, seen: _Seen, *, force: bool) -> int | None:
    """Write a job's rows with its progress on stderr; None where Ctrl-C ended that."""
    from swarm.cli.watch import progress_shown
    from swarm.outputs import save

    write = partial(save, client, view.id, target, rows=seen.rows_in, chosen=seen.chosen, force=force)
    if view.done:
        with _progress(view.total) as step:

            def each(result: Result) -> None:
                seen.note(result)
                step()

            return write(each=each)
    is_database = target.shape in DATABASES
    when = "as rows arrive, or at the end if it has earlier rows" if is_database else "once the job has ended"
    click.echo(f"{target.name} is written {when}; Ctrl-C stops waiting, never the job", err=True)
    try:
        with progress_shown(client, view.id):
            return write(each=seen.note)
    except KeyboardInterrupt:
        state = f"{target.name} does not have all rows yet" if is_database else f"nothing was written to {target.name}"
        click.echo(f"\n{state}; the job goes on", err=True)
        return None


@contextlib.contextmanager
def _progress(ended: int) -> Iterator[Callable[[], None]]:
    """A bar on stderr, where that is a terminal; to be told of each result."""
    if not sys.stderr.isatty():
        yield lambda: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (BarColumn(), MofNCompleteColumn(), TimeRemainingColumn(), TextColumn("{task.description}"))
    with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
        bar = progress.add_task("results read and checked", total=ended)
        yield lambda: progress.update(bar, advance=1)


class _Seen:
    """Which rows of results are wanted, and what is to be said once they are written.

    Args:
        save: saves the bodies of one; None where nobody wants them.
        failed: rows of failures, too.
        changed: none of pages that are as they were.
        no_ids: without the columns for other commands.
    """

    def __init__(self, save: Callable[[Result], None] | None, *, failed: bool, changed: bool, no_ids: bool) -> None:
        self._save = save
        self._failed, self._changed, self._no_ids = failed, changed, no_ids
        choices = {"failed": failed, "changed": changed, "no-ids": no_ids}
        #: Names the choice of rows, where it isn't the usual one.
        self.chosen = "+".join(name for name, is_on in choices.items() if is_on)
        #: A sentence for each that isn't what it promises.
        self.bad: list[str] = []
        #: Pages on which nothing was found.
        self.empty: list[str] = []
        #: A sentence for each row that breaks the schema.
        self.broken: list[str] = []

    def rows_of_all(self, results: Iterable[Result]) -> Iterator[dict[str, Any]]:
        """The rows of all results, each noted."""
        for result in results:
            self.note(result)
            if result.problem is None:
                yield from self.rows_in(result)

    def rows_in(self, result: Result) -> Iterator[dict[str, Any]]:
        """The rows of one."""
        rows = rows_of(result)
        if self._changed:
            rows = (row for row in rows if row.get("_change") != "unchanged")
        return without_ids(rows if self._failed else fitting(rows, self.broken), self._no_ids)

    def report_problems(self) -> int:
        """Print the results that could not be read, and return the exit code."""
        for problem in self.bad:
            click.echo(f"error: {problem}", err=True)
        return EXIT_REFUSED if self.bad else 0

    def note(self, result: Result) -> None:
        """Look at one; save its bodies."""
        if result.problem is not None:
            self.bad.append(f"task {result.task} ({result.urls[0]}): {result.problem}; it isn't in the output")
            return
        if self._save is not None and result.cid is not None and result.reason not in DISCARDED:
            try:
                self._save(result)
            except (PeerError, DoorRefused) as fault:  # a lost door or a full disk is no matter of one result
                self.bad.append(f"task {result.task} ({result.urls[0]}): its body: {fault}")
        outcomes = result.manifest.outcomes if result.manifest else ()
        self.empty += [outcome.url for outcome in outcomes if outcome.record_count == 0 and outcome.reason is None]


def save_bodies(client: Client, result: Result, directory: Path, *, by_url: bool = False) -> None:
    """Save the fetched bodies of a result as files named by their CIDs, or URLs; what is there already is kept."""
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
    """``shop.example_tea_1-q5xkz2fa.html``: what any system takes, with the end of the CID to tell alike ones apart."""
    kind = outcome.headers.get("content-type", "").partition(";")[0].strip().lower()
    suffix = mimetypes.guess_extension(kind) or ""
    address = re.sub(r"[^\w.-]+", "_", outcome.url.partition("://")[2], flags=re.ASCII).strip("_.")
    cid = outcome.body.cid if outcome.body else ""
    return f"{address.removesuffix(suffix)[:MAX_NAME_CHARS]}-{cid[-8:]}{suffix}"
