"""Listen addresses, and the policy for which addresses may be dialled.

A peer record can contain any address, so dialling blindly would let others scan the local network. Public addresses are
always allowed. A private address is dialled if mDNS or a root vouched for it. Otherwise it must be in a local subnet,
and because most homes use the same subnets, its peer must be behind the same router. A worker names its router by
listing the router's public address with port 0, which no release dials. On a routed private network, a root vouches
for the addresses from which it sees enrolled workers; see ``private_ips``. This module neither resolves nor dials
anything.
"""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from collections.abc import Iterable, Sequence
from typing import Final

import attrs
from cachetools import FIFOCache
from libp2p.peer.id import ID
from multiaddr import Multiaddr

from swarm.errors import ConfigurationError, MalformedInput
from swarm.system.net.interfaces import IpAddress, is_assigned, is_public, list_interfaces
from swarm.system.process.portable import ignore_closed_connections

IpNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network

#: The most vouched addresses to retain. The oldest are evicted first.
MAX_VOUCHED: Final = 4096
#: The same limit as in ``wire.MultiaddrText``.
MAX_ADDRESS_CHARS: Final = 256


@attrs.frozen(kw_only=True)
class PeerAddress:
    """A peer's TCP address. ``ip`` is None for a DNS name, and ``peer_id`` is None if there is no ``/p2p`` part."""

    transport: str
    port: int
    ip: IpAddress | None
    peer_id: str | None

    @property
    def host(self) -> str:
        """The IP address or DNS name."""
        return self.transport.split("/")[2]


def _parse_supported(addresses: Iterable[Multiaddr | str]) -> list[PeerAddress]:
    parsed = []
    for address in addresses:
        with contextlib.suppress(MalformedInput):
            parsed.append(parse_address(address))
    return parsed


def list_public_ips(addresses: Iterable[Multiaddr | str]) -> list[IpAddress]:
    """Return the public IP addresses in these multiaddrs, ignoring unsupported ones."""
    return [address.ip for address in _parse_supported(addresses) if address.ip is not None and is_public(address.ip)]


def is_routed_privately(ip: IpAddress) -> bool:
    """Check whether an address is private, and can still be reached through a router."""
    return not (is_public(ip) or ip.is_loopback or ip.is_link_local or ip.is_multicast or ip.is_unspecified)


def parse_peer_id(text: str) -> ID:
    """Parse a base58 peer ID, or raise ``MalformedInput``."""
    try:
        peer = ID.from_string(text)
    except ValueError as exc:
        raise MalformedInput(f"not a peer ID: {text:.80}") from exc
    if not text or str(peer) != text:  # IDs are compared as text, so only one encoding is allowed
        raise MalformedInput(f"not a base58 peer ID: {text:.80}")
    return peer


def parse_address(text: str | Multiaddr) -> PeerAddress:
    """Parse ``/ip4|ip6|dns|dns4|dns6/HOST/tcp/PORT[/p2p/ID]``, the only supported form of multiaddr.

    Raises:
        MalformedInput: the multiaddr is invalid, or uses another transport such as QUIC, WebSocket or a relay.
    """
    if isinstance(text, str) and len(text) > MAX_ADDRESS_CHARS:
        raise MalformedInput(f"the address is too long ({len(text)} characters)")
    try:
        address = text if isinstance(text, Multiaddr) else Multiaddr(text)
        parts = [(protocol.name, value) for protocol, value in address.items()]
    except Exception as exc:  # a binary address's values are parsed only now, and a damaged one can raise anything
        shown = text.to_bytes().hex() if isinstance(text, Multiaddr) else text
        raise MalformedInput(f"not a multiaddr: {shown!s:.80}") from exc
    names = [name for name, _ in parts]
    if names[1:] not in (["tcp"], ["tcp", "p2p"]) or names[0] not in {"ip4", "ip6", "dns", "dns4", "dns6"}:
        shown = "".join(f"/{name}" if value is None else f"/{name}/{value}" for name, value in parts)
        raise MalformedInput(f"not a plain TCP address: {shown}")
    host, port = parts[0], parts[1][1]
    return PeerAddress(
        transport=f"/{host[0]}/{host[1]}/tcp/{port}",
        port=int(port or 0),
        ip=ipaddress.ip_address(str(host[1])) if host[0] in {"ip4", "ip6"} else None,
        peer_id=str(parse_peer_id(str(parts[2][1]))) if len(parts) == 3 else None,
    )


def expand_listen(addresses: Sequence[str], *, check_ports: bool = True) -> tuple[Multiaddr, ...]:
    """Expand wildcard listen addresses to one per interface, and check that the ports are free.

    libp2p would advertise the unusable ``0.0.0.0`` in identify messages, the DHT and peer records. It also sets
    SO_REUSEPORT, and would silently share a port with another process.

    Raises:
        ConfigurationError: an address is invalid or cannot be bound.
    """
    expanded: list[Multiaddr] = []
    for text in addresses:
        try:
            address = parse_address(text)
        except MalformedInput as exc:
            raise ConfigurationError(
                f"cannot listen on {text}: {exc}", hint="use an address such as /ip4/192.0.2.7/tcp/4001"
            ) from exc
        if address.ip is None:
            raise ConfigurationError(f"cannot listen on {text}: an IP address is required")
        ips = _interface_addresses(address.ip.version) if address.ip.is_unspecified else [address.ip]
        for ip in ips:
            if check_ports:
                _check_free(ip, address.port)
            expanded.append(Multiaddr(f"/ip{ip.version}/{ip}/tcp/{address.port}"))
    if not expanded and check_ports:
        raise ConfigurationError("there is no address to listen on", hint="pass an interface address to --listen")
    return tuple(expanded)


def _interface_addresses(version: int) -> list[IpAddress]:
    addresses = {one.ip for one in list_interfaces() if one.version == version and not one.is_link_local}
    return sorted(filter(is_assigned, addresses), key=lambda ip: (ip.is_loopback, str(ip)))


def _check_free(ip: IpAddress, port: int) -> None:
    family = socket.AF_INET if ip.version == 4 else socket.AF_INET6
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        ignore_closed_connections(probe)
        try:
            probe.bind((str(ip), port))
            probe.listen(1)
        except OSError as exc:
            raise ConfigurationError(
                f"cannot listen on {ip} port {port}: {exc.strerror}",
                hint="the port is in use, or the address does not belong to this machine",
            ) from exc


def networks_of(listen: Iterable[Multiaddr]) -> tuple[IpNetwork, ...]:
    """Return the networks of the listen addresses. Any loopback address stands for all of loopback."""
    network_by_ip = {interface.ip: interface.network for interface in list_interfaces()}
    networks: set[IpNetwork] = set()
    for address in listen:
        ip = parse_address(address).ip
        if ip is None:
            continue
        if ip.is_loopback:
            networks |= {ipaddress.ip_network("127.0.0.0/8"), ipaddress.ip_network("::1/128")}
        else:
            networks.add(network_by_ip.get(ip, ipaddress.ip_network(ip)))
    return tuple(networks)


def is_reachable(listen: Iterable[Multiaddr]) -> bool:
    """Guess whether the internet can reach these listeners. A router that translates IPv4 usually filters IPv6."""
    ips = [ip for address in listen if (ip := parse_address(address).ip) is not None and not ip.is_loopback]
    ipv4 = [ip for ip in ips if ip.version == 4]
    return any(map(is_public, ipv4 or ips))


class AddressRule:
    """The dial policy described in the module docstring.

    Args:
        networks: the networks of the local listen addresses.
        listen: the local listen addresses.
        is_root_local: the first guess of whether the roots are in one of those networks.

    Attributes:
        router_ip: the public address of this peer's router, if a root has reported one.
        is_seen_privately: a root sees this peer at a private address, so they share a private network.
    """

    def __init__(
        self, networks: Iterable[IpNetwork] = (), *, listen: Iterable[Multiaddr] = (), is_root_local: bool = True
    ) -> None:
        self._networks = tuple(networks)
        self._vouched: FIFOCache[str, None] = FIFOCache(MAX_VOUCHED)
        self._own_ips = [address.ip for address in _parse_supported(listen)]
        self._listen_ips = [ip for ip in self._own_ips if ip is not None and is_public(ip)]
        self._is_root_local = is_root_local
        self.router_ip: IpAddress | None = None
        self.is_seen_privately = False

    @property
    def public_ips(self) -> list[IpAddress]:
        """The addresses from which this peer reaches the internet, as far as it knows."""
        return self._listen_ips if self.router_ip is None else [self.router_ip, *self._listen_ips]

    def observe(self, ip: IpAddress | None, *, root: Iterable[Multiaddr] = (), is_tunnel: bool = False) -> None:
        """Record the address from which a root sees this peer, if it reported one.

        Args:
            ip: that address.
            root: the root's own addresses. If it is in the local network, its public address is the router's.
            is_tunnel: the connection passes through the root's API.
        """
        if is_tunnel and ip is not None and self._may_be_a_proxy(ip):
            ip = None
        self.is_seen_privately = ip is not None and is_routed_privately(ip)
        self._is_root_local = ip is not None and not is_public(ip) and self._is_in_networks(ip)
        if ip is not None and self._is_root_local and not ip.is_loopback:
            ip = next(iter(list_public_ips(root)), None)
        is_translated = ip is not None and ip.version == 4 and is_public(ip) and ip not in self._listen_ips
        self.router_ip = ip if is_translated else None

    def _may_be_a_proxy(self, ip: IpAddress) -> bool:
        """Check whether an observed address may belong to a proxy, an SSH server or a container's gateway."""
        return ip.is_loopback or not (is_public(ip) or ip in self._own_ips)

    def select(self, addresses: Sequence[Multiaddr]) -> list[str]:
        """Return the transports that may be dialled, given all addresses of one peer."""
        allowed = [parse_address(address) for address in addresses if self.may_dial(address)]
        public_ips = list_public_ips(addresses)
        return [
            address.transport
            for address in allowed
            if address.ip is None
            or address.transport in self._vouched
            or is_public(address.ip)
            or self._shares_router([ip for ip in public_ips if ip.version == address.ip.version])
        ]

    def list_refused(self, addresses: Sequence[Multiaddr]) -> list[PeerAddress]:
        """Return the private addresses of one peer that may be dialled only if a root vouches for them."""
        selected = self.select(addresses)
        return [
            address
            for address in _parse_supported(addresses)
            if address.ip is not None and is_routed_privately(address.ip) and address.transport not in selected
        ]

    def needs_hole_punch(self, addresses: Sequence[Multiaddr]) -> bool:
        """Check whether to punch a hole to a peer that cannot be dialled. One behind NAT dials a public peer itself."""
        return bool(list_public_ips(self.select(addresses) if self.router_ip is None else addresses))

    def _shares_router(self, public_ips: Sequence[IpAddress]) -> bool:
        """Check whether a peer with these public addresses is in this network. Peers on a LAN have none."""
        if public_ips:
            return any(ip in self.public_ips for ip in public_ips)
        return self._is_root_local

    def _is_in_networks(self, ip: IpAddress) -> bool:
        return any(ip in network for network in self._networks if network.version == ip.version)

    def vouch(self, address: Multiaddr | str) -> None:
        """Allow an address that came from mDNS or a root."""
        transport = parse_address(address).transport
        self._vouched[transport] = None

    def is_vouched(self, address: Multiaddr | str) -> bool:
        return parse_address(address).transport in self._vouched

    def may_dial(self, address: Multiaddr | str) -> bool:
        """Check whether an address may be dialled. Invalid addresses return False instead of raising."""
        try:
            parsed = parse_address(address)
        except MalformedInput:
            return False
        if parsed.port == 0:
            return False
        if parsed.transport in self._vouched:
            return True
        if parsed.ip is None:  # an untrusted DNS name could resolve to anything
            return False
        if parsed.ip.is_multicast or parsed.ip.is_unspecified:
            return False
        return is_public(parsed.ip) or self._is_in_networks(parsed.ip)
