"""``GET /v1/events``: the history as it is written, as server-sent events.

Chunks leave at most every ``GATHER_S``: it takes 2 % of a core for 50 readers at 500 events/s, where single writes take
24 % (facts/ledger.md §6).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from aiohttp import web

from rendezvous.api.dispatch import event_buffer as stream
from rendezvous.api.dispatch.event_buffer import Kept
from rendezvous.api.http.integers import whole_number
from rendezvous.api.http.request import Call, Caller
from rendezvous.api.resources import Door
from swarm.model import Refusal, RefusalCode, Role
from swarm.wire import MAX_INT, EventView

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

GATHER_S: Final = 0.05
#: A reader that doesn't take a chunk in this time is cut, seconds.
SEND_TIMEOUT_S: Final = 20.0


def _wanted(caller: Caller, job: str | None, task: str | None) -> Callable[[Kept], bool]:
    """Which events a caller gets: an owner its own, a worker those of its leases, the operator all."""

    def is_wanted(kept: Kept) -> bool:
        if caller.role is Role.REQUESTER and kept.owner != caller.owner:
            return False
        if caller.role is Role.WORKER and kept.worker != caller.owner:
            return False
        return (job is None or kept.job == job) and (task is None or kept.task == task)

    return is_wanted


async def events(door: Door, call: Call) -> web.StreamResponse | Refusal:
    """Your tasks' history as it is written: server-sent events; resumes from Last-Event-ID."""
    said = call.request.headers.get("Last-Event-ID") or call.queries["after"]
    cursor = (
        whole_number(said, at_most=MAX_INT) if said else await door.ledger.read(lambda reader: reader.last_event_id())
    )
    if cursor is None:
        return Refusal(RefusalCode.BAD_REQUEST, "Last-Event-ID is the id of an event: a whole number")
    with door.stream.reading(call.who.digest) as has_place:
        if not has_place:
            return Refusal(
                RefusalCode.RATE_LIMITED, "too many event streams are open; close one, or wait", stream.PING_S
            )
        response = web.StreamResponse(
            headers={"Content-Type": "text/event-stream", "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
        )
        await response.prepare(call.request)
        # A reader that left, or is too slow, comes back with Last-Event-ID.
        with contextlib.suppress(ConnectionError, TimeoutError):
            await _send(response, b": open\n\n")
            await _follow(door, call, response, cursor)
        return response


async def _follow(door: Door, call: Call, response: web.StreamResponse, cursor: int) -> None:
    is_wanted = _wanted(call.who, call.queries["job"], call.queries["task"])
    while not door.is_stopping():
        more = door.stream.more()
        found, through = await _next(door, call.who, cursor)
        cursor = max(cursor, through)
        wanted = [kept.chunk for kept in found if is_wanted(kept)]
        if wanted:
            await _send(response, b"".join(wanted))
        if found:
            await asyncio.sleep(GATHER_S)
            continue
        try:
            async with asyncio.timeout(stream.PING_S):
                await more.wait()
        except TimeoutError:
            await _send(response, b": ping\n\n")


async def _next(door: Door, caller: Caller, cursor: int) -> tuple[list[Kept], int]:
    if door.stream.covers(cursor):
        found = door.stream.after(cursor)
        return found, found[-1].id if found else cursor
    owner = caller.owner if caller.role is Role.REQUESTER else None

    def look(reader: LedgerReader) -> tuple[int, Sequence[EventView]]:
        newest = reader.last_event_id()  # first: what is committed meanwhile must not be skipped
        return newest, reader.events_after(cursor, owner, stream.CHUNK)

    newest, views = await door.ledger.read(look)
    kept = [Kept(view.id, owner, view.who, view.job, view.task, view) for view in views]
    if len(kept) < stream.CHUNK:
        return kept, max(cursor, newest, kept[-1].id if kept else 0)
    return kept, kept[-1].id


async def _send(response: web.StreamResponse, chunk: bytes) -> None:
    async with asyncio.timeout(SEND_TIMEOUT_S):
        await response.write(chunk)
