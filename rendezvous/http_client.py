"""HTTP client sessions for the root's own services: the chain, Kubo, webhooks and other roots."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from swarm.net.certificates import trust_certificates
from swarm.process.fast_import import import_lean

if TYPE_CHECKING:
    import aiohttp


def open_session(timeout: aiohttp.ClientTimeout, *, keepalive_s: float = 15.0) -> aiohttp.ClientSession:
    """Create a session that loads CA certificates on its first HTTPS request."""
    import aiohttp

    return aiohttp.ClientSession(
        timeout=timeout, connector=aiohttp.TCPConnector(ssl=trust_certificates(), keepalive_timeout=keepalive_s)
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
