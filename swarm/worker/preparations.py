"""The installations and downloads for which jobs wait on this worker, and their report to the root."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Final

import attrs
import trio
from cachetools import LRUCache
from msgspec.structs import replace

from swarm.model import JobId, TaskId
from swarm.protocol.poll import PollRejected, PollRequest, PollResponse
from swarm.wire import MAX_SLOTS
from swarm.wire.preparations import FILES, MAX_ERROR_CHARS, MAX_PREPARATIONS, Preparation
from swarm.worker.leasing.poll import PollClient
from swarm.worker.wake import Wake

#: A step that ends sooner is not worth a report.
MIN_AGE_S: Final = 1.0
REPORT_INTERVAL_S: Final = 2.0
#: A build outlasts its jobs by this time, because their program may open another pool.
GRACE_S: Final = 10.0
#: What was prepared for a job is abandoned after this long without a sign that the job needs it.
MAX_UNUSED_S: Final = 300.0


@attrs.define(eq=False)
class Progress:
    """The state of one step.

    Attributes:
        jobs: The jobs that wait for it.
        reported: Those of them for which the root knows that.
        scope: Its deadline abandons a build.
    """

    step: str
    jobs: set[JobId] = attrs.field(factory=set)
    packages: int = 0
    received_bytes: int = 0
    error: str = ""
    reported: set[JobId] = attrs.field(factory=set)
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    started_at: float = attrs.field(factory=trio.current_time)

    def add_received(self, size_bytes: int) -> None:
        self.received_bytes += size_bytes
        self.error = ""


_current: Final[ContextVar[Progress | None]] = ContextVar("progress", default=None)


def get_progress() -> Progress:
    """Return the step that this task is taking. Outside of any, return one that is not reported."""
    return _current.get() or Progress(FILES)


class Preparations:
    """The steps in progress.

    Attributes:
        unstarted: The calls whose latest attempt was deferred before it could start.
    """

    def __init__(self) -> None:
        self.steps: Final[list[Progress]] = []
        self.unstarted: Final[LRUCache[TaskId, None]] = LRUCache(2 * MAX_SLOTS)
        self.changed: Final = Wake()

    @contextlib.contextmanager
    def track(self, progress: Progress) -> Iterator[None]:
        self.steps.append(progress)
        self.changed.notify()
        token = _current.set(progress)
        try:
            yield
        finally:
            _current.reset(token)
            self.steps.remove(progress)
            self.changed.notify()


class PreparationReporter:
    """A poll client that adds ``preparations`` to each poll, and marks the released calls that have not started."""

    def __init__(self, api: PollClient, preparations: Preparations) -> None:
        self._api: Final = api
        self._preparations: Final = preparations
        self._sent: list[Progress] = []

    @property
    def sessions(self) -> int:
        return self._api.sessions

    async def run(self, request_poll: Callable[[], None]) -> None:
        """Request polls while steps are in progress, and as soon as a reported one has ended."""
        steps = self._preparations.steps
        while True:
            if not (steps or self._sent):
                await self._preparations.changed.wait()
            with trio.move_on_after(REPORT_INTERVAL_S):
                while all(progress in steps for progress in self._sent):
                    await self._preparations.changed.wait()
            if self._sent or self._list_due():
                self._sent = []
                request_poll()

    async def poll(self, request: PollRequest) -> PollResponse | PollRejected:
        self._sent = self._list_due()
        entries = [(progress, job) for progress in self._sent for job in sorted(progress.jobs)][:MAX_PREPARATIONS]
        unstarted = self._preparations.unstarted
        extended = replace(
            request,
            preparations=tuple(_describe(progress, job) for progress, job in entries),
            released=tuple(replace(one, is_unstarted=one.task in unstarted) for one in request.released),
        )
        response = await self._api.poll(extended)
        if isinstance(response, PollResponse):
            for progress, job in entries:
                _acknowledge(progress, job, has_ended=job in response.ended_jobs)
        return response

    def _list_due(self) -> list[Progress]:
        before = trio.current_time() - MIN_AGE_S
        return [progress for progress in self._preparations.steps if progress.jobs and progress.started_at <= before]


def _describe(progress: Progress, job: JobId) -> Preparation:
    return Preparation(
        job=job,
        step=progress.step,
        packages=progress.packages,
        received_bytes=progress.received_bytes,
        error=progress.error[:MAX_ERROR_CHARS],
    )


def _acknowledge(progress: Progress, job: JobId, *, has_ended: bool) -> None:
    """Keep a build alive while a job needs it. The root now sends no calls that would ask for it."""
    progress.reported.add(job)
    if has_ended:
        progress.jobs.discard(job)
    progress.scope.deadline = trio.current_time() + (MAX_UNUSED_S if progress.jobs else GRACE_S)
