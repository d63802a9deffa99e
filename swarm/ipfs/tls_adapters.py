"""``requests`` adapters that make uploads verify a root as a worker's other connections do."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from typing import Any

from requests.adapters import HTTPAdapter
from urllib3.connection import HTTPConnection

from swarm.protocol.root_certificate import trust_swarm_key
from swarm.system.net.certificates import LazyTrustContext


class SystemTrustAdapter(HTTPAdapter):
    """An adapter that trusts the system's CAs as well as those of ``requests``."""

    def __init__(self) -> None:
        super().__init__()
        self._context = LazyTrustContext(ssl.PROTOCOL_TLS_CLIENT, trust_system=True)

    def cert_verify(self, conn: Any, url: Any, verify: Any, cert: Any) -> None:
        """Configure the connection pool before each request."""
        super().cert_verify(conn, url, verify, cert)
        conn.conn_kw["ssl_context"] = self._context


class LoopbackAdapter(HTTPAdapter):
    """An adapter whose plain connections come from ``connect``, which gets a function that opens a new one."""

    def __init__(self, connect: Callable[[Callable[[], socket.socket]], socket.socket]) -> None:
        super().__init__()

        class Connection(HTTPConnection):
            def _new_conn(self) -> socket.socket:
                return connect(super()._new_conn)

        self._connection_class = Connection

    def cert_verify(self, conn: Any, url: Any, verify: Any, cert: Any) -> None:
        """Configure the connection pool before each request."""
        conn.ConnectionCls = self._connection_class


class SwarmKeyAdapter(HTTPAdapter):
    """An adapter that accepts only a certificate signed by the swarm key, directly or through a proxy."""

    def __init__(self, key_id: str) -> None:
        super().__init__()
        self._context = trust_swarm_key(key_id)

    def cert_verify(self, conn: Any, url: Any, verify: Any, cert: Any) -> None:
        """Configure the connection pool before each request."""
        conn.conn_kw["ssl_context"] = self._context
        conn.cert_reqs = "CERT_REQUIRED"
        conn.assert_hostname = False
        conn.ca_certs = conn.ca_cert_dir = None  # urllib3 would add these CAs to the context
