"""The ``swarm schedule`` commands."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from datetime import datetime
from types import MappingProxyType
from typing import Any, Final, TypeVar
from zoneinfo import ZoneInfo

import click

from swarm.apps.crawler.outputs.target import DATABASES
from swarm.cli.base import LazyGroup, as_json, connect, is_logged_in
from swarm.cli.flags import add_flags
from swarm.cli.options.job import is_job_file
from swarm.cli.options.output import NO_OUTPUT
from swarm.cli.output import broken_text, counts_text, print_json, print_json_lines
from swarm.cli.references import find_job
from swarm.cli.tables import Short, print_pairs, print_table
from swarm.errors import ConfigurationError
from swarm.protocol.deliveries import ScheduleOutput, has_placeholders
from swarm.protocol.schedules import SKIP_DESCRIPTIONS, AfterDowntime, Overlap, RunView, ScheduleView
from swarm.system.process.command_line import Command
from swarm.system.text import shell
from swarm.system.text.counts import number_of
from swarm.system.text.ids import shorten_id
from swarm.wire import REQUEST_DIGEST_KEY

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

#: The commands that can be scheduled.
JOB_COMMANDS: Final = ("crawl", "submit", "run")
MAX_SHOWN_RUNS: Final = 20

OPTIONS: Final = (
    click.option("--timezone", metavar="ZONE", help="Time zone, such as Europe/Berlin.  [default: this machine's]"),
    click.option(
        "--after-downtime",
        type=click.Choice([policy.value for policy in AfterDowntime]),
        help="How to handle runs missed while the root was down: run once, skip them, or run them all.  "
        "[default: once]",
    ),
    click.option(
        "--overlap",
        type=click.Choice([policy.value for policy in Overlap]),
        help="What to do if a run is due while the previous one is still running.  [default: skip]",
    ),
)
OUTPUT_OPTIONS: Final = (
    click.option(
        "--output",
        "-o",
        metavar="FILE|URL",
        help="Make the root write each run to a file on its machine, s3://BUCKET/KEY or postgresql://HOST/DATABASE. "
        "The operator must allow the location. Put {date} or {time} in a file name to keep every run.",
    ),
    add_flags(("output_format", "table", "no_ids")),
)


class JobCommand(Command):
    """A command whose arguments end with a complete ``crawl``, ``submit`` or ``run`` command line."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Leave everything from the nested command's name onwards unparsed."""
        words = enumerate(itertools.pairwise(args), 1)
        starts = (index for index, (last, word) in words if last != "--table" and _starts_job(word))
        index = next(starts, len(args))
        if "--" not in args[:index]:
            args = [*args[:index], "--", *args[index:]]
        return super().parse_args(ctx, args)


def _starts_job(word: str) -> bool:
    return word in JOB_COMMANDS or is_job_file(word)


def timing_options(command: Decorated) -> Callable[..., Any]:
    """Add the timing options, and pass those that were set to the command as ``timing``."""

    @functools.wraps(command)
    def with_timing(*, timezone: str | None, after_downtime: str | None, overlap: str | None, **options: Any) -> Any:
        timing = {
            "timezone": timezone,
            "after_downtime": after_downtime and AfterDowntime(after_downtime),
            "overlap": overlap and Overlap(overlap),
        }
        return command(timing={name: value for name, value in timing.items() if value}, **options)

    decorated: Callable[..., Any] = with_timing
    for option in reversed(OPTIONS):
        decorated = option(decorated)
    return decorated


def output_options(command: Decorated) -> Decorated:
    """Add the options that select where the root writes each run."""
    for option in reversed(OUTPUT_OPTIONS):
        command = option(command)
    return command


class Schedules(LazyGroup, Command):
    """A command group with examples in its help."""

    command_sections = MappingProxyType({})


schedule = Schedules(
    "schedule",
    lazy={
        name: f"swarm.cli.crawling.schedule:{name}_"
        for name in ("add", "list", "show", "run", "deliver", "pause", "resume", "change", "remove")
    },
    short_help="Manage recurring jobs.",
    help="Manage recurring jobs. The root starts them, so this machine does not need to be online.",
    examples=[
        (
            "crawl a shop every Monday at 06:00",
            "swarm schedule add shop '0 6 * * 1' crawl https://shop.example/ -e price=.price::text --since last",
        ),
        ("check recent outcomes", "swarm schedule list"),
        ("export the last run", "swarm results shop -o shop.csv"),
    ],
)


@click.command(
    "add",
    cls=JobCommand,
    short_help="Create a schedule.",
    examples=[
        (
            "crawl a shop every Monday at 06:00",
            "swarm schedule add shop '0 6 * * 1' crawl https://shop.example/ -e price=.price::text --since last",
        ),
        ("fetch a URL list every midnight", "swarm schedule add prices @daily submit urls.txt -e price=.price::text"),
        ("schedule a job file", "swarm schedule add shop @daily run shop.toml"),
        ("use another time zone", "swarm schedule add news '30 8 * * *' --timezone America/New_York submit feeds.txt"),
        ("write a file for each run", "swarm schedule add shop @daily submit urls.txt -o '/srv/exports/{date}.csv'"),
        ("keep a table up to date", "swarm schedule add shop @daily submit urls.txt -o postgresql://db.example/shop"),
    ],
)
@click.argument("name")
@click.argument("cron", metavar="CRON")
@click.argument("job", nargs=-1, type=click.UNPROCESSED, metavar="crawl|submit|run ...")
@output_options
@timing_options
def add_(name: str, cron: str, job: tuple[str, ...], timing: dict[str, Any], **output: Any) -> None:
    """Create a schedule that runs a job periodically.

    CRON is a quoted cron expression (minute, hour, day of month, month, day of week), or one of @hourly, @daily,
    @weekly, @monthly and @yearly. Follow it with a `crawl`, `submit` or `run` command and its options. A URL list or
    job file is read once, when the schedule is created.
    """
    from swarm.cli.crawling.scheduled_job import list_schedule_options, open_scheduled_job

    if not job:
        raise ConfigurationError("no job specified", hint="end the command with: crawl URL …, or submit FILE …")
    if not is_logged_in():
        raise ConfigurationError(
            "schedules require a running root, but you are not logged in",
            hint="start one with 'swarm-root run', or log in with 'swarm login URL'\nalternatively, add this "
            f"command to your crontab: {_format_cron_command(job, output)}",
        )
    timing.setdefault("timezone", _local_timezone())
    with open_scheduled_job(name, job, output) as submission, connect() as client:
        view = client.add_schedule(
            name, cron, output=_build_output(output), **timing, **list_schedule_options(submission)
        )
    _print_next_run(view)
    _print_output(view)


@click.command("list", cls=Command, examples=[("list your schedules", "swarm schedule list")])
@as_json
def list_(as_json: bool) -> None:
    """List schedules with their next run and last outcome."""
    with connect() as client:
        schedules = client.schedules()
        if as_json:
            print_json_lines(schedules)
            return
        views = list(schedules)
        show_owner = len({view.owner for view in views}) > 1  # operators see everyone's schedules
        rows = (
            (
                f"{view.owner}/{view.name}" if show_owner else view.name,
                _format_cron(view),
                _format_next_run(view),
                *_format_last_run(view),
            )
            for view in views
        )
        columns = ("schedule", "runs at", "next run", "last run", "outcome")
        print_table(columns, rows, empty="no schedules yet; create one with: swarm schedule add")


@click.command("show", cls=Command, examples=[("show recent runs", "swarm schedule show shop")])
@click.argument("name")
@as_json
def show_(name: str, as_json: bool) -> None:
    """Show a schedule's settings and recent runs."""
    with connect() as client:
        view = client.schedule(name)
        runs = list(itertools.islice(client.schedule_runs(name), MAX_SHOWN_RUNS))
    if as_json:
        print_json({"schedule": view, "runs": runs})
        return
    pairs: list[tuple[str, object]] = [("schedule", view.name), ("owner", view.owner), ("runs at", _format_cron(view))]
    pairs += [("next run", _format_next_run(view)), ("after downtime", view.after_downtime), ("overlap", view.overlap)]
    if view.submission is not None:
        first, crawl = view.submission.tasks[0], view.submission.crawl
        spec = {name: value for name, value in first.spec.items() if name != REQUEST_DIGEST_KEY}
        pairs += [("kind", first.kind), ("urls", " ".join(crawl.start if crawl else first.urls)), ("spec", spec)]
    print_pairs([*pairs, ("output", view.output and _format_output(view.output))])
    click.echo()
    rows = (
        (_format_time(run.due_at, view), run.job and Short(run.job.id, shorten_id(run.job.id)), _format_outcome(run))
        for run in runs
    )
    print_table(("due", "job", "outcome"), rows, empty="no runs yet")


@click.command("run", cls=Command, examples=[("run a schedule now", "swarm schedule run shop")])
@click.argument("name")
def run_(name: str) -> None:
    """Start an extra run now and print its job ID."""
    with connect() as client:
        click.echo(client.run_schedule(name))
    click.echo("follow progress with: swarm watch", err=True)


@click.command(
    "deliver",
    cls=Command,
    examples=[
        ("write the latest run again", "swarm schedule deliver shop"),
        ("write a run that was withheld", "swarm schedule deliver shop JOB --force"),
    ],
)
@click.argument("name")
@click.argument("job", required=False)
@click.option("--force", is_flag=True, help="Write the run even if it is bad, empty, cancelled or outdated.")
def deliver_(name: str, job: str | None, force: bool) -> None:
    """Write a run to the schedule's output again.

    Use this after retrying a run's failed tasks, or to retry a failed delivery now. JOB defaults to the latest run.
    """
    with connect() as client:
        client.deliver_run(name, job and find_job(client, job, is_change=True), force=force)
    click.echo(f"the run is queued for delivery; see the outcome with: swarm schedule show {name}", err=True)


@click.command("pause", cls=Command, examples=[("pause a schedule", "swarm schedule pause shop")])
@click.argument("name")
def pause_(name: str) -> None:
    """Pause a schedule. A run in progress continues."""
    with connect() as client:
        _print_next_run(client.change_schedule(name, paused=True))


@click.command("resume", cls=Command, examples=[("resume a schedule", "swarm schedule resume shop")])
@click.argument("name")
def resume_(name: str) -> None:
    """Resume a paused schedule. Runs missed while it was paused are skipped."""
    with connect() as client:
        _print_next_run(client.change_schedule(name, paused=False))


@click.command(
    "change",
    cls=JobCommand,
    short_help="Change a schedule's timing, job or output.",
    examples=[
        ("change the time", "swarm schedule change shop --cron '0 7 * * 1'"),
        ("change the output", "swarm schedule change shop -o 's3://exports/shop/{date}.parquet'"),
        (
            "replace the job",
            "swarm schedule change shop crawl https://shop.example/ -e price=.price::text --since last",
        ),
    ],
)
@click.argument("name")
@click.argument("job", nargs=-1, type=click.UNPROCESSED, metavar="[crawl|submit|run ...]")
@click.option("--cron", metavar="CRON", help="Cron expression: minute, hour, day of month, month, day of week.")
@output_options
@click.option("--no-output", is_flag=True, help="Stop writing runs to an output.")
@timing_options
def change_(
    name: str, job: tuple[str, ...], cron: str | None, timing: dict[str, Any], no_output: bool = False, **output: Any
) -> None:
    """Change a schedule's timing or output, or replace its job. Omitted settings are unchanged."""
    from swarm.cli.crawling.scheduled_job import list_schedule_options, open_scheduled_job

    if cron:
        timing["cron"] = cron
    if not (timing or job or no_output or output != NO_OUTPUT):
        raise ConfigurationError("no changes specified", hint="example: --cron '0 7 * * 1'")
    with connect() as client, open_scheduled_job(name, job, output) if job else nullcontext() as submission:
        abandoned = client.schedule(name).undelivered if no_output else 0
        job_options = list_schedule_options(submission) if submission else {}
        new_output = _build_output(output)
        view = client.change_schedule(name, output=new_output, no_output=no_output, **timing, **job_options)
    _print_next_run(view)
    if new_output or no_output:
        _print_output(view)
    _warn_of_abandoned_runs(abandoned)


@click.command("remove", cls=Command, examples=[("delete a schedule", "swarm schedule remove shop")])
@click.argument("name")
def remove_(name: str) -> None:
    """Delete a schedule. Its jobs and results are kept."""
    with connect() as client:
        abandoned = client.schedule(name).undelivered
        client.remove_schedule(name)
    _warn_of_abandoned_runs(abandoned)


def _format_cron_command(job: tuple[str, ...], output: Mapping[str, Any]) -> str:
    """Repeat only the user's own arguments, so that no secret of a job file or the environment is printed."""
    from swarm.apps.crawler.jobs.definition import format_arguments

    options = format_arguments({name: value for name, value in output.items() if value != NO_OUTPUT[name]})
    words = ["swarm", "run", *job] if is_job_file(job[0]) else ["swarm", *job]
    return shell.join([*words, *options]).replace("%", r"\%")  # cron reads % as a newline


def _build_output(options: Mapping[str, Any]) -> ScheduleOutput | None:
    if options["output"] is not None:
        return ScheduleOutput(options["output"], options["output_format"], options["table"], options["no_ids"])
    if options != NO_OUTPUT:
        raise ConfigurationError("--format, --table and --no-ids require --output")
    return None


def _warn_of_abandoned_runs(count: int) -> None:
    if count:
        runs = number_of(count, "run")
        click.echo(f"warning: {runs} will not be delivered; to export one, run: swarm results JOB -o FILE", err=True)


def _local_timezone() -> str:
    from tzlocal import get_localzone_name

    return get_localzone_name() or "UTC"


def _print_next_run(view: ScheduleView) -> None:
    click.echo(
        f"{view.name}: next run {_format_next_run(view)}" if view.paused_at is None else f"{view.name} is paused"
    )


def _print_output(view: ScheduleView) -> None:
    if view.output is None:
        message = f"results stay on the root; to deliver each run: swarm schedule change {view.name} -o LOCATION"
    elif has_placeholders(view.output.location) or _is_database(view.output):
        message = f"the root will write each run to {_format_output(view.output)}"
    else:
        message = f"each run will replace {view.output.location}; to keep every run, put {{date}} in the name"
    click.echo(message, err=True)


def _is_database(output: ScheduleOutput) -> bool:
    return output.format in DATABASES or output.location.startswith("postgres") or ".sqlite" in output.location


def _format_output(output: ScheduleOutput) -> str:
    return f"{output.location}, table {output.table}" if _is_database(output) else output.location


def _format_cron(view: ScheduleView) -> str:
    return f"{view.cron} {view.timezone}"


def _format_next_run(view: ScheduleView) -> str:
    if view.paused_at is not None:
        return "paused"
    return _format_time(view.next_at, view) or "never"


def _format_time(at: float | None, view: ScheduleView) -> str | None:
    """Format a timestamp in the schedule's time zone."""
    if at is None:
        return None
    return datetime.fromtimestamp(at, ZoneInfo(view.timezone)).strftime("%a %Y-%m-%d %H:%M %Z")


def _format_last_run(view: ScheduleView) -> tuple[str | None, str | None]:
    """Return the time and outcome of the last run."""
    run = view.last_run
    if run is None:
        return None, None
    return _format_time(run.due_at, view), _format_outcome(run) + (f"; {view.backlog}" if view.backlog else "")


def _format_outcome(run: RunView) -> str:
    if run.job is None:
        return SKIP_DESCRIPTIONS.get(run.reason or "", f"did not start: {run.detail or run.reason}")
    outcome = counts_text(run.job) + ("" if run.job.done else ", still running") + broken_text(run.job)
    return f"{outcome}; {run.delivery.summary}" if run.delivery else outcome
