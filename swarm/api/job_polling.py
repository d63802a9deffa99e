"""Polling loops that follow a job until it finishes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from swarm.api.connection import PAGE_SIZE
from swarm.errors import JobPaused
from swarm.formatting import shell
from swarm.model import TERMINAL, Status, TaskId
from swarm.storage.scratch import DiskSet
from swarm.wire import JobView, ResultView

MIN_INTERVAL_S: Final = 0.05
MAX_INTERVAL_S: Final = 1.0
INTERVAL_GROWTH: Final = 1.5
#: A page with an unfinished task is listed again and again. This limits the average number of its repeated results.
MAX_REPEATS_PER_POLL: Final = 5 * PAGE_SIZE


def poll_job(get_job: Callable[[], JobView], sleep: Callable[[float], None]) -> Iterator[JobView]:
    """Yield a job's status until the job is done.

    Polling starts fast, so that small jobs return promptly. It then slows down to limit the load on the root, and
    speeds up again when the job is about to finish.
    """
    interval_s, finished_before = 0.0, 0
    while True:
        job = get_job()
        yield job
        if job.done:
            return
        finished = sum(job.counts.get(status, 0) for status in TERMINAL)
        growth = INTERVAL_GROWTH
        if finished > finished_before:  # wait for half of the estimated time to completion
            growth = min(growth, (job.total - finished) / (finished - finished_before) / 2)
        interval_s, finished_before = min(MAX_INTERVAL_S, max(MIN_INTERVAL_S, interval_s * growth)), finished
        sleep(interval_s)


def poll_finished_tasks(
    get_job: Callable[[], JobView],
    get_page: Callable[[str | None], tuple[list[ResultView], str | None]],
    sleep: Callable[[float], None],
) -> Iterator[list[ResultView]]:
    """Yield lists of newly finished tasks, possibly empty, until the job is done.

    A full page of the result list is not fetched again, unless it contains a failed task. Such pages are fetched once
    more at the end, and a failed task that has since been retried successfully is yielded a second time.
    """
    next_cursors: dict[str | None, str] = {}  # of the full pages
    pages_with_failures: set[str | None] = set()
    repeats = 0
    seen: DiskSet[TaskId] = DiskSet()
    failed: DiskSet[TaskId] = DiskSet()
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
            retried = {view.task for view in views if view.status == Status.COMPLETED and view.task in failed}
            new = [view for view in views if seen.insert(view.task) or view.task in retried]
            yield new
            new_count += len(new)
            repeats += len(views) - len(new)
            failed -= retried
            failed |= {view.task for view in new if view.status == Status.FAILED}
            if len(views) == PAGE_SIZE and next_cursor:
                next_cursors[cursor] = next_cursor
                if not failed.isdisjoint(view.task for view in views):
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
