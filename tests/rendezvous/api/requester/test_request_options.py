"""Tests that a job's request options reach its worker and nobody else."""

from __future__ import annotations

import base64
import json
from pathlib import Path
from typing import Any

import msgspec

from harness.api import HELLO, running_api
from swarm.wire import REQUESTS_LABEL

NEWER = msgspec.structs.replace(HELLO, labels=(REQUESTS_LABEL,))


def search(query: str, **options: Any) -> dict[str, Any]:
    body = base64.b64encode(query.encode()).decode()
    request = {"method": "POST", "body": body, "headers": {"Authorization": "s3cret"}, **options}
    return {
        "tasks": [{"kind": "noop", "urls": ["http://h.example/search"]}],
        "request": request,
        "trust_all_workers": True,
    }


async def test_request_options_affect_dedupe_and_stay_private(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, older, alice = await api.requester("carol"), await api.worker("older"), await api.worker("alice")
        first = (await carol.post("/v1/tasks", search("tea"))).data
        again = (await carol.post("/v1/tasks", search("tea") | {"job": first["job"]})).data
        other = (await carol.post("/v1/tasks", search("coffee") | {"job": first["job"]})).data
        assert [response["tasks"][0]["status"] for response in (first, again, other)] == [
            "created",
            "duplicate",
            "created",
        ]

        assert not (await older.poll(want=2)).get("grants")
        granted = [grant["task"] for grant in (await alice.poll(want=2, hello=NEWER))["grants"]]
        assert {base64.b64decode(task["request"]["body"]) for task in granted} == {b"tea", b"coffee"}
        assert not any(task.get("spec") for task in granted)

        task = first["tasks"][0]["id"]
        paths = (f"/v1/tasks/{task}", f"/v1/tasks/{task}/events", f"/v1/tasks/{task}/why", f"/v1/jobs/{first['job']}")
        responses = [json.dumps((await api.operator.get(path)).data) for path in (*paths, "/v1/tasks", "/v1/jobs")]
        responses.append((await api.operator.get("/v1/queue/export")).body.decode())
        assert not [text for text in responses if "s3cret" in text]


async def test_user_agent_cannot_be_overridden(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        rejected = await carol.post("/v1/tasks", search("tea", headers={"User-Agent": "Mozilla/5.0"}))

        assert (rejected.status, rejected.code) == (400, "bad_request")
        assert "User-Agent" in rejected.body["error"]["message"]


async def test_request_options_reserve_one_label(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        body = search("tea")
        body["tasks"][0]["requires"] = {"labels": [f"label-{number}" for number in range(16)]}
        rejected = await carol.post("/v1/tasks", body)

        assert (rejected.status, rejected.code) == (400, "bad_request")
        assert "15 labels" in rejected.body["error"]["message"]
