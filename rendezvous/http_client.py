"""HTTP client sessions for the root's own services: the chain, Kubo, webhooks and other roots."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from swarm.net.certificates import trust_certificates
from swarm.process.fast_import import import_lean

if TYPE_CHECKING:
    import aiohttp


def open_session(url: str, timeout: aiohttp.ClientTimeout, *, keepalive_s: float = 15.0) -> aiohttp.ClientSession:
    """Create a session for the service at ``url``. CA certificates are loaded only if it uses HTTPS."""
    import aiohttp

    tls = url.lower().startswith("http:") or trust_certificates()
    return aiohttp.ClientSession(
        timeout=timeout, connector=aiohttp.TCPConnector(ssl=tls, keepalive_timeout=keepalive_s)
    )


def import_aiohttp() -> None:
    """Import aiohttp without letting it parse the CA bundle twice, which takes a tenth of the root's start-up.

    Its default TLS context may then trust nobody, so every client must use ``open_session``.
    """
    bundle = os.environ.get("SSL_CERT_FILE")
    os.environ["SSL_CERT_FILE"] = os.devnull
    try:
        import_lean("aiohttp")
    finally:
        if bundle is None:
            del os.environ["SSL_CERT_FILE"]
        else:
            os.environ["SSL_CERT_FILE"] = bundle
