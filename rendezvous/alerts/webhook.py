"""Delivery of alerts to the operator's webhook.

Messages are posted one at a time in the background and retried with backoff. Undeliverable messages are logged. The
same body suits Slack, Discord and custom receivers. If a secret is configured, each request carries
``X-Swarm-Signature: t=SECONDS,v1=HEX``, where HEX is ``HMAC-SHA256(secret, SECONDS + "." + body)``. The operator
chooses the URL, so private addresses are allowed. Redirects are not followed.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import hmac
import random
import re
import uuid
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Final

import aiohttp
import attrs
import msgspec
import structlog

from rendezvous.alerts.board import Alert
from rendezvous.alerts.chat import build_chat_fields
from rendezvous.http_client import open_session
from swarm.errors import ConfigurationError
from swarm.protocol.identity import read_private
from swarm.system.net.error_text import reason_of
from swarm.system.text.terminal import escape_line

log = structlog.get_logger()

#: The delay before each retry. The message is dropped after the last one.
RETRY_DELAYS_S: Final = (1.0, 2.0, 4.0, 8.0, 16.0)
#: Each delay is extended by up to this fraction, so that several roots do not retry in step.
JITTER: Final = 0.25
TIMEOUT_S: Final = 10.0
#: The longest ``Retry-After`` that is honoured in full. Later alerts wait meanwhile.
MAX_RETRY_AFTER_S: Final = 300.0
#: Enough of a response body for the receiver's error message.
MAX_RESPONSE_BYTES: Final = 500
#: When the queue is full, the oldest message is dropped.
MAX_QUEUED: Final = 200
MIN_SECRET_CHARS: Final = 16
SIGNATURE_HEADER: Final = "X-Swarm-Signature"
#: Retried in addition to 5xx.
_RETRYABLE_STATUSES: Final = frozenset({408, 425, 429})


class Message(msgspec.Struct, frozen=True):
    """The request body. ``id`` stays the same across retries, and ``at`` is in Unix seconds."""

    id: str
    swarm: str
    network_id: str
    state: str
    at: float
    alert: Alert


@attrs.frozen(kw_only=True)
class Attempt:
    """The outcome of one request. If there was no response, ``status`` is None and ``text`` is the error."""

    status: int | None
    text: str
    retry_after_s: float = 0.0

    @property
    def is_delivered(self) -> bool:
        return self.status is not None and 200 <= self.status < 300

    @property
    def is_retryable(self) -> bool:
        return self.status is None or self.status >= 500 or self.status in _RETRYABLE_STATUSES

    def __str__(self) -> str:
        if self.status is None:
            return f"the webhook is unreachable: {self.text}"
        return f"the webhook returned HTTP {self.status}" + (f": {self.text}" if self.text else "")


def read_secret(path: Path) -> bytes:
    """Read the signing secret from a file.

    Raises:
        ConfigurationError: the file is missing, readable by other users, or too short.
    """
    body = read_private(path)
    if body is None:
        raise ConfigurationError(
            f"--alert-secret-file: {path} does not exist", hint="create it with a random secret and mode 0600"
        )
    secret = body.strip()
    if len(secret) < MIN_SECRET_CHARS:
        raise ConfigurationError(f"--alert-secret-file: {path} must contain at least {MIN_SECRET_CHARS} characters")
    return secret


def signature(secret: bytes, body: bytes, *, at: int) -> str:
    """Return the signature header's value for a body that is posted at the Unix time ``at``."""
    digest = hmac.new(secret, f"{at}.".encode() + body, hashlib.sha256).hexdigest()
    return f"t={at},v1={digest}"


class Webhook:
    """A queue of alerts to post.

    Args:
        url: the webhook's URL.
        secret: the signing secret, or None to send unsigned messages.
        swarm: the swarm's name.
        network_id: the swarm's network ID.
        wall: returns the Unix time in seconds.
        rng: the source of jitter.
        waits_s: the delay before each retry.
    """

    def __init__(
        self,
        url: str,
        *,
        secret: bytes | None,
        swarm: str,
        network_id: str,
        wall: Callable[[], float],
        rng: random.Random,
        waits_s: tuple[float, ...] = RETRY_DELAYS_S,
    ) -> None:
        self._url: Final = url
        self._secret: Final = secret
        self._swarm: Final = swarm
        self._network_id: Final = network_id
        self._wall: Final = wall
        self._rng: Final = rng
        self._waits_s: Final = waits_s
        self._queue: Final[deque[Message]] = deque()
        self._wakeup: Final = asyncio.Event()

    def enqueue(self, alert: Alert, begins: bool) -> None:
        """Queue a notification that an alert began or ended. Never blocks."""
        if len(self._queue) >= MAX_QUEUED:
            dropped = self._queue.popleft()
            log.warning("alert_not_delivered", code=dropped.alert.code, reason="the delivery queue is full")
        self._queue.append(self._build_message(alert, begins))
        self._wakeup.set()

    async def send_test(self, who: str) -> Attempt:
        """Post a test alert now, without retries."""
        alert = Alert(code="test", message=f"{who} sent a test alert", hint="no action is needed", since=self._wall())
        async with open_session(aiohttp.ClientTimeout(total=TIMEOUT_S)) as http:
            return await self._post(http, self._build_message(alert, True))

    def _build_message(self, alert: Alert, begins: bool) -> Message:
        return Message(
            id=str(uuid.uuid4()),
            swarm=self._swarm,
            network_id=self._network_id,
            state="began" if begins else "ended",
            at=self._wall(),
            alert=alert,
        )

    def __len__(self) -> int:
        """Return the number of queued messages."""
        return len(self._queue)

    async def run(self) -> None:
        """Deliver messages until cancelled."""
        timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
        async with open_session(timeout) as http:
            while True:
                while self._queue:
                    await self._deliver(http, self._queue.popleft())
                self._wakeup.clear()
                await self._wakeup.wait()

    async def _deliver(self, http: aiohttp.ClientSession, message: Message) -> None:
        attempt = await self._post(http, message)
        for wait_s in self._waits_s:
            if not attempt.is_retryable:
                break
            await asyncio.sleep(max(wait_s, attempt.retry_after_s) * (1.0 + JITTER * self._rng.random()))
            attempt = await self._post(http, message)
        if attempt.is_delivered:
            log.debug("alert_delivered", code=message.alert.code, state=message.state)
        else:
            log.warning("alert_not_delivered", code=message.alert.code, state=message.state, reason=str(attempt))

    async def _post(self, http: aiohttp.ClientSession, message: Message) -> Attempt:
        chat = build_chat_fields(message.alert, swarm=message.swarm, has_ended=message.state == "ended")
        body = msgspec.json.encode(msgspec.structs.asdict(message) | chat)
        headers = {"Content-Type": "application/json", "User-Agent": "task-swarm-root"}
        if self._secret is not None:
            headers[SIGNATURE_HEADER] = signature(self._secret, body, at=int(self._wall()))
        try:
            async with http.post(self._url, data=body, headers=headers, allow_redirects=False) as response:
                return Attempt(
                    status=response.status,
                    text=await _read_excerpt(response),
                    retry_after_s=_parse_retry_after(response.headers.get("Retry-After", "")),
                )
        except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as exc:
            return Attempt(status=None, text=reason_of(exc).replace(self._url, "its URL"))  # the URL is a secret


async def _read_excerpt(response: aiohttp.ClientResponse) -> str:
    """Return the start of a response body as one printable line."""
    body = b""
    with contextlib.suppress(aiohttp.ClientError, TimeoutError):  # the status alone decides the outcome
        body = await response.content.read(MAX_RESPONSE_BYTES)
    return escape_line(" ".join(body.decode(errors="replace").split()))


def _parse_retry_after(header: str) -> float:
    """Parse a ``Retry-After`` header in seconds, as Slack and Discord send it. Return 0 for any other form."""
    return min(float(header), MAX_RETRY_AFTER_S) if re.fullmatch(r"[0-9]+(\.[0-9]+)?", header) else 0.0
