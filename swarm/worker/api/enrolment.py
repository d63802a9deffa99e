"""Worker enrolment: verifying the root, obtaining an API key, and deciding where that key may be sent.

A swarm's settings are signed, and a join link identifies the signing key. If the link has no key, the first key seen is
trusted, logged and saved, and any other key is rejected from then on.

The API key is sent only to trusted URLs (see ``client.root_urls``). If none of them responds at startup, the worker
enrols again at the link's URL. Anyone can replay the settings, so ``RootTrust`` verifies each connection as well.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import math
import random
import ssl
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import attrs
import httpx
import msgspec
import structlog
import trio

from swarm import __version__
from swarm.client.address import is_https
from swarm.client.root_urls import RootUrls, check_term
from swarm.errors import ApiError, ApiUnreachable, MalformedInput, UntrustedSettings
from swarm.model import FATAL_REFUSALS, Address, RefusalCode
from swarm.protocol.identity import Identity
from swarm.protocol.local_proof import create_proof, list_secret_directories
from swarm.protocol.signing import TRUSTED_INVITE_PREFIX, JoinLink, enrolment_digest, sign_enrolment, verify_settings
from swarm.protocol.versions import describe_old_root, is_later
from swarm.system.net.certificates import WrongSwarmKey, find_tls_error
from swarm.system.net.diagnosis import diagnose_error
from swarm.system.net.error_text import is_untrusted
from swarm.system.net.interfaces import Scope, get_host_scope
from swarm.system.net.plain_http import is_plain_loopback, secure_url
from swarm.system.net.urls import is_this_machine
from swarm.wire import Enrolled, Enrolment, Hello, Settings, encode
from swarm.worker.api.calls import call, decode_response
from swarm.worker.api.credentials import Membership, read_membership, read_settings, save_membership, save_settings
from swarm.worker.api.proxy import create_http_client
from swarm.worker.api.trust import RootTrust

log = structlog.get_logger()

#: A function that looks up a swarm's root URLs by its key ID.
FindRootUrls = Callable[[str], Awaitable[tuple[str, ...]]]

#: The time for which a new worker retries; an enrolled worker starts even if the root is down. An attempt in progress
#: may run past this limit, because a root is slow when many workers join at once.
JOIN_TIMEOUT_S: Final = 10.0
#: With a busy root, a single attempt can use up all of that time.
MIN_JOIN_ATTEMPTS: Final = 2
#: A root that sends retry delays is only busy, so a new worker keeps trying for this long.
BUSY_JOIN_TIMEOUT_S: Final = 600.0
#: The backoff has a low cap for the first minute, because a root restarts within seconds and a lease may last only 15
#: s. Jitter shortens each delay by up to half.
INITIAL_DELAY_S: Final = 0.4
EARLY_MAX_DELAY_S: Final = 2.0
EARLY_PERIOD_S: Final = 60.0
MAX_DELAY_S: Final = 15.0
#: The cap on a retry delay that the root requests.
MAX_RETRY_AFTER_S: Final = 300.0
#: A root logs each refusal of a version, and admits that version again only if it is rolled back.
REFUSED_RETRY_S: Final = 60.0
MAX_ENROL_ATTEMPTS: Final = 3
#: A root caches its settings, and the challenge in them, for about this long.
NEW_CHALLENGE_WAIT_S: Final = 1.0
#: A lost machine does not reject connections, so the next URL is tried after this long instead of after a timeout.
NEXT_URL_DELAY_S: Final = 1.0

_INVITE_HINT: Final = (
    "the operator creates a link with: swarm-root invite\n"
    "only the root's own user, on its machine, can use its loopback URL"
)
_RESTART_HINT: Final = "the root may also be restarting; if so, try again in a minute"
_NEEDS_HTTPS: Final = "the root has its own certificate, but this URL is plain HTTP"
_NEEDS_KEY_ID: Final = "the join link has no key ID by which to verify the root, so its invite was not sent"
_STALE_CHALLENGE_CODES: Final = frozenset({RefusalCode.CHALLENGE_EXPIRED, RefusalCode.CHALLENGE_USED})
#: Errors that mean the API key is invalid for every endpoint.
_INVALID_KEY_CODES: Final = frozenset({RefusalCode.UNAUTHORIZED, RefusalCode.KEY_REVOKED})


async def find_nowhere(_: str) -> tuple[str, ...]:
    """Return no URLs. This is the lookup for workers without peer-to-peer networking."""
    return ()


async def _find_hint(url: str, error: Exception) -> str:
    diagnosis = await trio.to_thread.run_sync(
        diagnose_error,
        url,
        error,
        abandon_on_cancel=True,  # type: ignore[call-arg]  # outdated trio stubs
    )
    return "check the link and that the root is running" if diagnosis is None else diagnosis.hint


class _RootBusy(ApiUnreachable):
    """The root's rate limit has rejected a request for its settings."""

    def __init__(self, url: str, error: ApiError) -> None:
        super().__init__(url, str(error))
        self.retry_after_s = error.retry_after_s or 0.0


def _not_a_root(url: str, error: Exception) -> ApiUnreachable:
    return ApiUnreachable(url, f"the server did not respond like a swarm root: {error}")


def _check_root_version(settings: Settings) -> None:
    """Apply the version rule to a root that is older than this worker, and may not know the rule."""
    version = settings.swarm.versions.get("root", __version__)
    if is_later(__version__, version):
        raise ApiError(RefusalCode.VERSION_UNSUPPORTED, describe_old_root("worker", __version__, root=version))


def _postpone_joining(error: ApiError, *, delay_s: float, timeout_s: float) -> float:
    """Log the reason for a long wait, and return the new time limit for joining."""
    if error.code == RefusalCode.RATE_LIMITED:
        log.info("joining_postponed", reason=str(error), wait_s=round(delay_s, 1))
        return max(timeout_s, BUSY_JOIN_TIMEOUT_S)
    if error.code == RefusalCode.ACCESS_SUSPENDED and timeout_s < math.inf:
        log.warning("invite_suspended", reason=str(error))
        return math.inf
    return timeout_s


def _may_trust_first_key(link: JoinLink) -> bool:
    """Return whether a link without a key ID may lead to a root with its own certificate.

    An invite must reach only a verified root. An ``https://`` URL asks for verification too, unless it has a remote IP
    address, as a shared root's URL does.
    """
    has_address = get_host_scope(urlsplit(link.url).hostname or "") not in (None, Scope.LOOPBACK)
    return link.invite is None and (has_address or not is_https(link.url))


async def _fetch_key_id(url: str) -> str | None:
    """Return the key that an unverified server claims to have signed its certificate with, if any."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    async with create_http_client(RootTrust(context)) as http:
        body = await call(http, "GET", f"{url}/settings", api_key=None)
    try:
        settings, key_id = verify_settings(body, key_id=None)
    except (MalformedInput, UntrustedSettings):
        return None
    return key_id if settings.swarm.self_certified else None


def _hash_trusted_invite(invite: str | None) -> str | None:
    if invite is None or not invite.startswith(TRUSTED_INVITE_PREFIX):
        return None
    return hashlib.sha256(invite.encode()).hexdigest()


class Member:
    """A worker's place in a swarm: the verified settings, the API key, and the root URL that may receive it.

    See ``open_connection`` for the arguments. ``http`` should come from ``create_http_client(trust)``. ``find`` is used
    only if the worker is not yet enrolled and the link's URL is unreachable.

    Attributes:
        settings: The swarm's verified settings.
        key_id: The ID of the key that signed them.
        api_key: The worker's API key.
        url: The current root URL. After joining, it is always a trusted one.
        foreign_url: A URL at which another swarm responded, while no root of this swarm does.
        refusal: The reason, while a newer root refuses this version and the worker awaits an update.
        trust: Verifies each new connection to a root.
    """

    settings: Settings
    key_id: str
    api_key: str

    def __init__(
        self,
        link: JoinLink,
        identity: Identity,
        hello: Hello,
        *,
        directory: Path,
        payout: Address,
        http: httpx.AsyncClient,
        rng: random.Random,
        trust: RootTrust,
        find: FindRootUrls = find_nowhere,
        awaits_update: bool = False,
    ) -> None:
        self.trust = trust
        if link.self_certified and link.key_id is not None:
            self.trust.pin(link.key_id)
        self.url = secure_url(link.url)
        self.foreign_url: str | None = None
        self._awaits_update = awaits_update
        self.refusal: str | None = None
        self._link = attrs.evolve(link, url=self.url)
        self._may_trust_first_key = _may_trust_first_key(link)
        self._identity = identity
        self._hello = hello
        self._directory = directory
        self._payout = payout
        self._http = http
        self._rng = rng
        self._find = find
        self._last_error = "no session yet"
        self.roots = RootUrls()
        #: The latest URL whose certificate turned out to be signed by the swarm key.
        self._self_certified_url: str | None = None
        #: The root URL from the latest gossip announcement.
        self.announced_url: str | None = None
        #: True if the settings predate an outage, during which the root may have been restored elsewhere.
        self.settings_are_stale = False
        #: True if the key was issued or accepted during this process. A revocation is then final.
        self._key_is_fresh = False
        #: The earliest retry time that the root requested.
        self.retry_at = -math.inf

    # Settings and trust

    def _allows(self, url: str) -> bool:
        """Return whether a URL may be used. Plain HTTP cannot verify the swarm key, so only a local link permits it."""
        if self.trust.key_id is None or is_https(url):
            return True
        return is_plain_loopback(url) and is_plain_loopback(self._link.url)

    def _candidate_urls(self) -> list[str]:
        """Return the URLs to fetch settings from, in order of preference."""
        urls = self.roots.list_candidates(self.url, self._link.url, last=self.announced_url)
        return [url for url in urls if self._allows(url)]

    def trusted_urls(self) -> list[str]:
        """Return the candidate URLs that may receive the API key."""
        return [url for url in self._candidate_urls() if self.roots.is_trusted(url)]

    def _trusted_key(self) -> str | None:
        if self._link.key_id is not None:
            return self._link.key_id
        membership = read_membership(self._directory)
        return membership.key_id if membership is not None else None

    async def fetch_settings(self) -> str:
        """Fetch and verify the settings from the first root that responds.

        Returns:
            The URL that served them, which is not necessarily trusted with the API key.

        Raises:
            ApiUnreachable: No root responded.
            UntrustedSettings: Every URL responded, but none with settings signed by the trusted key.
        """
        errors: dict[str, ApiUnreachable | UntrustedSettings] = {}
        while candidates := [url for url in self._candidate_urls() if url not in errors]:
            url, response = await self._race_for_settings(candidates)
            try:
                if isinstance(response, ApiUnreachable):
                    raise response
                await self._accept_settings(url, response)
            except (ApiUnreachable, UntrustedSettings) as exc:
                errors[url] = exc
                self.roots.record_failure(url)
                if isinstance(exc, UntrustedSettings) or isinstance(find_tls_error(exc), WrongSwarmKey):
                    log.warning("door_untrusted", url=url, reason=str(exc))
            else:
                return url
        foreign = (url for url, error in errors.items() if isinstance(error, UntrustedSettings))
        self.foreign_url = next(foreign, None)
        # Prefer a retryable error, so that an impostor cannot stop the worker while the real root is down.
        raise min(errors.values(), key=lambda error: isinstance(error, UntrustedSettings))

    async def refresh_settings(self) -> None:
        """Fetch the settings after an outage, or else mark them as stale."""
        try:
            await self.fetch_settings()
        except ApiUnreachable:
            self.settings_are_stale = True

    async def _race_for_settings(self, urls: list[str]) -> tuple[str, bytes | ApiUnreachable]:
        """Request the settings from one URL after another, ``NEXT_URL_DELAY_S`` apart, and return the first outcome."""
        outcomes: list[tuple[str, bytes | ApiUnreachable]] = []

        async def request(url: str) -> None:
            try:
                outcomes.append((url, await self._request_settings(url)))
            except ApiUnreachable as exc:
                outcomes.append((url, exc))
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for url in urls:
                nursery.start_soon(request, url)
                await trio.sleep(NEXT_URL_DELAY_S)
        for slower in urls[: urls.index(outcomes[0][0])]:
            self.roots.record_failure(slower)
        return outcomes[0]

    async def fetch_settings_from(self, url: str) -> None:
        url = secure_url(url)
        await self._accept_settings(url, await self._request_settings(url))

    async def _request_settings(self, url: str) -> bytes:
        try:
            return await self._download_settings(url)
        except ApiError as exc:
            if exc.code == RefusalCode.RATE_LIMITED:
                raise _RootBusy(url, exc) from exc
            raise _not_a_root(url, exc) from exc

    async def _download_settings(self, url: str) -> bytes:
        """Download the settings. If no CA vouches for the server's certificate, try the swarm key."""
        if not self._allows(url):
            raise ApiUnreachable(url, _NEEDS_HTTPS)
        try:
            return await call(self._http, "GET", f"{url}/settings", api_key=None)
        except ApiUnreachable as exc:
            if self.trust.key_id is not None or not is_untrusted(exc):
                raise
            key_id = self._trusted_key()
            if key_id is None and self._may_trust_first_key:
                key_id = await _fetch_key_id(url)
            if key_id is None:
                raise
            ca_error = exc
        trial = RootTrust(self.trust.context)
        trial.pin(key_id)
        try:
            async with create_http_client(trial) as http:
                body = await call(http, "GET", f"{url}/settings", api_key=None)
        except ApiUnreachable as exc:
            if not is_untrusted(exc):
                raise
            reason = f"{ca_error.reason}, and it is not signed by the swarm key {key_id}; no secret was sent"
            raise ApiUnreachable(url, reason, hint=ca_error.hint) from ca_error
        self._self_certified_url = url
        return body

    def _pin_if_required(self, url: str | None = None) -> None:
        """Stop trusting CAs if the root at ``url`` uses the swarm key, or if the accepted settings say so.

        The settings matter because a server with a CA's certificate may have relayed them.
        """
        has_shown_key = url is not None and url == self._self_certified_url
        if (has_shown_key or self.settings.swarm.self_certified) and any(map(is_https, self.roots.signed)):
            self.trust.pin(self.key_id)

    async def _accept_settings(self, url: str, body: bytes) -> None:
        try:
            trusted = self._trusted_key()
            settings, key_id = verify_settings(body, key_id=trusted)
        except MalformedInput as exc:
            raise _not_a_root(url, exc) from exc
        term = self._latest_term(settings, key_id)
        check_term(url, settings, term)
        if trusted is None and not is_this_machine(urlsplit(url).hostname or ""):
            log.warning(
                "root_trusted_on_first_use",
                key_id=key_id,
                url=url,
                hint="use a join link with a key ID to verify the root",
            )
        self.settings, self.key_id, self.settings_are_stale = settings, key_id, False
        self.trust.proof_key_id = key_id
        self.foreign_url = None
        has_moved = url != self.roots.issuer and self.roots.has_left_issuer(settings)
        self.roots.update(settings)
        self._pin_if_required(url)
        if not self._allows(url):
            raise ApiUnreachable(url, _NEEDS_HTTPS)
        if settings.swarm.term > term:
            await self._drop_old_issuer(url, event="root_restored_elsewhere")
        elif has_moved and self.roots.is_trusted(url):
            await self._drop_old_issuer(url, event="root_found_elsewhere")
        if self.roots.is_trusted(url):
            self.url = url
        await trio.to_thread.run_sync(save_settings, self._directory, body)

    def _latest_term(self, settings: Settings, key_id: str) -> int:
        """Return the latest known term of this swarm, or 0."""
        known = self.settings if hasattr(self, "settings") else None
        if known is None:
            saved = read_settings(self._directory, key_id=key_id)
            known = saved[0] if saved is not None else None
        is_same_swarm = known is not None and known.swarm.network_id == settings.swarm.network_id
        return known.swarm.term if known is not None and is_same_swarm else 0

    async def _drop_old_issuer(self, url: str, *, event: str) -> None:
        """Stop trusting the URL that issued the API key, because the root has left it to another machine."""
        member = read_membership(self._directory)
        self.roots.issuer = url if self.roots.is_trusted(url) else None
        if member is not None and member.key_id == self.key_id:
            log.info(event, url=url)
            updated = msgspec.structs.replace(member, url=self.roots.issuer)
            await trio.to_thread.run_sync(save_membership, self._directory, updated)

    def load_saved_settings(self) -> bool:
        """Load the saved settings if the worker is enrolled in the link's swarm. Return whether they are usable."""
        member = read_membership(self._directory)
        if member is None or member.api_key is None or self._payout_address(member) != self._payout:
            return False
        saved = read_settings(self._directory, key_id=self._link.key_id or member.key_id)
        if saved is None or saved[0].swarm.network_id != member.network_id:
            return False
        settings, key_id = saved
        self.settings, self.key_id, self.api_key, self.settings_are_stale = settings, key_id, member.api_key, True
        self.trust.proof_key_id = key_id
        self.roots.update(settings)
        self._pin_if_required()
        self.roots.issuer = member.url
        urls = self.trusted_urls()
        if urls:
            self.url = urls[0]
        return bool(urls)

    def _payout_address(self, member: Membership) -> Address:
        return member.payout or self._identity.address

    # Enrolment

    async def enrol_if_needed(self, url: str, *, again: bool = False) -> None:
        """Enrol, unless a saved key matches this swarm and payout address and a trusted URL responds.

        Args:
            url: The URL that served the settings, and at which to enrol.
            again: Ignore the saved key, because the root has rejected it.

        Raises:
            ApiError: The swarm did not admit this worker.
            ApiUnreachable: The root did not respond.
        """
        member, trusted_invite = read_membership(self._directory), _hash_trusted_invite(self._link.invite)
        is_reusable = (
            member is not None
            and member.api_key is not None
            and (member.key_id, member.network_id) == (self.key_id, self.settings.swarm.network_id)
            and self._payout_address(member) == self._payout
            and trusted_invite in (None, member.trusted_invite)
        )
        if is_reusable and not again and member is not None and member.api_key is not None:
            self.api_key, self.roots.issuer = member.api_key, member.url
            if await self._reach_trusted_url(url):
                if url == self._link.url != member.url and self.roots.is_trusted(url):  # the root has a new URL
                    self.roots.issuer = url
                    moved = msgspec.structs.replace(member, url=url)
                    await trio.to_thread.run_sync(save_membership, self._directory, moved)
                if not member.is_trust_settled:
                    await self._claim_local_trust(url)
                return
            log.warning(
                "door_not_named", url=url, instead="enrolling there, because the saved key belongs to other URLs"
            )
        await self._enrol_and_save(url)

    async def _claim_local_trust(self, url: str) -> None:
        """Enrol again with the local proof. If the worker is not the root's user, its saved key stays valid."""
        if self._needs_local_proof(url) and self.roots.is_trusted(url):
            with contextlib.suppress(ApiError):
                await self._enrol_and_save(url)

    async def _enrol_and_save(self, url: str) -> None:
        if self._link.invite and self._trusted_key() is None and is_plain_loopback(url):
            raise UntrustedSettings(_NEEDS_KEY_ID, hint="copy the whole link")
        for attempt in range(MAX_ENROL_ATTEMPTS):
            try:
                enrolled = await self._enrol(url)
                break
            except ApiError as exc:
                if exc.code == RefusalCode.INVITE_INVALID:
                    exc.hint = _INVITE_HINT
                if exc.code not in _STALE_CHALLENGE_CODES or attempt == MAX_ENROL_ATTEMPTS - 1:
                    raise
                if exc.code == RefusalCode.CHALLENGE_USED:
                    await trio.sleep(NEW_CHALLENGE_WAIT_S)
                await self.fetch_settings()
        self.api_key, self._key_is_fresh = enrolled.api_key, True
        self.url = self.roots.issuer = url
        membership = Membership(
            key_id=self.key_id,
            network_id=self.settings.swarm.network_id,
            api_key=enrolled.api_key,
            payout=self._payout,
            url=url,
            trusted_invite=_hash_trusted_invite(self._link.invite),
            is_trust_settled=True,
        )
        await trio.to_thread.run_sync(save_membership, self._directory, membership)
        log.info("worker_enrolled", worker=enrolled.address, payout=enrolled.payout, network=membership.network_id)

    async def _reach_trusted_url(self, url: str) -> bool:
        """Return whether ``url`` is trusted or another trusted URL responds."""
        if self.roots.is_trusted(url):
            return True
        for candidate in self.trusted_urls():
            with contextlib.suppress(ApiUnreachable, UntrustedSettings):
                await self.fetch_settings_from(candidate)
                if self.roots.is_trusted(candidate):
                    return True
        return False

    async def _enrol(self, url: str) -> Enrolled:
        digest = await trio.to_thread.run_sync(self._digest)  # its imports take half a second
        signature, peer_signature = sign_enrolment(self._identity.eth_key, self._identity.peer_seed, digest)
        enrolment = Enrolment(
            challenge=self.settings.challenge,
            address=self._identity.address,
            payout=self._payout,
            instance=self._identity.instance,
            peer_id=self._identity.peer_id,
            signature=signature,
            peer_signature=peer_signature,
            invite=self._link.invite or await trio.to_thread.run_sync(self._prove_local, url, digest),
            hello=self._hello,
        )
        body = await call(self._http, "POST", f"{url}/v1/enrolments", api_key=None, body=encode(enrolment))
        return decode_response(self.url, body, Enrolled)

    def _needs_local_proof(self, url: str) -> bool:
        return not self._link.invite and is_this_machine(urlsplit(url).hostname or "")

    def _prove_local(self, url: str, digest: bytes) -> str | None:
        """Return the proof that replaces an invite on the root's own machine, if it could be of use."""
        return create_proof(digest, url, list_secret_directories()) if self._needs_local_proof(url) else None

    def _digest(self) -> bytes:
        return enrolment_digest(
            challenge=self.settings.challenge,
            network_id=self.settings.swarm.network_id,
            root_peer=self.key_id,
            address=self._identity.address,
            payout=self._payout,
            instance=self._identity.instance,
        )

    async def join(self) -> None:
        """Fetch the settings and enrol. If the root is down, fall back to the saved settings.

        Raises:
            ApiUnreachable: No root responded, and the worker is not yet enrolled.
            ApiError: The swarm did not admit this worker.
            UntrustedSettings: The settings are not signed by the trusted key.
        """
        delays = self.retry_delays()
        started_at, timeout_s = trio.current_time(), JOIN_TIMEOUT_S
        log.info("joining_began", url=self.url, tries_for_s=JOIN_TIMEOUT_S)
        for attempt in itertools.count(1):
            delay_s = next(delays)
            try:
                url = await self.fetch_settings()
                _check_root_version(self.settings)
                await self.enrol_if_needed(url)
                return
            except ApiUnreachable as exc:
                if self.load_saved_settings():
                    hint = exc.hint or await _find_hint(exc.address, exc)
                    hint = "; ".join([*hint.splitlines(), "if the root has moved, ask its operator for a new link"])
                    log.warning("door_unreachable", url=exc.address, reason=exc.reason, hint=hint)
                    return
                if exc.hint is not None:
                    raise  # an error with a hint needs a configuration change, not a retry
                error: Exception = exc
                self._last_error = exc.reason
                if isinstance(exc, _RootBusy):
                    delay_s, timeout_s = delay_s + exc.retry_after_s, BUSY_JOIN_TIMEOUT_S
                elif attempt == 1:
                    log.warning("door_unreachable", url=exc.address, reason=exc.reason)
                    if await self._discover_root():
                        continue
            except ApiError as exc:
                if exc.retry_after_s is None:
                    raise
                error = exc
                self._last_error = str(exc)
                delay_s += exc.retry_after_s
                timeout_s = _postpone_joining(exc, delay_s=delay_s, timeout_s=timeout_s)
            if attempt >= MIN_JOIN_ATTEMPTS and trio.current_time() + delay_s > started_at + timeout_s:
                hint = await _find_hint(self.url, error)
                raise ApiUnreachable(self.url, self._last_error, hint=f"{hint}\n{_RESTART_HINT}")
            await trio.sleep(delay_s)

    async def _discover_root(self) -> bool:
        """Look up the root by its key ID, and return whether it responds at a trusted URL."""
        key_id = self._trusted_key()
        for url in map(secure_url, await self._find(key_id) if key_id is not None else ()):
            with contextlib.suppress(ApiUnreachable, UntrustedSettings):
                await self.fetch_settings_from(url)
                if self.roots.is_trusted(url):
                    log.info("root_found_elsewhere", url=url)
                    return True
        return False

    # API key validation

    def record_accepted(self, url: str) -> None:
        """Record that the root at this URL has accepted the API key."""
        self.url = url
        self._key_is_fresh = True
        self.refusal = None

    async def check_key(self) -> bool:
        """Check the API key, and enrol again if it is rejected and enrolling might help.

        Returns:
            True if the worker now has a valid key. Otherwise, retry later.

        Raises:
            ApiError: The root rejected this worker.
            ApiUnreachable: The root is unreachable or temporarily unavailable.
        """
        try:
            await call(self._http, "GET", f"{self.url}/v1/robots", api_key=self.api_key)
        except ApiError as exc:  # an error about the missing origin means that the key was accepted
            if exc.code in _INVALID_KEY_CODES:
                return await self.handle_rejection(exc)
            if self.tolerate_refusal(exc):
                return False
            if exc.retry_after_s is not None or exc.status >= httpx.codes.INTERNAL_SERVER_ERROR:
                raise ApiUnreachable(self.url, str(exc)) from exc
        return True

    async def ensure_valid_key(self) -> None:
        """Replace the API key if the root rejects it. If the root is down, the key is assumed to be valid.

        Raises:
            ApiError: The root rejected this worker.
            ApiUnreachable: The root rejected the key and issued no new one within ``JOIN_TIMEOUT_S``.
        """
        delays = self.retry_delays()
        deadline = trio.current_time() + JOIN_TIMEOUT_S
        was_refused = False
        while True:
            try:
                if await self.check_key():
                    return
                was_refused = True
            except ApiUnreachable as exc:
                if not was_refused:
                    return
                self._last_error = exc.reason
            retry_at = max(trio.current_time() + next(delays), self.retry_at)
            if retry_at > deadline:
                message = f"the root rejected this worker's key and did not issue a new one: {self._last_error}"
                raise ApiUnreachable(self.url, message, hint="try again later")
            await trio.sleep_until(retry_at)

    async def handle_rejection(self, error: ApiError) -> bool:
        """Enrol again if the key is unknown or was revoked before this start, and return whether there is a new key.

        Other permanent rejections are raised, and temporary ones set the retry time.
        """
        was_revoked_before = error.code == RefusalCode.KEY_REVOKED and not self._key_is_fresh
        if error.code == RefusalCode.UNAUTHORIZED or was_revoked_before:
            log.warning("key_not_taken", url=self.url, reason=str(error), instead="enrolling again")
            return await self._enrol_again(error)
        if self.tolerate_refusal(error):
            return False
        if error.code in FATAL_REFUSALS:
            raise error
        self._schedule_retry(error)
        return False

    def tolerate_refusal(self, error: ApiError) -> bool:
        """Return whether an update can remedy an error. If so, record it and set the retry time."""
        root = str(error.details.get("root"))
        if not (self._awaits_update and error.code == RefusalCode.VERSION_UNSUPPORTED and is_later(root, __version__)):
            return False
        self.refusal = f"the root runs version {root}, and no longer admits {__version__}"
        self.retry_at = trio.current_time() + REFUSED_RETRY_S
        return True

    async def _enrol_again(self, cause: ApiError) -> bool:
        """Request a new key for the same identity. If a revoked worker is rejected, raise the revocation."""
        try:
            await self.fetch_settings()
            await self.enrol_if_needed(self.url, again=True)
        except ApiUnreachable as exc:
            self._last_error = exc.reason
            return False
        except ApiError as exc:
            if exc.retry_after_s is not None:
                self._last_error = str(exc)
                self._schedule_retry(exc)
                return False
            if cause.code != RefusalCode.KEY_REVOKED or exc.code == RefusalCode.KEY_REVOKED:
                raise
            message = f"{cause}; enrolling again also failed: {exc}"
            raise ApiError(cause.code, message, status=cause.status, details=cause.details) from exc
        return True

    def _schedule_retry(self, error: ApiError) -> None:
        self.retry_at = trio.current_time() + min(error.retry_after_s or INITIAL_DELAY_S, MAX_RETRY_AFTER_S)

    def retry_delays(self) -> Iterator[float]:
        wait_s, waited_s = INITIAL_DELAY_S, 0.0
        while True:
            yield wait_s * self._rng.uniform(0.5, 1.0)
            waited_s += wait_s
            wait_s = min(wait_s * 2, EARLY_MAX_DELAY_S if waited_s < EARLY_PERIOD_S else MAX_DELAY_S)
