"""``swarm watch``: how a job goes, in a few lines that stay in place; on a pipe, a line for each change."""

from __future__ import annotations

import contextlib
import os
import re
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from itertools import islice
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self

import click

from swarm.cli.base import (
    EXIT_FIELD_DROPPED,
    EXIT_INTERRUPTED,
    EXIT_TASKS_FAILED,
    Command,
    as_json,
    complain,
    is_logged_in,
    job_argument,
    latest_job,
    named_job,
)
from swarm.cli.fields import say_warnings
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import as_typed, local_options, open_swarm
from swarm.cli.output import counts_text, failure_text, number_of
from swarm.errors import DoorRefused, JobPaused, SwarmError
from swarm.forecast import Forecast, Sample
from swarm.model import TERMINAL, RefusalCode, Status, TaskId

if TYPE_CHECKING:
    from rich.console import RenderableType

    from swarm.client import Client
    from swarm.wire import JobView

#: After how long without progress the reason is asked for, seconds; then after twice as long each time.
STALLED_AFTER_S: Final = 5.0
#: How often the sites that hold a job are asked about on a terminal, seconds.
HELD_EVERY_S: Final = 3.0
#: How many waiting tasks are looked at for their sites, and how many sites are told of.
LOOKED_AT: Final = 200
HELD_SITES: Final = 3
LOOK_S: Final = 1.0
#: What isn't read on a terminal gets the first few lines at once, then one in so many seconds.
FIRST_LINES: Final = 5
LINE_EVERY_S: Final = 10.0


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Watch a job until it is done.",
    examples=[
        ("the latest job", "swarm watch"),
        ("for a script", "swarm watch 01920000-0000-7000-8000-000000000000 --json | tail -1"),
    ],
)
@job_argument
@local_options
@as_json
def watch(job: str | None, own: Mapping[str, Any], as_json: bool) -> int:
    """Watch JOB (the latest one unless named) until all its tasks have ended.

    Where you aren't logged in to a swarm, the one that runs here goes on with it. --rate, --allow-private, --contact
    and --share are for that one.
    """
    with open_swarm(own) as client:
        job = latest_job(client, job)
        with named_job(client, job):
            if as_json:
                from swarm.cli.output import print_json_lines

                print_json_lines(client.watch(job))
                return 0
            return watch_job(client, job, own)


def watch_job(
    client: Client, job: str, own: Mapping[str, Any] = MappingProxyType({}), *, all_matter: bool = False
) -> int:
    """Show the progress of a job on stderr, then a summary. Ctrl-C leaves the job alone.

    Args:
        client: of the door.
        job: which.
        own: the options of the swarm that runs here.
        all_matter: a task that failed or was cancelled is to be seen by the exit code.

    Returns:
        The exit code: 0 once the job has ended.
    """
    started = time.monotonic()
    try:
        view = show_progress(client, job)
    except KeyboardInterrupt:
        state, again = ("the job goes on", "looks at it again") if is_logged_in() else ("paused", "goes on")
        click.echo(f"\n{state}; swarm watch {job}{as_typed(own)} {again}, swarm cancel {job} calls it off", err=True)
        return EXIT_INTERRUPTED
    except JobPaused as paused:
        complain(str(paused), paused.hint)
        return EXIT_FIELD_DROPPED
    click.echo(f"done in {time.monotonic() - started:.1f} s: {counts_text(view)}", err=True)
    _say_failures(client, view)
    if view.counts.get(Status.COMPLETED, 0):
        click.echo(f"swarm results {job} prints them", err=True)
    has_dropped = say_warnings(client, job)
    if all_matter and view.counts.get(Status.COMPLETED, 0) < view.total:
        return EXIT_TASKS_FAILED
    return EXIT_FIELD_DROPPED if all_matter and has_dropped else 0


def _say_failures(client: Client, view: JobView) -> None:
    """Why tasks failed, by the first of them, each reason with a URL; and where the rest is."""
    if not (failed := view.counts.get(Status.FAILED, 0)):
        return
    examples: dict[str, str] = {}  # by reason
    for task in islice(client.tasks(job=view.id, status=Status.FAILED), LOOKED_AT):
        reason = task.reason or task.status
        examples.setdefault(reason, failure_text(reason, task.urls[0] if task.urls else task.id, task.detail))
    for example in examples.values():
        click.echo(example, err=True)
    if failed > 1:
        click.echo(f"swarm ls {view.id} --status failed lists the {number_of(failed, 'failure')}", err=True)


def show_progress(client: Client, job: str) -> JobView:
    """Show the progress of a job on stderr until it has ended; the last view of it.

    Raises:
        JobPaused: a field has dropped, and the job waits for somebody to look at it.
    """
    from swarm.api.job_polling import check_paused

    with _screen(client, job) as screen:
        for view in client.watch(job):
            screen.see(view)
            check_paused(view)
    return view


@contextlib.contextmanager
def progress_shown(client: Client, job: str) -> Iterator[None]:
    """Show the progress of a job on stderr while the block does something else with it."""
    leave = threading.Event()
    with _screen(client, job) as screen:

        def look() -> None:
            with contextlib.suppress(SwarmError):  # the block meets the same fault
                while not leave.is_set():
                    screen.see(client.job(job))
                    leave.wait(LOOK_S)

        looking = threading.Thread(target=look, name="progress", daemon=True)
        looking.start()
        try:
            yield
        finally:
            leave.set()
            looking.join(LOOK_S)  # a door that doesn't answer holds up nobody who leaves


# ── what is shown ─────────────────────────────────────────────────────────────────────────────────────────────────


def _screen(client: Client, job: str) -> _Terminal | _Lines:
    moves = sys.stderr.isatty() and os.environ.get("TERM") != "dumb"  # such as Emacs' shell
    return (_Terminal if moves else _Lines)(client, job)


def _forecast(client: Client, job: str) -> Forecast:
    """A forecast that knows how the job went till now."""
    now = time.monotonic()
    with contextlib.suppress(DoorRefused):  # an older root
        samples = client.progress(job).samples[:-1]  # the last one is of now, and comes again
        return Forecast(Sample(now - one.ago_s, one.ended, one.total) for one in samples)
    return Forecast()


class _Lines:
    """For files and pipes: a line for each change, after the first few one in ``LINE_EVERY_S``."""

    def __init__(self, client: Client, job: str) -> None:
        self._client, self._job = client, job
        self._forecast = _forecast(client, job)
        self._counts: dict[str, int] = {}
        self._stalled_at, self._pause_s = 0.0, STALLED_AFTER_S
        self._written, self._next_at = 0, 0.0
        self._last = ""
        self._told: set[str] = set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """What was written stays."""

    def see(self, view: JobView) -> None:
        """Write how far the job is; where nothing has moved for a while, why, each reason once."""
        now = time.monotonic()
        self._forecast.see(now, ended=_ended(view), total=view.total)
        text = counts_text(view)
        if text != self._last and (view.done or now >= self._next_at):
            self._last, self._written = text, self._written + 1
            self._next_at = now + (LINE_EVERY_S if self._written >= FIRST_LINES else 0.0)
            click.echo("; ".join(filter(None, (text, "" if view.done else str(self._forecast)))), err=True)
        for warning in view.warnings:
            if warning.message not in self._told:
                self._told.add(warning.message)
                click.echo(f"warning: {warning.message}", err=True)
        if view.counts != self._counts:
            self._counts, self._pause_s = dict(view.counts), STALLED_AFTER_S
            self._stalled_at = now + self._pause_s
        elif now >= self._stalled_at and not view.done:
            self._pause_s *= 2
            self._stalled_at = now + self._pause_s
            for site in held_sites(self._client, self._job, self._forecast):
                kind = re.sub(r"\S*[0-9./]\S*", "", site.why)  # without times, ids, hosts and URLs
                if kind not in self._told:
                    self._told.add(kind)
                    click.echo(f"waiting: {site.why}; swarm why {site.task} says more", err=True)


class _Terminal:
    """A few lines that stay in place, fit the width, and go in the end."""

    def __init__(self, client: Client, job: str) -> None:
        from rich.console import Console
        from rich.live import Live

        self._client, self._job = client, job
        self._forecast = _forecast(client, job)
        self._view: JobView | None = None
        self._counts: dict[str, int] = {}
        self._held: list[str] = []
        self._found: list[str] = []
        self._ask_at = time.monotonic() + HELD_EVERY_S
        console = Console(stderr=True, highlight=False)
        self._live = Live(console=console, get_renderable=self._render, transient=True, redirect_stdout=False)

    def __enter__(self) -> Self:
        self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._live.stop()

    def see(self, view: JobView) -> None:
        """Show how far the job is, and now and then which sites hold it."""
        now = time.monotonic()
        self._forecast.see(now, ended=_ended(view), total=view.total)
        self._view = view
        if now >= self._ask_at and not view.done:
            self._ask_at = now + HELD_EVERY_S
            sites = held_sites(self._client, self._job, self._forecast)
            is_stalled = view.counts == self._counts and not view.counts.get(Status.ACTIVE)
            self._counts = dict(view.counts)
            before, self._found = self._found, [one.why for one in sites if one.is_held or is_stalled]
            self._held = self._found or before  # a site that is paced has its turn now and then

    def _render(self) -> RenderableType:
        from rich.console import Group
        from rich.progress_bar import ProgressBar
        from rich.table import Table
        from rich.text import Text

        view = self._view
        if view is None:
            return Text()
        bar = Table.grid(padding=(0, 1), expand=True)
        bar.add_column(ratio=1)
        bar.add_column(no_wrap=True)
        done = f"{_ended(view):,} of {view.total:,} {'pages' if view.crawl else 'tasks'}"
        # Colours that can be told apart on light and on dark ground.
        colours: Mapping[str, Any] = {"style": "bright_black", "complete_style": "green", "finished_style": "green"}
        bar.add_row(ProgressBar(total=max(view.total, 1), completed=_ended(view), **colours), done)
        failed = view.counts.get(Status.FAILED, 0)
        told = (str(self._forecast), f"{failed:,} failed" if failed else "")
        lines = [
            Text(", ".join(filter(None, told))),
            *(Text(warning.message, style="yellow") for warning in view.warnings),
        ]
        for line in lines:
            line.no_wrap, line.overflow = True, "ellipsis"
        reasons = (Text(reason, style="dim") for reason in self._held)  # wrapped: they end with the URL and the wait
        return Group(bar, *(line for line in lines if line), *reasons)


def _ended(view: JobView) -> int:
    return sum(view.counts.get(status, 0) for status in TERMINAL)


# ── why nothing moves ─────────────────────────────────────────────────────────────────────────────────────────────


class Site(NamedTuple):
    """A site of which tasks wait: one of them, why it does, and whether no worker may have it now."""

    task: TaskId
    why: str
    is_held: bool


def held_sites(client: Client, job: str, forecast: Forecast) -> list[Site]:
    """The first few sites of which tasks of a job wait; the forecast is told how long they take."""
    first: dict[str, TaskId] = {}
    try:
        waits = client.progress(job).sites
    except DoorRefused:  # an older root
        for status in (Status.PENDING, Status.WAITING):
            for task in islice(client.tasks(job=job, status=status), LOOKED_AT):
                first.setdefault(task.host, task.id)
    else:
        first = {site.host: site.task for site in waits}
        forecast.slowest_s = max((site.lasts_s for site in waits), default=0.0)
    sites = []
    for host, id_ in islice(first.items(), HELD_SITES):
        with contextlib.suppress(DoorRefused):  # it is gone by now
            answer = client.why(id_)
            why = _why(answer)
            refusals = [worker.get("refusal") for worker in answer.get("workers") or ()]
            is_held = answer.get("status") in (Status.PENDING, Status.WAITING) and None not in refusals
            sites.append(Site(id_, why if len(first) == 1 or host in why else f"{host}: {why}", is_held))
    return sites


def _why(answer: Mapping[str, Any]) -> str:
    """The pace of a site in its own words; what else there is as the door sums it up."""
    refusals = [worker.get("refusal") for worker in answer.get("workers") or ()]
    if refusals and all(refusal and refusal["code"] == RefusalCode.HOST_PACED for refusal in refusals):
        return str(refusals[0]["message"]).partition(";")[0]
    return str(answer.get("message"))
