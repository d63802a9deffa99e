"""The one way to follow a job's results: the ``completions`` long poll, whose responses include the job's status.

Polling the list of results is the fallback, for a job with archived tasks and for an archive file. The list also fills
any gap at the end, which remains if the root archives or restores tasks while the client is disconnected.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from swarm.client.connection import Connection
from swarm.client.job_polling import Interval, SeenTasks, check_paused, poll_finished_tasks
from swarm.errors import ApiError
from swarm.model import Cid, JobId, RefusalCode
from swarm.wire import JobView, ResultView
from swarm.wire.jobs import Completions
from swarm.wire.tasks import PREFER_BLOCKS

#: Only a finished task ends the wait, so this is the delay before any other change is noticed.
WAIT_S: Final = 1
#: A pause between two requests, followed by a full wait.
MAX_STATUS_AGE_S: Final = 2.0
_PAGE_SIZE: Final = 500
#: After this many responses in a row that only skip events, the list is faster.
MAX_SKIPS: Final = 20
#: The job has archived tasks or is in an archive file, or too many of the API key's requests are waiting already.
_FALLBACK_CODES: Final = frozenset({RefusalCode.WRONG_STATUS, RefusalCode.NOT_FOUND, RefusalCode.RATE_LIMITED})


class Finished(NamedTuple):
    """Newly finished tasks, and those of their blocks that came with them."""

    views: Sequence[ResultView]
    blocks: Mapping[Cid, bytes]


def list_completions(
    connection: Connection, job: JobId, cursor: int | None, *, wait_s: int, with_blocks: bool = False
) -> Completions:
    """Request the tasks of a job that have finished since ``cursor``."""
    query = {"limit": _PAGE_SIZE, "wait_s": wait_s, "cursor": cursor}
    params = {name: str(value) for name, value in query.items() if value is not None}
    headers = {"Prefer": PREFER_BLOCKS} if with_blocks else None
    return connection.call("GET", f"/v1/jobs/{job}/completions", Completions, params=params, headers=headers)


class Follower:
    """A reader of one job's finished tasks. Use it for one iteration.

    Args:
        connection: The connection to the root.
        job: The job ID.
        get_status: Requests the job's status.
        review_status: Called with each status that is acted on. It may raise an error, or return a newer status.
        sleep: Waits between requests.
        can_wait: Whether the connection's timeout allows a long poll.
    """

    def __init__(
        self,
        connection: Connection,
        job: JobId,
        *,
        get_status: Callable[[], JobView],
        review_status: Callable[[JobView], JobView],
        sleep: Callable[[float], None],
        can_wait: bool,
    ) -> None:
        self._connection = connection
        self._job = job
        self._get_status = get_status
        self._review_status = review_status
        self._sleep = sleep
        self._wait_s = WAIT_S if can_wait else 0
        self._seen = SeenTasks()
        self._status: JobView | None = None
        self._status_at = 0.0
        #: True from a response with results until the next one without, so their download may be in progress.
        self.is_reading = False

    @property
    def recent_status(self) -> JobView | None:
        """The last status, unless it is outdated. Any thread may read it."""
        return self._status if time.monotonic() - self._status_at < MAX_STATUS_AGE_S else None

    def follow_in_batches(self, *, with_blocks: bool) -> Iterator[Finished]:
        """Yield batches of newly finished tasks, possibly empty, until the job is done.

        Raises:
            JobPaused: A field warning paused the job.
        """
        status = self._poll_status()
        # Only the list has a finished job's results in task order, and the results that a repair has replaced.
        if not (status.done or status.awaits_repair or status.repairs):
            status = yield from self._batch_completions(status, with_blocks=with_blocks)
            if self._seen.covers(status):
                return
        yield from self._poll_list()

    def follow_in_order(self) -> Iterator[Finished]:
        """Yield tasks as soon as they finish, including each failure of a retried task, until the job is done."""
        for page in self._read_completions(with_blocks=True):
            yield Finished(self._seen.select_new(page.items, with_repeated_failures=True), page.blocks)
            if page.done and self._seen.covers(page.job or self._get_status()):
                return
        yield from self._poll_list()

    def _batch_completions(self, status: JobView, *, with_blocks: bool) -> Generator[Finished, None, JobView]:
        """Yield completions, with pauses in which a busy job's results accumulate. Return the last status."""
        interval = Interval()
        requested_at = time.monotonic()
        for page in self._read_completions(with_blocks=with_blocks):
            previous = status
            status = self._read_status(page)
            views = sorted(page.items, key=lambda view: view.position)
            yield Finished(self._seen.select_new(views), page.blocks)
            if page.has_more or page.done:
                continue
            if not page.items:
                check_paused(previous)  # the new status may count results that finished after this page was read
            elif not status.is_open:  # the owner of an open job may need a result to submit its next task
                self._sleep(max(0.0, requested_at + interval.update(status) - time.monotonic()))
            requested_at = time.monotonic()
        return status

    def _read_completions(self, *, with_blocks: bool) -> Iterator[Completions]:
        """Yield responses until the job is done, or the root cannot list its completions."""
        cursor = None
        skips = 0
        while skips < MAX_SKIPS:
            try:
                page = list_completions(
                    self._connection, self._job, cursor, wait_s=self._wait_s, with_blocks=with_blocks
                )
            except ApiError as exc:
                if exc.code in _FALLBACK_CODES:
                    return
                raise
            self.is_reading = bool(page.items)
            yield page
            if page.done:
                return
            cursor = page.cursor
            skips = skips + 1 if page.has_more and not page.items else 0
            if not (self._wait_s or page.items or page.has_more):
                self._sleep(WAIT_S)

    def _poll_list(self) -> Iterator[Finished]:
        get_page = partial(self._connection.get_page, f"/v1/jobs/{self._job}/results", ResultView)
        for views in poll_finished_tasks(self._poll_status, get_page, self._sleep, self._seen):
            yield Finished(views, {})

    def _read_status(self, page: Completions) -> JobView:
        """Return the status in a response. That of a busy open job has none."""
        if page.job is not None:
            return self._accept_status(page.job)
        if (page.items or page.has_more) and not page.done and (status := self.recent_status):
            return status
        return self._poll_status()

    def _poll_status(self) -> JobView:
        return self._accept_status(self._get_status())

    def _accept_status(self, status: JobView) -> JobView:
        self._status = self._review_status(status)
        self._status_at = time.monotonic()
        return self._status
