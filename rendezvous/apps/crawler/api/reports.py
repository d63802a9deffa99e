"""The endpoint for a job's report."""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.request import Call
from rendezvous.api.requester.tasks import find_job
from rendezvous.api.resources import ApiServer
from rendezvous.apps.crawler.services import CrawlerServices
from swarm.client.jobs.report import JobReport
from swarm.model import Refusal

#: Well below the timeouts of clients and proxies.
WAIT_S: Final = 10.0


async def report(server: ApiServer, call: Call) -> JobReport | Refusal:
    """Get the verdict on whether a job's data is complete, with its findings.

    The root reads a finished job's results in the background. If that takes more than ten seconds, the report has
    the finding ``unchecked``, and you should repeat the request. The results of a running job are not read.
    """
    job = await find_job(server, call, call.path("id"))
    return job if isinstance(job, Refusal) else await server.apps.get(CrawlerServices).reports.get(job, wait_s=WAIT_S)
