"""The two transports for polls: a WebSocket session (``GET /v1/session``) and plain HTTP (``POST /v1/turns``).

A session handles its messages in order. A worker may send result blocks, as a compressed bundle, before the
poll that reports them. They get no response: any block that could not be stored is reported as missing in the poll
response. Messages initiated by the root are in ``dispatch.sessions``.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from typing import Final

import structlog
from aiohttp import WSCloseCode, WSMessage, WSMsgType, web

from rendezvous.api.dispatch.sessions import (
    CLOSE_GOING_AWAY,
    CLOSE_POLICY,
    CLOSE_REPLACED,
    CLOSE_TIMEOUT_S,
    MAX_INVALID_MESSAGES,
    Session,
)
from rendezvous.api.http.envelope import error_body, or_refusal
from rendezvous.api.http.request import Call, Posted
from rendezvous.api.http.storable import find_unstorable
from rendezvous.api.operator.workers import get_calling_worker
from rendezvous.api.resources import ApiServer
from rendezvous.api.versions import check_worker
from rendezvous.fleet.duplicates import MAX_COPIES, RETRY_AFTER_S
from rendezvous.fleet.worker import Worker
from rendezvous.store.received import NOTHING_RECEIVED, receive_bundle
from swarm.errors import MalformedInput
from swarm.ipfs.bundle import BUNDLE_PREFIX, read_bundle
from swarm.model import Refusal, RefusalCode
from swarm.protocol.poll import PollRejected, PollRequest, PollResponse
from swarm.wire import MAX_POLL_BYTES, decode
from swarm.wire.workers import DUPLICATE_IDENTITY

log = structlog.get_logger()

#: Ping interval. A half-open connection is detected within 1.5 times this.
HEARTBEAT_S: Final = 20.0
#: aiohttp rejects a message whose size equals the limit.
_MARGIN_BYTES: Final = 64
#: Messages that are read while another is handled. A worker sends one or two uploads and then waits for its poll.
MAX_READ_AHEAD: Final = 4

NO_DESCRIPTORS: Final = Refusal(
    RefusalCode.RATE_LIMITED,
    "the root has no file descriptors for more workers; its operator must raise the limit",
    30.0,
)
_DUPLICATE: Final = Refusal(
    RefusalCode.DUPLICATE_IDENTITY, f"{DUPLICATE_IDENTITY.message}; {DUPLICATE_IDENTITY.hint}", RETRY_AFTER_S
)


async def session(server: ApiServer, call: Call) -> web.StreamResponse | Refusal:
    """Open a WebSocket session for polling.

    The worker sends polls, optionally preceded by the blocks of its results. The root responds to each poll, and
    also pushes wake-ups, grants, cancellations and pauses.
    """
    worker = await get_calling_worker(server, call)
    if isinstance(worker, Refusal):
        return worker
    if not web.WebSocketResponse().can_prepare(call.request):
        return Refusal(
            RefusalCode.BAD_REQUEST, "this endpoint requires a WebSocket upgrade; otherwise use POST /v1/turns"
        )
    if server.descriptors.is_used_by(call.request):
        return NO_DESCRIPTORS
    is_duplicated = server.fleet.is_duplicated(worker)
    if is_duplicated and server.sessions.count(call.identity) >= MAX_COPIES:
        return _DUPLICATE
    socket = web.WebSocketResponse(heartbeat=HEARTBEAT_S, compress=False, max_msg_size=MAX_POLL_BYTES + _MARGIN_BYTES)
    await socket.prepare(call.request)
    session = Session(socket, call.identity, call.request.transport)
    if is_duplicated:  # only its first poll shows which copy has connected
        session.is_standby = True
    else:
        _activate(session, worker)
    server.sessions.add(session)
    push_task = asyncio.create_task(session.push())
    messages: asyncio.Queue[WSMessage | None] = asyncio.Queue(MAX_READ_AHEAD)
    read_task = asyncio.create_task(_read_messages(socket, messages))
    try:
        await _serve_session(server, call, session, worker, messages)
    finally:
        read_task.cancel()
        server.sessions.discard(session)
        if worker.session is session:
            server.fleet.record_disconnect(worker)
            if socket.close_code == WSCloseCode.OK:
                server.fleet.leave(worker)
        if not push_task.done():
            session.close(CLOSE_GOING_AWAY, "")
        with contextlib.suppress(TimeoutError, ConnectionError, asyncio.CancelledError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await push_task
    return socket


def _activate(session: Session, worker: Worker) -> None:
    """Send the worker's pushes to this session, and close its previous one."""
    if worker.session is not None:
        worker.session.close(CLOSE_REPLACED, "another session of this worker was opened")
    worker.session = session
    session.is_standby = False


async def _read_messages(socket: web.WebSocketResponse, messages: asyncio.Queue[WSMessage | None]) -> None:
    """Queue a session's messages, and None at its end.

    aiohttp responds to pings only while it reads. If reading waited for a slow poll, the worker would disconnect.
    """
    try:
        async for message in socket:
            await messages.put(message)
    except ConnectionError:  # a pong could not be sent
        pass
    except Exception:  # supervision boundary: a bug must end the session, not leave its handler waiting
        log.exception("session_failed")
    await messages.put(None)


async def _serve_session(
    server: ApiServer, call: Call, session: Session, worker: Worker, messages: asyncio.Queue[WSMessage | None]
) -> None:
    errors = 0
    with structlog.contextvars.bound_contextvars(worker=worker.ref.address):
        while (message := await messages.get()) is not None:
            session.busy_since = min(session.busy_since, time.monotonic())  # an upload counts towards its poll
            try:
                if isinstance(message.data, bytes) and message.data.startswith(BUNDLE_PREFIX):
                    with server.fleet.load_meter.track_request():
                        await _store_blocks(server, session, message.data)
                    continue
                response = await _respond(server, call, session, worker, message)
            except MalformedInput as exc:
                errors += 1
                if errors > MAX_INVALID_MESSAGES:
                    session.close(CLOSE_POLICY, "too many invalid messages")
                    return
                response = PollRejected(n=0, error=error_body(Refusal(RefusalCode.BAD_REQUEST, str(exc))))
            session.busy_since = math.inf
            try:
                await session.send(response)
            except (TimeoutError, ConnectionError):
                log.info("session_cut", reason="could not send a response to the worker")
                return


async def _store_blocks(server: ApiServer, session: Session, message: bytes) -> None:
    """Verify and store the blocks of a bundle.

    Raises:
        MalformedInput: the message is invalid.
    """
    blocks = read_bundle(message)
    if server.limiter.charge_key(session.caller.digest) is not None:
        return
    server.metrics.count("swarm_uploaded_blocks_total", len(blocks), via="bundle")
    await session.take_received().save_briefly(server.store)
    received = receive_bundle(blocks, server.store)
    session.set_received(received)
    if server.store.is_local:  # a remote store must not hold up the session's polls
        await received.wait_until_saved()


async def _respond(
    server: ApiServer, call: Call, session: Session, worker: Worker, message: WSMessage
) -> PollResponse | PollRejected:
    """Decode and handle a poll.

    Raises:
        MalformedInput: the message is invalid.
    """
    if message.type not in {WSMsgType.BINARY, WSMsgType.TEXT}:
        raise MalformedInput(f"unexpected message type {message.type.name}; polls must be text or binary")
    raw = message.data.encode() if isinstance(message.data, str) else message.data
    if refusal := await check_worker(server, call.request, call.caller, raw):
        return PollRejected(n=0, error=error_body(refusal))
    poll = decode(raw, PollRequest, max_bytes=MAX_POLL_BYTES)
    error = find_unstorable(raw, poll)
    if error is not None:
        raise MalformedInput(error)
    reply = await _handle_poll(server, session, worker, poll)
    return PollRejected(n=poll.n, error=error_body(reply)) if isinstance(reply, Refusal) else reply


async def _handle_poll(
    server: ApiServer, session: Session, worker: Worker, poll: PollRequest
) -> PollResponse | Refusal:
    if server.is_stopping():
        return Refusal(RefusalCode.SHUTTING_DOWN, "the root is shutting down; retry shortly", 2.0)
    refusal = server.limiter.charge_key(session.caller.digest)
    if refusal is not None:
        return refusal
    if not server.fleet.admit_poll(worker, poll):
        return _DUPLICATE
    if session.is_standby:
        _activate(session, worker)
    received = session.take_received() if poll.done else NOTHING_RECEIVED
    try:
        return await or_refusal(
            server.polls.handle(
                worker.ref, worker.payout, poll, seen_at=server.wall(), transport="session", received=received
            )
        )
    except Exception:
        # Supervision boundary: a bug in one poll must not close the session.
        log.exception("turn_failed", n=poll.n)
        return Refusal(RefusalCode.INTERNAL, "internal server error (see the root's log); retry the poll", 1.0)
    finally:
        if received.is_deferred:
            await received.save_briefly(server.store)


async def turns(server: ApiServer, call: Posted[PollRequest]) -> PollResponse | Refusal:
    """Poll over HTTP: report results, renew leases and claim tasks.

    Retries are safe: repeating the latest ``boot`` and ``n`` returns the same response.
    """
    worker = await get_calling_worker(server, call)
    if isinstance(worker, Refusal):
        return worker
    if not server.fleet.admit_poll(worker, call.body):
        return _DUPLICATE
    return await server.polls.handle(worker.ref, worker.payout, call.body, seen_at=server.wall(), transport="http")
