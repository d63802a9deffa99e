"""Pure rules about the timing of polls: spreading claims, skipping idle heartbeats and detecting an outage."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from rendezvous.fleet.worker import Worker

#: The measured time for a ``closed`` gossip message to reach workers.
CLOSED_LAG_S: Final = 0.06
#: The number of workers with free slots that may claim at once, without spreading their requests.
MAX_SIMULTANEOUS_CLAIMANTS: Final = 4
#: Workers poll every 10 s, so if several are silent for longer, they were cut off together.
SILENT_S: Final = 12.0
#: Heartbeats come every 10 s, so a poll that comes sooner than this is not just a heartbeat.
MIN_HEARTBEAT_S: Final = 9.0
#: Idle workers are already notified of new tasks, so their heartbeats query the ledger only to catch missed ones. These
#: checks are limited to this rate across the fleet, but each worker gets one at least once per minute.
IDLE_CHECKS_PER_S: Final = 2.0
MAX_IDLE_CHECK_INTERVAL_S: Final = 60.0


def compute_spread_s(claimants: int) -> float:
    """Return the period over which this many workers with free slots should spread their claims."""
    return round(CLOSED_LAG_S * max(0, claimants - MAX_SIMULTANEOUS_CLAIMANTS), 3)


def can_skip_ledger(worker: Worker, *, count_claimants: Callable[[], int], now: float) -> bool:
    """Return True if a poll is an idle worker's heartbeat, and no check for missed tasks is due.

    A worker with neither a session nor gossip finds new tasks only by polling, so its polls are never skipped.
    """
    is_notified = worker.session is not None or worker.gossip
    if worker.idle_at is None or worker.last_poll is None or worker.woken or not is_notified:
        return False
    check_interval_s = min(count_claimants() / IDLE_CHECKS_PER_S, MAX_IDLE_CHECK_INTERVAL_S)
    return now - worker.last_poll >= MIN_HEARTBEAT_S and now - worker.idle_at < check_interval_s


def is_cut_off(workers: Iterable[Worker], *, last_poll_at: float, now: float) -> bool:
    """Return True if all workers went silent together, and at least two did so without closing their sessions."""
    if now - last_poll_at <= SILENT_S:
        return False
    vanished = sum(
        worker.session is not None or worker.disconnected_at - worker.last_poll > SILENT_S
        for worker in workers
        if worker.last_poll is not None and last_poll_at - worker.last_poll <= SILENT_S
    )
    return vanished > 1
