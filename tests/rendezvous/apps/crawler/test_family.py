"""The crawler's services start with the ledger's first page."""

import asyncio

from harness.api import running_api
from rendezvous.apps.crawler.quality.field_guard import CATCH_UP_TIMEOUT_S
from tests.rendezvous.api.dispatch.test_call_checks import join, run, submit


async def test_calls_do_not_wait_for_a_field_guard_that_has_not_started(tmp_path, database):
    async with running_api(tmp_path, ledger=database) as api:
        job = await submit(api, acceptance="trust")
        assert await run(api, await join(api, "alice")) == "completed"
        rule = await api.operator.post("/v1/rules", {"kind": "pause", "host": "a.example", "why": "maintenance"})
        assert rule.data["host"] == "a.example"

        async with asyncio.timeout(CATCH_UP_TIMEOUT_S):  # a wait for the guard would outlast this
            assert (await api.operator.get(f"/v1/jobs/{job}/fields")).data["job"] == job
