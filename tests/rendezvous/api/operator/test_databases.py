"""Tests that run the operator endpoints on both SQLite and PostgreSQL."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from tests.rendezvous.api.dispatch.test_session import open_session

WHY = "a test reason"


async def test_operator_actions_work_on_either_database(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        alice, carol, operator = await api.worker("alice"), await api.requester("carol"), api.operator

        async def act(what: str, **body: Any) -> Any:
            return (await operator.post(f"/v1/admin/{what}", {"why": WHY, **body})).data

        _, second, third = await api.submit(carol, 3)
        await act("pause")
        assert "grants" not in await alice.poll(want=1)
        await act("resume")
        await act("approve-version", name="noop", version="1")
        await act("quarantine", worker=alice.address, host="h0.example")
        (grant,) = (await alice.poll(want=1))["grants"]
        assert grant["task"]["id"] == second
        item = (await operator.get(f"/v1/workers/{alice.address}")).data
        assert (item["tasks"], item["active"]) == ([second], 1)
        assert (await operator.get("/v1/workers")).data["items"][0]["active"] == 1
        await act("unquarantine", worker=alice.address, host="h0.example")
        await act("fail", tasks=[third])

        queue = (await operator.get("/v1/queue")).data
        assert (queue["pending"], queue["active"], queue["hosts"]) == (1, 1, [{"host": "h0.example", "ready": 1}])
        exported = (await operator.get("/v1/queue/export")).body
        assert [json.loads(line)["status"] for line in exported.splitlines()] == ["pending", "active", "failed"]
        assert (await operator.post("/v1/queue/import", exported)).data["duplicates"] == 3

        revoked = await act("revoke", owner=alice.address)
        assert (revoked["keys"], revoked["requeued"]) == (1, 1)
        assert (await alice.post("/v1/turns", alice.build_poll())).code == "key_revoked"
        await act("admit", owner=alice.address)
        status = (await operator.get("/v1/status")).data
        assert status["tasks"]["pending"] == 2
        assert [item["act"] for item in status["acts"]] == [
            "admitted", "revoked", "failed", "quarantine_lifted", "quarantined"
        ]  # fmt: skip
        assert (await operator.get("/v1/alerts")).data["items"] == []


async def test_tasks_are_pushed_on_either_database(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database, mode="assign") as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        async with open_session(api, alice) as session:
            await session.poll()
            (task,) = await api.submit(carol, 1)
            async with asyncio.timeout(TEST_TIMEOUT_S):
                frame = await session.receive()
            assert [grant["task"]["id"] for grant in frame["grants"]] == [task]
            assert (await session.poll(done=[alice.done(frame["grants"][0])]))["outcomes"][0]["status"] == "completed"
