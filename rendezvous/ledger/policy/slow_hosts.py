"""A limit on the worker slots that slow hosts may occupy.

A rate limit does not bound concurrency: at two requests per second, a site that hangs for 30 s ties up 60 slots. Slow
hosts therefore share at most half of a worker's slots while work for other hosts is available or due soon. Otherwise
they may use every slot.

A host is slow if most of its recent tasks were slow. An occasional hang does not count.
"""

from __future__ import annotations

from typing import Final

from swarm.model import Refusal, RefusalCode

#: A task that takes longer is slow. Fetching, parsing and uploading a normal page takes a fraction of this.
SLOW_S: Final = 3.0
#: A host stays marked as slow for this long after its last slow task.
SLOW_FOR_S: Final = 60.0
#: Other work counts as available if its rate limit or crawl delay allows it within this time.
SOON_S: Final = 10.0
#: The weight of each task in the moving average. Five slow tasks in a row make a fast host slow.
_WEIGHT: Final = 1 / 7
_SLOW_THRESHOLD: Final = 0.5
#: Smaller averages are rounded to zero, so that the host no longer needs to be tracked.
_MIN_SHARE: Final = 0.01
#: With an odd number of slots, the extra slot alternates between slow and fast hosts at this interval.
_ALTERNATION_S: Final = 60.0


def next_share(share: float, *, slow: bool) -> float:
    """Update the moving average of a host's fraction of slow tasks."""
    share += _WEIGHT * ((1.0 if slow else 0.0) - share)
    return 0.0 if share < _MIN_SHARE else share


def is_slow(share: float) -> bool:
    """Return whether a host with this fraction of slow tasks counts as slow."""
    return share > _SLOW_THRESHOLD


def slots_for_slow(slots: int, worker: int, *, now: float) -> int:
    """Return the number of a worker's slots that slow hosts may share while there is other work.

    This is half of the slots. Rounding alternates between workers and from minute to minute, so that a worker with one
    slot serves both slow and fast hosts.
    """
    return (slots + (worker + int(now / _ALTERNATION_S)) % 2) // 2


def check_slow(host: str, *, worker: int, slots: int, held: int, others: bool, now: float) -> Refusal | None:
    """Reject a task for a slow host if the worker's slots for slow hosts are full.

    Args:
        host: the slow host.
        worker: the worker's number.
        slots: the worker's total slots, or 0 if unknown.
        held: the number of tasks that it holds for slow hosts.
        others: work for a host that is not slow is available to it now or soon.
        now: the ledger time in seconds.
    """
    limit = slots_for_slow(slots, worker, now=now)
    if not others or not slots or held < limit:
        return None
    return Refusal(
        RefusalCode.HOST_SLOW,
        f"{host} takes more than {SLOW_S:g} s per task; this worker limits slow sites to {limit} of its "
        f"{slots} slots and reserves the rest for faster sites",
        details={"host": host, "held": held, "most": limit},
    )
