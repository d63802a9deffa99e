"""Blocking connections to a plain loopback URL, whose server must first prove that it is the root.

``swarm.protocol.root_proof`` explains the proof, and ``swarm.worker.api.trust`` has the workers' counterpart.
"""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
from collections.abc import Callable
from http import HTTPStatus

from swarm.protocol.root_proof import (
    MAX_PROOF_BYTES,
    START_TLS,
    Challenge,
    RootUnproven,
    report_relayed,
    report_unproven,
)
from swarm.system.net.plain_http import allows_plain_http


class ProofRefused(RootUnproven):
    """The server responded to the challenge with an HTTP error, as a root does if it does not know the API key."""

    def __init__(self, url: str, status: int, body: bytes) -> None:
        unproven = report_unproven(url)
        super().__init__(url, unproven.reason, hint=unproven.hint)
        self.status = status
        self.body = body


def connect_to_root(url: str, api_key: str, dial: Callable[[], socket.socket]) -> socket.socket:
    """Return a connection that may carry the API key. ``dial`` opens a new connection to the URL's port.

    Raises:
        RootUnproven: The server is not the root that issued the key, or a proxy could read the connection.
        OSError: The connection failed.
        http.client.HTTPException: The server does not speak HTTP.
    """
    with contextlib.ExitStack() as cleanup:
        sock = cleanup.enter_context(dial())
        challenge = Challenge(url, sock, api_key=api_key)
        sock.sendall(challenge.request)
        with http.client.HTTPResponse(sock, method="GET") as response:
            response.begin()
            body = response.read(MAX_PROOF_BYTES)
        if response.status != HTTPStatus.OK:
            raise ProofRefused(url, response.status, body)
        proof = challenge.verify(body)
        if challenge.is_direct(proof) and not response.will_close:
            cleanup.pop_all()
            return sock
    if allows_plain_http():
        return dial()
    return _start_tls(url, proof.key_id, dial)


def _start_tls(url: str, key_id: str, dial: Callable[[], socket.socket]) -> ssl.SSLSocket:
    from swarm.protocol.root_certificate import trust_swarm_key  # slow to import

    with dial() as sock:  # the TLS socket takes over its descriptor
        sock.sendall(START_TLS)
        try:
            return trust_swarm_key(key_id).wrap_socket(sock)
        except (ssl.SSLError, ConnectionError):
            raise report_relayed(url) from None
