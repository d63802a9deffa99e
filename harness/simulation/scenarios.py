"""Performance scenarios in virtual time: tiers, a retry storm, lying workers and claim contention.

``scripts/bench`` runs them at full size, and ``test_scenarios`` runs small versions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import attrs

from harness.empty_ledger import write_empty_ledger
from harness.simulation.fleet import open_fleet
from harness.simulation.sites import SimulatedSite
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import Transition

__all__ = [
    "Contention",
    "Storm",
    "Waits",
    "count_honest_completions",
    "measure_contention",
    "measure_tier_waits",
    "new_database",
    "peak_within",
    "quantile",
    "run_storm",
]

NO_RATE_LIMIT: Final = LedgerSettings(host_rate_per_s=0.0)
FAILING_HOST: Final = "storm.test"


def new_database(path: Path) -> Path:
    """Create an empty ledger file."""
    write_empty_ledger(path)
    return path


def quantile(values: Sequence[float], share: float) -> float:
    """Return a quantile of sorted values."""
    return values[min(int(len(values) * share), len(values) - 1)]


# Tiers


@attrs.frozen(kw_only=True)
class Waits:
    """Waiting times in the interactive tier.

    Args:
        granted: the number of interactive tasks granted.
        submitted: the number of interactive tasks submitted.
        p50_s: the median time from submission to grant.
        p95_s: the 95th percentile of that time.
        bulk: the number of bulk tasks completed in the same period.
    """

    granted: int
    submitted: int
    p50_s: float
    p95_s: float
    bulk: int


def measure_tier_waits(
    database: Path,
    *,
    bulk: int,
    interactive: int,
    every_s: float = 0.2,
    workers: int = 10,
    slots: int = 8,
    hosts: int = 20,
    seed: int = 0,
) -> Waits:
    """Submit interactive tasks at random intervals (mean ``every_s``) to a swarm with a backlog of bulk tasks."""
    sites = [SimulatedSite(name=f"site-{number}.test", latency_s=0.5) for number in range(hosts)]
    names = [site.name for site in sites]
    with open_fleet(database, sites, NO_RATE_LIMIT, workers=workers, slots=slots, seed=seed) as fleet:
        fleet.run(20.0)  # let all workers register and subscribe to gossip
        fleet.submit([names[number % hosts] for number in range(bulk)], tier="bulk", priority=9)
        fleet.run(5.0)
        done = fleet.completed
        tasks = []
        for number in range(interactive):
            tasks += fleet.submit([names[number % hosts]], tier="interactive", priority=5)
            fleet.run(fleet.rng.expovariate(1 / every_s))
        bulk_done = fleet.completed - done - sum(task in fleet.recorder.completed_at for task in tasks)
        fleet.run(10.0)
        waits_s = fleet.waits_s(tasks)
    return Waits(
        granted=len(waits_s),
        submitted=interactive,
        p50_s=quantile(waits_s, 0.5),
        p95_s=quantile(waits_s, 0.95),
        bulk=bulk_done,
    )


# Retry storm


@attrs.frozen(kw_only=True)
class Storm:
    """The result of a retry storm or its control run.

    Args:
        others: the number of tasks completed on the other hosts.
        requests: the number of requests to the failing host.
        retries: the number of retries.
        peak: the peak number of requests to the failing host within ``window_s``.
        allowed: the number that its rate limit allows within ``window_s``.
        window_s: the length of the window.
    """

    others: int
    requests: int
    retries: int
    peak: int
    allowed: float
    window_s: float


def run_storm(
    database: Path,
    *,
    broken: bool,
    hangs_s: float | None = None,
    seconds: float = 300.0,
    rate_per_s: float = 2.0,
    others: int = 9,
    workers: int = 6,
    slots: int = 4,
    window_s: float = 10.0,
    seed: int = 0,
) -> Storm:
    """Crawl several hosts at their rate limits. If ``broken``, one of them fails every request.

    ``hangs_s`` is the time that a failure takes. It defaults to the normal response time.
    """
    names = [FAILING_HOST, *(f"site-{number}.test" for number in range(others))]
    settings = LedgerSettings(host_rate_per_s=rate_per_s, host_burst=5.0)
    sites = [SimulatedSite(name=name, latency_s=0.3) for name in names]
    with open_fleet(database, sites, settings, workers=workers, slots=slots, seed=seed) as fleet:
        if broken:
            fleet.sites.all[FAILING_HOST].broken_until = float("inf")
            fleet.sites.all[FAILING_HOST].hangs_s = hangs_s
        per_host = int(rate_per_s * seconds * 1.2)
        fleet.submit([name for _ in range(per_host) for name in names], max_attempts=20)
        fleet.run(seconds)
        request_times = fleet.sites.all[FAILING_HOST].request_times
        done = Counter(fleet.recorder.host_of[task] for task in fleet.recorder.completed_at)
        return Storm(
            others=sum(done[name] for name in names[1:]),
            requests=len(request_times),
            retries=fleet.recorder.transitions[Transition.RETRY.value],
            peak=peak_within(request_times, window_s),
            allowed=settings.host_burst + rate_per_s * window_s,
            window_s=window_s,
        )


def peak_within(moments: Sequence[float], window_s: float) -> int:
    """Return the largest number of sorted timestamps that fall within one window."""
    peak = first = 0
    for last, moment in enumerate(moments):
        while moments[first] < moment - window_s:
            first += 1
        peak = max(peak, last - first + 1)
    return peak


# Lying workers


def count_honest_completions(
    database: Path,
    *,
    liars: int,
    eternal: bool = True,
    seconds: float = 600.0,
    rate_per_s: float = 1.0,
    hosts: int = 4,
    workers: int = 6,
    seed: int = 0,
) -> int:
    """Return the number of tasks that honest workers complete while crawling at the rate limit alongside liars.

    If ``eternal``, the liars' false block reports include the longest possible ``Retry-After``.
    """
    sites = [SimulatedSite(name=f"site-{number}.test", latency_s=3.0) for number in range(hosts)]
    settings = LedgerSettings(host_rate_per_s=rate_per_s, host_burst=5.0)
    with open_fleet(
        database, sites, settings, workers=workers, slots=4, liars=liars, eternal=eternal, seed=seed
    ) as fleet:
        per_host = int(rate_per_s * seconds * 1.2)
        fleet.submit([site.name for _ in range(per_host) for site in sites])
        fleet.run(seconds)
        honest = {worker.ref for worker in fleet.workers.values() if not worker.lies}
        return sum(fleet.recorder.tasks[task].worker in honest for task in fleet.recorder.completed_at)


# Claim contention


@attrs.frozen(kw_only=True)
class Contention:
    """Measurements of the contention for tasks.

    Args:
        claims: claims per task.
        p50_s: the median time from submission to grant.
        p95_s: the 95th percentile of that time.
        root_ms: the root's CPU time per task, for the ledger, polls and announcements.
    """

    claims: float
    p50_s: float
    p95_s: float
    root_ms: float


def measure_contention(
    database: Path, *, tasks: int = 60, workers: int = 200, every_s: float = 2.0, seed: int = 0
) -> Contention:
    """Submit tasks to idle workers at random intervals, or all at once if ``every_s`` is 0."""
    sites = [SimulatedSite(name=f"site-{number}.test", latency_s=0.2) for number in range(20)]
    with open_fleet(database, sites, NO_RATE_LIMIT, workers=workers, slots=8, seed=seed) as fleet:
        fleet.run(20.0)
        before, used_s = fleet.root.counts["claims"], fleet.root.cpu_s
        hosts = [f"site-{number % 20}.test" for number in range(tasks)]
        if every_s:
            submitted = []
            for host in hosts:
                submitted += fleet.submit([host])
                fleet.run(fleet.rng.expovariate(1 / every_s))
        else:
            submitted = fleet.submit(hosts)
            while fleet.completed < tasks:
                fleet.run(0.1)
        used_s = fleet.root.cpu_s - used_s
        fleet.run(15.0)
        waits_s = fleet.waits_s(submitted)
        return Contention(
            claims=(fleet.root.counts["claims"] - before) / tasks,
            p50_s=quantile(waits_s, 0.5),
            p95_s=quantile(waits_s, 0.95),
            root_ms=used_s / tasks * 1e3,
        )
