"""``swarm schedule``: jobs that the root submits by itself, as a cron line says."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, TypeVar
from zoneinfo import ZoneInfo

import click

from swarm.cli.base import Command, LazyGroup, as_json, connect, is_logged_in
from swarm.cli.submission_recorder import SubmissionRecorder, run_recorded
from swarm.errors import ConfigurationError
from swarm.protocol.schedules import LEFT_OUT, AfterDowntime, Overlap
from swarm.wire import REQUEST

if TYPE_CHECKING:
    from swarm.protocol.schedules import RunView, ScheduleView

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

#: What can be scheduled.
JOBS: Final = ("crawl", "submit")
#: Runs that ``show`` lists.
SHOWN_RUNS: Final = 20

OPTIONS: Final = (
    click.option("--timezone", metavar="ZONE", help="Such as Europe/Berlin.  [default: this machine's]"),
    click.option(
        "--after-downtime",
        type=click.Choice([each.value for each in AfterDowntime]),
        help="What becomes of runs that were missed while no root was running: one run for all, none, or each.  "
        "[default: once]",
    ),
    click.option(
        "--overlap",
        type=click.Choice([each.value for each in Overlap]),
        help="What becomes of a run while the last one still goes.  [default: skip]",
    ),
)


class JobCommand(Command):
    """A command that ends with another one: ``crawl`` or ``submit``, whose options are its own."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Take nothing of what stands behind that command's name for an option of this one."""
        place = next((place for place, word in enumerate(args) if word in JOBS and place), len(args))
        if "--" not in args[:place]:
            args = [*args[:place], "--", *args[place:]]
        return super().parse_args(ctx, args)


def timing_options(command: Decorated) -> Callable[..., Any]:
    """When a schedule runs; the command gets ``timing``, of what was given."""

    @functools.wraps(command)
    def with_timing(*, timezone: str | None, after_downtime: str | None, overlap: str | None, **others: Any) -> Any:
        timing = {
            "timezone": timezone,
            "after_downtime": after_downtime and AfterDowntime(after_downtime),
            "overlap": overlap and Overlap(overlap),
        }
        return command(timing={name: value for name, value in timing.items() if value}, **others)

    decorated: Callable[..., Any] = with_timing
    for option in reversed(OPTIONS):
        decorated = option(decorated)
    return decorated


class Schedules(LazyGroup, Command):
    """A group of commands with examples at the end of its help."""


schedule = Schedules(
    "schedule",
    lazy={
        name: f"swarm.cli.schedule:{name}_"
        for name in ("add", "list", "show", "run", "pause", "resume", "change", "remove")
    },
    short_help="Run jobs by themselves, each night or week.",
    help="Have the root run crawls and other jobs by itself, each night or week, whether you are there or not.",
    examples=[
        (
            "a shop, each Monday at 6",
            "swarm schedule add shop '0 6 * * 1' crawl https://shop.example/ -e price=.price::text --since last",
        ),
        ("how it went", "swarm schedule list"),
        ("the rows of the last run", "swarm results shop -o shop.csv"),
    ],
)


@click.command(
    "add",
    cls=JobCommand,
    short_help="Run a job again and again.",
    examples=[
        (
            "a shop, each Monday at 6",
            "swarm schedule add shop '0 6 * * 1' crawl https://shop.example/ -e price=.price::text --since last",
        ),
        ("a list, each midnight", "swarm schedule add prices @daily submit urls.txt -e price=.price::text"),
        ("by another clock", "swarm schedule add news '30 8 * * *' --timezone America/New_York submit feeds.txt"),
        ("its rows, each time", "swarm results shop --follow -o shop.csv"),
    ],
)
@click.argument("name")
@click.argument("cron", metavar="'CRON LINE'")
@click.argument("job", nargs=-1, type=click.UNPROCESSED, metavar="crawl|submit ...")
@timing_options
def add_(name: str, cron: str, job: tuple[str, ...], timing: dict[str, Any]) -> None:
    """Submit a job whenever a cron line says so: minute, hour, day of the month, month, day of the week.

    The job is written as if it were to run now: `crawl` or `submit` with their options. @hourly, @daily, @weekly,
    @monthly and @yearly are cron lines, too. A list of URLs is kept as it is now.
    """
    if not job:
        raise ConfigurationError("what is to run isn't said", hint="end with: crawl URL …, or submit FILE …")
    if not is_logged_in():
        raise ConfigurationError(
            "a schedule needs a swarm that runs when nobody is there",
            hint="swarm-root run starts one, swarm login URL uses one; or have this machine's cron run: swarm "
            + " ".join(job[:2]),
        )
    timing.setdefault("timezone", _own_timezone())
    with connect() as client:

        def keep(tasks: Any, **asked: Any) -> None:
            _tell(client.add_schedule(name, cron, tasks, **timing, **asked))

        _run_job(job, SubmissionRecorder(name, keep))
    click.echo(f"swarm results {name} --follow -o {name}.csv writes the rows of each run", err=True)


@click.command("list", cls=Command, examples=[("when they run, and how it went", "swarm schedule list")])
@as_json
def list_(as_json: bool) -> None:
    """List your schedules: their next runs, and how the last ones ended."""
    from swarm.cli.output import print_json_lines, print_table

    with connect() as client:
        found = client.schedules()
        if as_json:
            print_json_lines(found)
            return
        views = list(found)
        has_others = len({view.owner for view in views}) > 1  # an operator sees all
        rows = (
            (f"{view.owner}/{view.name}" if has_others else view.name, _when(view), _next(view), *_last(view))
            for view in views
        )
        columns = ("schedule", "runs at", "next run", "last run", "outcome")
        print_table(columns, rows, empty="no schedules yet; swarm schedule add makes one")


@click.command("show", cls=Command, examples=[("its last runs", "swarm schedule show shop")])
@click.argument("name")
@as_json
def show_(name: str, as_json: bool) -> None:
    """Show what a schedule runs, and the outcome of its last runs."""
    from swarm.cli.output import print_json, print_pairs, print_table

    with connect() as client:
        view = client.schedule(name)
        runs = list(itertools.islice(client.schedule_runs(name), SHOWN_RUNS))
    if as_json:
        print_json({"schedule": view, "runs": runs})
        return
    pairs: list[tuple[str, object]] = [("schedule", view.name), ("owner", view.owner), ("runs at", _when(view))]
    pairs += [("next run", _next(view)), ("after downtime", view.after_downtime), ("overlap", view.overlap)]
    if view.submission is not None:
        first, crawl = view.submission.tasks[0], view.submission.crawl
        spec = {name: value for name, value in first.spec.items() if name != REQUEST}
        pairs += [("kind", first.kind), ("urls", " ".join(crawl.start if crawl else first.urls)), ("spec", spec)]
    print_pairs(pairs)
    click.echo()
    rows = ((_moment(run.due_at, view), run.job and run.job.id, _ended(run)) for run in runs)
    print_table(("due", "job", "outcome"), rows, empty="it hasn't run yet")


@click.command("run", cls=Command, examples=[("without waiting for Monday", "swarm schedule run shop")])
@click.argument("name")
def run_(name: str) -> None:
    """Start a run now, besides those that are due; print its job."""
    with connect() as client:
        click.echo(client.run_schedule(name))
    click.echo("swarm watch shows how it goes", err=True)


@click.command("pause", cls=Command, examples=[("until further notice", "swarm schedule pause shop")])
@click.argument("name")
def pause_(name: str) -> None:
    """Start no more runs; what runs goes on."""
    with connect() as client:
        _tell(client.change_schedule(name, paused=True))


@click.command("resume", cls=Command, examples=[("from its next run on", "swarm schedule resume shop")])
@click.argument("name")
def resume_(name: str) -> None:
    """Start runs again from the next one that is due; missed ones aren't made up for."""
    with connect() as client:
        _tell(client.change_schedule(name, paused=False))


@click.command(
    "change",
    cls=JobCommand,
    short_help="Change when a schedule runs, or what.",
    examples=[
        ("an hour later", "swarm schedule change shop --cron '0 7 * * 1'"),
        ("another field", "swarm schedule change shop crawl https://shop.example/ -e price=.price::text --since last"),
    ],
)
@click.argument("name")
@click.argument("job", nargs=-1, type=click.UNPROCESSED, metavar="[crawl|submit ...]")
@click.option("--cron", metavar="'CRON LINE'", help="Minute, hour, day of the month, month, day of the week.")
@timing_options
def change_(name: str, job: tuple[str, ...], cron: str | None, timing: dict[str, Any]) -> None:
    """Change when a schedule runs, or what; what isn't said stays."""
    if cron:
        timing["cron"] = cron
    if not (timing or job):
        raise ConfigurationError("nothing to change is given", hint="such as --cron '0 7 * * 1'")
    with connect() as client:
        if not job:
            _tell(client.change_schedule(name, **timing))
            return

        def keep(tasks: Any, **asked: Any) -> None:
            _tell(client.change_schedule(name, tasks=tasks, **timing, **asked))

        _run_job(job, SubmissionRecorder(name, keep))


@click.command("remove", cls=Command, examples=[("its jobs stay", "swarm schedule remove shop")])
@click.argument("name")
def remove_(name: str) -> None:
    """Delete a schedule; its jobs and their results stay."""
    with connect() as client:
        client.remove_schedule(name)


def _run_job(job: tuple[str, ...], recorder: SubmissionRecorder) -> None:
    from swarm.cli.swarm import cli

    word, *arguments = job
    command = cli.get_command(click.get_current_context(), word) if word in JOBS else None
    if command is None:
        raise ConfigurationError(
            f"{word} can't be scheduled",
            hint="crawl URL … and submit FILE … can; a cron line stands in quotes, such as '0 6 * * 1'",
        )
    run_recorded(command, arguments, recorder)


def _own_timezone() -> str:
    """The name of this machine's time zone."""
    from tzlocal import get_localzone_name

    return get_localzone_name() or "UTC"


def _tell(view: ScheduleView) -> None:
    """When it runs next."""
    click.echo(f"{view.name}: next run {_next(view)}" if view.paused_at is None else f"{view.name} is paused")


def _when(view: ScheduleView) -> str:
    return f"{view.cron} {view.timezone}"


def _next(view: ScheduleView) -> str:
    if view.paused_at is not None:
        return "paused"
    return _moment(view.next_at, view) or "never"


def _moment(at: float | None, view: ScheduleView) -> str | None:
    """A moment as clocks of the schedule's time zone show it."""
    if at is None:
        return None
    return datetime.fromtimestamp(at, ZoneInfo(view.timezone)).strftime("%a %Y-%m-%d %H:%M %Z")


def _last(view: ScheduleView) -> tuple[str | None, str | None]:
    """When the last run was, and what became of it."""
    run = view.last_run
    return (None, None) if run is None else (_moment(run.due_at, view), _ended(run))


def _ended(run: RunView) -> str:
    """What became of a run."""
    from swarm.cli.output import broken_text, counts_text

    if run.job is None:
        return LEFT_OUT.get(run.reason or "", f"didn't start: {run.detail or run.reason}")
    return counts_text(run.job) + ("" if run.job.done else ", still going") + broken_text(run.job)
