"""Tests for server-sent events: visibility, resumption and keep-alives."""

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

from harness.api import ApiHarness, Caller, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api.dispatch import event_buffer


@attrs.define
class EventReader:
    """The reading end of an event stream."""

    response: aiohttp.ClientResponse
    comments: int = 0

    async def next(self) -> dict[str, Any]:
        """Return the next event, counting and skipping comments."""
        while True:
            lines = await self._block()
            if lines[0].startswith(":"):
                self.comments += 1
                continue
            fields = dict(line.split(": ", 1) for line in lines)
            event: dict[str, Any] = json.loads(fields["data"])
            assert fields["id"] == str(event["id"])
            assert fields["event"] == event["move"]
            return event

    async def comment(self) -> str:
        return (await self._block())[0]

    async def _block(self) -> list[str]:
        lines: list[str] = []
        async with asyncio.timeout(TEST_TIMEOUT_S):
            while (line := (await self.response.content.readline()).decode().rstrip("\n")) or not lines:
                assert line or not self.response.content.at_eof(), "the stream ended"
                if line:
                    lines.append(line)
        return lines


@contextlib.asynccontextmanager
async def listen(caller: Caller, query: str = "", **headers: str) -> AsyncIterator[EventReader]:
    request_headers = {
        "Authorization": f"Bearer {caller.key}",
        **{name.replace("_", "-"): v for name, v in headers.items()},
    }
    async with caller.http.get(f"{caller.url}/v1/events{query}", headers=request_headers) as response:
        assert response.status == 200, await response.read()
        assert response.content_type == "text/event-stream"
        reader = EventReader(response)
        assert await reader.comment() == ": open"
        yield reader


async def moves(api: ApiHarness, task: str) -> list[str]:
    return [event["move"] for event in (await api.operator.get(f"/v1/tasks/{task}/events")).data["items"]]


async def test_an_owner_sees_its_own_tasks_live(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, dave, alice = await api.requester("carol"), await api.requester("dave"), await api.worker("alice")
        async with listen(carol) as own_stream, listen(api.operator) as everything:
            (theirs,) = await api.submit(dave)
            (own,) = await api.submit(carol)
            await alice.poll(want=8)

            events = [await own_stream.next() for _ in range(2)]
            assert [(event["task"], event["move"]) for event in events] == [(own, "submitted"), (own, "granted")]
            assert events[1]["who"] == alice.address
            all_events = [await everything.next() for _ in range(4)]
            assert {event["task"] for event in all_events} == {own, theirs}


async def test_a_worker_sees_the_tasks_that_it_holds(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, alice, bob = await api.requester("carol"), await api.worker("alice"), await api.worker("bob")
        async with listen(bob) as stream:
            await api.submit(carol, 2)
            (first,) = (await alice.poll(want=1))["grants"]
            (second,) = (await bob.poll(want=1))["grants"]
            event = await stream.next()
            assert (event["task"], event["move"]) == (second["task"]["id"], "granted")
            assert event["task"] != first["task"]["id"]


async def test_stream_resumes_from_last_event_id(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, dave = await api.requester("carol"), await api.requester("dave")
        async with listen(carol) as stream:
            tasks = await api.submit(carol, 3)
            last = (await stream.next())["id"]
        await api.submit(dave, 2)
        await carol.post(f"/v1/tasks/{tasks[0]}/cancel")
        async with listen(carol, Last_Event_ID=str(last)) as stream:
            events = [await stream.next() for _ in range(3)]
        assert [event["task"] for event in events] == [tasks[1], tasks[2], tasks[0]]
        assert events[-1]["move"] == "cancelled"


async def test_stream_resumes_after_root_restart(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        tasks = await api.submit(carol, 3)
    async with running_api(tmp_path) as api:
        again = Caller(http=api.http, url=api.url, key=carol.key)
        async with listen(again, Last_Event_ID="0") as stream:
            assert [(await stream.next())["task"] for _ in range(3)] == tasks
            await again.post(f"/v1/tasks/{tasks[2]}/cancel")
            assert (await stream.next())["move"] == "cancelled"


async def test_events_older_than_buffer_are_read_from_ledger(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_buffer, "BUFFER_SIZE", 4)
    monkeypatch.setattr(event_buffer, "CHUNK_SIZE", 3)
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        tasks = await api.submit(carol, 20)
        async with listen(carol, "?after=0") as stream:
            assert [(await stream.next())["task"] for _ in range(20)] == tasks


async def test_stream_can_be_filtered_by_task(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        (first,) = await api.submit(carol)
        async with listen(carol, f"?task={first}") as stream:
            (second,) = await api.submit(carol)
            await carol.post(f"/v1/tasks/{second}/cancel")
            await carol.post(f"/v1/tasks/{first}/cancel")
            assert (await stream.next())["task"] == first


async def test_a_quiet_stream_is_pinged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert event_buffer.PING_S == 20.0
    monkeypatch.setattr(event_buffer, "PING_S", 0.05)
    async with running_api(tmp_path) as api, listen(await api.requester("carol")) as stream:
        assert await stream.comment() == ": ping"
        assert await stream.comment() == ": ping"


@pytest.mark.parametrize("event_id", ["x", "-1", "1.5", str(2**63), "١", "9" * 5_000])
async def test_invalid_last_event_id_is_rejected(tmp_path: Path, event_id: str) -> None:
    async with running_api(tmp_path) as api:
        reply = await api.operator.get("/v1/events", Last_Event_ID=event_id)
        assert (reply.status, reply.code) == (400, "bad_request")


async def test_stream_limit_per_key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_buffer, "MAX_READERS_PER_KEY", 1)
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        async with listen(carol):
            assert (await carol.get("/v1/events")).code == "rate_limited"
            async with listen(api.operator):
                assert api.server.stream.readers == 2
