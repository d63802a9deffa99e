"""The two transports for polls: a WebSocket session (``GET /v1/session``) and plain HTTP (``POST /v1/turns``).

A session handles its messages in order. A worker may send a CAR with result blocks before the poll that reports them.
The CAR gets no response: any block that could not be stored is reported as missing in the poll response. Messages
initiated by the root are in ``dispatch.sessions``.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

import structlog
from aiohttp import WSCloseCode, WSMessage, WSMsgType, web

from rendezvous.api.dispatch.sessions import (
    CLOSE_GOING_AWAY,
    CLOSE_POLICY,
    CLOSE_REPLACED,
    CLOSE_TIMEOUT_S,
    MAX_FAULTS,
    Session,
)
from rendezvous.api.http.envelope import error_body, or_refusal
from rendezvous.api.http.request import Call, Posted
from rendezvous.api.http.storable import storable_fault
from rendezvous.api.operator.workers import calling
from rendezvous.api.resources import Door
from rendezvous.fleet import Worker
from swarm.content.car import CAR_TYPE, is_car, read_car
from swarm.errors import MalformedInput, SwarmError
from swarm.model import Refusal, RefusalCode
from swarm.protocol.poll import Frame, Turn, TurnAnswer, TurnRefused
from swarm.wire import MAX_TURN_BYTES, decode

log = structlog.get_logger()

#: Ping interval. A half-open connection is detected within 1.5 times this.
HEARTBEAT_S: Final = 20.0
#: aiohttp rejects a message whose size equals the limit.
_MARGIN_BYTES: Final = 64


async def session(door: Door, call: Call) -> web.StreamResponse | Refusal:
    """Open a WebSocket session for polling.

    The worker sends polls, optionally preceded by CAR files with result blocks. The root responds to each poll, and
    also pushes wake-ups, grants, cancellations and pauses.
    """
    worker = await calling(door, call)
    if isinstance(worker, Refusal):
        return worker
    if not web.WebSocketResponse().can_prepare(call.request):
        return Refusal(
            RefusalCode.BAD_REQUEST, "this endpoint requires a WebSocket upgrade; otherwise use POST /v1/turns"
        )
    socket = web.WebSocketResponse(heartbeat=HEARTBEAT_S, compress=False, max_msg_size=MAX_TURN_BYTES + _MARGIN_BYTES)
    if door.store.is_local:  # with Kubo, workers upload over HTTP so that they notice outages and stop claiming
        socket.headers["Accept"] = CAR_TYPE
    await socket.prepare(call.request)
    session = Session(socket, call.who, call.request.transport)
    if worker.session is not None:
        worker.session.close(CLOSE_REPLACED, "another session of this worker was opened")
    worker.session = session
    door.sessions.add(session)
    push_task = asyncio.create_task(session.push())
    try:
        await _serve_session(door, session, worker)
    finally:
        door.sessions.discard(session)
        if worker.session is session:
            door.fleet.hang_up(worker)
            if socket.close_code == WSCloseCode.OK:
                door.fleet.leave(worker)
        if not push_task.done():
            session.close(CLOSE_GOING_AWAY, "")
        with contextlib.suppress(TimeoutError, ConnectionError, asyncio.CancelledError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await push_task
    return socket


async def _serve_session(door: Door, session: Session, worker: Worker) -> None:
    errors = 0
    with structlog.contextvars.bound_contextvars(worker=worker.ref.address):
        async for message in session.socket:
            try:
                if isinstance(message.data, bytes) and is_car(message.data):
                    await _store_car(door, session, message.data)
                    continue
                poll = _parse_poll(message)
            except MalformedInput as exc:
                errors += 1
                if errors > MAX_FAULTS:
                    session.close(CLOSE_POLICY, "too many invalid messages")
                    return
                response: Frame = TurnRefused(n=0, error=error_body(Refusal(RefusalCode.BAD_REQUEST, str(exc))))
            else:
                response = await _handle_poll(door, session, worker, poll)
            try:
                await session.send(response)
            except (TimeoutError, ConnectionError):
                log.info("session_cut", reason="could not send a response to the worker")
                return


async def _store_car(door: Door, session: Session, car: bytes) -> None:
    """Store the blocks of a CAR.

    Raises:
        MalformedInput: the data is not a valid CAR.
    """
    blocks = read_car(car)
    if door.limiter.charge_key(session.caller.digest) is not None:
        return
    try:
        await door.store.put_many(blocks)
    except SwarmError as exc:
        log.warning("blocks_not_kept", blocks=len(blocks), reason=str(exc))


def _parse_poll(message: WSMessage) -> Turn:
    if message.type not in {WSMsgType.BINARY, WSMsgType.TEXT}:
        raise MalformedInput(f"unexpected message type {message.type.name}; polls must be text or binary")
    raw = message.data.encode() if isinstance(message.data, str) else message.data
    poll = decode(raw, Turn, max_bytes=MAX_TURN_BYTES)
    error = storable_fault(raw, poll)
    if error is not None:
        raise MalformedInput(error)
    return poll


async def _handle_poll(door: Door, session: Session, worker: Worker, poll: Turn) -> Frame:
    if door.is_stopping():
        stopping = Refusal(RefusalCode.SHUTTING_DOWN, "the root is shutting down; retry shortly", 2.0)
        return TurnRefused(n=poll.n, error=error_body(stopping))
    refusal = door.limiter.charge_key(session.caller.digest)
    if refusal is not None:
        return TurnRefused(n=poll.n, error=error_body(refusal))
    try:
        response = await or_refusal(
            door.turns.take(worker.ref, worker.payout, poll, seen_at=door.wall(), way="session")
        )
    except Exception:
        # Supervision boundary: a bug in one poll must not close the session.
        log.exception("turn_failed", n=poll.n)
        response = Refusal(RefusalCode.INTERNAL, "internal server error (see the root's log); retry the poll", 1.0)
    if isinstance(response, Refusal):
        return TurnRefused(n=poll.n, error=error_body(response))
    return response


async def turns(door: Door, call: Posted[Turn]) -> TurnAnswer | Refusal:
    """Poll over HTTP: report results, renew leases and claim tasks.

    Retries are safe: repeating the latest ``boot`` and ``n`` returns the same response.
    """
    worker = await calling(door, call)
    if isinstance(worker, Refusal):
        return worker
    return await door.turns.take(worker.ref, worker.payout, call.body, seen_at=door.wall(), way="http")
