"""What a job's requests carry, at the door: its worker gets it, and nobody else sees it."""

from __future__ import annotations

import base64
import json
from pathlib import Path
from typing import Any

import msgspec

from swarm.wire import REQUESTS_LABEL
from tests.rendezvous.api_harness import HELLO, running_api

NEWER = msgspec.structs.replace(HELLO, labels=(REQUESTS_LABEL,))


def search(query: str, **options: Any) -> dict[str, Any]:
    body = base64.b64encode(query.encode()).decode()
    request = {"method": "POST", "body": body, "headers": {"Authorization": "s3cret"}, **options}
    return {"tasks": [{"kind": "noop", "urls": ["http://h.example/search"]}], "request": request}


async def test_two_bodies_are_two_pages_and_only_their_worker_reads_them(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        carol, older, alice = await stage.requester("carol"), await stage.worker("older"), await stage.worker("alice")
        first = (await carol.post("/v1/tasks", search("tea"))).data
        again = (await carol.post("/v1/tasks", search("tea") | {"job": first["job"]})).data
        other = (await carol.post("/v1/tasks", search("coffee") | {"job": first["job"]})).data
        assert [answer["tasks"][0]["status"] for answer in (first, again, other)] == ["created", "duplicate", "created"]

        assert not (await older.poll(want=2)).get("grants")
        granted = [grant["task"] for grant in (await alice.poll(want=2, hello=NEWER))["grants"]]
        assert {base64.b64decode(task["request"]["body"]) for task in granted} == {b"tea", b"coffee"}
        assert not any(task.get("spec") for task in granted)

        task = first["tasks"][0]["id"]
        paths = (f"/v1/tasks/{task}", f"/v1/tasks/{task}/events", f"/v1/tasks/{task}/why", f"/v1/jobs/{first['job']}")
        seen = [json.dumps((await stage.operator.get(path)).data) for path in (*paths, "/v1/tasks", "/v1/jobs")]
        seen.append((await stage.operator.get("/v1/queue/export")).body.decode())
        assert not [text for text in seen if "s3cret" in text]


async def test_who_we_are_isnt_the_requesters_to_say(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        carol = await stage.requester("carol")
        refused = await carol.post("/v1/tasks", search("tea", headers={"User-Agent": "Mozilla/5.0"}))

        assert (refused.status, refused.code) == (400, "bad_request")
        assert "User-Agent" in refused.body["error"]["message"]


async def test_a_label_too_many_never_lets_older_workers_in(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        carol = await stage.requester("carol")
        asked = search("tea")
        asked["tasks"][0]["requires"] = {"labels": [f"label-{number}" for number in range(16)]}
        refused = await carol.post("/v1/tasks", asked)

        assert (refused.status, refused.code) == (400, "bad_request")
        assert "15 labels" in refused.body["error"]["message"]
