"""The worker's API client: a persistent WebSocket session, plus HTTP requests.

A lost session is reopened with jittered backoff, at any of the root URLs in the swarm's settings. Poll messages are
passed through without being interpreted. Trust and API keys are handled by ``swarm.worker.api.enrolment``.
"""

from __future__ import annotations

import contextlib
import math
import os
import random
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import httpx
import structlog
import trio

from swarm.client.parts import BodySplitter, transfer_time_s
from swarm.content.transcripts import NewOutput, OutputReceipt
from swarm.errors import ApiError, ApiUnreachable, IpfsUnreachable, UntrustedSettings
from swarm.ipfs.bundle import BUNDLE_TYPE
from swarm.model import FATAL_REFUSALS, Address, Cid, RefusalCode
from swarm.protocol.identity import Identity
from swarm.protocol.inputs import Permit
from swarm.protocol.poll import PollRejected, PollRequest, PollResponse, WakeUpPush
from swarm.protocol.signing import JoinLink
from swarm.protocol.statements import Statement, StatementRequest
from swarm.system.net.causes import Cause
from swarm.system.net.certificates import trust_certificates
from swarm.system.net.proxy import describe_ignored_proxy, find_proxy, list_proxy_variables
from swarm.system.process.exception_groups import single_exception
from swarm.wire import (
    Announcement,
    CookieUpdate,
    ErrorBody,
    Hello,
    LoginSession,
    ProxiedRobotsRequest,
    RobotsAnswer,
    SessionRequest,
    SigningKey,
    encode,
)
from swarm.wire.credit import CreditRequest, CreditView
from swarm.wire.fetching import CookiesSaved, RobotsBatchRequest, RobotsBatchResponse
from swarm.wire.jobs import DeletedJobs, Reservation, ResultSize
from swarm.wire.payments import EarningsView
from swarm.worker.api.calls import REQUEST_TIMEOUT_S, call, download
from swarm.worker.api.enrolment import ApiMember, FindRootUrls, find_nowhere
from swarm.worker.api.proxy import create_http_client
from swarm.worker.api.session import Push, Session, run_session
from swarm.worker.api.trust import RootTrust
from swarm.worker.api.tunnel import open_tunnel
from swarm.worker.api.websocket import NoWebSocket

log = structlog.get_logger()

#: The root may have to fetch robots.txt first.
ROBOTS_TIMEOUT_S: Final = 30.0
BUNDLE_TIMEOUT_S: Final = 30.0
SPACE_RETRY_S: Final = 1.0
#: Other workers' reservations can delay an upload for this many requests.
MAX_SPACE_REQUESTS: Final = 60
SPARE_SPACE_S: Final = 5.0
#: Many workers may share a slow root.
INPUT_BLOCK_TIMEOUT_S: Final = 120.0
#: The root may have to download it first.
PYTHON_TIMEOUT_S: Final = 600.0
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


class ApiClient(ApiMember):
    """A worker's connection to the root. Create it with ``open_api_client``.

    Attributes:
        pushes: Messages pushed by the root, plus a wake-up whenever a session opens. They are dropped if the channel is
            full, because the next poll carries the same information.
        sessions: The number of sessions opened. When it changes, the root may have lost its state for this worker.
    """

    def __init__(
        self,
        link: JoinLink,
        identity: Identity,
        hello: Hello,
        *,
        directory: Path,
        payout: Address,
        http: httpx.AsyncClient,
        tls: ssl.SSLContext,
        rng: random.Random,
        find: FindRootUrls = find_nowhere,
        trust: RootTrust | None = None,
    ) -> None:
        trust = trust or RootTrust(tls)
        super().__init__(
            link, identity, hello, directory=directory, payout=payout, http=http, rng=rng, find=find, trust=trust
        )
        self.sessions = 0
        self._session: Session | None = None
        self._opened = trio.Event()
        self._polls_over_http = False
        self._http_poll_failed = False
        self._splitter = BodySplitter()
        self._uploading_bytes = 0
        self._spare_bytes = 0
        self._spare_until = 0.0
        self._poll_succeeded = False
        self._closing = False
        #: Blocks bypass the session until this time, because a session broke while sending them, as on a slow link.
        self._send_blocks_after = -math.inf
        #: Set when an announced URL needs to be checked.
        self._url_announced = trio.Event()
        #: Set when the root has been verified at that URL.
        self._root_verified = trio.Event()
        self._push_sender, self.pushes = trio.open_memory_channel[Push](64)

    # Requests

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
        peer = self.settings.peer
        if self._session is None or peer is None or peer.id != peer_id:
            raise ApiUnreachable(self.url, "there is no session with a root that accepts peer connections")
        return open_tunnel(self._session.url, self.api_key, tls=self.trust.context)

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
        raise ApiUnreachable(self.url, self._last_error)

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
            await self._post("/v1/blocks", bundle, timeout_s=BUNDLE_TIMEOUT_S, content_type=BUNDLE_TYPE)
        except ApiUnreachable as exc:
            raise IpfsUnreachable(self.url, exc.reason, hint=exc.hint) from exc
        except ApiError as exc:
            raise IpfsUnreachable(self.url, str(exc), hint=exc.hint or _UPLOAD_HINTS.get(exc.code)) from exc
        finally:
            self._uploading_bytes -= len(bundle)

    async def reserve_space(self, task: str, size_bytes: int) -> bool | None:
        """Return whether the root has room for a result, or None if it does not say."""
        if size_bytes < self._spare_bytes and trio.current_time() < self._spare_until:
            self._spare_bytes -= size_bytes
            return True
        for _ in range(MAX_SPACE_REQUESTS):
            try:
                body = await self._post(f"/v1/tasks/{task}/space", encode(ResultSize(size_bytes)))
                self._spare_bytes = self._decode(body, Reservation).spare_bytes
                self._spare_until = trio.current_time() + SPARE_SPACE_S
            except ApiError as exc:
                if exc.code != RefusalCode.RATE_LIMITED:
                    return False if exc.code == RefusalCode.STORE_FULL else None
                await trio.sleep(SPACE_RETRY_S)
            except ApiUnreachable:
                return None
            else:
                break
        return True

    async def list_deleted_jobs(self, cursor: int) -> DeletedJobs:
        """Get the jobs that were deleted since a cursor. May raise ``ApiError`` or ``ApiUnreachable``."""
        return self._decode(await self._call("GET", "/v1/deletions", params={"cursor": str(cursor)}), DeletedJobs)

    async def _call(self, method: str, path: str, **options: Any) -> bytes:
        return await call(self._http, method, self.url + path, api_key=self.api_key, **options)

    async def _post(
        self, path: str, body: bytes, *, timeout_s: float = REQUEST_TIMEOUT_S, content_type: str = "application/json"
    ) -> bytes:
        """Send a body that may be large, in parts if a proxy requires that."""
        url, timeout_s = self.url, timeout_s + transfer_time_s(len(body))
        send = partial(call, self._http, api_key=self.api_key, timeout_s=timeout_s, content_type=content_type)
        while True:
            transfer = self._splitter.split(body)
            try:
                for part_path, part in transfer.parts:
                    await send("PUT", url + part_path, body=part)
                return await send("POST", url + path, body=transfer.body, headers=transfer.headers)
            except ApiError as exc:
                self._splitter.handle_error(url, transfer, exc)

    def _fits_session(self, size_bytes: int) -> bool:
        return size_bytes <= MAX_SENT_BYTES and trio.current_time() >= self._send_blocks_after

    async def _poll_over_http(self, request: PollRequest) -> PollResponse | PollRejected:
        try:
            body = await self._post("/v1/turns", encode(request))
        except ApiUnreachable as exc:
            self._last_error, self._http_poll_failed = exc.reason, True
            raise
        except ApiError as exc:
            if self._tolerate_refusal(exc):
                self._last_error, self._http_poll_failed = str(exc), True
                raise ApiUnreachable(self.url, str(exc)) from exc
            if exc.code in FATAL_REFUSALS:
                raise
            error = ErrorBody(exc.code, str(exc), retry_after_s=exc.retry_after_s, details=exc.details or None)
            return PollRejected(n=request.n, error=error)
        return self._decode(body, PollResponse)

    async def robots(self, origin: str) -> RobotsAnswer:
        """Return an origin's robots.txt rules for the swarm's user agent.

        Raises:
            ApiError: The site's robots.txt could not be fetched (``robots_unavailable``).
            ApiUnreachable: The root did not respond.
        """
        body = await self._call("GET", "/v1/robots", params={"origin": origin}, timeout_s=ROBOTS_TIMEOUT_S)
        return self._decode(body, RobotsAnswer)

    async def robots_batch(
        self, origins: tuple[str, ...], *, can_download: bool, downloaded: dict[str, str]
    ) -> RobotsBatchResponse:
        """Get the rules of several origins. ``RobotsClient`` handles missing results."""
        request = encode(RobotsBatchRequest(origins=origins, can_download=can_download, downloaded=downloaded))
        body = await self._post("/v1/robots/batch", request, timeout_s=ROBOTS_TIMEOUT_S)
        return self._decode(body, RobotsBatchResponse)

    async def proxied_robots(self, origin: str, proxy: str) -> RobotsAnswer:
        """Get an origin's rules like ``robots``, fetched through a job's proxy."""
        request = encode(ProxiedRobotsRequest(origin=origin, proxy=proxy))
        body = await self._call("POST", "/v1/robots", body=request, timeout_s=ROBOTS_TIMEOUT_S)
        return self._decode(body, RobotsAnswer)

    async def save_cookies(self, task: str, update: CookieUpdate) -> int:
        """Update the cookie jar of a task's job, and return the number of cookies that it had to drop.

        Raises:
            ApiError: this worker no longer holds the lease.
            ApiUnreachable: the root does not respond.
        """
        return self._decode(await self._post(f"/v1/tasks/{task}/cookies", encode(update)), CookiesSaved).dropped

    async def get_login_session(self, task: str, request: SessionRequest) -> LoginSession:
        """Get the login session of a task's job.

        Raises:
            ApiError: the root is still logging in, or this worker no longer holds the lease.
            ApiUnreachable: the root does not respond.
        """
        return self._decode(await self._post(f"/v1/tasks/{task}/session", encode(request)), LoginSession)

    async def fetch_input_permit(self, task: str, cid: Cid) -> Permit:
        """Get permission to use an input of a task, and to fetch it from other workers.

        Raises:
            ApiError: this worker no longer holds the lease, or the task has no such input.
            ApiUnreachable: the root does not respond.
        """
        return self._decode(await self._call("GET", f"/v1/tasks/{task}/inputs/{cid}/permit"), Permit)

    async def fetch_input_block(self, task: str, cid: Cid, block: Cid) -> bytes:
        """Download an unverified block of a task's input. It raises the errors of ``fetch_input_permit``."""
        return await self._call("GET", f"/v1/tasks/{task}/inputs/{cid}/blocks/{block}", timeout_s=INPUT_BLOCK_TIMEOUT_S)

    async def download_python(self, sha256: str, receive: Callable[[bytes], Awaitable[None]]) -> None:
        """Pass an unverified build of Python to ``receive``. May raise ``ApiError`` or ``ApiUnreachable``."""
        await download(self._http, f"{self.url}/install/python/{sha256}", receive, timeout_s=PYTHON_TIMEOUT_S)

    async def send_live_output(self, task: str, output: NewOutput) -> bool:
        """Send a running call's new output, and return whether the root has accepted it."""
        body = await self._post(f"/v1/tasks/{task}/live-output", encode(output))
        return self._decode(body, OutputReceipt).is_accepted

    async def upload_output(self, task: str, block: bytes) -> None:
        """Upload a block of a call's output, before its failure is reported."""
        await self._post(f"/v1/tasks/{task}/output", block, content_type="application/octet-stream")

    async def send_statement(self, page: Statement) -> StatementRequest:
        """Send one page of this worker's statement to a restored root.

        Raises:
            ApiError: the root cannot record a statement now.
            ApiUnreachable: the root does not respond.
        """
        return self._decode(await self._post("/v1/statements", encode(page)), StatementRequest)

    async def fetch_earnings(self) -> EarningsView:
        """Get the rewards of this worker's payout address.

        Raises:
            ApiError: The root cannot read them now.
            ApiUnreachable: The root did not respond.
        """
        return self._decode(await self._call("GET", "/v1/earnings"), EarningsView)

    async def update_credit(self, name: str | None) -> CreditView:
        """Set the name under which this worker is credited, and get its totals.

        Raises:
            ApiError: The root has rejected the name.
            ApiUnreachable: The root did not respond.
        """
        return self._decode(await self._post("/v1/credit", encode(CreditRequest(name))), CreditView)

    async def publish_signing_key(self, key: SigningKey) -> None:
        """Ask the root to publish the public key that verifies this worker's requests to sites.

        Raises:
            ApiError: The root declined to publish the key.
            ApiUnreachable: The root did not respond.
        """
        await self._call("PUT", "/v1/signing-key", body=encode(key))

    def on_announcement(self, announcement: Announcement) -> None:
        """Check a gossiped root URL if there is no session or the announcement has a newer term."""
        is_newer_term = announcement.term > self.settings.swarm.term
        if announcement.door is not None and (is_newer_term or self._session is None):
            self._announced_url = announcement.door
            self._url_announced.set()

    async def follow_root(self) -> None:
        """Switch to announced URLs after verifying the root there. Runs until cancelled."""
        while True:
            await self._url_announced.wait()
            self._url_announced = trio.Event()
            url, term = self._announced_url, self.settings.swarm.term
            try:
                if url is not None:
                    await self._fetch_settings_from(url)
            except (ApiUnreachable, UntrustedSettings) as exc:
                log.info("told_door_unusable", url=url, reason=str(exc))
            else:
                # Respect the root's retry delay, unless another root has replaced it.
                if self.settings.swarm.term > term or trio.current_time() >= self._retry_at:
                    self._root_verified.set()
                    self._root_verified = trio.Event()
            if self._session is not None and self.settings.swarm.term > term:
                self._session.ending.set()
            await trio.sleep(FOLLOW_INTERVAL_S)

    # Session management

    async def maintain_session(self) -> None:
        """Keep a session open with any reachable root until ``close`` is called.

        Raises:
            ApiError: The root rejected this worker permanently.
            UntrustedSettings: The settings are no longer signed by the trusted key.
        """
        delays = self._retry_delays()
        while not self._closing:
            url = next(iter(self._trusted_urls()), None)
            if url is None:
                await trio.sleep(next(delays))
                continue
            started_at, self._poll_succeeded = trio.current_time(), False
            try:
                await run_session(
                    url,
                    self.api_key,
                    tls=self.trust.context,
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
                await self._handle_rejection(exc)
            if self._closing:
                return
            self._roots.record_failure(url)
            if self._poll_succeeded or trio.current_time() - started_at > STABLE_SESSION_S:
                delays = self._retry_delays()
            with trio.move_on_at(max(trio.current_time() + next(delays), self._retry_at)):
                await self._root_verified.wait()
            try:
                await self.fetch_settings()
            except ApiUnreachable:
                self._settings_are_stale = True

    def _on_session_opened(self, session: Session) -> None:
        if self._closing:
            session.ending.set()
        self.url = session.url
        self._session = session
        self._polls_over_http = False
        self._key_is_fresh = True
        self.refusal = None
        self.sessions += 1
        if self._settings_are_stale:
            self._announced_url = session.url
            self._url_announced.set()
        self._opened.set()
        self._on_push(WakeUpPush())  # poll now, because a restarted root does not know this worker yet
        log.info("session_opened", url=session.url)

    def _on_session_closed(self, reason: str) -> None:
        """Discard the session so that polls wait for the next one. Only the first call logs the loss."""
        self._last_error = reason
        if self._session is not None:
            if not self._closing:
                log.warning("session_lost", url=self.url, reason=str(self._session.close_error()))
            if self._session.has_unconfirmed_blocks:
                self._send_blocks_after = trio.current_time() + HTTP_FALLBACK_S
            self._session = None
            self._opened = trio.Event()

    async def _fall_back_to_http(self, url: str, reason: str) -> None:
        """Poll over HTTP until it is time to try a session again, or the root stops responding."""
        self.url = url
        if not await self.check_key():
            return  # retried on the next connection attempt
        if not self._polls_over_http:
            todo = Cause.WEBSOCKETS_DROPPED.describe().next_step
            log.warning("websocket_does_not_pass", url=url, reason=reason, instead="polling over HTTP", todo=todo)
            self.sessions += 1
        self._polls_over_http = self._key_is_fresh = True
        self._http_poll_failed = False
        self.refusal = None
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
        """Start closing the session. ``open_api_client`` waits for the close to finish."""
        self._closing = True
        if self._session is not None:
            self._session.ending.set()


@contextlib.asynccontextmanager
async def open_api_client(
    link: JoinLink,
    identity: Identity,
    hello: Hello,
    *,
    directory: Path,
    payout: Address | None = None,
    tls: ssl.SSLContext | None = None,
    rng: random.Random | None = None,
    find: FindRootUrls = find_nowhere,
    on_join: Callable[[ApiClient], None] | None = None,
    awaits_update: bool = False,
) -> AsyncIterator[ApiClient]:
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
        on_join: Called with the client after it has joined, before the first session.
        awaits_update: See ``ApiMember``.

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
        api = ApiClient(
            link,
            identity,
            hello,
            directory=directory,
            payout=payout or identity.address,
            http=http,
            tls=context,
            rng=rng or random.Random(),  # noqa: S311 -- used only for jitter
            find=find,
            trust=trust,
        )
        api.awaits_update = awaits_update
        await api.join()
        if on_join is not None:
            on_join(api)
        try:
            async with trio.open_nursery() as nursery:
                stopped = trio.Event()

                async def run() -> None:
                    try:
                        await api.maintain_session()
                    finally:
                        stopped.set()

                nursery.start_soon(run)
                nursery.start_soon(api.follow_root)
                try:
                    yield api
                finally:
                    api.close()
                with trio.move_on_after(SHUTDOWN_TIMEOUT_S if api.is_closing else 0):
                    await stopped.wait()
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as exc:
            error = single_exception(exc)
            if error is None:
                raise
            raise error from None
