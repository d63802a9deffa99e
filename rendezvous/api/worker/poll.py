"""``GET /v1/session`` and ``POST /v1/turns``: a worker's turns over one WebSocket, or one by one.

A session's turns are taken in the order they arrive. A CAR that comes before a turn has blocks of the results that the
turn reports; it isn't answered, since the turn is: what couldn't be kept is missing there. What the door says first is
``session``'s.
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

#: A half-open connection is noticed within half as long again (facts/skeleton.md §4), seconds.
HEARTBEAT_S: Final = 20.0
#: aiohttp refuses a message of exactly its limit.
_MARGIN_BYTES: Final = 64


async def session(door: Door, call: Call) -> web.StreamResponse | Refusal:
    """Turns over a WebSocket, and CARs before them; the door may speak first."""
    worker = await calling(door, call)
    if isinstance(worker, Refusal):
        return worker
    if not web.WebSocketResponse().can_prepare(call.request):
        return Refusal(RefusalCode.BAD_REQUEST, "this is a WebSocket; send an upgrade, or use POST /v1/turns")
    socket = web.WebSocketResponse(heartbeat=HEARTBEAT_S, compress=False, max_msg_size=MAX_TURN_BYTES + _MARGIN_BYTES)
    if door.store.is_local:  # who uploads to a Kubo that is away is told so, and asks for no more tasks
        socket.headers["Accept"] = CAR_TYPE
    await socket.prepare(call.request)
    one = Session(socket, call.who, call.request.transport)
    if worker.session is not None:
        worker.session.close(CLOSE_REPLACED, "another session of this worker was opened")
    worker.session = one
    door.sessions.add(one)
    pushing = asyncio.create_task(one.push())
    try:
        await _converse(door, one, worker)
    finally:
        door.sessions.discard(one)
        if worker.session is one:
            door.fleet.hang_up(worker)
            if socket.close_code == WSCloseCode.OK:
                door.fleet.leave(worker)
        if not pushing.done():
            one.close(CLOSE_GOING_AWAY, "")
        with contextlib.suppress(TimeoutError, ConnectionError, asyncio.CancelledError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await pushing
    return socket


async def _converse(door: Door, one: Session, worker: Worker) -> None:
    faults = 0
    with structlog.contextvars.bound_contextvars(worker=worker.ref.address):
        async for message in one.socket:
            try:
                if isinstance(message.data, bytes) and is_car(message.data):
                    await _keep(door, one, message.data)
                    continue
                turn = _read(message)
            except MalformedInput as fault:
                faults += 1
                if faults > MAX_FAULTS:
                    one.close(CLOSE_POLICY, "too many messages that aren't turns")
                    return
                answer: Frame = TurnRefused(n=0, error=error_body(Refusal(RefusalCode.BAD_REQUEST, str(fault))))
            else:
                answer = await _answer(door, one, worker, turn)
            try:
                await one.send(answer)
            except (TimeoutError, ConnectionError):
                log.info("session_cut", reason="an answer didn't reach the worker")
                return


async def _keep(door: Door, one: Session, car: bytes) -> None:
    """Keep the blocks of a CAR.

    Raises:
        MalformedInput: it isn't one.
    """
    blocks = read_car(car)
    if door.limiter.charge_key(one.caller.digest) is not None:
        return
    try:
        await door.store.put_many(blocks)
    except SwarmError as fault:
        log.warning("blocks_not_kept", blocks=len(blocks), reason=str(fault))


def _read(message: WSMessage) -> Turn:
    if message.type not in {WSMsgType.BINARY, WSMsgType.TEXT}:
        raise MalformedInput(f"a message of type {message.type.name}; turns are text or binary")
    raw = message.data.encode() if isinstance(message.data, str) else message.data
    turn = decode(raw, Turn, max_bytes=MAX_TURN_BYTES)
    fault = storable_fault(raw, turn)
    if fault is not None:
        raise MalformedInput(fault)
    return turn


async def _answer(door: Door, one: Session, worker: Worker, turn: Turn) -> Frame:
    if door.is_stopping():
        stopping = Refusal(RefusalCode.SHUTTING_DOWN, "the root is stopping; come back in a moment", 2.0)
        return TurnRefused(n=turn.n, error=error_body(stopping))
    refusal = door.limiter.charge_key(one.caller.digest)
    if refusal is not None:
        return TurnRefused(n=turn.n, error=error_body(refusal))
    try:
        answer = await or_refusal(door.turns.take(worker.ref, worker.payout, turn, seen_at=door.wall(), way="session"))
    except Exception:
        # The supervision boundary of a session: a defect at one turn must not cut the worker's others off.
        log.exception("turn_failed", n=turn.n)
        answer = Refusal(RefusalCode.INTERNAL, "the root failed at this turn; it is logged there, say it again", 1.0)
    if isinstance(answer, Refusal):
        return TurnRefused(n=turn.n, error=error_body(answer))
    return answer


async def turns(door: Door, call: Posted[Turn]) -> TurnAnswer | Refusal:
    """One turn."""
    worker = await calling(door, call)
    if isinstance(worker, Refusal):
        return worker
    return await door.turns.take(worker.ref, worker.payout, call.body, seen_at=door.wall(), way="http")
