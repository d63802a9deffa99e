"""One WebSocket session with the root, carrying polls and pushed messages.

A reader runs until the close has finished, because unread messages block pongs. Pings detect a frozen root.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

import trio
from trio_websocket import ConnectionClosed, WebSocketConnection

from swarm.client.parts import transfer_time_s
from swarm.errors import ApiError, ApiUnreachable, MalformedInput
from swarm.model import RefusalCode
from swarm.protocol.poll import (
    CLOSE_REVOKED,
    CancelPush,
    Frame,
    GrantPush,
    PausePush,
    PollRejected,
    PollRequest,
    PollResponse,
    WakeUpPush,
)
from swarm.stored_text import read_revocation_reason
from swarm.wire import MAX_POLL_BYTES, decode, encode
from swarm.worker.api.trust import RootTrust
from swarm.worker.api.websocket import QUEUED_MESSAGES, close_websocket, hold_output, open_websocket

Push = WakeUpPush | CancelPush | PausePush | GrantPush

#: A response slower than the shortest lease counts as lost. The poll is then resent with the same number.
RESPONSE_TIMEOUT_S: Final = 15.0
#: A busy root pushes wake-ups while a poll waits. Each one restarts the timeout, up to this total.
MAX_RESPONSE_WAIT_S: Final = 60.0
PING_INTERVAL_S: Final = 5.0
PONG_TIMEOUT_S: Final = 5.0
SECOND_PONG_TIMEOUT_S: Final = 2.0
#: If a ping's timeout fires this late, the worker itself was short of CPU time and may not have read the pong yet.
MAX_TIMER_LAG_S: Final = 0.5
#: On a slow uplink, pings and polls queue behind uploads, so their timeouts are extended by up to this much.
MAX_UPLOAD_DELAY_S: Final = 30.0
#: A response can hold 256 tasks of 64 KiB each, which exceeds the size limit for a request.
MAX_FRAME_BYTES: Final = 4 * MAX_POLL_BYTES
#: A smaller upload leaves together with its poll. OpenSSH uses Nagle's algorithm, so it would otherwise hold the poll
#: until the upload is acknowledged, which takes a round trip and 40 ms.
_MAX_HELD_BYTES: Final = 16_000


class Session:
    """An open session, created by ``run_session``.

    Attributes:
        ending: Set when the session has ended or should be closed.
    """

    def __init__(
        self,
        url: str,
        socket: WebSocketConnection,
        push: Callable[[Push], None],
        *,
        uploading_bytes: Callable[[], int],
    ) -> None:
        self.url = url
        self.ending = trio.Event()
        self._socket = socket
        self._push = push
        self._uploading_bytes = uploading_bytes
        #: The size of the blocks sent since the last poll response.
        self._unconfirmed_bytes = 0
        #: Held while a poll is in flight or blocks are being sent.
        self._lock = trio.Lock()
        self._response_sender, self._responses = trio.open_memory_channel[PollResponse | PollRejected](QUEUED_MESSAGES)
        self._response_wait = trio.CancelScope()
        self._close_reason = "the session was closed"
        self._close_code: int | None = None
        self._revocation_reason = ""

    @property
    def has_unconfirmed_blocks(self) -> bool:
        """True if blocks were sent since the last poll response."""
        return self._unconfirmed_bytes > 0

    @property
    def _upload_delay_s(self) -> float:
        return min(transfer_time_s(self._unconfirmed_bytes + self._uploading_bytes()), MAX_UPLOAD_DELAY_S)

    async def exchange(self, request: PollRequest) -> PollResponse | PollRejected:
        """Send a poll and wait for its response.

        Raises:
            ApiUnreachable: No response arrived and the session has ended. Resend the poll in a new session.
            ApiError: The root closed the session because the key was revoked.
        """
        async with self._locked():
            try:
                with (
                    trio.fail_after(MAX_RESPONSE_WAIT_S),
                    trio.fail_after(RESPONSE_TIMEOUT_S + self._upload_delay_s) as self._response_wait,
                ):
                    await self._socket.send_message(encode(request))
                    hold_output(self._socket, is_held=False)
                    while True:
                        response = await self._responses.receive()
                        if response.n == request.n or (response.n == 0 and isinstance(response, PollRejected)):
                            self._unconfirmed_bytes = 0
                            return response
            except (trio.TooSlowError, trio.EndOfChannel, ConnectionClosed) as exc:
                self._close_reason = "the poll timed out" if isinstance(exc, trio.TooSlowError) else self._close_reason
                self.ending.set()
                raise self.close_error() from exc

    async def upload(self, message: bytes) -> bool:
        """Send a bundle with the next poll's results. The root stores it before it reads that poll.

        This waits for any poll in flight, so results that finish in the meantime are batched.

        Returns:
            False if the session has ended.
        """
        async with self._locked():
            self._unconfirmed_bytes += len(message)
            hold_output(self._socket, is_held=self._unconfirmed_bytes < _MAX_HELD_BYTES)
            try:
                with trio.fail_after(RESPONSE_TIMEOUT_S + self._upload_delay_s):
                    await self._socket.send_message(message)
            except (trio.TooSlowError, ConnectionClosed):
                self.ending.set()
                return False
        return True

    @asynccontextmanager
    async def _locked(self) -> AsyncIterator[None]:
        """Hold the lock. If it is free, skip the checkpoint, which would let a busy worker's tasks run first."""
        try:
            self._lock.acquire_nowait()
        except trio.WouldBlock:
            await self._lock.acquire()
        try:
            yield
        finally:
            self._lock.release()

    def close_error(self) -> ApiUnreachable | ApiError:
        """Return the error that ended the session."""
        if self._close_code == CLOSE_REVOKED:
            suffix = f": {self._revocation_reason}" if self._revocation_reason else ""
            return ApiError(RefusalCode.KEY_REVOKED, f"the operator revoked this worker's key{suffix}", status=401)
        return ApiUnreachable(self.url, self._close_reason)

    async def read(self) -> None:
        """Dispatch incoming frames until the socket closes."""
        with self._response_sender:
            try:
                while True:
                    frame = decode(await self._socket.get_message(), Frame, max_bytes=MAX_FRAME_BYTES)  # type: ignore[arg-type,var-annotated]
                    if isinstance(frame, (PollResponse, PollRejected)):
                        self._response_sender.send_nowait(frame)
                    else:
                        wait = self._response_wait
                        wait.deadline = max(wait.deadline, trio.current_time() + RESPONSE_TIMEOUT_S)
                        self._push(frame)
            except ConnectionClosed as exc:
                if exc.reason is not None and not self.ending.is_set():  # a local close already has a reason
                    self._close_code = exc.reason.code
                    self._revocation_reason = read_revocation_reason(exc.reason.reason or "")
                    self._close_reason = f"the root closed the session ({exc.reason.code} {exc.reason.reason or ''})"
            except (MalformedInput, trio.WouldBlock) as exc:
                self._close_reason = f"invalid message from the root: {exc}"
            finally:
                self.ending.set()

    async def send_pings(self) -> None:
        """Send pings to detect a frozen root or a half-open connection, normally within ten seconds."""
        try:
            while True:
                await trio.sleep(PING_INTERVAL_S)
                with trio.move_on_after(PONG_TIMEOUT_S + self._upload_delay_s) as wait:
                    await self._socket.ping()
                if wait.cancelled_caught and trio.current_time() - wait.deadline >= MAX_TIMER_LAG_S:
                    with trio.move_on_after(SECOND_PONG_TIMEOUT_S) as wait:
                        await self._socket.ping()
                if wait.cancelled_caught:
                    self._close_reason = f"the root did not respond to a ping within {PONG_TIMEOUT_S:g} s"
                    return
        except ConnectionClosed:
            pass
        finally:
            self.ending.set()


async def run_session(
    url: str,
    api_key: str,
    *,
    trust: RootTrust,
    push: Callable[[Push], None],
    opened: Callable[[Session], None],
    uploading_bytes: Callable[[], int],
) -> None:
    """Open a session and run it until the root, an error or the caller sets its ``ending`` event.

    The socket is always closed on exit, with a WebSocket close if there is time.

    Args:
        url: The root's URL.
        api_key: The worker's API key.
        trust: Verifies the root.
        push: Called with each pushed message. It must not block.
        opened: Called with the session when it is ready for polls.
        uploading_bytes: Returns the size of the HTTP uploads in progress, which share the session's uplink.

    Raises:
        ApiUnreachable: The session could not be opened, or has ended.
        ApiError: The root rejected this worker.
    """
    async with (
        open_websocket(url, "/v1/session", api_key, trust=trust, max_bytes=MAX_FRAME_BYTES) as socket,
        trio.open_nursery() as nursery,
    ):
        session = Session(url, socket, push, uploading_bytes=uploading_bytes)
        nursery.start_soon(session.read)
        nursery.start_soon(session.send_pings)
        opened(session)
        await session.ending.wait()
        await close_websocket(socket)
        nursery.cancel_scope.cancel()
    raise session.close_error()
