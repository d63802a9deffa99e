"""The verdict on one pool's hosts, for a notebook or an application. Neither ends with a summary."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import attrs

from swarm.apps.programs.counts import OWN_WORK, POOLS
from swarm.apps.programs.demand import DEMAND
from swarm.apps.programs.hosts.client import HostReport
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.routing import Router
from swarm.apps.programs.verdict import RunSummary

#: Nobody misses a host's help with calls that take less time in total.
_MIN_WORK_S: Final = 5.0


class PoolVerdict:
    """The program's counts when a pool was created."""

    def __init__(self, list_hosts: Callable[[], Sequence[HostReport]], router: Router) -> None:
        self._list_hosts: Final = list_hosts
        self._router: Final = router
        self._number: Final = POOLS.count
        self._own_s: Final = OWN_WORK.took_s
        self._by_worker: Final = POOLS.by_worker.copy()

    def report(self) -> None:
        """Name the hosts that have returned no result since then, with the reason."""
        if OWN_WORK.took_s - self._own_s < _MIN_WORK_S:
            return
        # A notice appears only once, and perhaps in a cell that has been cleared, so none counts as an explanation.
        pools = attrs.evolve(POOLS, by_worker=POOLS.by_worker.copy() - self._by_worker, obstacles={}, explained=set())
        if self._router.obstacle is not None:
            pools.add_obstacle(*self._router.obstacle)
        verdict = RunSummary(hosts=self._list_hosts(), pools=pools, demand=DEMAND, options=(), arguments=())
        if paragraphs := verdict.describe_idle():
            NOTICES.add("\n".join(paragraphs), key=f"verdict on pool {self._number}")
