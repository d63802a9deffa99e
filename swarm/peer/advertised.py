"""Swarms that can be joined from the local network: each root advertises its door there by DNS-SD.

What is heard is a join link without an invite, and with the root's key: whoever knows that key is sure of the root.
Anybody on the network can advertise anything, so a person chooses. This needs no libp2p, and asks no door.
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
from zeroconf import ServiceBrowser, ServiceInfo, ServiceStateChange, Zeroconf

from swarm.errors import MalformedInput
from swarm.peer.config import Advertised
from swarm.protocol.signing import JoinLink, parse_join_link
from swarm.urls.canonical import is_this_machine

__all__ = ["Heard", "hear_swarms", "heard_of", "service_of"]

SERVICE: Final = "_task-swarm._tcp.local."
#: Roots of one network that are listed, and how long one may take to say what it is.
MAX_HEARD: Final = 64
RESOLVE_S: Final = 0.5
MAX_NAME_CHARS: Final = 64
#: With its key a value has 255 bytes at most (RFC 6763 §6.1), fewer than 64 characters may have.
MAX_NAME_BYTES: Final = 250


@attrs.frozen(kw_only=True)
class Heard:
    """A swarm that was heard of."""

    name: str
    link: JoinLink
    by_invite: bool


def service_of(door: Advertised, peer_id: str, ips: Sequence[str]) -> ServiceInfo:
    """The records that advertise a door; named by the root's peer, so that no two roots fight for a name."""
    name = door.name.encode()[:MAX_NAME_BYTES]
    properties = {"name": name, "key": door.key_id, "url": door.url, "admission": "invite" * door.by_invite}
    return ServiceInfo(
        SERVICE,
        f"{peer_id}.{SERVICE}",
        parsed_addresses=list(ips),
        port=door.port,
        properties={key: value for key, value in properties.items() if value},
        server=f"{peer_id}.local.",
    )


def heard_of(service: ServiceInfo) -> Heard | None:
    """What a record advertises; None where it is nothing that could be joined from here."""
    said = {
        key.decode(errors="replace"): (value or b"").decode(errors="replace")
        for key, value in service.properties.items()
    }
    addresses = [ipaddress.ip_address(address) for address in service.parsed_addresses()]
    if not addresses or not said.get("key"):
        return None
    host = f"[{addresses[0]}]" if addresses[0].version == 6 else str(addresses[0])
    url = said.get("url") or f"http://{host}:{service.port}"
    try:
        link = parse_join_link(f"{url}/join#.{said['key']}")
    except MalformedInput:
        return None
    if not link.url.isprintable() or link.key_id is None:
        return None
    if is_this_machine(urlsplit(link.url).hostname or "") and not all(one.is_loopback for one in addresses):
        return None  # another machine's loopback
    name = "".join(char if char.isprintable() else " " for char in said.get("name", ""))[:MAX_NAME_CHARS]
    return Heard(name=name or link.key_id, link=link, by_invite=said.get("admission") == "invite")


def hear_swarms(*, wait_s: float) -> list[Heard]:
    """Listen on every interface for so long; each swarm's doors, once each.

    Raises:
        OSError: there is no multicast here.
    """
    names: queue.SimpleQueue[str] = queue.SimpleQueue()

    def appeared(zeroconf: Zeroconf, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        if state_change is ServiceStateChange.Added:
            names.put(name)

    found: dict[JoinLink, Heard] = {}
    until = time.monotonic() + wait_s
    with contextlib.closing(Zeroconf()) as zeroconf:
        ServiceBrowser(zeroconf, SERVICE, handlers=[appeared])
        while (left_s := until - time.monotonic()) > 0 and len(found) < MAX_HEARD:
            try:
                name = names.get(timeout=left_s)
            except queue.Empty:
                break
            service = zeroconf.get_service_info(SERVICE, name, int(RESOLVE_S * 1000))
            heard = heard_of(service) if service is not None else None
            if heard is not None:
                found.setdefault(heard.link, heard)
    return list(found.values())
