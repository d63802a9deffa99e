"""Forecasts of a job's duration, from a simulation without fault injection.

A job with more than ``SAMPLE`` pages is only partly simulated. Throughput is bounded by rate limits or worker slots
rather than by job size, so the remainder is extrapolated from the middle half of the sample.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import attrs

from harness.simulation.fleet import FOREVER_S, Fleet, open_fleet
from harness.simulation.sites import SimulatedSite
from rendezvous.ledger.settings import LedgerSettings

__all__ = ["Forecast", "Job"]

#: The maximum number of pages to simulate.
SAMPLE: Final = 20_000


@attrs.frozen(kw_only=True)
class Job:
    """The job to forecast.

    Args:
        pages: the number of pages.
        hosts: the number of hosts, which share the pages equally.
        every_s: the interval between requests to a host, or 0 for no limit.
        latency_s: the mean response time.
        workers: the number of workers.
        slots: the number of slots per worker.
    """

    pages: int
    hosts: int
    every_s: float
    latency_s: float
    workers: int
    slots: int


@attrs.frozen(kw_only=True)
class Outcome:
    """The result of a forecast.

    Args:
        simulated: the number of pages simulated.
        rate_per_s: the throughput in the middle half.
        done_s: the estimated duration of the whole job.
        claims: claims per task.
        polls: polls per task.
        hosts_rate_per_s: the maximum throughput that the rate limits allow, or None if unlimited.
        slots_rate_per_s: the maximum throughput that the slots allow.
    """

    simulated: int
    rate_per_s: float
    done_s: float
    claims: float
    polls: float
    hosts_rate_per_s: float | None
    slots_rate_per_s: float


class Forecast:
    """A forecast for one job. ``database`` is an empty ledger file for its exclusive use."""

    def __init__(self, job: Job, database: Path, *, seed: int = 0) -> None:
        self._job: Final = job
        self._database: Final = database
        self._seed: Final = seed

    def run(self) -> Outcome:
        job = self._job
        rate = 1 / job.every_s if job.every_s else 0.0
        sites = [SimulatedSite(name=f"site-{number}.test", latency_s=job.latency_s) for number in range(job.hosts)]
        settings = LedgerSettings(host_rate_per_s=rate, host_burst=5.0)
        options = {"workers": job.workers, "slots": job.slots, "seed": self._seed}
        with open_fleet(self._database, sites, settings, **options) as fleet:
            return self._run(fleet, [site.name for site in sites])

    def _run(self, fleet: Fleet, names: list[str]) -> Outcome:
        job, simulated = self._job, min(self._job.pages, SAMPLE)
        fleet.submit([names[page % job.hosts] for page in range(simulated)])
        started_at = fleet.now
        finish_times: list[float] = []
        while (before := fleet.completed) < simulated and fleet.now < FOREVER_S:
            fleet.run(1.0)
            finish_times += [fleet.now] * (fleet.completed - before)
        low, high = finish_times[simulated // 4], finish_times[simulated * 3 // 4]
        rate = (simulated // 2) / (high - low) if high > low else simulated / max(finish_times[-1] - started_at, 1.0)
        return Outcome(
            simulated=simulated,
            rate_per_s=rate,
            done_s=finish_times[-1] - started_at + (job.pages - simulated) / rate,
            claims=fleet.root.counts["claims"] / simulated,
            polls=fleet.root.counts["polls"] / simulated,
            hosts_rate_per_s=job.hosts / job.every_s if job.every_s else None,
            slots_rate_per_s=job.workers * job.slots / job.latency_s,
        )
