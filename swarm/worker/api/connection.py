"""The worker's connection to the root: a persistent WebSocket session, or polls over HTTP if that is blocked.

A lost session is reopened with jittered backoff, at any of the root URLs in the swarm's settings. Poll messages are
passed through without being interpreted.
"""

from __future__ import annotations

import contextlib
import math
import os
import random
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

import structlog
import trio

from swarm.errors import ApiError, ApiUnreachable, IpfsUnreachable, UntrustedSettings
from swarm.ipfs.bundle import BUNDLE_TYPE
from swarm.model import FATAL_REFUSALS, Address, RefusalCode
from swarm.protocol.identity import Identity
from swarm.protocol.poll import PollRejected, PollRequest, PollResponse, WakeUpPush
from swarm.protocol.signing import JoinLink
from swarm.system.net.causes import Cause
from swarm.system.net.certificates import trust_certificates
from swarm.system.net.proxy import describe_ignored_proxy, find_proxy, list_proxy_variables
from swarm.system.process.exception_groups import single_exception
from swarm.wire import (
    Announcement,
    ErrorBody,
    Hello,
    encode,
)
from swarm.worker.api.calls import REQUEST_TIMEOUT_S, decode_response
from swarm.worker.api.client import ApiClient
from swarm.worker.api.enrolment import FindRootUrls, Member, find_nowhere
from swarm.worker.api.proxy import create_http_client
from swarm.worker.api.session import Push, Session, run_session
from swarm.worker.api.trust import RootTrust
from swarm.worker.api.tunnel import open_tunnel
from swarm.worker.api.websocket import NoWebSocket

log = structlog.get_logger()

BUNDLE_TIMEOUT_S: Final = 30.0
#: The backoff is reset after a session that lasted this long or completed a poll, so that workers reconnect quickly to
#: a root that restarts repeatedly.
STABLE_SESSION_S: Final = 5.0
#: If WebSockets are blocked, the worker polls over HTTP for this long before trying a session again.
HTTP_FALLBACK_S: Final = 60.0
#: Without a session the root cannot wake the worker, so an idle worker polls at this interval.
HTTP_POLL_INTERVAL_S: Final = 2.0
#: The minimum interval between checks of an announced URL. Roots announce themselves every ten seconds.
FOLLOW_INTERVAL_S: Final = 5.0
#: Larger uploads bypass the session, where they would delay pings and cancellations.
MAX_SENT_BYTES: Final = 1024 * 1024
#: A WebSocket close normally takes milliseconds, or ``session.CLOSE_TIMEOUT_S`` if the root is frozen.
SHUTDOWN_TIMEOUT_S: Final = 2.5

_UPLOAD_HINTS: Final[dict[str, str]] = {
    RefusalCode.STORE_FULL: "free some disk space on the root, raise its --max-disk, or delete jobs with swarm rm",
    RefusalCode.IPFS_UNAVAILABLE: "start the root's Kubo node, or check its bucket",
}


class Connection:
    """A worker's connection to the root. Create it with ``open_connection``.

    Attributes:
        pushes: Messages pushed by the root, plus a wake-up whenever a session opens. They are dropped if the channel is
            full, because the next poll carries the same information.
        sessions: The number of sessions opened. When it changes, the root may have lost its state for this worker.
    """

    def __init__(self, member: Member, api: ApiClient) -> None:
        self.member: Final = member
        self.api: Final = api
        self.sessions = 0
        self._session: Session | None = None
        self._opened = trio.Event()
        self._last_error = "no session yet"
        self._polls_over_http = False
        self._http_poll_failed = False
        self._uploading_bytes = 0
        self._poll_succeeded = False
        self._closing = False
        #: Blocks bypass the session until this time, because a session broke while sending them, as on a slow link.
        self._bypass_until = -math.inf
        #: Set when an announced URL needs to be checked.
        self._url_announced = trio.Event()
        #: Set when the root has been verified at that URL.
        self._root_verified = trio.Event()
        self._push_sender, self.pushes = trio.open_memory_channel[Push](64)

    @property
    def connected(self) -> bool:
        """True if the client can poll."""
        return self._session is not None or self._polls_over_http

    @property
    def is_closing(self) -> bool:
        """True while an open session is being closed."""
        return self._closing and self._session is not None

    async def wait_joined(self) -> None:
        """Wait until a root has accepted the API key and the client can poll."""
        await self._opened.wait()

    def open_tunnel(self, peer_id: str) -> contextlib.AbstractAsyncContextManager[trio.abc.Stream]:
        """Open a byte stream to the peer of the root that has this worker's session.

        Raises:
            ApiUnreachable: There is no such session, or the stream could not be opened.
            ApiError: The root rejected this worker.
        """
        peer = self.member.settings.peer
        if self._session is None or peer is None or peer.id != peer_id:
            raise ApiUnreachable(self.member.url, "there is no session with a root that accepts peer connections")
        return open_tunnel(self._session.url, self.member.api_key, trust=self.member.trust)

    async def poll(self, request: PollRequest) -> PollResponse | PollRejected:
        """Send a poll and return its response. Only one poll may be in flight.

        Raises:
            ApiUnreachable: No response arrived. Resend the same poll.
            ApiError: The root rejected this worker.
        """
        if self._session is not None and self._session.ending.is_set():
            self._on_session_closed("the session is being closed")
        if not self._opened.is_set():  # avoid a checkpoint, which would let all other tasks run first
            with trio.move_on_after(REQUEST_TIMEOUT_S):
                await self._opened.wait()
        if self._session is not None:
            response = await self._session.exchange(request)
            self._poll_succeeded = True
            return response
        if self._polls_over_http:
            return await self._poll_over_http(request)
        raise ApiUnreachable(self.member.url, self._last_error)

    async def send_bundle(self, bundle: bytes, *, via_session: bool) -> None:
        """Upload compressed blocks, over the session if that is requested and possible, or else over HTTP.

        Raises:
            IpfsUnreachable: The upload failed.
        """
        session = self._session
        if session is not None and via_session and self._fits_session(len(bundle)) and await session.upload(bundle):
            return
        self._uploading_bytes += len(bundle)
        try:
            await self.api.post("/v1/blocks", bundle, timeout_s=BUNDLE_TIMEOUT_S, content_type=BUNDLE_TYPE)
        except ApiUnreachable as exc:
            raise IpfsUnreachable(self.member.url, exc.reason, hint=exc.hint) from exc
        except ApiError as exc:
            raise IpfsUnreachable(self.member.url, str(exc), hint=exc.hint or _UPLOAD_HINTS.get(exc.code)) from exc
        finally:
            self._uploading_bytes -= len(bundle)

    def _fits_session(self, size_bytes: int) -> bool:
        return size_bytes <= MAX_SENT_BYTES and trio.current_time() >= self._bypass_until

    async def _poll_over_http(self, request: PollRequest) -> PollResponse | PollRejected:
        try:
            body = await self.api.post("/v1/turns", encode(request))
        except ApiUnreachable as exc:
            self._last_error, self._http_poll_failed = exc.reason, True
            raise
        except ApiError as exc:
            if self.member.tolerate_refusal(exc):
                self._last_error, self._http_poll_failed = str(exc), True
                raise ApiUnreachable(self.member.url, str(exc)) from exc
            if exc.code in FATAL_REFUSALS:
                raise
            error = ErrorBody(exc.code, str(exc), retry_after_s=exc.retry_after_s, details=exc.details or None)
            return PollRejected(n=request.n, error=error)
        return decode_response(self.member.url, body, PollResponse)

    def on_announcement(self, announcement: Announcement) -> None:
        """Check a gossiped root URL if there is no session or the announcement has a newer term."""
        is_newer_term = announcement.term > self.member.settings.swarm.term
        if announcement.door is not None and (is_newer_term or self._session is None):
            self.member.announced_url = announcement.door
            self._url_announced.set()

    async def follow_root(self) -> None:
        """Switch to announced URLs after verifying the root there. Runs until cancelled."""
        while True:
            await self._url_announced.wait()
            self._url_announced = trio.Event()
            url, term = self.member.announced_url, self.member.settings.swarm.term
            try:
                if url is not None:
                    await self.member.fetch_settings_from(url)
            except (ApiUnreachable, UntrustedSettings) as exc:
                log.info("told_door_unusable", url=url, reason=str(exc))
            else:
                # Respect the root's retry delay, unless another root has replaced it.
                if self.member.settings.swarm.term > term or trio.current_time() >= self.member.retry_at:
                    self._root_verified.set()
                    self._root_verified = trio.Event()
            if self._session is not None and self.member.settings.swarm.term > term:
                self._session.ending.set()
            await trio.sleep(FOLLOW_INTERVAL_S)

    # Session management

    async def maintain_session(self) -> None:
        """Keep a session open with any reachable root until ``close`` is called.

        Raises:
            ApiError: The root rejected this worker permanently.
            UntrustedSettings: The settings are no longer signed by the trusted key.
        """
        delays = self.member.retry_delays()
        while not self._closing:
            url = next(iter(self.member.trusted_urls()), None)
            if url is None:
                await trio.sleep(next(delays))
                continue
            started_at, self._poll_succeeded = trio.current_time(), False
            try:
                await run_session(
                    url,
                    self.member.api_key,
                    trust=self.member.trust,
                    push=self._on_push,
                    opened=self._on_session_opened,
                    uploading_bytes=lambda: self._uploading_bytes,
                )
            except NoWebSocket as exc:
                self._on_session_closed(exc.reason)
                with contextlib.suppress(ApiUnreachable):
                    await self._fall_back_to_http(url, exc.reason)
            except ApiUnreachable as exc:
                self._on_session_closed(exc.reason)
            except ApiError as exc:
                self._on_session_closed(str(exc))
                await self.member.handle_rejection(exc)
            if self._closing:
                return
            self.member.roots.record_failure(url)
            if self._poll_succeeded or trio.current_time() - started_at > STABLE_SESSION_S:
                delays = self.member.retry_delays()
            with trio.move_on_at(max(trio.current_time() + next(delays), self.member.retry_at)):
                await self._root_verified.wait()
            await self.member.refresh_settings()

    def _on_session_opened(self, session: Session) -> None:
        if self._closing:
            session.ending.set()
        self.member.record_accepted(session.url)
        self._session = session
        self._polls_over_http = False
        self.sessions += 1
        if self.member.settings_are_stale:
            self.member.announced_url = session.url
            self._url_announced.set()
        self._opened.set()
        self._on_push(WakeUpPush())  # poll now, because a restarted root does not know this worker yet
        log.info("session_opened", url=session.url)

    def _on_session_closed(self, reason: str) -> None:
        """Discard the session so that polls wait for the next one. Only the first call logs the loss."""
        self._last_error = reason
        if self._session is not None:
            if not self._closing:
                log.warning("session_lost", url=self.member.url, reason=str(self._session.close_error()))
            if self._session.has_unconfirmed_blocks:
                self._bypass_until = trio.current_time() + HTTP_FALLBACK_S
            self._session = None
            self._opened = trio.Event()

    async def _fall_back_to_http(self, url: str, reason: str) -> None:
        """Poll over HTTP until it is time to try a session again, or the root stops responding."""
        self.member.url = url
        if not await self.member.check_key():
            return  # retried on the next connection attempt
        if not self._polls_over_http:
            todo = Cause.WEBSOCKETS_DROPPED.describe().next_step
            log.warning("websocket_does_not_pass", url=url, reason=reason, instead="polling over HTTP", todo=todo)
            self.sessions += 1
        self.member.record_accepted(self.member.url)
        self._polls_over_http = True
        self._http_poll_failed = False
        self._opened.set()
        with trio.move_on_after(HTTP_FALLBACK_S):
            while not self._http_poll_failed:
                await trio.sleep(HTTP_POLL_INTERVAL_S)
                self._on_push(WakeUpPush())
        if self._http_poll_failed:
            log.warning("session_lost", url=url, reason=self._last_error)
            self._polls_over_http, self._opened = False, trio.Event()

    def _on_push(self, push: Push) -> None:
        with contextlib.suppress(trio.WouldBlock):
            self._push_sender.send_nowait(push)

    def close(self) -> None:
        """Start closing the session. ``open_connection`` waits for the close to finish."""
        self._closing = True
        if self._session is not None:
            self._session.ending.set()


@contextlib.asynccontextmanager
async def open_connection(
    link: JoinLink,
    identity: Identity,
    hello: Hello,
    *,
    directory: Path,
    payout: Address | None = None,
    tls: ssl.SSLContext | None = None,
    rng: random.Random | None = None,
    find: FindRootUrls = find_nowhere,
    awaits_update: bool = False,
) -> AsyncIterator[Connection]:
    """Join a swarm and maintain a session with its root.

    Leaving the context closes the WebSocket, which typically takes 3 ms and at most 2 s.

    Args:
        link: The swarm's join link.
        identity: The worker's keys.
        hello: The worker's version and capabilities.
        directory: The private (0700) directory for saved credentials and settings.
        payout: The address that receives rewards. Defaults to the worker's own.
        tls: Verifies a certificate that the swarm key has not signed. Defaults to the system's and certifi's CAs.
        rng: The source of retry jitter.
        find: Looks up the swarm's root URLs by its key ID.
        awaits_update: Treat a newer root that refuses this version like a root that is down.

    Raises:
        ApiUnreachable: No root responded.
        ApiError: The swarm did not admit this worker, or rejected it permanently.
        UntrustedSettings: The settings are not signed by the trusted key.
    """
    context = trust_certificates() if tls is None else tls
    if variables := list_proxy_variables(os.environ):
        log.info("proxy_variables_found", names=variables, used_for_root=bool(find_proxy(link.url)))
    if warning := describe_ignored_proxy(os.environ):
        log.warning("proxy_ignored", reason=warning)
    trust = RootTrust(context)
    async with create_http_client(trust) as http:
        member = Member(
            link,
            identity,
            hello,
            directory=directory,
            payout=payout or identity.address,
            http=http,
            rng=rng or random.Random(),  # noqa: S311 -- used only for jitter
            find=find,
            trust=trust,
            awaits_update=awaits_update,
        )
        await member.join()
        connection = Connection(member, ApiClient(member, http))
        try:
            async with trio.open_nursery() as nursery:
                stopped = trio.Event()

                async def run() -> None:
                    try:
                        await connection.maintain_session()
                    finally:
                        stopped.set()

                nursery.start_soon(run)
                nursery.start_soon(connection.follow_root)
                try:
                    yield connection
                finally:
                    connection.close()
                with trio.move_on_after(SHUTDOWN_TIMEOUT_S if connection.is_closing else 0):
                    await stopped.wait()
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as exc:
            error = single_exception(exc)
            if error is None:
                raise
            raise error from None
