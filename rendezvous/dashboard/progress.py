"""Job forecasts."""

from __future__ import annotations

from collections.abc import Iterable

from rendezvous.api.resources import ApiServer
from rendezvous.api.stalls import read_funding_stall
from rendezvous.ledger.reader import LedgerReader
from swarm.system.text.forecast import Forecast
from swarm.wire import JobView


def forecasts(
    reader: LedgerReader, jobs: Iterable[JobView], *, now: float, server: ApiServer | None = None
) -> dict[str, Forecast]:
    """Return the forecasts of the running jobs, by job ID. With a server, those that lack gas have no end."""
    running = [job for job in jobs if not job.done]
    slowest = reader.slowest_sites(job.id for job in running) if running else {}
    by_job = {}
    for job in running:
        is_held = server is not None and read_funding_stall(server, reader, job) is not None
        by_job[job.id] = Forecast(reader.samples(job, now=now), slowest_s=slowest.get(job.id, 0.0), is_held=is_held)
    return by_job
