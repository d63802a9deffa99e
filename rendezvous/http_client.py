"""HTTP client sessions for the root's own services: the chain, Kubo, webhooks and other roots."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarm.system.net.certificates import trust_certificates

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
