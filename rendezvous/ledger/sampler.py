"""The background service that records job progress, for rates and completion estimates."""

from __future__ import annotations

import asyncio

import structlog

from rendezvous.ledger.cluster.roles import LeaderRole
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.progress import SampleJobs
from rendezvous.ledger.readers.jobs import STEP_S
from swarm.errors import SwarmError
from swarm.model import JobId

log = structlog.get_logger()


async def sample_progress(ledger: Ledger, *, every_s: float = STEP_S) -> None:
    """Periodically sample the jobs that changed, until cancelled. Only the root with the reaper role writes."""
    changed: set[JobId] = set()
    unsubscribe = ledger.subscribe(lambda events: changed.update([event.job for event in events]))
    try:
        while True:
            await asyncio.sleep(every_s)
            jobs = tuple(changed)
            changed.clear()
            if jobs and ledger.cluster.holds(LeaderRole.REAPER):
                try:
                    await ledger.call(SampleJobs(jobs=jobs))
                except SwarmError as exc:  # the ledger logs its own outages
                    log.debug("jobs_not_sampled", error=str(exc))
                    changed.update(jobs)
    finally:
        unsubscribe()
