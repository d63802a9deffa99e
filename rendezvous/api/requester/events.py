"""``GET /v1/events``: task events as server-sent events.

Writes are batched every ``BATCH_INTERVAL_S``. With 50 readers and 500 events per second, this uses 2% of a core instead
of 24%.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import Final

from aiohttp import web

from rendezvous.api.dispatch import event_buffer
from rendezvous.api.dispatch.event_buffer import BufferedEvent
from rendezvous.api.http.integers import whole_number
from rendezvous.api.http.request import Call, Caller
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.reader import LedgerReader
from swarm.model import Refusal, RefusalCode, Role
from swarm.wire import MAX_INT, EventView

BATCH_INTERVAL_S: Final = 0.05
#: A client that does not accept a chunk within this time is disconnected.
SEND_TIMEOUT_S: Final = 20.0


def _make_filter(caller: Caller, job: str | None, task: str | None) -> Callable[[BufferedEvent], bool]:
    """Build an event filter. Requesters see their own tasks, workers their own leases, and operators everything."""

    def matches(event: BufferedEvent) -> bool:
        if caller.role is Role.REQUESTER and event.owner != caller.owner:
            return False
        if caller.role is Role.WORKER and event.worker != caller.owner:
            return False
        return (job is None or event.job == job) and (task is None or event.task == task)

    return matches


async def events(server: ApiServer, call: Call) -> web.StreamResponse | Refusal:
    """Stream your tasks' events as server-sent events.

    The stream starts with the next event. Send ``Last-Event-ID`` to resume after a disconnect.
    """
    last_id = call.request.headers.get("Last-Event-ID") or call.queries["after"]
    cursor = (
        whole_number(last_id, at_most=MAX_INT)
        if last_id
        else await server.ledger.read(lambda reader: reader.last_event_id())
    )
    if cursor is None:
        return Refusal(RefusalCode.BAD_REQUEST, "Last-Event-ID must be an integer event ID")
    with server.stream.reading(call.identity.digest) as is_admitted:
        if not is_admitted:
            return Refusal(
                RefusalCode.RATE_LIMITED, "too many open event streams; close one or retry later", event_buffer.PING_S
            )
        response = web.StreamResponse(
            headers={"Content-Type": "text/event-stream", "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
        )
        await response.prepare(call.request)
        # A disconnected or slow client can resume with Last-Event-ID.
        with contextlib.suppress(ConnectionError, TimeoutError):
            await _send(response, b": open\n\n")
            await _stream_events(server, call, response, cursor)
        return response


async def _stream_events(server: ApiServer, call: Call, response: web.StreamResponse, cursor: int) -> None:
    matches = _make_filter(call.identity, call.queries["job"], call.queries["task"])
    while not server.is_stopping():
        new_events = server.stream.more()
        batch, last_id = await _read_batch(server, call.identity, cursor)
        cursor = max(cursor, last_id)
        chunks = [event.chunk for event in batch if matches(event)]
        if chunks:
            await _send(response, b"".join(chunks))
        if batch:
            await asyncio.sleep(BATCH_INTERVAL_S)
            continue
        try:
            async with asyncio.timeout(event_buffer.PING_S):
                await new_events.wait()
        except TimeoutError:
            await _send(response, b": ping\n\n")


async def _read_batch(server: ApiServer, caller: Caller, cursor: int) -> tuple[list[BufferedEvent], int]:
    if server.stream.covers(cursor):
        batch = server.stream.after(cursor)
        return batch, batch[-1].id if batch else cursor
    owner = caller.owner if caller.role is Role.REQUESTER else None

    def read(reader: LedgerReader) -> tuple[int, Sequence[EventView]]:
        newest = reader.last_event_id()  # read first, so that concurrent commits are not skipped
        return newest, reader.events_after(cursor, owner, event_buffer.CHUNK_SIZE)

    newest, views = await server.ledger.read(read)
    stored = [BufferedEvent(view.id, owner, view.who, view.job, view.task, view) for view in views]
    if len(stored) < event_buffer.CHUNK_SIZE:
        return stored, max(cursor, newest, stored[-1].id if stored else 0)
    return stored, stored[-1].id


async def _send(response: web.StreamResponse, chunk: bytes) -> None:
    async with asyncio.timeout(SEND_TIMEOUT_S):
        await response.write(chunk)
