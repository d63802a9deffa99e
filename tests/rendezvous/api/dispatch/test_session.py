"""Tests for WebSocket sessions: polls and pushes."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import attrs
import pytest

from harness.api import HELLO, ApiHarness, Worker, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api.dispatch import sessions as session_module
from rendezvous.api.http.rate_limit import Limits, RateLimiter
from rendezvous.fleet.worker import Worker as FleetWorker
from rendezvous.ledger.models.admin_ops import Revoke
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.ipfs.bundle import encode_bundles
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.frames import CompressedBlock, compress
from swarm.protocol.poll import ClaimLimits
from swarm.wire import encode


@attrs.define
class SessionClient:
    """A worker's end of a session."""

    socket: aiohttp.ClientWebSocketResponse
    worker: Worker

    async def send_poll(self, **fields: Any) -> None:
        await self.socket.send_bytes(encode(self.worker.build_poll(**fields)))

    async def receive(self) -> dict[str, Any]:
        async with asyncio.timeout(TEST_TIMEOUT_S):
            message = await self.socket.receive()
        assert message.type is aiohttp.WSMsgType.BINARY, message
        frame: dict[str, Any] = json.loads(message.data)
        return frame

    async def poll(self, **fields: Any) -> dict[str, Any]:
        await self.send_poll(**fields)
        return await self.receive()

    async def closed(self) -> int | None:
        async with asyncio.timeout(TEST_TIMEOUT_S):
            message = await self.socket.receive()
            while message.type is aiohttp.WSMsgType.BINARY and json.loads(message.data)["frame"] == "nudge":
                message = await self.socket.receive()
        assert message.type in {aiohttp.WSMsgType.CLOSE, aiohttp.WSMsgType.CLOSED}, message
        return self.socket.close_code


@contextlib.asynccontextmanager
async def open_session(api: ApiHarness, worker: Worker, *, autoping: bool = True) -> AsyncIterator[SessionClient]:
    async with api.http.ws_connect(
        f"{api.url}/v1/session", headers={"Authorization": f"Bearer {worker.key}"}, autoping=autoping
    ) as socket:
        yield SessionClient(socket, worker)


async def test_polling_over_session(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        await api.submit(carol, 2)
        async with open_session(api, alice) as session:
            response = await session.poll(want=2)
            assert (response["frame"], response["n"], len(response["grants"])) == ("turn", 1, 2)
            done = [alice.done(grant) for grant in response["grants"]]
            response = await session.poll(done=done)
            assert [outcome["status"] for outcome in response["outcomes"]] == ["completed"] * 2


async def test_pipelined_polls_are_handled_in_order(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        async with open_session(api, alice) as session:
            for _ in range(10):
                await session.send_poll()
            assert [(await session.receive())["n"] for _ in range(10)] == list(range(1, 11))


def page(alice: Worker, grant: dict[str, Any], body: bytes) -> dict[str, Any]:
    """Build a completion for a page with this body."""
    fetched = UrlOutcome(url="http://h0.example/", status=200, body=ContentRef(cid=raw_cid(body), size_bytes=len(body)))
    return alice.done(grant, outcomes=(fetched,))


async def test_bundles_are_verified_and_stored(tmp_path: Path) -> None:
    def bundle(body: bytes, sent: bytes) -> bytes:
        return next(encode_bundles([CompressedBlock(raw_cid(body), len(body), compress(sent))]))

    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        await api.submit(carol, 1)
        async with open_session(api, alice) as session:
            (grant,) = (await session.poll(want=1))["grants"]
            wrong_size = UrlOutcome(url="http://h0.example/", body=ContentRef(cid=raw_cid(b"tea"), size_bytes=4))
            for sent, done, expected in (
                (b"rum", page(alice, grant, b"tea"), "result_unreadable"),
                (b"tea", alice.done(grant, outcomes=(wrong_size,)), "result_unreadable"),
                (b"tea", page(alice, grant, b"tea"), "completed"),
            ):
                await session.socket.send_bytes(bundle(b"tea", sent))
                (outcome,) = (await session.poll(done=[done]))["outcomes"]
                assert (outcome.get("status") or outcome["error"]["code"]) == expected
        assert (await carol.get(f"/v1/content/{raw_cid(b'tea')}")).body == b"tea"


async def test_poll_can_be_retried_on_new_session(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        await api.submit(carol, 1)
        async with open_session(api, alice) as session:
            first = await session.poll(want=1)
        alice.n -= 1
        async with open_session(api, alice) as session:
            second = await session.poll(want=1)
        assert first == second


async def test_page_is_offered_to_a_worker_that_has_room_for_its_host(tmp_path: Path) -> None:
    limits = ClaimLimits(per_host=1)
    async with running_api(tmp_path) as api:
        alice, bob = await api.worker("alice"), await api.worker("bob")
        await api.submit(await api.requester("carol"), 1)
        async with open_session(api, alice) as full, open_session(api, bob) as other:
            assert len((await full.poll(want=2, limits=limits))["grants"]) == 1
            await other.poll(want=1)
            tasks = await api.submit(await api.requester("dave"), 1)
            assert await other.receive() == {"frame": "nudge", "tasks": tasks}


async def test_waiting_workers_are_offered_disjoint_tasks(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob, carol = await api.worker("alice"), await api.worker("bob"), await api.requester("carol")
        async with open_session(api, alice) as first, open_session(api, bob) as second:
            await first.poll(want=8, gossip=True)
            await second.poll(want=8, gossip=True)
            tasks = await api.submit(carol, 4)
            nudges = [await first.receive(), await second.receive()]
            assert [len(nudge["tasks"]) for nudge in nudges] == [2, 2]
            assert {task for nudge in nudges for task in nudge["tasks"]} == set(tasks)


async def test_released_task_wakes_idle_worker(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob, carol = await api.worker("alice"), await api.worker("bob"), await api.requester("carol")
        await api.submit(carol, 1)
        (grant,) = (await bob.poll(want=1))["grants"]
        async with open_session(api, alice) as session:
            await session.poll()
            await bob.poll(released=[{"task": grant["task"]["id"], "fence": grant["fence"]}])
            assert (await session.receive())["frame"] == "nudge"


async def test_cancellation_is_pushed_to_worker(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        (task,) = await api.submit(carol, 1)
        async with open_session(api, alice) as session:
            await session.poll(want=1)
            await carol.post(f"/v1/tasks/{task}/cancel")
            frame = await session.receive()
            assert (frame["frame"], frame["tasks"]) == ("cancel", [task])


async def test_a_second_session_of_a_worker_replaces_the_first(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        async with open_session(api, alice) as first, open_session(api, alice) as second:
            assert await first.closed() == session_module.CLOSE_REPLACED
            assert (await second.poll())["frame"] == "turn"


async def test_a_session_whose_key_is_revoked_is_closed_with_4001(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session_module, "RECHECK_S", 0.05)
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        async with open_session(api, alice) as session:
            await session.poll()
            await api.server.ledger.call(Revoke(owner=alice.address, who="operator", why="a test"))
            api.server.keys.clear_cache()
            assert await session.closed() == 4001


@pytest.mark.parametrize(
    "message", [b"", b"[]", b"{", b"\xff", b'{"boot":"b"}', b'{"boot":"boot-0001","n":1,"free":1,"surprise":1}']
)
async def test_invalid_message_is_rejected_and_session_continues(tmp_path: Path, message: bytes) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        async with open_session(api, alice) as session:
            await session.socket.send_bytes(message)
            frame = await session.receive()
            assert (frame["frame"], frame["error"]["code"]) == ("refused", "bad_request")
            assert (await session.poll())["frame"] == "turn"


async def test_too_many_invalid_messages_close_session(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        async with open_session(api, alice) as session:
            for _ in range(session_module.MAX_INVALID_MESSAGES + 1):
                await session.socket.send_bytes(b"{")
            for _ in range(session_module.MAX_INVALID_MESSAGES):
                assert (await session.receive())["frame"] == "refused"
            assert await session.closed() == session_module.CLOSE_POLICY


async def test_session_polls_are_rate_limited(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, now_s = await api.worker("alice"), [0.0]
        limiter = RateLimiter(Limits(key_rate_per_s=0.5, key_burst=3), clock=lambda: now_s[0])
        object.__setattr__(api.server, "limiter", limiter)
        async with open_session(api, alice) as session:  # the upgrade request counts too
            frames = [await session.poll() for _ in range(3)]
            assert [frame["frame"] for frame in frames] == ["turn", "turn", "refused"]
            assert (frames[2]["n"], frames[2]["error"]["code"]) == (3, "rate_limited")
            assert frames[2]["error"]["retry_after_s"] == 2.0
            now_s[0] += 2.0
            assert (await session.poll())["frame"] == "turn"


async def test_worker_that_stops_reading_is_disconnected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_module, "SEND_TIMEOUT_S", 0.2)
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        async with open_session(api, alice) as session:
            await session.poll()
            (worker,) = api.server.fleet.all()
            assert worker.session is not None
            for _ in range(30):  # enough to fill both socket buffers
                worker.session.cancel(("a" * 36,) * 20_000)
            async with asyncio.timeout(TEST_TIMEOUT_S):
                await _wait_closed(api, worker)
        async with open_session(api, alice) as session:
            assert (await session.poll())["frame"] == "turn"


async def _wait_closed(api: ApiHarness, worker: FleetWorker) -> None:
    while True:
        if worker.session is None and len(api.server.sessions) == 0:
            return
        await asyncio.sleep(0.02)


async def test_a_session_needs_a_workers_key_and_an_upgrade(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        assert (await api.anyone.get("/v1/session")).code == "unauthorized"
        assert (await carol.get("/v1/session")).code == "forbidden"
        assert (await alice.get("/v1/session")).code == "bad_request"


async def test_shutdown_closes_sessions_with_1001(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        async with open_session(api, alice) as session:
            await session.poll()
            closing = asyncio.create_task(api.server.sessions.close_all())
            assert await session.closed() == 1001
            await closing


async def test_waiting_worker_is_woken_when_rate_limit_allows(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=5.0) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        urls = [f"http://slow.example/{number}" for number in range(7)]
        await carol.post("/v1/tasks", {"tasks": [{"kind": "noop", "urls": [url]} for url in urls]})
        async with open_session(api, alice) as session:
            response = await session.poll(want=7, gossip=True)
            held = [{"task": grant["task"]["id"], "fence": grant["fence"]} for grant in response["grants"]]
            assert len(held) == 5  # the burst
            while len(held) < 7:
                assert (await session.receive())["frame"] == "nudge"
                grants = (await session.poll(want=8 - len(held), held=held, gossip=True))["grants"]
                assert grants  # possibly two, on a slow machine
                held += [{"task": grant["task"]["id"], "fence": grant["fence"]} for grant in grants]


async def test_clean_close_marks_worker_offline(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        async with open_session(api, alice) as session:
            await session.poll(free=0)
            (busy,) = (await api.operator.get("/v1/workers")).data["items"]
            await session.socket.close()
        async with asyncio.timeout(TEST_TIMEOUT_S):
            while (await api.operator.get("/v1/workers")).data["items"][0]["status"] != "offline":
                pass
        assert busy["status"] == "busy"


async def test_wakeup_racing_with_poll_does_not_suppress_next_wakeup(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=1_000.0) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        async with open_session(api, alice) as session:
            frames: list[str] = []
            while frames != ["nudge", "turn"]:  # retry until a poll in progress claims the new task
                submission = asyncio.create_task(api.submit(carol, 1))
                frames, grants = [], []
                await session.send_poll(hello=HELLO, want=8)
                while not grants:
                    response = await session.receive()
                    frames.append(response["frame"])
                    grants = response.get("grants", [])
                    if frames == ["turn", "nudge"]:
                        await session.send_poll(want=8)
                await submission
                if frames != ["nudge", "turn"]:
                    await session.poll(free=0, done=[alice.done(grant) for grant in grants])
            (task,) = await api.submit(carol, 1)
            assert await session.receive() == {"frame": "nudge", "tasks": [task]}
