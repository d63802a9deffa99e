"""``requests`` adapters that make uploads trust the same certificates as a worker's other connections."""

from __future__ import annotations

import ssl
from typing import Any

from requests.adapters import HTTPAdapter

from swarm.protocol.root_certificate import trust_swarm_key
from swarm.system.net.certificates import LazyTrustContext


class SystemTrustAdapter(HTTPAdapter):
    """An adapter that trusts the system's CAs as well as those of ``requests``."""

    def __init__(self) -> None:
        super().__init__()
        self._context = LazyTrustContext(ssl.PROTOCOL_TLS_CLIENT, trust_system=True)

    def cert_verify(self, conn: Any, url: Any, verify: Any, cert: Any) -> None:
        """Configure the connection pool before each request."""
        super().cert_verify(conn, url, verify, cert)  # type: ignore[no-untyped-call]
        conn.conn_kw["ssl_context"] = self._context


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
