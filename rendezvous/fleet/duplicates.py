"""Detection of workers that run from copies of one data directory, as after cloning a machine.

A boot ID names the process that sent a poll. A data directory is locked, so its processes run one after another, and a
process that has exited leaves at most one poll in transit. If two processes have each sent two polls since the other's
first, they therefore use different copies. Reconnects, restarts and address changes cannot produce that order.

The copies would keep revoking each other's sessions and leases, so the root then serves only one of them.
"""

from __future__ import annotations

import math
from typing import Final

import attrs

#: The interval at which the other copies poll, to take over if the active one has stopped.
RETRY_AFTER_S: Final = 15.0
#: A conflict is over once no other copy has polled for this long.
CONFLICT_TTL_S: Final = 4 * RETRY_AFTER_S
#: The limit on the processes that are remembered, and on the open sessions, for one identity.
MAX_COPIES: Final = 32


@attrs.define(kw_only=True)
class _Process:
    """The polls of one process. Their positions count the polls of all processes of the identity."""

    first: int
    second_last: int = 0
    last: int = 0
    boot: str = ""
    poll_n: int = 0

    def overlaps(self, other: _Process) -> bool:
        return self.second_last > other.first and other.second_last > self.first


@attrs.define
class Copies:
    """The processes that have polled with one worker's identity."""

    _processes: dict[str, _Process] = attrs.field(factory=dict, init=False)
    _polls: int = attrs.field(default=0, init=False)
    #: The process with the newest boot ID, to which the ledger grants tasks.
    _active: str = attrs.field(default="", init=False)
    _conflict_until: float = attrs.field(default=-math.inf, init=False)

    def has_conflict(self, now: float) -> bool:
        return now < self._conflict_until

    def admit(self, boot: str, poll_n: int, *, is_live: bool, now: float) -> bool:
        """Record a poll, and return whether to handle it.

        Args:
            boot: the poll's boot ID. A process that takes a new one adds a suffix to its first.
            poll_n: the poll's number.
            is_live: whether the active process is still polling. If not, any copy may take over.
            now: the monotonic time.
        """
        name = boot.partition("-")[0]
        if not self.has_conflict(now):
            self._record(name, boot, poll_n, now)
        elif not is_live:
            self._active = name
        if name == self._active or not self.has_conflict(now):
            return True
        self._conflict_until = now + CONFLICT_TTL_S
        return False

    def _record(self, name: str, boot: str, poll_n: int, now: float) -> None:
        self._polls += 1
        process = self._processes.setdefault(name, _Process(first=self._polls))
        if len(self._processes) > MAX_COPIES:
            del self._processes[next(iter(self._processes))]
        if poll_n <= process.poll_n:  # a retry
            return
        if boot != process.boot:
            self._active = name
        process.boot = boot
        process.poll_n = poll_n
        process.second_last = process.last
        process.last = self._polls
        if any(process.overlaps(other) for other in self._processes.values() if other is not process):
            self._conflict_until = now + CONFLICT_TTL_S
            self._processes.clear()
