"""Tests that workers get neither the columns of a URL list nor, unless they are trusted, the keys in its URLs."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from harness.api import running_api
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.content.outlinks import Outlinks
from swarm.ipfs.cid import raw_cid
from swarm.wire import encode
from tests.rendezvous.api.operator.test_trust import invite, poll
from tests.rendezvous.apps.crawler.test_crawls import URL, crawl, fetch

KEYED = {"kind": "noop", "urls": ["http://api.example/items?api_key=hunter2"]}


@pytest.mark.parametrize(
    ("meta", "granted"),
    [
        ({"_rows": [{"customer": "ada@example.com"}], "batch": "7"}, {"batch": "7"}),
        ({"_rows": "7"}, {"_rows": "7"}),
    ],
)
async def test_columns_stay_in_the_ledger(tmp_path: Path, meta: dict[str, Any], granted: dict[str, Any]) -> None:
    tasks = [{"kind": "noop", "urls": [f"http://h{number}.example/"], "meta": meta} for number in range(2)]
    async with running_api(tmp_path) as api:
        bob = await api.worker("bob")
        await bob.poll(want=0)
        first, second = (await api.operator.post("/v1/tasks", {"tasks": tasks})).data["tasks"]

        claimed = (await bob.post(f"/v1/tasks/{first['id']}/claim")).data
        grants = [claimed, *await poll(bob)]

        assert {grant["task"]["id"] for grant in grants} == {first["id"], second["id"]}
        assert all(grant["task"]["meta"] == granted for grant in grants)
        assert (await bob.get(f"/v1/tasks/{first['id']}")).code == "forbidden"
        assert (await api.operator.get(f"/v1/tasks/{first['id']}")).data["meta"] == meta


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/v1/tasks", {"tasks": [KEYED]}),
        ("/v1/tasks", {"tasks": [{**KEYED, "urls": ["http://api.example/", *KEYED["urls"]]}]}),
        ("/v1/tasks", {"tasks": [{**KEYED, "kind": "crawl-page"}], "crawl": {"start": KEYED["urls"]}}),
        ("/v1/schedules", {"name": "items", "cron": "@yearly", "submission": {"tasks": [KEYED]}}),
    ],
)
async def test_key_is_refused_without_a_trusted_worker(tmp_path: Path, path: str, body: dict[str, Any]) -> None:
    async with running_api(tmp_path) as api:
        reply = await api.operator.post(path, body)

        assert reply.code == "no_trusted_worker"
        assert reply.body["error"]["message"].startswith("a URL's api_key parameter counts as a credential")
        assert "hunter2" not in str(reply.body)
        assert (await api.operator.get("/v1/jobs")).data["items"] == []


async def test_key_goes_only_to_trusted_workers_unless_all_are_trusted(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob = await api.worker("alice", invite=(await invite(api))[0]), await api.worker("bob")
        await api.operator.post("/v1/tasks", {"tasks": [KEYED]})
        assert await poll(bob) == []
        assert [grant["task"]["is_private"] for grant in await poll(alice)] == [True]

        other = {**KEYED, "urls": ["http://other.example/?api_key=hunter2"]}
        await api.operator.post("/v1/tasks", {"tasks": [other], "trust_all_workers": True})
        assert [grant["task"]["urls"] for grant in await poll(bob)] == [other["urls"]]


async def test_key_is_refused_if_the_store_is_public(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await api.worker("alice", invite=(await invite(api))[0])
        api.server.ledger.store_access.is_public = True

        assert (await api.operator.post("/v1/tasks", {"tasks": [KEYED]})).code == "public_store"


async def test_discovered_key_needs_no_trusted_worker_even_after_an_export(tmp_path: Path) -> None:
    link = f"{URL}items?api_key=hunter2"
    links = encode(Outlinks(links=(link,)))
    async with running_api(tmp_path / "old") as api:
        await crawl(api.operator)
        await api.server.store.put(raw_cid(links), links)
        await fetch(api, "alice", UrlOutcome(url=URL, status=200, links=ContentRef(raw_cid(links), len(links))))
        exported = json.loads((await api.operator.get("/v1/queue/export")).body.splitlines()[-1])
        del exported["state"]  # it is then submitted, instead of being restored with its job

        assert (await fetch(api, "bob"))["urls"] == [link]
    async with running_api(tmp_path / "new") as api:
        assert (await api.operator.post("/v1/queue/import", json.dumps(exported).encode())).data["created"] == 1
        assert (await api.operator.post("/v1/queue/import", json.dumps(KEYED).encode())).data["refused"] == 1
