"""Dashboard logins and CSRF protection.

The login cookie is signed with a key derived from the swarm key, so every root can verify it. Each request looks up its
API key and its ID in the ledger, so a login ends when its key is revoked or its user logs out. Requests that make
changes need a CSRF token and must come from the same origin.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
from collections.abc import Callable
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import attrs
from aiohttp import web

from rendezvous.api.bootstrap import RootIdentity

LOGIN_TTL_S: Final = 7 * 86_400.0
LINK_TTL_S: Final = 600.0
_DIGEST_BYTES: Final = 32
_STAMP_BYTES: Final = 8
#: Distinguishes links created in the same second. This length also avoids base64 padding, which terminals do not treat
#: as part of a URL.
_NONCE_BYTES: Final = 6
_ERA_BYTES: Final = 8
_ID_BYTES: Final = 16


class _Signed(NamedTuple):
    key: bytes
    expires_at: float
    nonce: bytes


@attrs.frozen(kw_only=True)
class Login:
    """The contents of a login cookie."""

    #: The hash of the API key.
    key: bytes
    id: str
    #: The ledger's era. A restored ledger has forgotten who logged out, so it rejects the logins of earlier eras.
    era: int
    expires_at: float


class Logins:
    """A signer and verifier of login cookies, login links and CSRF tokens.

    Args:
        charter: The swarm's identity.
        clock: Returns the Unix time.
    """

    def __init__(self, charter: RootIdentity, *, clock: Callable[[], float]) -> None:
        self._mac_key: Final = hmac.digest(charter.seed, b"task-swarm dashboard", hashlib.sha256)
        self._clock: Final = clock
        #: The cookie name is specific to the swarm, because browsers share cookies between all ports of a host.
        self.cookie: Final = f"swarm_{charter.network_id}"

    def new(self, key: bytes, *, era: int) -> str:
        """Create a login cookie for an API key hash."""
        return self._sign(
            b"session", key, LOGIN_TTL_S, nonce=era.to_bytes(_ERA_BYTES, "big") + secrets.token_bytes(_ID_BYTES)
        )

    def read(self, cookie: str) -> Login | None:
        """Return the login in a cookie, or None if the cookie is invalid or expired."""
        signed = self._verify(b"session", cookie)
        if signed is None:
            return None
        era = int.from_bytes(signed.nonce[:_ERA_BYTES], "big")
        return Login(key=signed.key, id=signed.nonce[_ERA_BYTES:].hex(), era=era, expires_at=signed.expires_at)

    def token(self, key: bytes) -> str:
        """Return the CSRF token for an API key hash."""
        return self._mac(b"form", key).hex()

    def new_link(self, key: bytes) -> str:
        """Create the secret of a login link. The ledger ensures that it is used only once."""
        return self._sign(b"link", key, LINK_TTL_S, nonce=secrets.token_bytes(_NONCE_BYTES))

    def key_of_link(self, secret: str) -> bytes | None:
        """Return the API key hash in a login link, or None if the link is invalid or expired."""
        signed = self._verify(b"link", secret)
        return None if signed is None else signed.key

    def _sign(self, purpose: bytes, key: bytes, ttl_s: float, *, nonce: bytes) -> str:
        rest = int(self._clock() + ttl_s).to_bytes(_STAMP_BYTES, "big") + nonce
        body = self._mask(key, rest) + rest
        return base64.urlsafe_b64encode(body + self._mac(purpose, body)).decode()

    def _verify(self, purpose: bytes, signed: str) -> _Signed | None:
        try:
            raw = base64.b64decode(signed, altchars=b"-_", validate=True)
        except ValueError:
            return None
        body, mac = raw[:-_DIGEST_BYTES], raw[-_DIGEST_BYTES:]
        if not hmac.compare_digest(mac, self._mac(purpose, body)):
            return None
        expires_at = int.from_bytes(body[_DIGEST_BYTES : _DIGEST_BYTES + _STAMP_BYTES], "big")
        if self._clock() >= expires_at:
            return None
        key = self._mask(body[:_DIGEST_BYTES], body[_DIGEST_BYTES:])
        return _Signed(key, expires_at, body[_DIGEST_BYTES + _STAMP_BYTES :])

    def _mask(self, key: bytes, salt: bytes) -> bytes:
        """Encrypt or decrypt an API key's hash. Whoever knows that hash can pose as the root to the key's user."""
        return bytes(one ^ other for one, other in zip(key, self._mac(b"mask", salt), strict=True))

    def _mac(self, purpose: bytes, body: bytes) -> bytes:
        return hmac.digest(self._mac_key, purpose + b"\0" + body, hashlib.sha256)


def is_same_origin(request: web.Request, root_urls: tuple[str, ...]) -> bool:
    """Check the browser's headers to see whether a form was submitted from the dashboard itself.

    The swarm's public URLs are accepted as origins too, because a proxy may rewrite the ``Host`` header.
    """
    fetch_site = request.headers.get("Sec-Fetch-Site")
    if fetch_site is not None:
        return fetch_site == "same-origin"
    origin = request.headers.get("Origin")
    return origin is None or origin.partition("://")[2] in {request.host, *(urlsplit(url).netloc for url in root_urls)}


def is_https(request: web.Request) -> bool:
    """Return whether the browser uses HTTPS, either directly or through a proxy."""
    return request.headers.get("Origin", request.scheme).startswith("https")
