"""Tests for the pausing of jobs that would fill the store, and the expiry of abandoned ones."""

from __future__ import annotations

import contextlib
import random
import sqlite3
import time
from pathlib import Path
from typing import Any

import pytest

from harness.api import ApiHarness, Worker, running_api
from rendezvous.ledger.jobs.open_jobs import CloseAbandonedJobs
from swarm.apps.crawler.reports.status import report_status
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.errors import ApiError
from swarm.ipfs.cid import raw_cid
from tests.rendezvous.api.requester.test_inputs import DATA, list_stored, open_job, upload
from tests.rendezvous.store.test_cleanup import delete, wait_for


async def start_job(api: ApiHarness, worker: Worker, tasks: int = 1) -> Any:
    await api.submit(api.operator, tasks)
    return (await worker.poll(want=1))["grants"][0]


async def reserve(worker: Worker, grant: Any, size_bytes: int) -> int:
    return (await worker.post(f"/v1/tasks/{grant['task']['id']}/space", {"size_bytes": size_bytes})).status


async def test_largest_job_pauses_until_there_is_room(tmp_path: Path, database: str) -> None:
    body = random.Random(1).randbytes(850_000)
    async with running_api(tmp_path, ledger=database, host_rate=0, max_disk=1_000_000) as api:
        alice = await api.worker("alice")
        grant = await start_job(api, alice, 2)
        job, reader = grant["task"]["job"], api.server.ledger.reader
        await api.server.store.put(raw_cid(body), body)
        outcome = UrlOutcome(url=grant["task"]["urls"][0], body=ContentRef(raw_cid(body), len(body)))
        await alice.poll(done=[alice.done(grant, outcomes=(outcome,))])
        await wait_for(reader.list_space_pauses)
        (stall,) = (await api.operator.get(f"/v1/jobs/{job}")).data["stalls"]
        assert "nearly full" in stall["message"]

        await api.submit(await api.requester("carol"))
        grants = [grant for _ in range(2) for grant in (await alice.poll(want=2))["grants"]]
        assert {grant["task"]["job"] == job for grant in grants} == {False}
        with pytest.raises(ApiError, match="no room for this input"):
            await upload(api.operator, job, body[:120_000])

        await api.server.store.delete(raw_cid(body))
        await wait_for(lambda: not reader.list_space_pauses())
        assert job in {grant["task"]["job"] for grant in (await alice.poll(want=2))["grants"]}


async def test_result_that_does_not_fit_pauses_only_its_job(
    tmp_path: Path, database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_api(tmp_path, ledger=database, host_rate=0, max_disk=1_000_000) as api:
        alice, bob = await api.worker("alice"), await api.worker("bob")
        first, second = await start_job(api, alice), await start_job(api, bob)
        assert await reserve(alice, first, 600_000) == 200
        assert await reserve(bob, second, 600_000) == 429
        assert await reserve(bob, first, 990_000) == 507  # without the lease, this pauses nothing
        assert await reserve(bob, second, 990_000) == 507
        list_pauses = api.server.ledger.reader.list_space_pauses
        assert list(list_pauses()) == [second["task"]["job"]]

        (pause,) = list_pauses().values()
        assert await reserve(bob, second, 10**15) == 507
        assert list_pauses()[second["task"]["job"]].since > pause.since
        monkeypatch.setattr("rendezvous.store.space.AWAITED_S", 0)
        await wait_for(lambda: not list_pauses())


@pytest.mark.slow
async def test_only_a_drop_ins_job_expires(tmp_path: Path, database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rendezvous.store.cleanup.MAX_SILENCE_S", 0)
    monkeypatch.setattr("rendezvous.store.cleanup.CLOCK_MARGIN_S", 0)
    monkeypatch.setattr("rendezvous.store.cleanup.CLUSTER_CLOCK_MARGIN_S", 0)
    async with running_api(tmp_path, ledger=database) as api:
        drop_in, pool, closed = [await open_job(api.operator) for _ in range(3)]
        for job in (drop_in, pool, closed):
            await api.operator.post(f"/v1/jobs/{job}/heartbeat", {"is_drop_in": job == drop_in})
        assert (await (await api.requester("carol")).post(f"/v1/jobs/{pool}/heartbeat", {})).status == 404
        await api.operator.post(f"/v1/jobs/{closed}/close")
        for job in (drop_in, pool):
            await upload(api.operator, job, DATA)
        reused = list_stored(api)
    async with running_api(tmp_path, ledger=database, drop_in_timeout=0.001) as api:
        await wait_for(lambda: not api.server.ledger.reader.is_job_open(drop_in, None))
        assert (await api.operator.get(f"/v1/jobs/{drop_in}")).data["is_interrupted"]
    async with running_api(tmp_path, ledger=database, drop_in_retention=0.001) as api:
        reader = api.server.ledger.reader
        await wait_for(lambda: not reader.has_job(drop_in) and not reader.list_deleted_jobs())
        assert reader.is_job_open(pool, None)
        assert (await api.server.store.get_many(reused)).keys() == reused

        alice = await api.worker("alice")
        page = (await alice.get("/v1/deletions")).data
        assert page["jobs"] == [drop_in]
        await delete(api, closed)
        assert (await alice.get(f"/v1/deletions?cursor={page['cursor']}")).data["jobs"] == [closed]


async def test_abandoned_job_is_never_complete(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_api(tmp_path) as api:
        job = await open_job(api.operator)

        def list_codes() -> list[str]:
            view = api.server.ledger.reader.job(job)
            assert view is not None
            return [finding.code for finding in report_status(view).findings]

        await api.operator.post(f"/v1/jobs/{job}/heartbeat", {})
        assert list_codes() == ["unfinished"]
        monkeypatch.setattr("rendezvous.ledger.readers.jobs.MAX_SILENCE_S", -60)
        assert list_codes() == ["abandoned", "unfinished"]
        await api.server.ledger.call(CloseAbandonedJobs(is_drop_in=False, before=time.time() + 60))
        assert (await api.operator.get(f"/v1/jobs/{job}/report")).data["findings"][0]["code"] == "abandoned"


@pytest.mark.parametrize(("endings", "verdict"), [(["cancel"], "incomplete"), (["close", "cancel"], "complete")])
async def test_job_is_complete_only_if_it_was_closed(tmp_path: Path, endings: list[str], verdict: str) -> None:
    async with running_api(tmp_path) as api:
        job = await open_job(api.operator)
        for action in ("heartbeat", *endings, "heartbeat"):
            await api.operator.post(f"/v1/jobs/{job}/{action}", {} if action == "heartbeat" else None)
        assert (await api.operator.get(f"/v1/jobs/{job}/report")).data["verdict"] == verdict


@pytest.mark.parametrize(("silence_s", "verdict"), [(10, "complete"), (100, "incomplete")])
async def test_job_that_was_cancelled_in_0_8_keeps_its_verdict(tmp_path: Path, silence_s: int, verdict: str) -> None:
    database = tmp_path / "ledger.db"
    async with running_api(tmp_path, ledger=str(database)) as api:
        job = await open_job(api.operator)
    with contextlib.closing(sqlite3.connect(database)) as connection, connection:
        sql = "UPDATE jobs SET is_open = 0, seen_at = created_at, interrupted_at = created_at + ?"
        connection.execute(sql, [silence_s])
    async with running_api(tmp_path, ledger=str(database)) as api:
        assert (await api.operator.get(f"/v1/jobs/{job}/report")).data["verdict"] == verdict
