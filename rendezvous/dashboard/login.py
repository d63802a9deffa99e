"""Who looks at the dashboard? A login is a cookie that every root of the swarm can check, and none has stored.

It holds the hash of an API key and until when it is good, signed by a key that is derived from the swarm's. The key is
looked up at each request, so that a revoked one ends all its logins. What changes something has to be posted by a page
of ours: the form has a token, and the browser says where it comes from.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
from collections.abc import Callable
from typing import Final
from urllib.parse import urlsplit

from aiohttp import web

from rendezvous.api.bootstrap import Charter

#: How long a login is good, seconds.
LOGIN_S: Final = 7 * 86_400.0
#: How long a link that logs in is good, seconds.
LINK_S: Final = 600.0
_DIGEST_BYTES: Final = 32
_STAMP_BYTES: Final = 8
#: Tells two links of the same second from each other; and so long a link ends without ``=``, which terminals cut off.
_NONCE_BYTES: Final = 6


class Logins:
    """Makes and checks cookies, tokens of forms, and links that log in.

    Args:
        charter: whose swarm it is.
        clock: Unix seconds.
    """

    def __init__(self, charter: Charter, *, clock: Callable[[], float]) -> None:
        self._mac_key: Final = hmac.digest(charter.seed, b"task-swarm dashboard", hashlib.sha256)
        self._clock: Final = clock
        #: Browsers share cookies among all ports of a machine.
        self.cookie: Final = f"swarm_{charter.network_id}"

    def new(self, key: bytes) -> str:
        """A cookie for the API key of this hash."""
        return self._signed(b"login", key, LOGIN_S)

    def key_of(self, cookie: str) -> bytes | None:
        """The hash of the API key that a cookie stands for; None where it isn't ours, or is too old."""
        return self._key_in(b"login", cookie)

    def token(self, key: bytes) -> str:
        """What forms that are shown to the holder of a key send back."""
        return self._mac(b"form", key).hex()

    def new_link(self, key: bytes) -> str:
        """A secret that logs in as the holder of a key; that it does so once the ledger sees to."""
        return self._signed(b"link", key, LINK_S, nonce=secrets.token_bytes(_NONCE_BYTES))

    def key_of_link(self, secret: str) -> bytes | None:
        """The hash of the API key that a link stands for; None where it isn't ours, or is too old."""
        return self._key_in(b"link", secret)

    def _signed(self, purpose: bytes, key: bytes, for_s: float, *, nonce: bytes = b"") -> str:
        body = key + int(self._clock() + for_s).to_bytes(_STAMP_BYTES, "big") + nonce
        return base64.urlsafe_b64encode(body + self._mac(purpose, body)).decode()

    def _key_in(self, purpose: bytes, signed: str) -> bytes | None:
        try:
            raw = base64.b64decode(signed, altchars=b"-_", validate=True)
        except ValueError:
            return None
        body, mac = raw[:-_DIGEST_BYTES], raw[-_DIGEST_BYTES:]
        if not hmac.compare_digest(mac, self._mac(purpose, body)):
            return None
        until = int.from_bytes(body[_DIGEST_BYTES : _DIGEST_BYTES + _STAMP_BYTES], "big")
        return body[:_DIGEST_BYTES] if self._clock() < until else None

    def _mac(self, purpose: bytes, body: bytes) -> bytes:
        return hmac.digest(self._mac_key, purpose + b"\0" + body, hashlib.sha256)


def comes_from_us(request: web.Request, doors: tuple[str, ...]) -> bool:
    """Whether a page of this very door posted the request, by what the browser says.

    Args:
        request: of a form.
        doors: the swarm's public URLs: a proxy may name another host than the browser did.
    """
    fetched_from = request.headers.get("Sec-Fetch-Site")
    if fetched_from is not None:
        return fetched_from == "same-origin"
    origin = request.headers.get("Origin")
    return origin is None or origin.partition("://")[2] in {request.host, *(urlsplit(door).netloc for door in doors)}


def comes_over_tls(request: web.Request) -> bool:
    """Whether the browser speaks TLS, to us or to a proxy before us."""
    return request.headers.get("Origin", request.scheme).startswith("https")
