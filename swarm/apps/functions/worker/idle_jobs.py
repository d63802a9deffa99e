"""The question to the root whether the jobs that have idle processes on this worker have ended."""

from __future__ import annotations

import math
from typing import Final

import trio
from msgspec.structs import replace

from swarm.apps.functions.children import Children
from swarm.protocol.poll import MAX_IDLE_JOBS, PollRejected, PollRequest, PollResponse
from swarm.worker.leasing.poll import PollClient

#: The root reads its ledger for each question, and a busy worker polls many times a second.
MIN_INTERVAL_S: Final = 2.0


class IdleJobReporter:
    """A poll client that adds ``idle_jobs`` to the polls that are due anyway, such as heartbeats."""

    def __init__(self, api: PollClient, children: Children | None) -> None:
        self._api: Final = api
        self._children: Final = children
        self._next_at = -math.inf

    @property
    def sessions(self) -> int:
        return self._api.sessions

    async def poll(self, request: PollRequest) -> PollResponse | PollRejected:
        jobs: tuple[str, ...] = ()
        if self._children is not None and trio.current_time() >= self._next_at:
            jobs = tuple(self._children.list_idle_jobs()[:MAX_IDLE_JOBS])
        if jobs:
            self._next_at = trio.current_time() + MIN_INTERVAL_S
        return await self._api.poll(replace(request, idle_jobs=jobs))
