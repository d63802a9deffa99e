"""The detection of a Kubo node that shares its blocks with other machines.

Kubo gives any block to any connected peer, and announces its blocks in the DHT. A node is therefore closed only if both
are turned off, or if it neither accepts nor seeks connections beyond loopback. Its configuration must say so, because
blocks outlast an option such as ``--offline``. The running daemon must agree, because it may predate the configuration.
A pre-shared key does not close a node, because untrusted workers have that key too.
Kubo's HTTP gateway serves any block too, even with ``--offline``, so it must stay on loopback.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from typing import Final

import msgspec
import structlog

from rendezvous.ledger.policy.privacy import STORE_HINT, StoreAccess
from rendezvous.store.kubo_client import KuboClient, KuboError
from swarm.errors import IpfsUnreachable, StoreFull

log = structlog.get_logger()

CHECK_INTERVAL_S: Final = 2.0
_LOOPBACK: Final = ("/ip4/127.", "/ip6/::1/", "/unix/", "/dns/localhost/", "/dns4/localhost/", "/dns6/localhost/")
#: Every node lists this listener, which only accepts connections through relays that the node has dialled.
_RELAYED: Final = "/p2p-circuit"
#: The libp2p protocols that serve blocks.
_BLOCK_PROTOCOLS: Final = ("/ipfs/bitswap", "/http/")
_ONLINE: Final = {"offline": "false"}


class _Model(msgspec.Struct, rename="pascal"):
    """The part of a response that matters here. A missing setting has Kubo's default."""


class _Routing(_Model):
    type: str | None = None


class _Switch(_Model):
    enabled: bool | None = True


class _Discovery(_Model):
    mdns: _Switch = msgspec.field(name="MDNS", default_factory=_Switch)


class _Peering(_Model):
    peers: list[object] | None = None


class _Addresses(_Model):
    swarm: list[str] | None = None
    gateway: list[str] | str | None = None

    @property
    def exposes_gateway(self) -> bool:
        gateways = [self.gateway] if isinstance(self.gateway, str) else self.gateway or []
        return not _are_local(filter(None, gateways))


class _Bitswap(_Model):
    is_enabled: bool | None = msgspec.field(name="Libp2pEnabled", default=True)


class _Experimental(_Model):
    has_gateway: bool = msgspec.field(name="GatewayOverLibp2p", default=False)


class _Configuration(_Model):
    addresses: _Addresses = msgspec.field(default_factory=_Addresses)
    bitswap: _Bitswap = msgspec.field(default_factory=_Bitswap)
    provide: _Switch = msgspec.field(default_factory=_Switch)
    experimental: _Experimental = msgspec.field(default_factory=_Experimental)
    bootstrap: list[str] | None = None
    routing: _Routing = msgspec.field(default_factory=_Routing)
    discovery: _Discovery = msgspec.field(default_factory=_Discovery)
    peering: _Peering = msgspec.field(default_factory=_Peering)

    @property
    def seeks_peers(self) -> bool:
        return bool(self.routing.type != "none" or self.bootstrap or self.discovery.mdns.enabled or self.peering.peers)

    @property
    def shares_blocks(self) -> bool:
        is_off = self.bitswap.is_enabled is False and self.provide.enabled is False  # null selects the default
        return self.experimental.has_gateway or not is_off


class _Identity(_Model):
    protocols: list[str] | None = None


class _Listeners(_Model):
    strings: list[str]


class _Peer(_Model):
    addr: str


class _Peers(_Model):
    peers: list[_Peer] | None = None


async def check_access(client: KuboClient, access: StoreAccess) -> None:
    """Record whether Kubo is open, and log a change. A node that forbids the necessary calls counts as open."""
    try:
        configuration = msgspec.convert(await client.call("config/show"), _Configuration)
        is_public = await _exposes_gateway(client, configuration, access) or await _serves_peers(client, configuration)
    except (KuboError, msgspec.ValidationError):
        is_public = True
    if is_public and not access.is_public:
        log.warning(
            "results_are_public",
            reason="Kubo may share its blocks with other machines, so private jobs are refused",
            hint=STORE_HINT,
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


async def _exposes_gateway(client: KuboClient, configuration: _Configuration, access: StoreAccess) -> bool:
    """Return whether the gateway may listen beyond loopback.

    A daemon does not report its gateway's address. If that was 0.0.0.0:8080 and the operator changes it to
    127.0.0.1:8080, the gateway therefore counts as exposed until the daemon has restarted.
    """
    if configuration.addresses.exposes_gateway:
        with contextlib.suppress(IpfsUnreachable):  # the node is open in any case
            access.exposed_daemon_start = await client.read_start_time()
        return True
    if access.exposed_daemon_start is not None and access.exposed_daemon_start != await client.read_start_time():
        access.exposed_daemon_start = None
    return access.exposed_daemon_start is not None


async def _serves_peers(client: KuboClient, configuration: _Configuration) -> bool:
    is_isolated = not configuration.seeks_peers and _are_local(configuration.addresses.swarm or ())
    if configuration.shares_blocks and not is_isolated:
        return True
    match await client.call("diag/sys"):
        case {"net": {"online": False}}:
            return False
    if not configuration.shares_blocks and not await _serves_blocks(client):
        return False
    return not is_isolated or await _reaches_other_machines(client)


async def _serves_blocks(client: KuboClient) -> bool:
    protocols = msgspec.convert(await client.call("id", _ONLINE), _Identity).protocols
    return any(protocol.startswith(_BLOCK_PROTOCOLS) for protocol in protocols or ())


async def _reaches_other_machines(client: KuboClient) -> bool:
    listeners = msgspec.convert(await client.call("swarm/addrs/listen", _ONLINE), _Listeners).strings
    peers = msgspec.convert(await client.call("swarm/peers", _ONLINE), _Peers).peers
    return not (_are_local(listeners) and _are_local(peer.addr for peer in peers or ()))


def _are_local(addresses: Iterable[str]) -> bool:
    return all(address == _RELAYED or address.startswith(_LOOPBACK) for address in addresses)
