"""Workers' WebSocket sessions and the messages pushed over them.

Wake-ups, cancellations, grants and pauses pass through a small queue per session. If the queue fills up, the session is
closed, because a worker that cannot receive cancellations must not continue.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from typing import Final

import structlog
from aiohttp import web

from rendezvous.api.http.auth import Keys
from rendezvous.api.http.request import Caller
from rendezvous.ledger.policy.load import SLOW_S
from rendezvous.store.received import NOTHING_RECEIVED, Received
from swarm.errors import SwarmError
from swarm.model import RefusalCode, TaskId
from swarm.protocol.poll import CLOSE_REVOKED, CancelPush, Frame, GrantPush, PausePush, WakeUpPush
from swarm.wire import encode

log = structlog.get_logger()

#: The worker opened another session.
CLOSE_REPLACED: Final = 4000
CLOSE_GOING_AWAY: Final = 1001
CLOSE_POLICY: Final = 1008
#: A worker that does not accept a frame within this time is disconnected.
SEND_TIMEOUT_S: Final = 20.0
#: Total time allowed for closing all sessions at shutdown.
CLOSE_TIMEOUT_S: Final = 2.0
#: Interval between checks for revoked API keys.
RECHECK_S: Final = 5.0
#: Blocks that arrived longer ago than this are looked up in the store, in case they have been garbage-collected.
RECEIVED_FRESH_S: Final = 5.0
#: Invalid messages tolerated per session.
MAX_INVALID_MESSAGES: Final = 5
MAX_QUEUED: Final = 64
#: The WebSocket protocol's limit for a close reason.
MAX_REASON_BYTES: Final = 123


class Session:
    """An open worker session. Implements ``rendezvous.fleet.worker.PushChannel``."""

    def __init__(self, socket: web.WebSocketResponse, caller: Caller, transport: asyncio.WriteTransport | None) -> None:
        self.socket = socket
        self.caller = caller
        #: The time at which the root began to handle the current message, or infinity.
        self.busy_since = math.inf
        #: True for a copy of a worker, until it may replace the active copy. It receives no pushes.
        self.is_standby = False
        self._transport = transport
        #: None is the sentinel that closes the session.
        self._queue: asyncio.Queue[Frame | None] = asyncio.Queue()
        self._close_status: tuple[int, str] | None = None
        self._received = NOTHING_RECEIVED
        self._received_at = 0.0

    def set_received(self, received: Received) -> None:
        """Hold the blocks of a bundle for the poll that reports them."""
        self._received, self._received_at = received, time.monotonic()

    def take_received(self) -> Received:
        """Remove and return the blocks of the last bundle, unless they were stored some time ago."""
        received, self._received = self._received, NOTHING_RECEIVED
        if received.is_deferred or time.monotonic() - self._received_at < RECEIVED_FRESH_S:
            return received
        return NOTHING_RECEIVED

    def nudge(self, tasks: tuple[TaskId, ...] = ()) -> None:
        """Wake the worker so that it polls, optionally offering it specific tasks."""
        self._put(WakeUpPush(tasks=tasks))

    def cancel(self, tasks: tuple[TaskId, ...]) -> None:
        """Notify the worker that these tasks were cancelled."""
        self._put(CancelPush(tasks=tasks))

    def grant(self, push: GrantPush) -> None:
        """Push tasks that were assigned to the worker."""
        self._put(push)

    def pause(self, reason: str | None) -> None:
        """Notify the worker that the swarm was paused, or resumed if ``reason`` is None."""
        self._put(PausePush(reason=reason))

    def close(self, code: int, reason: str) -> None:
        """Close the session once the current push has been sent."""
        if self._close_status is None:
            self._close_status = (code, reason)
            self._queue.put_nowait(None)

    def _put(self, frame: Frame) -> None:
        if self._queue.qsize() < MAX_QUEUED:
            self._queue.put_nowait(frame)
        else:
            self.close(CLOSE_POLICY, "too slow: the push queue is full")

    async def send(self, frame: Frame) -> None:
        """Send one frame.

        Raises:
            TimeoutError: the worker is not reading. The connection is aborted, since a close frame would not arrive
                either.
            ConnectionError: the worker disconnected.
        """
        try:
            async with asyncio.timeout(SEND_TIMEOUT_S):
                await self.socket.send_bytes(encode(frame))
        except (TimeoutError, ConnectionError):
            if self._transport is not None:
                self._transport.abort()
            raise

    async def push(self) -> None:
        """Send queued frames until ``close`` is called, then close the socket."""
        try:
            while self._close_status is None and (frame := await self._queue.get()) is not None:
                await self.send(frame)
        except (TimeoutError, ConnectionError):
            log.info("session_cut", reason="could not send a push to the worker", worker=self.caller.owner)
            self.close(CLOSE_POLICY, "too slow: a push timed out")
        code, reason = self._close_status or (CLOSE_GOING_AWAY, "")
        # Truncate at a character boundary. Invalid UTF-8 is a protocol error, which would hide the close code.
        message = reason.encode()[:MAX_REASON_BYTES].decode(errors="ignore").encode()
        await self.socket.close(code=code, message=message)


class Sessions:
    """All open sessions, so that they can be closed together."""

    def __init__(self) -> None:
        self._open: set[Session] = set()

    def __len__(self) -> int:
        return len(self._open)

    def count(self, caller: Caller) -> int:
        """Return the number of sessions that use a caller's API key."""
        return sum(session.caller.digest == caller.digest for session in self._open)

    def add(self, session: Session) -> None:
        self._open.add(session)

    def discard(self, session: Session) -> None:
        self._open.discard(session)

    async def recheck(self, keys: Keys, *, is_making_progress: Callable[[], bool] = lambda: True) -> None:
        """Periodically close sessions whose API key was revoked. Runs until cancelled.

        The check also shows that the ledger is reachable. If the root is also making progress, workers that are waiting
        for a slow poll get a wake-up, which tells them to keep waiting instead of reconnecting.
        """
        while True:
            await asyncio.sleep(RECHECK_S)
            if not self._open:
                continue
            try:
                invalid = await keys.find_invalid({session.caller.digest for session in self._open})
            except SwarmError as exc:
                log.warning("key_recheck_failed", error=str(exc))
                continue
            for session in self._open:
                refusal = invalid.get(session.caller.digest)
                if refusal is not None and refusal.code is RefusalCode.UNAUTHORIZED:
                    session.close(CLOSE_GOING_AWAY, "the ledger has lost this key")  # the worker enrols again
                elif refusal is not None:
                    session.close(CLOSE_REVOKED, f"{refusal.code.value}: {(refusal.details or {}).get('why', '')}")
                elif time.monotonic() - session.busy_since > SLOW_S and is_making_progress():
                    session.nudge()

    def reconnect_all(self) -> None:
        """Make each worker open a new session."""
        for session in self._open:
            session.close(CLOSE_GOING_AWAY, "the root has begun a recovery")

    async def close_all(self) -> None:
        """Close all sessions concurrently, waiting at most ``CLOSE_TIMEOUT_S``."""
        closing = [
            asyncio.create_task(session.socket.close(code=CLOSE_GOING_AWAY, message=b"the root is shutting down"))
            for session in self._open
            if session.socket.prepared
        ]
        if not closing:
            return
        _, pending = await asyncio.wait(closing, timeout=CLOSE_TIMEOUT_S)
        for task in pending:
            task.cancel()
