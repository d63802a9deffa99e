"""This machine's IP addresses and routes, and the scope of an address. Nothing here sends a packet."""

from __future__ import annotations

import enum
import socket
from ipaddress import IPv4Address, IPv4Interface, IPv6Address, IPv6Interface, IPv6Network, ip_address, ip_interface
from typing import Final

from swarm.system.net.urls import is_this_machine

IpAddress = IPv4Address | IPv6Address

#: IPv6 addresses that are not routed on the internet (RFC 4193).
UNIQUE_LOCAL: Final = IPv6Network("fc00::/7")
#: A documentation address of each IP version, which only a default route covers.
ELSEWHERE: Final = {4: ip_address("192.0.2.1"), 6: ip_address("2001:db8::1")}
_DISCARD_PORT: Final = 9


class Scope(enum.IntEnum):
    """The part of the network from which an address is reachable, from the smallest to the largest."""

    LOOPBACK = 0
    PRIVATE = 1
    PUBLIC = 2


def is_public(address: IpAddress) -> bool:
    """Return whether an address belongs to one machine on the internet."""
    return address.is_global and not address.is_reserved and not address.is_multicast


def get_scope(address: IpAddress) -> Scope:
    if address.is_loopback or address.is_unspecified:
        return Scope.LOOPBACK
    return Scope.PUBLIC if is_public(address) else Scope.PRIVATE


def get_host_scope(host: str) -> Scope | None:
    """Return the scope of an IP address or of ``localhost``, or None for another name."""
    try:
        return get_scope(ip_address(host))
    except ValueError:
        return Scope.LOOPBACK if is_this_machine(host) else None


def _open_probe(address: IpAddress) -> socket.socket:
    return socket.socket(socket.AF_INET if address.version == 4 else socket.AF_INET6, socket.SOCK_DGRAM)


def find_source_address(destination: IpAddress) -> IpAddress | None:
    """Return the address from which this machine would reach a destination, or None if it has no route."""
    try:
        with _open_probe(destination) as probe:
            probe.connect((str(destination), _DISCARD_PORT))
            source = ip_address(probe.getsockname()[0])
    except OSError:
        return None
    if source.is_link_local and not destination.is_link_local:  # a router was advertised, but no prefix
        return None
    return source


def is_assigned(address: IpAddress) -> bool:
    """Return whether this machine can listen on an address. A new IPv6 address is unusable for about a second."""
    try:
        with _open_probe(address) as probe:
            probe.bind((str(address), 0))
    except OSError:
        return False
    return True


def list_interfaces() -> list[IPv4Interface | IPv6Interface]:
    """Return each of this machine's addresses, with its network."""
    import ifaddr

    interfaces = []
    for adapter in ifaddr.get_adapters():
        for entry in adapter.ips:
            address = entry.ip if isinstance(entry.ip, str) else entry.ip[0]
            interfaces.append(ip_interface(f"{address}/{entry.network_prefix}"))
    return interfaces


def list_addresses(version: int) -> list[IpAddress]:
    """Return this machine's addresses of one IP version, except loopback and link-local ones."""
    addresses = (interface.ip for interface in list_interfaces())
    external = (ip for ip in addresses if ip.version == version and not ip.is_loopback and not ip.is_link_local)
    return list(filter(is_assigned, external))


def list_unique_local_addresses() -> list[IpAddress]:
    """Return this machine's IPv6 addresses that cannot be reached from the internet."""
    return [address for address in list_addresses(6) if address in UNIQUE_LOCAL]


def lacks_family(destination: IpAddress) -> bool:
    """Return whether a destination has no route because this machine's network has only the other IP version.

    The result is False if the machine is offline.
    """
    if find_source_address(destination) is not None:
        return False
    other_version = 6 if destination.version == 4 else 4
    if find_source_address(ELSEWHERE[other_version]) is not None:
        return True
    return bool(list_addresses(other_version)) and not list_addresses(destination.version)


class OwnAddresses:
    """The addresses at which other machines are most likely to reach this one.

    The address of a default route is kept for as long as the machine has it. Otherwise, a VPN or each temporary IPv6
    address would replace one that still works.

    Args:
        global_ipv6: Whether IPv6 addresses other than unique local ones may be chosen.
    """

    def __init__(self, *, global_ipv6: bool) -> None:
        self._global_ipv6 = global_ipv6
        self._routed: dict[int, IpAddress | None] = {}

    def find(self) -> list[IpAddress]:
        """Return up to one address of each IP version. Those with a default route come first, and then IPv4."""
        routed, unrouted = [], []
        for version in (4, 6):
            if version == 6 and not self._global_ipv6:
                candidates = list_unique_local_addresses()
                destination: IpAddress = UNIQUE_LOCAL[1]
            else:
                candidates = list_addresses(version)
                destination = ELSEWHERE[version]
            address = self._routed.get(version)
            if address not in candidates:
                address = self._routed[version] = find_source_address(destination)
            if address is not None and address in candidates:
                routed.append(address)
            else:
                unrouted += candidates[:1]
        return routed + unrouted
