"""Selection of the upload endpoint: the IPFS API in the swarm's settings, or the root's restricted IPFS RPC."""

from __future__ import annotations

import functools
import ipaddress
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

import attrs

from swarm.client.address import is_https
from swarm.client.proof import connect_to_root
from swarm.system.net.plain_http import is_plain_loopback
from swarm.system.process.lazy import import_exclusively
from swarm.wire import Settings
from swarm.worker.api.connection import Connection

if TYPE_CHECKING:
    from swarm.ipfs.kubo import IpfsUploader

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


@attrs.frozen
class Destination:
    """The root or the IPFS API that currently receives results."""

    _connection: Connection

    @property
    def uses_kubo(self) -> bool:
        return bool(self._connection.member.settings.swarm.stores)

    async def send_bundle(self, bundle: bytes, *, via_session: bool) -> bool:
        """Send compressed blocks. Return False if results go to a separate IPFS API, which takes no bundles."""
        member = self._connection.member
        _, is_root = ipfs_address(member.settings, member.url)
        if is_root:
            await self._connection.send_bundle(bundle, via_session=via_session)
        return is_root

    def open_uploader(self) -> IpfsUploader:
        """Create an uploader for the current endpoint."""
        import_exclusively("swarm.ipfs.kubo")  # it is slow, so the peer may still be importing libp2p
        from swarm.ipfs.kubo import IpfsUploader

        member = self._connection.member
        address, is_root = ipfs_address(member.settings, member.url)
        if not is_root:
            return IpfsUploader(address, api_key=None, timeout_s=UPLOAD_TIMEOUT_S)
        connect = functools.partial(connect_to_root, member.url, member.api_key)
        return IpfsUploader(
            url_to_multiaddr(member.url),  # behind a tunnel or a proxy, the root's own address may lead elsewhere
            api_key=member.api_key,
            timeout_s=UPLOAD_TIMEOUT_S,
            is_root=True,
            path=urlsplit(member.url).path,
            key_id=member.trust.key_id if is_https(member.url) else None,
            connect=connect if is_plain_loopback(member.url) else None,
        )
