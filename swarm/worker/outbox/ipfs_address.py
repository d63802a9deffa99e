"""Selection of the upload endpoint: the IPFS API in the swarm's settings, or the root's restricted IPFS RPC."""

from __future__ import annotations

import functools
import ipaddress
from typing import Final
from urllib.parse import urlsplit

from swarm.client.address import is_https
from swarm.system.process.lazy import import_exclusively
from swarm.wire import Settings
from swarm.worker.api.connection import Connection
from swarm.worker.outbox.block_sender import PutBlocks

UPLOAD_TIMEOUT_S: Final = 30.0


def ipfs_address(settings: Settings, root_url: str) -> tuple[str, bool]:
    """Return the multiaddr to upload to, and whether it belongs to a root. Only a root may receive the API key."""
    root = url_to_multiaddr(root_url)
    configured = settings.peer.ipfs if settings.peer is not None else None
    if configured is None:
        return root, True
    roots = {root, *(url_to_multiaddr(url) for url in settings.swarm.doors)}
    return configured, configured in roots | {address.removesuffix("/http") for address in roots}


@functools.lru_cache(maxsize=64)  # each upload converts the URLs of all roots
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


async def send_bundle(connection: Connection, bundle: bytes, *, via_session: bool) -> bool:
    """Implement ``SendBundle``, unless results go to a separate IPFS API."""
    _, is_root = ipfs_address(connection.member.settings, connection.member.url)
    if is_root:
        await connection.send_bundle(bundle, via_session=via_session)
    return is_root


def open_uploader(connection: Connection) -> PutBlocks:
    """Create an uploader for the current endpoint."""
    import_exclusively("swarm.ipfs.kubo")  # it is slow, so the peer may still be importing libp2p
    from swarm.ipfs.kubo import IpfsUploader

    address, is_root = ipfs_address(connection.member.settings, connection.member.url)
    if not is_root:
        return IpfsUploader(address, api_key=None, timeout_s=UPLOAD_TIMEOUT_S)
    return IpfsUploader(
        url_to_multiaddr(
            connection.member.url
        ),  # behind a tunnel or a proxy, the root's own address may lead elsewhere
        api_key=connection.member.api_key,
        timeout_s=UPLOAD_TIMEOUT_S,
        is_root=True,
        path=urlsplit(connection.member.url).path,
        key_id=connection.member.trust.key_id if is_https(connection.member.url) else None,
    )
