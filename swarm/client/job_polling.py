"""Polling loops for a job's status, and for its results where ``swarm.client.following`` cannot use completions."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from swarm.client.connection import PAGE_SIZE
from swarm.errors import JobPaused
from swarm.model import TERMINAL, Status, TaskId
from swarm.system.files.scratch import DiskSet
from swarm.system.text import shell
from swarm.wire import JobView, ResultView

MIN_INTERVAL_S: Final = 0.05
MAX_INTERVAL_S: Final = 1.0
INTERVAL_GROWTH: Final = 1.5
#: A page with an unfinished task is listed again and again. This limits the average number of its repeated results.
MAX_REPEATS_PER_POLL: Final = 5 * PAGE_SIZE


class Interval:
    """The time between two requests about a job.

    It starts short, so that small jobs return promptly. It then grows to limit the load on the root, and shrinks again
    when the job is about to finish.
    """

    def __init__(self) -> None:
        self._interval_s = 0.0
        self._finished = 0

    def update(self, job: JobView) -> float:
        """Return the next interval in seconds."""
        finished = sum(job.counts.get(status, 0) for status in TERMINAL)
        growth = INTERVAL_GROWTH
        if finished > self._finished:  # wait for half of the estimated time to completion
            growth = min(growth, (job.total - finished) / (finished - self._finished) / 2)
        self._interval_s = min(MAX_INTERVAL_S, max(MIN_INTERVAL_S, self._interval_s * growth))
        self._finished = finished
        return self._interval_s


class SeenTasks:
    """The finished tasks that have been yielded.

    A completed task is final. A failed one can be retried, and a cancelled one still completes if it was funded.
    """

    def __init__(self) -> None:
        self._all: DiskSet[TaskId] = DiskSet()
        self._unsuccessful: DiskSet[TaskId] = DiskSet()

    def select_new(self, views: Sequence[ResultView], *, with_repeated_failures: bool = False) -> list[ResultView]:
        """Record tasks, and return those that are new or have completed since they were seen."""
        new = []
        for view in views:
            is_completed = view.status == Status.COMPLETED
            if self._all.insert(view.task):
                new.append(view)
                if not is_completed:
                    self._unsuccessful.add(view.task)
            elif view.task in self._unsuccessful and (is_completed or with_repeated_failures):
                new.append(view)
                if is_completed:
                    self._unsuccessful.discard(view.task)
        return new

    def may_change(self, views: Sequence[ResultView]) -> bool:
        """Return whether any of these tasks may still complete."""
        return not self._unsuccessful.isdisjoint(view.task for view in views)

    def covers(self, job: JobView) -> bool:
        """Return whether these are all the results of a finished job."""
        completed = len(self._all) - len(self._unsuccessful)
        return job.done and len(self._all) == job.total and completed == job.counts.get(Status.COMPLETED, 0)


def poll_job(get_job: Callable[[], JobView], sleep: Callable[[float], None]) -> Iterator[JobView]:
    """Yield a job's status until the job is done."""
    interval = Interval()
    while True:
        job = get_job()
        yield job
        if job.done:
            return
        sleep(interval.update(job))


def poll_finished_tasks(
    get_job: Callable[[], JobView],
    get_page: Callable[[str | None], tuple[list[ResultView], str | None]],
    sleep: Callable[[float], None],
    seen: SeenTasks | None = None,
) -> Iterator[list[ResultView]]:
    """Yield lists of newly finished tasks, possibly empty, until the job is done.

    A full page of the result list is not fetched again, unless it contains a failed task. Such pages are fetched once
    more at the end, and a failed task that has since been retried successfully is yielded a second time.
    """
    next_cursors: dict[str | None, str] = {}  # of the full pages
    pages_with_failures: set[str | None] = set()
    repeats = 0
    seen = seen or SeenTasks()
    for job in poll_job(get_job, sleep):
        repeats = max(0, repeats - MAX_REPEATS_PER_POLL)
        if (repeats or job.awaits_repair) and not job.done:  # a repair may still replace the results
            yield []
            continue
        cursor: str | None = None
        new_count = 0
        while True:
            while cursor in next_cursors and not (job.done and cursor in pages_with_failures):
                cursor = next_cursors[cursor]
            views, next_cursor = get_page(cursor)
            new = seen.select_new(views)
            yield new
            new_count += len(new)
            repeats += len(views) - len(new)
            if len(views) == PAGE_SIZE and next_cursor:
                next_cursors[cursor] = next_cursor
                if seen.may_change(views):
                    pages_with_failures.add(cursor)
            cursor = next_cursor
            # Tasks finish roughly in submission order, so the pages after an empty one are probably empty too.
            if cursor is None or not (views or job.done):
                break
        if not (new_count or job.done):
            check_paused(job)


def check_paused(job: JobView) -> None:
    """Raise ``JobPaused`` if a field warning has paused the job and no task is still running."""
    warning = next((warning for warning in job.warnings if warning.is_paused), None)
    if warning is not None and not job.counts.get(Status.ACTIVE):
        raise JobPaused(
            f"{job.id} is paused: {'; '.join(filter(None, (warning.message, warning.diagnosis)))}",
            hint=f"{warning.hint}\nif the change is expected, run: "
            + shell.join(["swarm", "fields", job.id, "--accept", warning.field]),
        )
