"""HTTP client sessions for the root's own services: the chain, Kubo, webhooks and other roots."""

from __future__ import annotations

import ssl
import threading
from typing import TYPE_CHECKING, Any

from swarm.system.net.certificates import trust_certificates
from swarm.system.process.fast_import import import_lean

if TYPE_CHECKING:
    import aiohttp


def open_session(
    timeout: aiohttp.ClientTimeout, *, keepalive_s: float = 15.0, socket_path: str | None = None
) -> aiohttp.ClientSession:
    """Create a session that loads CA certificates on its first HTTPS request, or one that uses a Unix socket."""
    import aiohttp

    connector: aiohttp.BaseConnector
    if socket_path is None:
        connector = aiohttp.TCPConnector(ssl=trust_certificates(), keepalive_timeout=keepalive_s)
    else:
        connector = aiohttp.UnixConnector(socket_path, keepalive_timeout=keepalive_s)
    return aiohttp.ClientSession(timeout=timeout, connector=connector)


def import_aiohttp() -> None:
    """Import aiohttp without letting it parse the CA bundle twice, which takes a tenth of the root's start-up.

    Its default TLS context may then trust nobody, so every client must use ``open_session``.
    """
    load_paths = ssl.SSLContext.set_default_verify_paths
    importer = threading.get_ident()

    def load_in_other_threads(context: ssl.SSLContext) -> None:
        if threading.get_ident() != importer:
            load_paths(context)

    context_class: Any = ssl.SSLContext
    context_class.set_default_verify_paths = load_in_other_threads
    try:
        import_lean("aiohttp")
    finally:
        context_class.set_default_verify_paths = load_paths
