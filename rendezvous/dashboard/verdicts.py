"""The verdict on a finished job, for its page. It takes a pass over the results, so the evidence is cached."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from typing import TYPE_CHECKING, Final

from rendezvous.dashboard.stored_rows import read_results
from swarm.crawler.outputs.verdict import MAX_JUDGED_TASKS, Evidence, Verdict
from swarm.errors import SwarmError

if TYPE_CHECKING:
    from rendezvous.api.resources import ApiServer
    from swarm.wire import JobView

__all__: list[str] = []

#: The page waits this long. If that is not enough, one of its next updates has the verdict.
WAIT_S: Final = 0.1


async def find_verdict(server: ApiServer, job: JobView) -> Verdict | None:
    """Return a job's verdict, or None if the job is unfinished or too large, or its results are still being read."""
    if job.done and job.total <= MAX_JUDGED_TASKS:
        key = (job.id, job.size_bytes, *sorted(job.counts.items()))
        with contextlib.suppress(TimeoutError, SwarmError):  # the page reports outages separately
            async with asyncio.timeout(WAIT_S):
                evidence = await server.evidence.get(key, partial(_collect_evidence, server, job.id))
            if reviewed := await server.ledger.read(lambda reader: reader.job(job.id)):
                return evidence.judge(reviewed, reviewed.warnings)
    return None


async def _collect_evidence(server: ApiServer, job: str) -> Evidence:
    await server.fields.review(job)
    evidence = Evidence()
    async for batch in read_results(server.ledger, server.store, job):
        for result in batch:
            evidence.record(result)
    return evidence
