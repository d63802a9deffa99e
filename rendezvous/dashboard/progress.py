"""Job forecasts."""

from __future__ import annotations

from collections.abc import Iterable

from rendezvous.ledger.reader import LedgerReader
from swarm.formatting.forecast import Forecast
from swarm.wire import JobView


def forecasts(reader: LedgerReader, jobs: Iterable[JobView], *, now: float) -> dict[str, Forecast]:
    """Return the forecasts of the running jobs, by job ID."""
    running = [job for job in jobs if not job.done]
    slowest = reader.slowest_sites(job.id for job in running) if running else {}
    return {job.id: Forecast(reader.samples(job, now=now), slowest_s=slowest.get(job.id, 0.0)) for job in running}
