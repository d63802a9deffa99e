"""The rules for calls that reserve cores, memory or GPUs.

A call that reserves nothing takes one core. A worker may hold more of those than it has cores, to cover the round trip
of its polls, but not while any of its calls has a reservation.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Any, Final

import attrs
import msgspec

from swarm.model import Refusal, RefusalCode
from swarm.system.text.counts import number_of
from swarm.system.text.sizes import format_bytes
from swarm.wire.workers import NO_RESOURCES, ONE_CORE, Resources

#: The time for which the first worker keeps room for a waiting call. Each later one keeps it for twice as long.
FIRST_HOLD_S: Final = 30.0
#: A worker that has room to keep asks for calls more often than this.
MAX_SILENCE_S: Final = 60.0


def read_resources(spec: Mapping[str, Any]) -> Resources | None:
    """Return what a call's spec reserves. The worker fails a call whose spec is invalid."""
    try:
        return msgspec.convert(spec["resources"], Resources) if "resources" in spec else None
    except msgspec.ValidationError:
        return None


def describe_resources(resources: Resources) -> str:
    """Return a phrase such as ``4 cores, 8 GB of memory, 1 GPU``."""
    parts = [number_of(resources.cores, "core")]
    if resources.memory_bytes:
        parts.append(f"{format_bytes(resources.memory_bytes)} of memory")
    if resources.gpus:
        parts.append(number_of(resources.gpus, "GPU"))
    return ", ".join(parts)


def check_size(needed: Resources | None, capacity: Resources | None) -> Refusal | None:
    """Reject a worker that could not run a call even if it were idle."""
    if needed is None or (capacity is not None and needed.fits_in(capacity)):
        return None
    offer = "runs no functions" if capacity is None else f"offers {describe_resources(capacity)}"
    needs = describe_resources(needed)
    return Refusal(
        RefusalCode.WORKER_TOO_SMALL, f"the call needs {needs}; this worker {offer}", details={"needs": needs}
    )


@attrs.define
class Usage:
    """The resources of the calls that a worker holds."""

    total: Resources = NO_RESOURCES
    has_reservation: bool = False

    def add(self, needed: Resources | None, count: int) -> None:
        self.total = self.total.add(needed or ONE_CORE, count)
        self.has_reservation |= needed is not None

    def check_room(self, needed: Resources | None, capacity: Resources | None) -> Refusal | None:
        """Reject a call that does not fit beside the others."""
        if capacity is None or not (needed or self.has_reservation):
            return None
        if self.total.add(needed or ONE_CORE).fits_in(capacity):
            return None
        message = f"this worker's calls use {describe_resources(self.total)}; it offers {describe_resources(capacity)}"
        return Refusal(RefusalCode.CONCURRENCY_LIMIT, message)

    def leaves_room(self, needed: Resources | None, waiting: Resources | None, capacity: Resources | None) -> bool:
        """Return whether a call takes nothing that a waiting one will need."""
        if capacity is None:
            return True
        needed = needed or ONE_CORE
        total = self.total.add(needed).add(waiting or ONE_CORE)
        return (
            total.cores <= capacity.cores
            and (not needed.memory_bytes or total.memory_bytes <= capacity.memory_bytes)
            and (not needed.gpus or total.gpus <= capacity.gpus)
        )


@attrs.define
class _Hold:
    #: The workers that have kept room in this round. The last one does so now.
    workers: list[int]
    length_s: float
    started_at: float
    seen_at: float


class RoomKeepers:
    """The choice of the one worker that keeps room for a waiting call, so that the others stay busy.

    Nobody knows when a worker's calls will end, so the workers take this role in turn, for ever longer times.
    """

    def __init__(self) -> None:
        self._holds: dict[Hashable, _Hold] = {}

    def must_keep_room(self, calls: Hashable, worker: int, *, now: float) -> bool:
        """Return whether a worker on which some calls do not fit yet keeps room for them."""
        self._holds = {key: hold for key, hold in self._holds.items() if now - hold.seen_at <= MAX_SILENCE_S}
        hold = self._holds.setdefault(calls, _Hold([worker], FIRST_HOLD_S, now, now))
        held_s = now - hold.started_at
        if worker not in hold.workers and held_s >= hold.length_s:
            hold = self._holds[calls] = _Hold([*hold.workers, worker], 2 * hold.length_s, now, now)
        elif worker != hold.workers[-1] and held_s >= 2 * hold.length_s:  # every worker has had the role
            hold = self._holds[calls] = _Hold([worker], 2 * hold.length_s, now, now)
        if worker != hold.workers[-1]:
            return False
        hold.seen_at = now
        return True

    def record_grant(self, calls: Hashable, worker: int) -> None:
        if calls in self._holds and self._holds[calls].workers[-1] == worker:
            del self._holds[calls]
