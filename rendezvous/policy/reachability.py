"""The evidence that a worker cannot reach a site which other workers can.

A network failure alone does not show whether the worker, the page or the site is at fault. A worker is blamed only if
it keeps failing while the site responds to others, and another worker has completed one of the pages that it failed.
"""

from __future__ import annotations

import math
from collections.abc import Set
from typing import Final

import attrs

from rendezvous.policy.quarantine import MAX_QUARANTINE_S
from rendezvous.policy.retry import MAX_HANDOVERS
from swarm.model import Reason
from swarm.net.backoff import backoff_delay

#: A worker is quarantined after this many strikes without a response in between.
MAX_STRIKES: Final = 5
#: The same for a site that fails now and then for workers that do reach it, where a short streak can be bad luck.
MAX_STRIKES_IF_FLAKY: Final = 20
#: A response, or a worker's recovery, is evidence about the site for this long.
EVIDENCE_S: Final = 600.0
#: Shorter than the quarantine after a block, because another try does not burden the site.
FIRST_QUARANTINE_S: Final = 300.0
#: With this many other workers, a retry rarely returns to the same one, and is kept from it only after it has. Each set
#: of avoided workers needs a queue that every claim reads, so a list of dead hosts would otherwise slow the root down.
LARGE_SWARM: Final = 8


@attrs.define
class _Streak:
    """A worker's network failures since its last response."""

    struck_at: float
    strikes: int = 1
    #: Another worker has completed one of the pages.
    is_contradicted: bool = False


class SiteReach:
    """The latest outcome of each worker on one site. Workers are identified by number, and times are ledger times."""

    __slots__ = ("_last_response_at", "_recovered_at", "_responses", "_streaks")

    def __init__(self) -> None:
        self._responses: Final[dict[int, float]] = {}
        self._streaks: Final[dict[int, _Streak]] = {}
        self._last_response_at = -math.inf
        self._recovered_at = -math.inf

    def record_response(self, worker: int, *, now: float) -> None:
        self._responses[worker] = self._last_response_at = now
        streak = self._streaks.pop(worker, None)
        if streak is not None and streak.strikes < MAX_STRIKES:
            self._recovered_at = now

    def record_failure(self, worker: int, *, granted_at: float, now: float) -> None:
        """Count a network failure. It is a further strike only if the site has responded to others since the last one.

        Neither an outage of the site nor a batch of concurrent requests therefore adds up to a quarantine.
        """
        self._responses.pop(worker, None)
        streak = self._streaks.get(worker)
        if streak is None:
            self._streaks[worker] = _Streak(struck_at=now)
        elif min(granted_at, self._last_response_at) > streak.struck_at:
            streak.strikes += 1
            streak.struck_at = now

    def contradict(self, worker: int) -> None:
        """Record that another worker has completed a page that this one failed."""
        if worker in self._streaks:
            self._streaks[worker].is_contradicted = True

    def list_reaching(self, *, now: float) -> set[int]:
        """Return the workers whose latest request got a response."""
        return {worker for worker, at in self._responses.items() if now - at < EVIDENCE_S}

    def is_to_blame(self, worker: int, *, now: float) -> bool:
        """Return whether a worker has just got a strike that calls for a quarantine."""
        streak = self._streaks.get(worker)
        limit = MAX_STRIKES_IF_FLAKY if now - self._recovered_at < EVIDENCE_S else MAX_STRIKES
        return streak is not None and streak.is_contradicted and streak.strikes >= limit and streak.struck_at == now


def is_excused(reason: str, worker: int, *, failed: Set[int], reaching: Set[int], others: Set[int]) -> bool:
    """Return whether a network failure costs the page no attempt, because its worker is the likely cause.

    Args:
        reason: the failure's reason.
        worker: the worker that reports it.
        failed: the workers that have failed the page before.
        reaching: the workers that reached the site before this failure.
        others: the other workers that could run the page.
    """
    if reason == Reason.TLS and not failed:  # it is never retried, so this is its only second opinion
        return True
    # A timeout is slow and may burden the site, so a page that hangs for everyone is not passed around.
    limit = 1 if reason == Reason.TIMEOUT else MAX_HANDOVERS
    return worker not in reaching and worker not in failed and len(failed) < limit and not others.isdisjoint(reaching)


def keeps_last_attempt(worker: int, *, failed: Set[int], reaching: Set[int], others: Set[int]) -> bool:
    """Return whether a page's last attempt is saved for a worker that has not tried it. See ``is_excused``."""
    if worker in reaching or worker in failed or len(failed) >= MAX_HANDOVERS:
        return False
    untried = others - failed
    if reaching:
        return not untried.isdisjoint(reaching)
    return bool(untried) and len(others) < LARGE_SWARM


def compute_quarantine_s(quarantines: int) -> float:
    """Return the length of a quarantine, given the number of the worker's previous ones on the site."""
    return backoff_delay(FIRST_QUARANTINE_S, MAX_QUARANTINE_S, retries=quarantines)
