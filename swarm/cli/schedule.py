"""The ``swarm schedule`` commands."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable
from datetime import datetime
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, TypeVar
from zoneinfo import ZoneInfo

import click

from swarm.cli.base import Command, LazyGroup, as_json, connect, is_logged_in
from swarm.cli.submission_recorder import SubmissionRecorder, run_recorded
from swarm.errors import ConfigurationError
from swarm.protocol.schedules import SKIP_DESCRIPTIONS, AfterDowntime, Overlap
from swarm.wire import REQUEST_DIGEST_KEY

if TYPE_CHECKING:
    from swarm.protocol.schedules import RunView, ScheduleView

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

#: The commands that can be scheduled.
JOB_COMMANDS: Final = ("crawl", "submit")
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


class JobCommand(Command):
    """A command whose arguments end with a complete ``crawl`` or ``submit`` command line."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Leave everything from the nested command's name onwards unparsed."""
        index = next((index for index, word in enumerate(args) if word in JOB_COMMANDS and index), len(args))
        if "--" not in args[:index]:
            args = [*args[:index], "--", *args[index:]]
        return super().parse_args(ctx, args)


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


class Schedules(LazyGroup, Command):
    """A command group with examples in its help."""

    command_sections = MappingProxyType({})


schedule = Schedules(
    "schedule",
    lazy={
        name: f"swarm.cli.schedule:{name}_"
        for name in ("add", "list", "show", "run", "pause", "resume", "change", "remove")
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
        ("use another time zone", "swarm schedule add news '30 8 * * *' --timezone America/New_York submit feeds.txt"),
        ("export every run", "swarm results shop --follow -o shop.csv"),
    ],
)
@click.argument("name")
@click.argument("cron", metavar="CRON")
@click.argument("job", nargs=-1, type=click.UNPROCESSED, metavar="crawl|submit ...")
@timing_options
def add_(name: str, cron: str, job: tuple[str, ...], timing: dict[str, Any]) -> None:
    """Create a schedule that runs a job periodically.

    CRON is a quoted cron expression (minute, hour, day of month, month, day of week), or one of @hourly, @daily,
    @weekly, @monthly and @yearly. Follow it with a `crawl` or `submit` command and its options. A URL list is read
    once, when the schedule is created.
    """
    if not job:
        raise ConfigurationError("no job specified", hint="end the command with: crawl URL …, or submit FILE …")
    if not is_logged_in():
        raise ConfigurationError(
            "schedules require a running root, but you are not logged in",
            hint="start one with 'swarm-root run', or log in with 'swarm login URL'\nalternatively, add this "
            "to your crontab: swarm " + " ".join(job[:2]),
        )
    timing.setdefault("timezone", _local_timezone())
    with connect() as client:

        def save(tasks: Any, **job_options: Any) -> None:
            _print_next_run(client.add_schedule(name, cron, tasks, **timing, **job_options))

        _record_job(job, SubmissionRecorder(name, save))
    click.echo(f"to export every run: swarm results {name} --follow -o {name}.csv", err=True)


@click.command("list", cls=Command, examples=[("list your schedules", "swarm schedule list")])
@as_json
def list_(as_json: bool) -> None:
    """List schedules with their next run and last outcome."""
    from swarm.cli.output import print_json_lines, print_table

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
    from swarm.cli.output import print_json, print_pairs, print_table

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
    print_pairs(pairs)
    click.echo()
    rows = ((_format_time(run.due_at, view), run.job and run.job.id, _format_outcome(run)) for run in runs)
    print_table(("due", "job", "outcome"), rows, empty="no runs yet")


@click.command("run", cls=Command, examples=[("run a schedule now", "swarm schedule run shop")])
@click.argument("name")
def run_(name: str) -> None:
    """Start an extra run now and print its job ID."""
    with connect() as client:
        click.echo(client.run_schedule(name))
    click.echo("follow progress with: swarm watch", err=True)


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
    short_help="Change a schedule's timing or job.",
    examples=[
        ("change the time", "swarm schedule change shop --cron '0 7 * * 1'"),
        (
            "replace the job",
            "swarm schedule change shop crawl https://shop.example/ -e price=.price::text --since last",
        ),
    ],
)
@click.argument("name")
@click.argument("job", nargs=-1, type=click.UNPROCESSED, metavar="[crawl|submit ...]")
@click.option("--cron", metavar="CRON", help="Cron expression: minute, hour, day of month, month, day of week.")
@timing_options
def change_(name: str, job: tuple[str, ...], cron: str | None, timing: dict[str, Any]) -> None:
    """Change a schedule's timing or replace its job. Omitted settings are unchanged."""
    if cron:
        timing["cron"] = cron
    if not (timing or job):
        raise ConfigurationError("no changes specified", hint="example: --cron '0 7 * * 1'")
    with connect() as client:
        if not job:
            _print_next_run(client.change_schedule(name, **timing))
            return

        def save(tasks: Any, **job_options: Any) -> None:
            _print_next_run(client.change_schedule(name, tasks=tasks, **timing, **job_options))

        _record_job(job, SubmissionRecorder(name, save))


@click.command("remove", cls=Command, examples=[("delete a schedule", "swarm schedule remove shop")])
@click.argument("name")
def remove_(name: str) -> None:
    """Delete a schedule. Its jobs and results are kept."""
    with connect() as client:
        client.remove_schedule(name)


def _record_job(job: tuple[str, ...], recorder: SubmissionRecorder) -> None:
    from swarm.cli.swarm import cli

    word, *arguments = job
    command = cli.get_command(click.get_current_context(), word) if word in JOB_COMMANDS else None
    if command is None:
        raise ConfigurationError(
            f"{word} cannot be scheduled",
            hint="use crawl URL … or submit FILE …, and quote the cron expression, as in '0 6 * * 1'",
        )
    run_recorded(command, arguments, recorder)


def _local_timezone() -> str:
    from tzlocal import get_localzone_name

    return get_localzone_name() or "UTC"


def _print_next_run(view: ScheduleView) -> None:
    click.echo(
        f"{view.name}: next run {_format_next_run(view)}" if view.paused_at is None else f"{view.name} is paused"
    )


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
    return (None, None) if run is None else (_format_time(run.due_at, view), _format_outcome(run))


def _format_outcome(run: RunView) -> str:
    from swarm.cli.output import broken_text, counts_text

    if run.job is None:
        return SKIP_DESCRIPTIONS.get(run.reason or "", f"did not start: {run.detail or run.reason}")
    return counts_text(run.job) + ("" if run.job.done else ", still running") + broken_text(run.job)
