"""DNS-SD advertisement and discovery of swarms on the local network.

An advertisement amounts to a join link without an invite. It includes the root's key ID, so a user who knows the key
can authenticate the root. Anyone on the network can advertise, so the user must choose the swarm. Discovery uses
neither libp2p nor the root's API.
"""

from __future__ import annotations

import contextlib
import ipaddress
import queue
import time
from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit

import attrs
from zeroconf import IPVersion, ServiceBrowser, ServiceInfo, ServiceStateChange, Zeroconf

from swarm.errors import MalformedInput
from swarm.peer.config import Advertised
from swarm.protocol.signing import JoinLink, parse_join_link
from swarm.system.net.bind import Bind
from swarm.system.net.interfaces import OwnAddresses, lacks_family, list_addresses
from swarm.system.net.urls import is_this_machine
from swarm.system.text.terminal import escape_line

SERVICE: Final = "_task-swarm._tcp.local."
#: The most roots to list, and the timeout for resolving each.
MAX_DISCOVERED: Final = 64
RESOLVE_TIMEOUT_S: Final = 0.5
MAX_NAME_CHARS: Final = 64
#: A TXT key and value are limited to 255 bytes (RFC 6763 §6.1), which 64 multi-byte characters can exceed.
MAX_NAME_BYTES: Final = 250


@attrs.frozen(kw_only=True)
class DiscoveredSwarm:
    """A swarm discovered on the local network."""

    name: str
    link: JoinLink
    by_invite: bool


def service_of(advertisement: Advertised, peer_id: str, ips: Sequence[str]) -> ServiceInfo:
    """Build a root's DNS-SD service. It is named after the peer ID, so names never conflict.

    A worker joins at one of the record's addresses, so those of container bridges and the like are left out.
    """
    preferred = [str(address) for address in OwnAddresses(global_ipv6=False).find()]
    ips = [ip for ip in preferred if ip in ips] or ips
    name = advertisement.name.encode()[:MAX_NAME_BYTES]
    properties = {
        "name": name,
        "key": advertisement.key_id,
        "url": advertisement.url,
        "admission": "invite" * advertisement.by_invite,
        "scheme": "https" if advertisement.tls else None,
    }
    return ServiceInfo(
        SERVICE,
        f"{peer_id}.{SERVICE}",
        parsed_addresses=list(ips),
        port=advertisement.port,
        properties={key: value for key, value in properties.items() if value},
        server=f"api-{peer_id}.local.",  # addresses belong to the server name, which the peer's record must not share
    )


def parse_service(service: ServiceInfo) -> DiscoveredSwarm | None:
    """Parse an advertisement. Return None if it is invalid or cannot be joined from this machine."""
    properties = {
        key.decode(errors="replace"): (value or b"").decode(errors="replace")
        for key, value in service.properties.items()
    }
    addresses = [ipaddress.ip_address(address) for address in service.parsed_addresses()]
    if not addresses or not properties.get("key"):
        return None
    address = min(addresses, key=lambda ip: (lacks_family(ip), ip.version))
    is_https = properties.get("scheme") == "https"
    url = properties.get("url") or Bind(host=str(address), port=service.port or 0).url(tls=is_https)
    try:
        link = parse_join_link(f"{url}/join#.{properties['key']}")
    except MalformedInput:
        return None
    if not link.url.isprintable() or link.key_id is None:
        return None
    if is_this_machine(urlsplit(link.url).hostname or "") and not all(ip.is_loopback for ip in addresses):
        return None  # another machine's loopback
    name = escape_line(properties.get("name", ""))[:MAX_NAME_CHARS]
    return DiscoveredSwarm(name=name or link.key_id, link=link, by_invite=properties.get("admission") == "invite")


def discover_swarms(*, wait_s: float) -> list[DiscoveredSwarm]:
    """Browse all interfaces for ``wait_s`` seconds, and return one entry per distinct join link.

    Raises:
        OSError: multicast is unavailable.
    """
    names: queue.SimpleQueue[str] = queue.SimpleQueue()

    def on_change(zeroconf: Zeroconf, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        if state_change is ServiceStateChange.Added:
            names.put(name)

    swarms: dict[JoinLink, DiscoveredSwarm] = {}
    deadline = time.monotonic() + wait_s
    version = IPVersion.All if list_addresses(6) else IPVersion.V4Only
    with contextlib.closing(Zeroconf(ip_version=version)) as zeroconf:
        ServiceBrowser(zeroconf, SERVICE, handlers=[on_change])
        while (remaining_s := deadline - time.monotonic()) > 0 and len(swarms) < MAX_DISCOVERED:
            try:
                name = names.get(timeout=remaining_s)
            except queue.Empty:
                break
            service = zeroconf.get_service_info(SERVICE, name, int(RESOLVE_TIMEOUT_S * 1000))
            swarm = parse_service(service) if service is not None else None
            if swarm is not None:
                swarms.setdefault(swarm.link, swarm)
    return list(swarms.values())
