"""Tests for ``--mode assign``, which pushes tasks to the least loaded worker."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from pathlib import Path
from typing import Any

import msgspec

from harness.api import HELLO, ApiHarness, running_api
from harness.patience import TEST_TIMEOUT_S
from tests.rendezvous.api.dispatch.test_session import SessionClient, open_session


async def _receive_grants(session: SessionClient) -> dict[str, Any]:
    frame = await session.receive()
    assert frame["frame"] == "grants", frame
    return frame


async def test_task_is_pushed_without_being_claimed(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        async with open_session(api, alice) as session:
            await session.poll()
            (task,) = await api.submit(carol, 1)
            frame = await _receive_grants(session)
            assert (frame["boot"], frame["n"]) == (alice.boot, 1)
            assert frame["after_s"] >= 0
            (grant,) = frame["grants"]
            assert (grant["task"]["id"], grant["via"]) == (task, "assign")
            view = (await carol.get(f"/v1/tasks/{task}")).data
            assert (view["status"], view["assignee"], view["via"]) == ("active", alice.address, "assign")

            response = await session.poll(done=[alice.done(grant)])
            assert response["outcomes"][0]["status"] == "completed"
        assert (await api.operator.get("/v1/status")).data["mode"] == "assign"


async def test_claim_over_session_results_in_push(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        (task,) = await api.submit(carol, 1)
        async with open_session(api, alice) as session:
            assert "grants" not in await session.poll(want=8, offers=[task])
            assert [grant["task"]["id"] for grant in (await _receive_grants(session))["grants"]] == [task]


async def test_tasks_are_assigned_in_proportion_to_slots(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as api, contextlib.AsyncExitStack() as stack:
        carol = await api.requester("carol")
        sessions = {}
        for name, slots in (("alice", 8), ("bob", 8), ("dave", 4)):
            worker = await api.worker(name)
            sessions[name] = await stack.enter_async_context(open_session(api, worker))
            await sessions[name].poll(hello=msgspec.structs.replace(HELLO, slots=slots), free=slots)
        await api.submit(carol, 10)
        received = {name: len((await _receive_grants(session))["grants"]) for name, session in sessions.items()}
        assert received == {"alice": 4, "bob": 4, "dave": 2}


async def test_single_tasks_rotate_among_idle_workers(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as api, contextlib.AsyncExitStack() as stack:
        carol = await api.requester("carol")
        holders = []
        for name in ("alice", "bob", "dave"):
            session = await stack.enter_async_context(open_session(api, await api.worker(name)))
            await session.poll()
            holders.append(session)
        received = []
        for _ in range(3):
            (task,) = await api.submit(carol, 1)
            frames = [asyncio.create_task(session.socket.receive()) for session in holders]
            async with asyncio.timeout(TEST_TIMEOUT_S):
                done, rest = await asyncio.wait(frames, return_when=asyncio.FIRST_COMPLETED)
            assert len(done) == 1
            number = frames.index(done.pop())
            for left in rest:
                left.cancel()
            await asyncio.gather(*rest, return_exceptions=True)
            received.append(holders[number].worker.address)
            grant = (await carol.get(f"/v1/tasks/{task}")).data
            assert grant["assignee"] == received[-1]
            done_now = {"task": {"id": task}, "fence": grant["fence"]}
            await holders[number].poll(done=[holders[number].worker.done(done_now)])
        assert len(set(received)) == 3


async def test_pushes_do_not_exceed_free_slots(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        await api.submit(carol, 5)
        async with open_session(api, alice) as session:
            await session.poll(free=2)
            grants = (await _receive_grants(session))["grants"]
            assert len(grants) == 2
            held = [{"task": grant["task"]["id"], "fence": grant["fence"]} for grant in grants]
            assert "grants" not in await session.poll(free=0, held=held)
            response = await session.poll(free=1, held=held[1:], done=[alice.done(grants[0])])
            assert response["outcomes"][0]["status"] == "completed"
            assert len((await _receive_grants(session))["grants"]) == 1


async def test_lost_push_is_resent_at_next_poll(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        await api.submit(carol, 1)
        async with open_session(api, alice) as session:
            await session.poll()
            (pushed,) = (await _receive_grants(session))["grants"]
        async with open_session(api, alice) as session:  # as if the push had never arrived
            (again,) = (await session.poll())["grants"]
            assert (again["task"]["id"], again["fence"]) == (pushed["task"]["id"], pushed["fence"])


async def test_tasks_are_reassigned_after_worker_restart(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        await api.submit(carol, 1)
        async with open_session(api, alice) as session:
            await session.poll()
            (old,) = (await _receive_grants(session))["grants"]
        alice.boot, alice.n = "boot-0002", 0
        async with open_session(api, alice) as session:
            await session.poll()
            frame = await _receive_grants(session)
            assert frame["boot"] == "boot-0002"
            assert frame["grants"][0]["fence"] > old["fence"]


async def test_worker_without_session_claims_by_polling(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        (task,) = await api.submit(carol, 1)
        (grant,) = (await alice.poll(want=1))["grants"]
        assert (grant["task"]["id"], grant["via"]) == (task, "want")


async def test_nothing_is_pushed_while_the_swarm_is_paused(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        async with open_session(api, alice) as session:
            await session.poll()
            await api.operator.post("/v1/admin/pause", {"why": "a test"})
            assert (await session.receive())["frame"] == "pause"
            (task,) = await api.submit(carol, 1)
            assert "grants" not in await session.poll()
            await api.operator.post("/v1/admin/resume", {})
            other = await session.receive()
            if other["frame"] == "grants":  # the resume message and the grant can arrive in either order
                frame, other = other, await session.receive()
            else:
                frame = await _poll_and_receive_grants(session)
            assert other == {"frame": "pause"}
            assert [grant["task"]["id"] for grant in frame["grants"]] == [task]


async def test_tasks_are_pushed_when_host_rate_limit_allows(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign", host_rate=5.0) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        async with open_session(api, alice) as session:
            await session.poll()
            new_tasks = [{"kind": "noop", "urls": [f"http://one.example/{number}"]} for number in range(7)]
            await carol.post("/v1/tasks", {"tasks": new_tasks})
            received: Counter[str] = Counter()
            while received.total() < 7:
                received.update(grant["via"] for grant in (await _receive_grants(session))["grants"])
            assert received == {"assign": 7}


async def test_tasks_are_pushed_when_swarm_rate_limit_allows(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign", swarm_rate=2.0) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        async with open_session(api, alice) as session:
            await session.poll()
            await api.submit(carol, 4)
            received = 0
            while received < 4:  # without further polls
                received += len((await _receive_grants(session))["grants"])


async def _poll_and_receive_grants(session: SessionClient) -> dict[str, Any]:
    """Poll and return the resulting push, which may arrive before the response."""
    await session.send_poll()
    frames = [await session.receive(), await session.receive()]
    return next(frame for frame in frames if frame["frame"] == "grants")


async def test_tasks_are_assigned_only_to_capable_workers(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as api, contextlib.AsyncExitStack() as stack:
        carol = await api.requester("carol")
        capable, incapable = await _open_two_sessions(api, stack)
        await api.submit(carol, 1, requires={"labels": ["gpu"]})
        assert len((await _receive_grants(capable))["grants"]) == 1
        assert "grants" not in await incapable.poll()


async def _open_two_sessions(api: ApiHarness, stack: contextlib.AsyncExitStack) -> tuple[SessionClient, SessionClient]:
    alice, bob = await api.worker("alice"), await api.worker("bob")
    first = await stack.enter_async_context(open_session(api, alice))
    second = await stack.enter_async_context(open_session(api, bob))
    await first.poll(hello=msgspec.structs.replace(HELLO, labels=("gpu",)))
    await second.poll()
    return first, second
