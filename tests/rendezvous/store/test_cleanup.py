"""Tests for deleting jobs through the API, retention, and the collection of their content."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from harness.api import ApiHarness, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.apps.crawler.ledger.run_reader import RunReader
from rendezvous.dashboard.stored_rows import write_rows
from swarm.client import Client
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.errors import ApiError, SwarmError
from swarm.ipfs.cid import raw_cid
from swarm.outputs import save
from tests.rendezvous.apps.crawler.test_crawls import CRAWLER, PAGE, URL, crawl, fetch


async def run_job(api: ApiHarness, *bodies: bytes) -> str:
    """Run a crawl whose only result references these bodies."""
    job = await crawl(api.operator)
    await api.server.store.put_many([(raw_cid(body), body) for body in bodies])
    await fetch(api, job, *(UrlOutcome(url=URL, body=ContentRef(raw_cid(body), len(body))) for body in bodies))
    return job


async def delete(api: ApiHarness, job: str) -> Any:
    return await api.operator.call("DELETE", f"/v1/jobs/{job}")


async def wait_for(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while not condition():  # noqa: ASYNC110 -- the service has no completion event
            await asyncio.sleep(0.02)


def measure_disk(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*"))


async def test_deletion_waits_for_older_leases_and_resumes_after_a_restart(tmp_path: Path) -> None:
    unique = random.Random(1).randbytes(500_000)
    async with running_api(tmp_path, host_rate=0) as api:
        alice = await api.worker("alice")
        await api.submit(api.operator)
        (grant,) = (await alice.poll(want=1))["grants"]
        job = await run_job(api, unique, b"shared")
        assert (await delete(api, job)).data["is_pending"]
        await wait_for(lambda: api.server.cleanup.postponed)
        assert (await api.operator.get(f"/v1/deletions/{job}")).data["postponed"]
        reused = UrlOutcome(url=URL, body=ContentRef(raw_cid(b"shared"), 6))
        await alice.poll(done=[alice.done(grant, outcomes=(reused,))])
    before_bytes = measure_disk(tmp_path / "root/blocks")

    async with running_api(tmp_path) as api:
        await wait_for(lambda: not api.server.ledger.reader.list_deleted_jobs())
        assert await api.server.store.get(raw_cid(b"shared")) == b"shared"
    assert measure_disk(tmp_path / "root/blocks") < before_bytes - 400_000


async def test_retention_deletes_only_finished_jobs(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        finished, unfinished = await run_job(api), await crawl(api.operator)
    async with running_api(tmp_path, ledger=database, retention=0.001) as api:
        await wait_for(lambda: not api.server.ledger.reader.has_job(finished))
        assert (await delete(api, unfinished)).code == "wrong_status"


async def test_requester_cannot_delete_another_owners_job(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        job, carol = await run_job(api), await api.requester("carol")
        assert (await carol.call("DELETE", f"/v1/jobs/{job}")).code == "not_found"
        assert (await delete(api, job)).status == 200


async def test_schedule_keeps_its_latest_run_and_baseline(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database, host_rate=0) as api:
        submission = {"tasks": [{"kind": "crawl-page", "urls": [URL]}], "crawl": {"start": [URL]}}
        assert (
            await api.operator.post("/v1/schedules", {"name": "shop", "cron": "0 0 1 1 *", "submission": submission})
        ).data
        for name in ("old", "good", "cancelled"):
            assert (await api.operator.post("/v1/schedules/shop/run")).data
            if name != "cancelled":
                await fetch(api, name, UrlOutcome(url=URL, status=200))
        cancelled, good, old = (job["id"] for job in (await api.operator.get("/v1/jobs")).data["items"])
        await api.operator.post(f"/v1/jobs/{cancelled}/cancel")

        assert [(await delete(api, job)).status for job in (cancelled, good, old)] == [409, 409, 200]
        runs = (await api.operator.get("/v1/schedules/shop/runs")).data["items"]
        assert [run["job"]["id"] for run in runs] == [cancelled, good]


async def test_page_retried_without_its_baseline_is_not_reported_as_new(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0) as api:
        baseline, alice = await run_job(api), await api.worker("alice")
        job = await crawl(api.operator, since=baseline)
        (grant,) = (await alice.poll(want=1, hello=CRAWLER))["grants"]
        await alice.poll(failed=[{"task": grant["task"]["id"], "fence": grant["fence"], "reason": "robots"}])
        await wait_for(lambda: not RunReader(api.server.ledger.reader).list_running_jobs())
        assert (await delete(api, baseline)).status == 200
        await api.operator.post(f"/v1/jobs/{job}/replay")
        assert "earlier" not in await fetch(api, "bob", PAGE)


async def test_exports_fail_if_the_job_is_deleted_meanwhile(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        job, output = await run_job(api, b"page"), tmp_path / "rows.csv"
        with Client(api.url, api.operator.key or "") as client, pytest.raises(ApiError, match="not found"):
            await asyncio.to_thread(save, client, job, str(output), each=lambda _: client.delete_job(job))
        assert not output.exists()
        for path in (f"/v1/jobs/{job}/results?cursor=1.1", f"/v1/tasks?job={job}&cursor=1.1"):
            assert (await api.operator.get(path)).code == "not_found"
        with pytest.raises(SwarmError, match="was deleted"):
            await write_rows(api.server.ledger, api.server.store, job, shape="csv", send=asyncio.Queue[bytes]().put)
