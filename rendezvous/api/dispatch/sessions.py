"""The open sessions of workers, and what the door says over them first (nudge, cancel, grants, pause, goodbye).

Pushes go out beside a session's answers through a small queue that a slow worker can fill only once: a full one
ends the session, since a worker that can't hear a cancel must not go on.
"""

from __future__ import annotations

import asyncio
from typing import Final

import structlog
from aiohttp import web

from rendezvous.api.http.auth import Keys
from rendezvous.api.http.request import Caller
from swarm.errors import SwarmError
from swarm.model import Refusal, TaskId
from swarm.protocol.poll import CLOSE_REVOKED, CancelPush, Frame, GrantPush, Nudge, PausePush
from swarm.wire import encode

log = structlog.get_logger()

#: The worker opened another session.
CLOSE_REPLACED: Final = 4000
CLOSE_GOING_AWAY: Final = 1001
CLOSE_POLICY: Final = 1008
#: A worker that doesn't take an answer in this time is cut, seconds.
SEND_TIMEOUT_S: Final = 20.0
#: How long all sessions together may take to close at a shutdown, seconds.
CLOSE_TIMEOUT_S: Final = 2.0
#: How often a session's key is looked up again, seconds.
RECHECK_S: Final = 5.0
#: Messages that aren't turns that a session may send before it is ended.
MAX_FAULTS: Final = 5
MAX_QUEUED: Final = 64
#: What a close frame has room for beside its code.
MAX_REASON_BYTES: Final = 123


class Session:
    """One open session; ``rendezvous.fleet.Pushes``."""

    def __init__(self, socket: web.WebSocketResponse, caller: Caller, transport: asyncio.WriteTransport | None) -> None:
        self.socket = socket
        self.caller = caller
        self._transport = transport
        #: None ends it.
        self._queue: asyncio.Queue[Frame | None] = asyncio.Queue()
        self._end: tuple[int, str] | None = None

    def nudge(self, tasks: tuple[TaskId, ...] = ()) -> None:
        """Tell the worker to take a turn, and which tasks it may ask for."""
        self._put(Nudge(tasks=tasks))

    def cancel(self, tasks: tuple[TaskId, ...]) -> None:
        """Tell it that these tasks were called off."""
        self._put(CancelPush(tasks=tasks))

    def grant(self, push: GrantPush) -> None:
        """Push tasks that were assigned to it."""
        self._put(push)

    def pause(self, reason: str | None) -> None:
        """Tell it that the swarm was paused, or resumed (None)."""
        self._put(PausePush(reason=reason))

    def close(self, code: int, reason: str) -> None:
        """End the session once what was sent before has left."""
        if self._end is None:
            self._end = (code, reason)
            self._queue.put_nowait(None)

    def _put(self, frame: Frame) -> None:
        if self._queue.qsize() < MAX_QUEUED:
            self._queue.put_nowait(frame)
        else:
            self.close(CLOSE_POLICY, "too slow: pushes were left unread")

    async def send(self, frame: Frame) -> None:
        """Send one frame.

        Raises:
            TimeoutError: the worker didn't take it in time; it was cut, since a goodbye wouldn't reach it either.
            ConnectionError: the worker has gone.
        """
        try:
            async with asyncio.timeout(SEND_TIMEOUT_S):
                await self.socket.send_bytes(encode(frame))
        except (TimeoutError, ConnectionError):
            if self._transport is not None:
                self._transport.abort()
            raise

    async def push(self) -> None:
        """Send what was queued, until the session is to end; then end it."""
        try:
            while self._end is None and (frame := await self._queue.get()) is not None:
                await self.send(frame)
        except (TimeoutError, ConnectionError):
            log.info("session_cut", reason="a push didn't reach the worker", worker=self.caller.owner)
            self.close(CLOSE_POLICY, "too slow: a push was left unread")
        code, reason = self._end or (CLOSE_GOING_AWAY, "")
        # cut between characters: a close with half of one would be a protocol error, and its code lost
        shown = reason.encode()[:MAX_REASON_BYTES].decode(errors="ignore").encode()
        await self.socket.close(code=code, message=shown)


class Sessions:
    """All open sessions, so that they can be closed together."""

    def __init__(self) -> None:
        self._open: set[Session] = set()

    def __len__(self) -> int:
        return len(self._open)

    def add(self, one: Session) -> None:
        """Note an open session."""
        self._open.add(one)

    def discard(self, one: Session) -> None:
        """Forget a closed session."""
        self._open.discard(one)

    async def recheck(self, keys: Keys) -> None:
        """Close the sessions whose key was revoked; runs until cancelled."""
        while True:
            await asyncio.sleep(RECHECK_S)
            for one in list(self._open):
                try:
                    caller = await keys.caller_by_digest(one.caller.digest)
                except SwarmError as fault:
                    log.warning("key_recheck_failed", error=str(fault))
                    break
                if isinstance(caller, Refusal):
                    one.close(CLOSE_REVOKED, f"{caller.code.value}: {(caller.details or {}).get('why', '')}")

    async def close_all(self) -> None:
        """Say goodbye to every worker, together, within ``CLOSE_TIMEOUT_S``."""
        closing = [
            asyncio.create_task(one.socket.close(code=CLOSE_GOING_AWAY, message=b"the root is stopping"))
            for one in self._open
        ]
        if not closing:
            return
        _, late = await asyncio.wait(closing, timeout=CLOSE_TIMEOUT_S)
        for one in late:
            one.cancel()
