"""A paced crawl by workers that differ in their round trips, and of which some are firewalled, freeze or leave.

The fleet's invariant checker raises an error for any grant that exceeds a site's rate limit.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from harness.simulation.fleet import Fleet, open_fleet
from harness.simulation.invariants import check_ledger
from harness.simulation.scenarios import new_database
from harness.simulation.sites import SimulatedSite
from rendezvous.ledger.settings import LedgerSettings

WORKERS: Final = 50
SITES: Final = ("shop.test", "news.test")
PAGES_PER_SITE: Final = 200
SHORTEST_ROUND_TRIP_S: Final = 0.001
LONGEST_ROUND_TRIP_S: Final = 2.0
#: The number of workers with each kind of trouble.
TROUBLED: Final = 5
_MAX_DURATION_S: Final = 1_000.0


@attrs.frozen(kw_only=True)
class Outcome:
    """The measurements of a run. Workers are named by address."""

    statuses: Counter[str]
    duration_s: float
    #: The workers' own counts of their tasks.
    arrivals: int
    by_gossip: int
    #: The grants of tasks that a message named, at most one for each mention.
    announced_grants: int
    claims: int
    refused_claims: int
    firewalled: set[str]
    quarantined: set[str]


def run_unequal_swarm(database: Path, *, seed: int) -> Outcome:
    """Run the crawl at the default rate limit until every page has finished."""
    sites = [SimulatedSite(name=name, latency_s=0.2) for name in SITES]
    with open_fleet(new_database(database), sites, LedgerSettings(), workers=WORKERS, slots=8, seed=seed) as fleet:
        ratio = LONGEST_ROUND_TRIP_S / SHORTEST_ROUND_TRIP_S
        for index, worker in enumerate(fleet.workers.values()):
            worker.network.round_trips_s[worker.name] = SHORTEST_ROUND_TRIP_S * ratio ** (index / (WORKERS - 1))
        fleet.run(30.0)
        firewalled = _plan_trouble(fleet)
        started_at = fleet.now
        fleet.submit(SITES * PAGES_PER_SITE)
        while not fleet.recorder.is_done and fleet.now < started_at + _MAX_DURATION_S:
            fleet.run(1.0)
        check_ledger(fleet.world, fleet.recorder)
        arrivals = [worker.state.network.arrivals for worker in fleet.workers.values()]
        counts = fleet.root.counts
        quarantines = fleet.world.rows("SELECT subject FROM acts WHERE act = 'quarantined'")
        return Outcome(
            statuses=Counter(task.status.value for task in fleet.recorder.tasks.values()),
            duration_s=fleet.now - started_at,
            arrivals=sum(entry.total for entry in arrivals),
            by_gossip=sum(entry.by_gossip for entry in arrivals),
            announced_grants=sum(
                min(count, len(fleet.recorder.tasks[task].assignees)) for task, count in fleet.announced.items()
            ),
            claims=counts["claims"],
            refused_claims=counts["claims"] - counts["claims granted"],
            firewalled=firewalled,
            quarantined={subject.partition(":")[0] for (subject,) in quarantines},
        )


def _plan_trouble(fleet: Fleet) -> set[str]:
    """Choose the troubled workers at random, and return the addresses of those that cannot reach the first site."""
    rng = fleet.rng
    workers = rng.sample(list(fleet.workers.values()), 4 * TROUBLED)
    firewalled, freezing, killed, leaving = (workers[index::4] for index in range(4))
    for worker in firewalled:
        fleet.sites.all[SITES[0]].unreachable_from[worker.name] = rng.choice(("connect", "dns", "timeout"))
    events = [
        *(partial(worker.stall, rng.uniform(5.0, 90.0)) for worker in freezing),
        *(worker.kill for worker in killed),
        *(partial(worker.leave, returns=False) for worker in leaving),
    ]
    for event in events:
        fleet.timeline.after(rng.uniform(0.0, PAGES_PER_SITE), event)
    return {worker.ref.address for worker in firewalled}
