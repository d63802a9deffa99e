"""The detection of a Kubo node that shares its blocks with other machines.

Kubo gives any block to any connected peer, and announces its blocks in the DHT. A node is therefore closed only if it
is offline, or if it neither accepts nor seeks connections beyond loopback. A pre-shared key does not close a node,
because untrusted workers have that key too.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

import msgspec
import structlog

from rendezvous.policy.privacy import StoreAccess
from rendezvous.store.kubo_client import KuboClient, KuboError
from swarm.errors import IpfsUnreachable, StoreFull

log = structlog.get_logger()

CHECK_INTERVAL_S: Final = 2.0
_LOOPBACK: Final = ("/ip4/127.", "/ip6/::1/")
#: Every node lists this listener, which only accepts connections through relays that the node has dialled.
_RELAYED: Final = "/p2p-circuit"
_ONLINE: Final = {"offline": "false"}


class _Model(msgspec.Struct, rename="pascal"):
    """The part of a response that matters here. A missing setting has Kubo's default."""


class _Routing(_Model):
    type: str | None = None


class _Mdns(_Model):
    enabled: bool = True


class _Discovery(_Model):
    mdns: _Mdns = msgspec.field(name="MDNS", default_factory=_Mdns)


class _Peering(_Model):
    peers: list[object] | None = None


class _Configuration(_Model):
    bootstrap: list[str] | None = None
    routing: _Routing = msgspec.field(default_factory=_Routing)
    discovery: _Discovery = msgspec.field(default_factory=_Discovery)
    peering: _Peering = msgspec.field(default_factory=_Peering)

    @property
    def seeks_peers(self) -> bool:
        return bool(self.routing.type != "none" or self.bootstrap or self.discovery.mdns.enabled or self.peering.peers)


class _Listeners(_Model):
    strings: list[str]


class _Peer(_Model):
    addr: str


class _Peers(_Model):
    peers: list[_Peer] | None = None


async def check_access(client: KuboClient, access: StoreAccess) -> None:
    """Record whether Kubo is open, and log a change. A node that forbids the necessary calls counts as open."""
    try:
        is_public = await _is_open(client)
    except (KuboError, msgspec.ValidationError):
        is_public = True
    if is_public and not access.is_public:
        log.warning(
            "results_are_public",
            reason="Kubo may share its blocks with other IPFS peers, so private jobs are refused",
            hint="to keep all results private, restart Kubo with: ipfs daemon --offline",
        )
    elif access.is_public and not is_public:
        log.info("results_are_private")
    access.is_public = is_public


async def watch_access(client: KuboClient, access: StoreAccess) -> None:
    """Repeat ``check_access`` until cancelled."""
    while True:
        await asyncio.sleep(CHECK_INTERVAL_S)
        with contextlib.suppress(IpfsUnreachable, StoreFull):  # an outage raises its own alert
            await check_access(client, access)


async def _is_open(client: KuboClient) -> bool:
    match await client.call("diag/sys"):
        case {"net": {"online": False}}:
            return False
    listeners = msgspec.convert(await client.call("swarm/addrs/listen", _ONLINE), _Listeners).strings
    if not all(address == _RELAYED or address.startswith(_LOOPBACK) for address in listeners):
        return True
    if msgspec.convert(await client.call("config/show"), _Configuration).seeks_peers:
        return True
    peers = msgspec.convert(await client.call("swarm/peers", _ONLINE), _Peers).peers
    return not all(peer.addr.startswith(_LOOPBACK) for peer in peers or ())
