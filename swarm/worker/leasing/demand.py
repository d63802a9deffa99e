"""The number of tasks that a worker should hold, in total and per host.

To keep its requests in flight while it parses, reports and polls, a worker holds extra tasks: as many as it finished in
the last second. A fast host therefore gets large batches, and a slow one leaves its tasks to other workers.
"""

from __future__ import annotations

import bisect
import math
from collections import Counter, deque
from collections.abc import Collection, Iterable
from itertools import islice
from operator import itemgetter
from typing import Final

from swarm.protocol.poll import MAX_LIMITED_HOSTS, ClaimLimits
from swarm.wire import MAX_SLOTS
from swarm.worker.leasing.concurrency import SAFE_SLOTS, Concurrency
from swarm.worker.leasing.lease_table import Lease

LOOKAHEAD_S: Final = 1.0
#: One host's extra tasks leave room for other hosts.
MAX_EXTRA_PER_HOST: Final = MAX_SLOTS // 2
#: Until its throughput is known, a host gets one round of extra tasks, or this many if nothing else competes for them.
UNCONTESTED_ROUNDS: Final = 3
#: A connection is assumed to stay open for this long after its last request. Apache closes it after 5 s.
CONNECTED_S: Final = 5.0
#: One task is rendered while the next is fetched.
TASKS_PER_TAB: Final = 2
#: With ``render: auto``, tasks that skip the browser raise the limit. The next ones may all need it, and must not
#: time out while they wait.
MAX_EXTRA_PER_TAB: Final = 16


class Demand:
    """A worker's recent throughput, and the claim limits that follow from it.

    Attributes:
        lowered: the concurrency limits of the hosts that have slowed down.
        congested: the hosts whose tasks were released because they did not start in time. Each gets no further task
            until one of its others has ended, or the root would grant the released ones to this worker again.
        calls_outdated_at: the time from which the last limit on calls is too high, unless more calls finish.
    """

    def __init__(self, concurrency: Concurrency) -> None:
        self.lowered: Final[dict[str, int]] = {}
        self.congested: Final[set[str | None]] = set()
        self.calls_outdated_at = math.inf
        self._concurrency = concurrency
        self._called_at: deque[float] = deque(maxlen=MAX_SLOTS)
        self._finished: deque[tuple[float, str | None]] = deque(maxlen=MAX_SLOTS)
        self._rendered_at: deque[float] = deque(maxlen=MAX_EXTRA_PER_TAB * (concurrency.tabs or 0))

    def record_finished(self, host: str | None, now: float, *, may_render: bool = False, is_call: bool = False) -> None:
        self._finished.append((now, host))
        self.congested.discard(host)
        if may_render:
            self._rendered_at.append(now)
        if is_call:
            self._called_at.append(now)

    def count_recent(self, now: float) -> int:
        """Return the number of tasks that finished within ``LOOKAHEAD_S``."""
        return len(self._finished) - bisect.bisect_left(self._finished, now - LOOKAHEAD_S, key=itemgetter(0))

    def compute_call_slots(self, leases: Iterable[Lease], now: float) -> int:
        """Return the limit on function calls for a poll that lists these leases as held.

        The worker holds as many calls as it has just finished, and at least one per process. Calls that take longer
        than ``LOOKAHEAD_S`` therefore never wait here while another worker is idle.
        """
        processes = self._concurrency.processes
        recent = sum(now < at + LOOKAHEAD_S for at in self._called_at)
        self.calls_outdated_at = self._called_at[-1] + LOOKAHEAD_S if recent > processes else math.inf
        return max(processes, recent) + sum(lease.is_call and not lease.is_working for lease in leases)

    def build_limits(
        self, leases: Collection[Lease], now: float, *, is_alone: bool, limits_browser: bool = False
    ) -> ClaimLimits:
        """Build the limits for a poll that lists these leases as held."""
        per_host = self._concurrency.per_host or MAX_SLOTS
        recent = Counter(host for at, host in self._finished if now - at <= LOOKAHEAD_S)
        # The root also counts the leases that only wait for their upload.
        uploading: Counter[str | None] = Counter()
        stalled = set()
        extra_renders = sum(now - at <= LOOKAHEAD_S for at in self._rendered_at)
        for lease in leases:
            uploading[lease.host] += not lease.is_working
            extra_renders += lease.may_render and not lease.is_working
            if now - lease.granted_at > LOOKAHEAD_S:
                stalled.add(lease.host)
        connected = [host for at, host in self._finished if now - at <= CONNECTED_S]
        rounds = UNCONTESTED_ROUNDS if is_alone and len(uploading) <= 1 else 1
        hosts = {}
        for host in islice(filter(None, dict.fromkeys([*uploading, *connected])), MAX_LIMITED_HOSTS):
            limit = self.lowered.get(host, per_host)
            extra = min(MAX_EXTRA_PER_HOST, max(recent[host], 0 if host in stalled else rounds * limit))
            hosts[host] = limit + extra + uploading[host]
        self._limit_congested(hosts, leases)
        tabs = self._concurrency.tabs if limits_browser else None
        return ClaimLimits(
            per_host=2 * per_host,
            hosts=hosts,
            plugin_kinds=() if self._concurrency.slots else self._concurrency.plugin_kinds,
            plugin_slots=min(SAFE_SLOTS, self._concurrency.requests),
            render_slots=TASKS_PER_TAB * tabs + extra_renders if tabs else MAX_SLOTS,
        )

    def _limit_congested(self, hosts: dict[str, int], leases: Iterable[Lease]) -> None:
        """Lower the limit of each congested host to the tasks that are held there."""
        if not self.congested:
            return
        held = Counter(lease.host for lease in leases)
        self.congested.intersection_update(held)
        for host in hosts.keys() & self.congested:
            hosts[host] = held[host]
