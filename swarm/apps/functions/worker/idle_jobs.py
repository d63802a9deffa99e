"""The question to the root whether the jobs that have idle processes on this worker have ended."""

from __future__ import annotations

import math
from typing import Final

import trio
from msgspec.structs import replace

from swarm.apps.functions.children import Children
from swarm.protocol.poll import MAX_IDLE_JOBS, PollRequest

#: The root reads its ledger for each question, and a busy worker polls many times a second.
MIN_INTERVAL_S: Final = 2.0


class IdleJobReporter:
    """The source of ``idle_jobs`` for the polls that are due anyway, such as heartbeats."""

    def __init__(self) -> None:
        self._next_at = -math.inf

    def extend_poll(self, request: PollRequest, children: Children) -> PollRequest:
        if trio.current_time() < self._next_at or not (jobs := children.list_idle_jobs()):
            return request
        self._next_at = trio.current_time() + MIN_INTERVAL_S
        return replace(request, idle_jobs=tuple(jobs[:MAX_IDLE_JOBS]))
