"""``GET /v1/standing``: what a worker is told of itself."""

from __future__ import annotations

from pathlib import Path

from tests.rendezvous.api_harness import running_api


async def test_a_worker_is_told_why_the_next_tasks_are_not_for_it(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        alice = await stage.worker("alice")
        before = (await alice.get("/v1/standing")).data
        assert before["worker"]["status"] == "offline"
        assert before["next_tasks"] == 0

        await alice.poll(want=0)
        await stage.submit(stage.operator, 30)
        await stage.submit(stage.operator, 2, requires={"labels": ("gpu",)})
        await stage.submit(stage.operator, 1, kind="scrape")
        told = (await alice.get("/v1/standing")).data
        assert told["worker"]["status"] == "ready"
        assert (told["next_tasks"], told["may_have"]) == (3, 1)
        assert "gpu" in str(told["refusals"])
        assert "scrape" in str(told["refusals"])
        assert (await stage.operator.get("/v1/standing")).status == 403


async def test_a_paused_swarm_is_told_and_a_paced_host_too(tmp_path: Path, postgres_database: str) -> None:
    async with running_api(tmp_path, host_rate=0.01, ledger=postgres_database) as stage:
        alice = await stage.worker("alice")
        for number in range(8):
            await stage.submit(stage.operator, urls=(f"http://one.example/{number}",))
        assert 0 < len((await alice.poll(want=8))["grants"]) < 8
        told = (await alice.get("/v1/standing")).data
        assert (told["next_tasks"], told["may_have"]) == (1, 0)
        assert told["refusals"][0]["code"] == "host_paced"
        await stage.operator.post("/v1/admin/pause", {"why": "repairs"})
        told = (await alice.get("/v1/standing")).data
        assert "repairs" in told["refusals"][0]["message"]
