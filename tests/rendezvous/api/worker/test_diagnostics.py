"""Tests for ``GET /v1/standing``."""

from __future__ import annotations

from pathlib import Path

from harness.api import running_api


async def test_standing_explains_why_worker_is_ineligible(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        before = (await alice.get("/v1/standing")).data
        assert before["worker"]["status"] == "offline"
        assert before["next_tasks"] == 0

        await alice.poll(want=0)
        await api.submit(api.operator, 30)
        await api.submit(api.operator, 2, requires={"labels": ("gpu",)})
        await api.submit(api.operator, 1, kind="scrape")
        status = (await alice.get("/v1/standing")).data
        assert status["worker"]["status"] == "ready"
        assert (status["next_tasks"], status["may_have"]) == (3, 1)
        assert "gpu" in str(status["refusals"])
        assert "scrape" in str(status["refusals"])
        assert (await api.operator.get("/v1/standing")).status == 403


async def test_standing_reports_rate_limit_and_pause(tmp_path: Path, postgres_database: str) -> None:
    async with running_api(tmp_path, host_rate=0.01, ledger=postgres_database) as api:
        alice = await api.worker("alice")
        for number in range(8):
            await api.submit(api.operator, urls=(f"http://one.example/{number}",))
        assert 0 < len((await alice.poll(want=8))["grants"]) < 8
        status = (await alice.get("/v1/standing")).data
        assert (status["next_tasks"], status["may_have"]) == (1, 0)
        assert status["refusals"][0]["code"] == "host_paced"
        await api.operator.post("/v1/admin/pause", {"why": "repairs"})
        status = (await alice.get("/v1/standing")).data
        assert "repairs" in status["refusals"][0]["message"]
