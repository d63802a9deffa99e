"""The progress displays of commands that follow a job."""

from __future__ import annotations

import contextlib
import math
import os
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from swarm.cli.output import counts_text, show_live
from swarm.cli.stalls import open_notices
from swarm.content.task_names import name_any_task
from swarm.errors import ApiError, SwarmError
from swarm.model import TERMINAL, Reason, RefusalCode, Status, TaskId
from swarm.stored_text import read_rate_limit, remove_variable_words, split_traceback
from swarm.system.net.interruption import ThreadGroup
from swarm.system.text.forecast import Forecast, Sample
from swarm.system.text.terminal import escape_line, fit, unwrap
from swarm.wire.workers import AWAITING_FUNDING

if TYPE_CHECKING:
    from rich.console import RenderableType

    from swarm.client.client import Client
    from swarm.wire import FieldWarning, JobView, TaskView

#: The time without progress after which the cause is queried. It doubles after each query.
STALLED_AFTER_S: Final = 5.0
#: The interval at which the terminal display checks which hosts the job is waiting for.
HOST_CHECK_INTERVAL_S: Final = 3.0
MAX_REPORTED_HOSTS: Final = 3
POLL_INTERVAL_S: Final = 1.0
#: Piped output gets the first few updates immediately, then one per interval.
FIRST_LINES: Final = 5
LINE_INTERVAL_S: Final = 10.0
#: The refusals of workers that have no part in the job.
_ABSTENTIONS: Final = frozenset({RefusalCode.DECLINED, RefusalCode.WORKER_STALLED})
#: A bug affects many tasks, so a small sample finds it.
MAX_SAMPLED_TASKS: Final = 50
#: The pause between samples doubles within these limits, because tasks also wait for ordinary reasons.
MIN_PAUSE_S: Final = 1.0
MAX_PAUSE_S: Final = 30.0


def show_progress(client: Client, job: str) -> JobView:
    """Show a job's progress on stderr until it finishes, and return its final status.

    Raises:
        JobPaused: A field warning paused the job.
    """
    from swarm.client.job_polling import check_paused

    with _open_display(client, job) as update:
        for view in client.watch(job):
            update(view)
            check_paused(view)
    return view


@contextlib.contextmanager
def progress_shown(client: Client, job: str, *, only_problems: bool = False) -> Iterator[None]:
    """Show a job's progress, or only its problems, on stderr from a background thread.

    The thread requests the status itself only while the caller is too busy to follow the job's results.
    """
    with _open_display(client, job, only_problems=only_problems) as update, ThreadGroup() as threads:

        def poll() -> None:
            with contextlib.suppress(SwarmError):  # the main thread gets the same error
                while True:
                    update(client.recent_status(job))
                    threads.stopped.sleep(POLL_INTERVAL_S)

        threads.start(poll, "progress")
        yield


@contextlib.contextmanager
def _open_display(client: Client, job: str, *, only_problems: bool = False) -> Iterator[Callable[[JobView], None]]:
    """Yield a function that shows a job's status, and report stalls and the loss of the root.

    Raises:
        UnreachableError: The root did not come back in time.
    """
    is_interactive = sys.stderr.isatty() and os.environ.get("TERM") != "dumb"  # Emacs' shell is a dumb terminal
    with contextlib.ExitStack() as stack:
        display: _LiveDisplay | _LogDisplay | None = None
        if not only_problems:
            display = _LiveDisplay(client, job, stack) if is_interactive else _LogDisplay(client, job)
        notices, errors = stack.enter_context(open_notices(job)), FirstError(client)

        def update(view: JobView) -> None:
            notices.update(view)
            errors.update(view)
            if display is not None:
                display.update(view)

        yield update


def _forecast(client: Client, job: str) -> Forecast:
    """Create a forecast from the job's history."""
    now = time.monotonic()
    samples = client.progress(job).samples[:-1]  # the last sample is current, and the display adds its own
    return Forecast(Sample(now - sample.ago_s, sample.ended, sample.total) for sample in samples)


class _LogDisplay:
    """A progress display for files and pipes that prints rate-limited lines."""

    def __init__(self, client: Client, job: str) -> None:
        self._client, self._job = client, job
        self._forecast = _forecast(client, job)
        self._counts: dict[str, int] = {}
        self._stalled_at, self._pause_s = 0.0, STALLED_AFTER_S
        self._written, self._next_at = 0, 0.0
        self._last = ""
        self._reported: set[str] = set()

    def update(self, view: JobView) -> None:
        """Print the job's progress. If it has stalled, print each cause once."""
        now = time.monotonic()
        _update_forecast(self._forecast, view, now)
        text = counts_text(view)
        if text != self._last and (view.done or now >= self._next_at):
            self._last, self._written = text, self._written + 1
            self._next_at = now + (LINE_INTERVAL_S if self._written >= FIRST_LINES else 0.0)
            click.echo("; ".join(filter(None, (text, "" if view.done else str(self._forecast)))), err=True)
        for warning in _list_settled(view):
            if warning.message not in self._reported:
                self._reported.add(warning.message)
                click.echo(f"warning: {warning.message}", err=True)
        if view.counts != self._counts:
            self._counts, self._pause_s = dict(view.counts), STALLED_AFTER_S
            self._stalled_at = now + self._pause_s
        elif now >= self._stalled_at and not (view.done or view.stalls):
            self._pause_s *= 2
            self._stalled_at = now + self._pause_s
            for site in find_waiting_hosts(self._client, self._job, self._forecast):
                kind = remove_variable_words(site.why)
                if kind not in self._reported:
                    self._reported.add(kind)
                    click.echo(f"waiting: {site.why}; for details: swarm why {site.task}", err=True)


class _LiveDisplay:
    """A progress display for terminals that updates in place and disappears when ``stack`` closes."""

    def __init__(self, client: Client, job: str, stack: contextlib.ExitStack) -> None:
        from rich.console import Console
        from rich.live import Live

        self._client, self._job = client, job
        self._forecast = _forecast(client, job)
        self._view: JobView | None = None
        self._counts: dict[str, int] = {}
        self._shown_reasons: list[str] = []
        self._latest_reasons: list[str] = []
        self._next_check_at = time.monotonic() + HOST_CHECK_INTERVAL_S
        console = Console(file=unwrap(sys.stderr), highlight=False)
        # An automatic refresh runs in another thread, and can erase a warning that is printed at the same time.
        self._live = Live(
            console=console, get_renderable=self._render, auto_refresh=False, transient=True, redirect_stdout=False
        )
        stack.enter_context(show_live(self._live))

    def update(self, view: JobView) -> None:
        """Update the progress, and periodically check which hosts the job is waiting for."""
        now = time.monotonic()
        _update_forecast(self._forecast, view, now)
        self._view = view
        if view.stalls:  # already reported
            self._shown_reasons = []
        elif now >= self._next_check_at and not view.done:
            self._next_check_at = now + HOST_CHECK_INTERVAL_S
            sites = find_waiting_hosts(self._client, self._job, self._forecast)
            is_stalled = view.counts == self._counts and not view.counts.get(Status.ACTIVE)
            self._counts = dict(view.counts)
            reasons = [site.why for site in sites if site.is_held or is_stalled]
            # Avoid flicker when a rate-limited host is briefly free.
            self._shown_reasons = reasons or self._latest_reasons
            self._latest_reasons = reasons
        self._live.refresh()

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
        done = f"{_count_finished(view):,} of {view.total:,} {'pages found so far' if view.crawl else 'tasks'}"
        # These colours are distinct on both light and dark backgrounds.
        colours: Mapping[str, Any] = {"style": "bright_black", "complete_style": "green", "finished_style": "green"}
        bar.add_row(ProgressBar(total=max(view.total, 1), completed=_count_finished(view), **colours), done)
        counts = {"failed": view.counts.get(Status.FAILED, 0) - view.opted_out, "opted out": view.opted_out}
        parts = (str(self._forecast), *(f"{count:,} {name}" for name, count in counts.items() if count))
        lines = [
            Text(", ".join(filter(None, parts))),
            *(Text(escape_line(warning.message), style="yellow") for warning in _list_settled(view)),
        ]
        for line in lines:
            line.no_wrap, line.overflow = True, "ellipsis"
        # Reasons are wrapped rather than truncated, because they end with the URL and the delay.
        reasons = (Text(escape_line(reason), style="dim") for reason in self._shown_reasons)
        return Group(bar, *(line for line in lines if line), *reasons)


def _update_forecast(forecast: Forecast, view: JobView, now: float) -> None:
    forecast.add_sample(now, ended=_count_finished(view), total=view.total)
    forecast.is_held = any(stall.code == AWAITING_FUNDING for stall in view.stalls)


def _count_finished(view: JobView) -> int:
    return sum(view.counts.get(status, 0) for status in TERMINAL)


class WaitingHost(NamedTuple):
    """A host with waiting tasks: an example task, the reason, and whether it is blocked for every worker."""

    task: TaskId
    why: str
    is_held: bool


def find_waiting_hosts(client: Client, job: str, forecast: Forecast) -> list[WaitingHost]:
    """Return the first few hosts that a job is waiting for, and update the forecast with the longest wait."""
    waits = client.progress(job).sites
    forecast.slowest_s = max((site.lasts_s for site in waits), default=0.0)
    sites = []
    for wait in waits[:MAX_REPORTED_HOSTS]:
        with contextlib.suppress(ApiError):  # the task no longer exists
            response = client.why(wait.task)
            reason = _wait_reason(response)
            refusals = [worker.get("refusal") for worker in response.get("workers") or ()]
            is_held = response.get("status") in (Status.PENDING, Status.WAITING) and None not in refusals
            if len(waits) > 1 and wait.host not in reason:
                reason = f"{wait.host}: {reason}"
            sites.append(WaitingHost(wait.task, reason, is_held))
    return sites


def _wait_reason(response: Mapping[str, Any]) -> str:
    """Return the rate limit's message if that is the only obstacle, and otherwise the root's summary."""
    refusals = [worker.get("refusal") for worker in response.get("workers") or ()]
    refusals = [refusal for refusal in refusals if not refusal or refusal["code"] not in _ABSTENTIONS]
    if refusals and all(refusal and refusal["code"] == RefusalCode.HOST_PACED for refusal in refusals):
        return read_rate_limit(refusals[0]["message"])
    return str(response.get("message"))


def _list_settled(view: JobView) -> list[FieldWarning]:
    """Return a job's warnings, except a verdict that a pending repair may reverse."""
    return [warning for warning in view.warnings if not (warning.is_bad_run and view.awaits_repair)]


class FirstError:
    """A printer of the first exception that it finds among the tasks of a job that await a retry.

    It would otherwise be shown only after the last retry.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._next_at, self._pause_s = 0.0, MIN_PAUSE_S

    def update(self, view: JobView) -> None:
        if not view.counts.get(Status.WAITING) or time.monotonic() < self._next_at:
            return
        self._next_at, self._pause_s = time.monotonic() + self._pause_s, min(2 * self._pause_s, MAX_PAUSE_S)
        with suppress(SwarmError):  # the caller notices the loss of the root itself
            tasks = islice(self._client.tasks(job=view.id, status=Status.WAITING), MAX_SAMPLED_TASKS)
            if task := next((task for task in tasks if task.reason == Reason.EXECUTOR_ERROR), None):
                self._next_at = math.inf
                print(fit(_describe_error(task), sys.stderr), file=sys.stderr, flush=True)


def _describe_error(task: TaskView) -> str:
    error, frames = split_traceback(task.detail or "")
    lines = [*frames, error, f"for details: swarm show {task.id}"]
    name = name_any_task(task.kind, task.spec)
    return "\n  ".join([f"warning: {name} failed, and will be retried", *map(escape_line, lines)])
