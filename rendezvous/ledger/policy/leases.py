"""Lease durations: three times the 95th percentile of a task kind's run time, within fixed bounds.

A call's lease also grows with the time for which it has run. Run times are counted in a logarithmic histogram, so a
million samples take only a few dozen buckets.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

MIN_LEASE_S: Final = 15.0
MAX_LEASE_S: Final = 900.0
#: A function call's lease may be renewed for this much longer. It allows for a file of 8 GB at 10 Mbit/s.
CALL_TRANSFER_S: Final = 7200.0
#: A call's lease is this multiple of the time for which it has run. A lease is renewed after a third of its duration,
#: so the root waits for a silent worker for at least 80% of the work that would be lost.
CALL_LEASE_FACTOR: Final = 2.0
#: The longest time for which a call waits for a worker that has died.
MAX_CALL_LEASE_S: Final = 3600.0
#: The longest hold on a call with a checkpoint. Only its worker knows how much of that time the call has run.
MAX_CHECKPOINT_HOLD_S: Final = 30 * 86_400.0
#: Within that, it can be held for its timeout, and for this many times its ``away_s``.
MAX_ABSENCES: Final = 50
#: Used until there are enough samples.
FIRST_LEASE_S: Final = 60.0
P95_FACTOR: Final = 3.0
#: The 95th percentile is meaningless with fewer than 20 samples.
MIN_SAMPLES: Final = 20
#: Above this many samples, a kind's counts are halved so that its lease adapts when a site slows down.
MAX_SAMPLES: Final = 10_000
#: The minimum remaining lease after the root stalls. A worker backs off for up to 30 s before it reconnects and renews.
REARM_S: Final = 60.0
#: The same minimum after a restore. The root's URL may have changed, and workers need time to learn it from peers.
RESTORED_REARM_S: Final = 300.0

_SMALLEST_S: Final = 0.001
#: Buckets are 10% wide, so the percentile is overestimated by at most 10%.
_RATIO: Final = 1.1


def bucket_of(duration_s: float) -> int:
    """Return the histogram bucket of a duration. Bucket n ends at 1 ms × 1.1ⁿ."""
    if duration_s <= _SMALLEST_S:
        return 0
    return math.ceil(math.log(duration_s / _SMALLEST_S, _RATIO))


def p95_s(counts: Mapping[int, int]) -> float | None:
    """Return the upper bound of the bucket that contains the 95th percentile, or None if there are no samples."""
    rank = math.ceil(0.95 * sum(counts.values()))
    if rank == 0:
        return None
    cumulative = 0
    for bucket in sorted(counts):
        cumulative += counts[bucket]
        if cumulative >= rank:
            break
    return float(_SMALLEST_S * _RATIO**bucket)


def lease_s(counts: Mapping[int, int], *, first_s: float = FIRST_LEASE_S) -> float:
    """Return the lease duration for a task kind.

    Args:
        counts: the kind's run time histogram (see ``bucket_of``).
        first_s: the duration to use until there are enough samples.
    """
    percentile_s = p95_s(counts)
    if percentile_s is None or sum(counts.values()) < MIN_SAMPLES:
        return first_s
    return min(max(P95_FACTOR * percentile_s, MIN_LEASE_S), MAX_LEASE_S)


def call_lease_s(ran_s: float) -> float:
    """Return the shortest lease for a call that has run for this long."""
    return min(CALL_LEASE_FACTOR * ran_s, MAX_CALL_LEASE_S)
