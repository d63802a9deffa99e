"""Tests of open jobs, per-task request options and results in completion order."""

from __future__ import annotations

import asyncio
import base64
import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from harness.api import HELLO, running_api
from swarm.wire import MAX_POLL_BYTES, REQUESTS_LABEL

NEWER = msgspec.structs.replace(HELLO, labels=(REQUESTS_LABEL,), kinds={**HELLO.kinds, "exchange": "1"})


def task(path: str, kind: str = "noop", **request: Any) -> dict[str, Any]:
    if "body" in request:
        request["body"] = base64.b64encode(request["body"]).decode()
    return {"kind": kind, "urls": [f"http://h.example/{path}"], **({"request": request} if request else {})}


@pytest.mark.parametrize("action", ["close", "cancel"])
async def test_open_job_is_done_only_after_its_owner_ends_it(tmp_path: Path, action: str) -> None:
    async with running_api(tmp_path) as api:
        carol, dave = await api.requester("carol"), await api.requester("dave")
        job = (await carol.post("/v1/jobs", {"name": "teas"}, Idempotency_Key="once")).data
        assert (job["name"], job["total"], job["done"], job["is_open"]) == ("teas", 0, False, True)
        assert (await carol.post("/v1/jobs", {"name": "teas"}, Idempotency_Key="once")).data["id"] == job["id"]

        path = f"/v1/jobs/{job['id']}"
        assert (await dave.post(f"{path}/{action}")).code == "not_found"
        assert (await dave.get(f"{path}/completions")).code == "not_found"
        assert not (await carol.get(f"{path}/completions")).data.get("done")

        await carol.post(f"{path}/{action}")
        assert (await carol.get(path)).data["done"]
        assert (await carol.get(f"{path}/completions?wait_s=20")).data["done"]


async def test_open_job_can_use_spot_checks(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        assert (await carol.post("/v1/jobs", {"acceptance": "spot-check"})).data["acceptance"] == "spot-check"
        assert (await carol.post("/v1/jobs")).data.get("acceptance", "trust") == "trust"


async def test_completions_are_listed_once_in_the_order_of_finishing(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        carol, alice = await api.requester("carol"), await api.worker("alice")
        job = (await carol.post("/v1/jobs")).data["id"]
        await carol.post("/v1/tasks", {"job": job, "tasks": [task(name) for name in "abc"]})
        await carol.post("/v1/tasks", {"tasks": [task("other")]})
        grants = {grant["task"]["urls"][0].rpartition("/")[2]: grant for grant in (await alice.poll(want=4))["grants"]}

        async def read(query: str) -> tuple[str, int]:
            page = (await carol.get(f"/v1/jobs/{job}/completions?{query}")).data
            return "".join(item["urls"][0][-1] for item in page["items"]), page["cursor"]

        waiting = asyncio.create_task(read("wait_s=20"))
        await alice.poll(done=[alice.done(grants["other"])])
        await alice.poll(done=[alice.done(grants["c"])])
        names, cursor = await waiting
        assert names == "c"

        await alice.poll(done=[alice.done(grants["a"])])
        await carol.post(f"/v1/tasks/{grants['b']['task']['id']}/cancel")
        names, cursor = await read(f"cursor={cursor}&limit=1")
        assert (names, (await read(f"cursor={cursor}"))[0]) == ("a", "b")
        assert (await read(""))[0] == "cab"
        assert (await carol.post(f"/v1/jobs/{job}/close")).data["done"]


async def test_completions_include_the_status_unless_an_open_job_has_items(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        job = (await api.operator.post("/v1/jobs")).data["id"]
        path = f"/v1/jobs/{job}"
        submitted = await api.operator.post("/v1/tasks", {"job": job, "tasks": [task("a"), task("b")]})
        assert (await api.operator.get(f"{path}/completions")).data["job"] == (await api.operator.get(path)).data

        await api.operator.post(f"/v1/tasks/{submitted.data['tasks'][0]['id']}/cancel")
        assert "job" not in (await api.operator.get(f"{path}/completions")).data

        await api.operator.post(f"{path}/close")
        assert (await api.operator.get(f"{path}/completions")).data["job"] == (await api.operator.get(path)).data


async def test_each_task_gets_its_own_request_which_stays_private(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, alice = await api.requester("carol"), await api.worker("alice")
        tasks = [task("a", headers={"X-Key": "s3cret-1"}), task("a", headers={"X-Key": "s3cret-2"}), task("b")]
        submission = {"tasks": tasks, "request": {"headers": {"X-Key": "shared"}}, "trust_all_workers": True}
        submitted = (await carol.post("/v1/tasks", submission)).data
        assert [item["status"] for item in submitted["tasks"]] == ["created"] * 3
        assert b"s3cret" not in (await api.operator.get("/v1/queue/export")).body
        assert "s3cret" not in json.dumps((await api.operator.get("/v1/tasks")).data)

        grants = (await alice.poll(want=3, hello=NEWER))["grants"]
        assert [grant["task"]["request"]["headers"]["X-Key"] for grant in grants] == ["s3cret-1", "s3cret-2", "shared"]


@pytest.mark.slow
async def test_large_exchanges_are_spread_over_polls_and_kept_from_older_workers(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, older, alice = await api.requester("carol"), await api.worker("older"), await api.worker("alice")
        for name in "abcd":
            exchange = task(name, "exchange", method="PUT", body=bytes(1024 * 1024), is_exchange=True)
            await carol.post("/v1/tasks", {"tasks": [exchange]})
        hello = msgspec.structs.replace(HELLO, labels=(REQUESTS_LABEL,))
        assert not (await older.poll(want=4, hello=hello)).get("grants")

        first = await alice.poll(want=4, hello=NEWER)
        second = await alice.poll(
            held=[{"task": item["task"]["id"], "fence": item["fence"]} for item in first["grants"]]
        )
        assert max(len(json.dumps(response)) for response in (first, second)) < MAX_POLL_BYTES
        assert len({grant["task"]["id"] for grant in first["grants"] + second["grants"]}) == 4


async def test_invalid_per_task_requests_are_rejected(tmp_path: Path) -> None:
    cases = {
        "only exchange tasks support the PUT method": task("a", method="PUT"),
        "the body can be at most 65536 bytes": task("a", method="POST", body=bytes(65_537)),
        "the Range header cannot be set": task("a", headers={"Range": "bytes=0-1"}),
        "is_exchange must be set": task("a", "fetch", is_exchange=True),
        "the User-Agent header cannot be changed": task("a", "exchange", is_exchange=True, headers={"User-Agent": "x"}),
        "must be set on the submission": task("a", "crawl-page", method="POST"),
    }
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        for message, invalid in cases.items():
            assert message in (await carol.post("/v1/tasks", {"tasks": [invalid]})).body["error"]["message"]
        schedule = {"name": "teas", "cron": "0 6 * * *", "submission": {"tasks": [task("a", method="POST")]}}
        assert (
            "only supported by POST /v1/tasks" in (await carol.post("/v1/schedules", schedule)).body["error"]["message"]
        )
