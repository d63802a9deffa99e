"""Polls and status requests while a real Kubo hangs."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from harness.api import running_api
from harness.services.kubo import Kubo, running_kubo
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.ipfs.bundle import encode_bundle
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.frames import CompressedBlock, compress
from swarm.worker.api.session import RESPONSE_TIMEOUT_S
from tests.rendezvous.api.dispatch.test_session import SessionClient, open_session
from tests.rendezvous.apps.crawler.quality.test_baselines import CURRENT, build_hello, complete, submit

pytestmark = pytest.mark.kubo

PAGE = b"<h1>Tea</h1>" * 1_000


@pytest.fixture
def kubo(tmp_path: Path) -> Iterator[Kubo]:
    with running_kubo(tmp_path / "kubo") as kubo:
        yield kubo


async def poll(session: SessionClient, **fields: Any) -> dict[str, Any]:
    """Poll, and give up when a real worker would."""
    async with asyncio.timeout(RESPONSE_TIMEOUT_S):
        await session.send_poll(**fields)
        while (frame := await session.receive())["frame"] == "nudge":
            pass
    return frame


@pytest.mark.parametrize("is_uploaded", [True, False], ids=["through the IPFS API", "in a bundle"])
async def test_hung_kubo_delays_only_the_result(tmp_path: Path, kubo: Kubo, is_uploaded: bool) -> None:
    async with running_api(tmp_path, ipfs=kubo.multiaddr) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        tasks = await api.submit(carol, 3, max_attempts=1)
        async with open_session(api, alice) as session:
            finished, running = (await poll(session, want=2))["grants"]
            outcome = UrlOutcome(url=finished["task"]["urls"][0], status=200, body=ContentRef(raw_cid(PAGE), len(PAGE)))
            done = alice.done(finished, outcomes=(outcome,))
            held = {"task": running["task"]["id"], "fence": running["fence"], "renew": True}
            if is_uploaded:
                await api.server.store.put(raw_cid(PAGE), PAGE)

            with kubo.frozen():
                if not is_uploaded:
                    block = CompressedBlock(raw_cid(PAGE), len(PAGE), compress(PAGE))
                    await session.socket.send_bytes(encode_bundle([block]))
                response = await poll(session, done=[done], held=[held], want=1)
                async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                    status, metrics = await asyncio.gather(api.operator.get("/v1/status"), api.operator.get("/metrics"))

            assert [entry["error"]["code"] for entry in response["outcomes"]] == ["ipfs_unavailable"]
            assert {lease["task"] for lease in response["renewed"]} == {done["task"], held["task"]}
            assert [grant["task"]["id"] for grant in response["grants"]] == tasks[2:]
            assert (status.data["tasks"]["active"], metrics.status) == (3, 200)

            while "error" in (result := (await poll(session, done=[done], held=[held]))["outcomes"][0]):
                assert result["error"]["code"] == "ipfs_unavailable"
            assert result["status"] == "completed"
        assert await api.server.store.get(raw_cid(PAGE)) == PAGE


async def test_page_whose_baseline_was_delayed_needs_a_new_grant(tmp_path: Path, kubo: Kubo) -> None:
    fields, urls = {"name": "h1::text"}, ["https://shop.example/tea"]
    async with running_api(tmp_path, ipfs=kubo.multiaddr) as api:
        alice = await api.trusted_worker("alice")
        await submit(api, fields, urls)
        first = await alice.poll(hello=build_hello(CURRENT), want=1)
        await complete(api, alice, first["grants"], CURRENT, lambda _: {"name": "Tea"})
        job = await submit(api, fields, urls, since="last")

        with kubo.frozen():
            assert not (await alice.poll(want=1)).get("grants")
            assert (await api.operator.post(f"/v1/jobs/{job}/pause", {})).status == 200
        assert not (await alice.poll(want=1)).get("grants")

        await api.operator.post(f"/v1/jobs/{job}/resume", {})
        while not (grants := (await alice.poll(want=1)).get("grants")):
            pass
        (task,) = (grant["task"] for grant in grants)
        assert (task["urls"], task.get("attempt", 1)) == (urls, 1)
        assert task["earlier"]["outcome"]["headers"] == {"etag": "1"}
