"""The proof that the server at a plain ``http://`` loopback URL is the swarm's root. No I/O.

Any user of a machine can listen on a free port, so a connection carries no secret until its server has answered a new
``Challenge``. A worker verifies the answer with the swarm key. A client may not know that key, so it gets a MAC under
the hash of its own API key, which only the ledger has.

The answer covers both ends of the TCP connection, as the root sees them. If the client sees the same ends, nobody is in
between, and the connection stays plain, because TLS would slow a local pool. Otherwise, a tunnel or an impostor has
relayed the challenge. The client then connects again, sends ``START_TLS``, and accepts only the certificate of the
swarm key in the answer. The relay can pass that connection on, but cannot read it.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from typing import Any, Final
from urllib.parse import urlsplit

from swarm.errors import ApiUnreachable, MalformedInput
from swarm.protocol.versions import API_AGENT
from swarm.system.net.plain_http import PLAIN_HTTP_VARIABLE
from swarm.system.platform.sockets import identify_loopback
from swarm.wire import Response, RootProof, decode, encode

PROOF_PATH: Final = "/v1/proof"
#: The byte that asks for TLS with the swarm key's certificate, whatever else the port serves.
START_TLS: Final = b"\x01"
#: The start of a key's hash identifies the key. The other 24 bytes stay secret.
KEY_PREFIX_BYTES: Final = 8
MAX_PROOF_BYTES: Final = 16 * 1024
#: A domain separation prefix, so that the swarm key's signature cannot be reused for another purpose.
_CONTEXT: Final = b"task-swarm root proof\0"

_UNPROVEN: Final = "the server did not prove that it is the swarm's root, so no key was sent"
_UNPROVEN_HINT: Final = "check that the root is running and up to date; another program may have taken its port"
_RELAYED: Final = "a proxy is in front of the root and could read the key, so no key was sent"
_RELAYED_HINT: Final = (
    f"use the root's own port or an https:// URL\nif you trust the proxy, run: export {PLAIN_HTTP_VARIABLE}=on"
)


class RootUnproven(ApiUnreachable):
    """A server responded, but may not receive a key."""


class _Answer(Response, frozen=True):
    data: RootProof


def create_proof(nonce: str, client: Any, server: Any, *, seed: bytes, key_digest: bytes | None) -> RootProof:
    """Answer a challenge that has arrived on the connection between two socket addresses.

    Args:
        nonce: The challenge's random text.
        client: The client's socket address.
        server: The root's socket address.
        seed: The swarm key, which signs the proof unless there is a ``key_digest``.
        key_digest: The hash of the client's API key.
    """
    from swarm.protocol.signing import peer_id_from_seed, sign  # slow to import

    key_id = peer_id_from_seed(seed)
    connection = _hash_connection(nonce, client, server)
    message = _build_message(nonce, key_id, connection)
    value = sign(seed, message) if key_digest is None else hmac.digest(key_digest, message, "sha256")
    return RootProof(key_id=key_id, connection=connection, value=value)


class Challenge:
    """The request for a proof on one new connection.

    Args:
        url: The root's URL.
        sock: The connected socket.
        api_key: The API key, whose hash the root must know.
        key_id: Without an API key, the swarm key that the root must have.

    Attributes:
        request: The HTTP request to send.
    """

    def __init__(self, url: str, sock: Any, *, api_key: str | None = None, key_id: str | None = None) -> None:
        self._url = url
        self._key_id = key_id
        self._key_digest = None if api_key is None else hashlib.sha256(api_key.encode()).digest()
        self._nonce = secrets.token_hex(16)
        self._connection = _hash_connection(self._nonce, sock.getsockname(), sock.getpeername())
        parts = urlsplit(url)
        target = f"{parts.path.rstrip('/')}{PROOF_PATH}?nonce={self._nonce}"
        if self._key_digest is not None:
            target += f"&key={self._key_digest[:KEY_PREFIX_BYTES].hex()}"
        host = parts.netloc.rpartition("@")[2]
        self.request: Final = f"GET {target} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: {API_AGENT}\r\n\r\n".encode()

    def verify(self, body: bytes) -> RootProof:
        """Return the proof in a response.

        Raises:
            RootUnproven: The response has no valid proof.
        """
        try:
            proof = decode(body, _Answer).data
        except MalformedInput:
            raise report_unproven(self._url) from None
        if not self._is_genuine(proof):
            raise report_unproven(self._url)
        return proof

    def is_direct(self, proof: RootProof) -> bool:
        """Return whether the root that gave a verified proof is itself at the other end of the connection."""
        return proof.connection == self._connection

    def _is_genuine(self, proof: RootProof) -> bool:
        message = _build_message(self._nonce, proof.key_id, proof.connection)
        if self._key_digest is not None:
            return hmac.compare_digest(proof.value, hmac.digest(self._key_digest, message, "sha256"))
        from swarm.protocol.signing import verify  # slow to import

        return proof.key_id == self._key_id and verify(proof.key_id, message, proof.value)


def report_unproven(url: str) -> RootUnproven:
    """Return the error for a server that gave no valid proof."""
    return RootUnproven(url, _UNPROVEN, hint=_UNPROVEN_HINT)


def report_relayed(url: str) -> RootUnproven:
    """Return the error for a server that relayed the proof, but does not pass TLS on to the root."""
    return RootUnproven(url, _RELAYED, hint=_RELAYED_HINT)


def _hash_connection(nonce: str, client: Any, server: Any) -> str:
    """Identify a connection without revealing the machine. A tunnel could have the same addresses on another one."""
    return hashlib.sha256(encode([nonce, identify_loopback(), client[:2], server[:2]])).hexdigest()


def _build_message(nonce: str, key_id: str, connection: str) -> bytes:
    return _CONTEXT + encode([nonce, key_id, connection])
