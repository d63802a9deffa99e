"""Selection of the upload endpoint: the IPFS API in the swarm's settings, or the root's restricted IPFS RPC."""

from __future__ import annotations

import ipaddress
from urllib.parse import urlsplit

from swarm.wire import Settings


def ipfs_address(settings: Settings, root_url: str) -> tuple[str, bool]:
    """Return the multiaddr to upload to, and whether it belongs to a root. Only a root may receive the API key."""
    root = url_to_multiaddr(root_url)
    configured = settings.peer.ipfs if settings.peer is not None else None
    if configured is None:
        return root, True
    roots = {root, *(url_to_multiaddr(url) for url in settings.swarm.doors)}
    return configured, configured in roots | {address.removesuffix("/http") for address in roots}


def url_to_multiaddr(url: str) -> str:
    """Convert a URL to a multiaddr for ipfshttpclient, such as ``/ip4/127.0.0.1/tcp/8765/http``."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    try:
        protocol = f"ip{ipaddress.ip_address(host).version}"
    except ValueError:
        protocol = "dns"
    port = parts.port or (443 if parts.scheme == "https" else 80)
    return f"/{protocol}/{host}/tcp/{port}/{parts.scheme}"
