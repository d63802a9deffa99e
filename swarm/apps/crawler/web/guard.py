"""The SSRF guard: the policy for the addresses that requests may reach.

Task URLs and redirects are untrusted. They must not make a worker, or the root when it fetches robots.txt, connect to
its own machine, its local network or a cloud metadata service. That network may have public addresses, as on a campus
or with IPv6. A host name is resolved once, *all* its addresses are checked, and the connection uses one of those
addresses. TLS and the ``Host`` header still use the name. This defeats DNS rebinding.

An HTTP proxy resolves names itself, so behind one the guard can only check what this machine knows about a host. A
name that this machine cannot resolve may lead anywhere in the proxy's network, and is refused unless the owner opts in.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

import anyio
import attrs
from cachetools import TTLCache
from cachetools.func import ttl_cache

from swarm.apps.crawler.web.dns import CACHE_TTL_S, MAX_CACHED_HOSTS, Resolve, resolve_name
from swarm.content.capture import HostUnreachable
from swarm.errors import ConfigurationError
from swarm.model import Reason
from swarm.system.net.error_text import reason_of
from swarm.system.net.interfaces import IpAddress, list_interfaces
from swarm.system.net.proxy import Proxy, read_proxies

#: The category of cloud metadata addresses.
METADATA: Final = "metadata"
#: IANA's special-purpose registries. ``ipaddress.is_global`` changed between Python releases, so they are listed.
_SPECIAL_V4: Final = tuple(
    (IPv4Network(text), category)
    for text, category in (
        ("0.0.0.0/8", "unspecified"),
        ("10.0.0.0/8", "private"),
        ("100.64.0.0/10", "carrier-grade NAT"),
        ("127.0.0.0/8", "loopback"),
        ("168.63.129.16/32", "metadata"),  # Azure's wire server, on a public address
        ("169.254.169.254/32", "metadata"),
        ("169.254.0.0/16", "link-local"),
        ("172.16.0.0/12", "private"),
        ("192.0.0.0/24", "reserved"),
        ("192.0.2.0/24", "documentation"),
        ("192.88.99.0/24", "reserved"),
        ("192.168.0.0/16", "private"),
        ("198.18.0.0/15", "benchmarking"),
        ("198.51.100.0/24", "documentation"),
        ("203.0.113.0/24", "documentation"),
        ("224.0.0.0/4", "multicast"),
        ("240.0.0.0/4", "reserved"),
    )
)
_SPECIAL_V6: Final = tuple(
    (IPv6Network(text), category)
    for text, category in (
        ("::/128", "unspecified"),
        ("::1/128", "loopback"),
        ("fd00:ec2::/32", "metadata"),
        ("fc00::/7", "unique-local"),
        ("fe80::/10", "link-local"),
        ("fec0::/10", "site-local"),
        ("ff00::/8", "multicast"),
        ("2001::/23", "reserved"),  # Teredo and other protocol assignments
        ("2001:db8::/32", "documentation"),
        ("3fff::/20", "documentation"),
    )
)
#: The only block from which global unicast addresses are allocated.
_GLOBAL_V6: Final = IPv6Network("2000::/3")
_NAT64: Final = IPv6Network("64:ff9b::/96")
_ISATAP_INTERFACES: Final = (0x0000_5EFE, 0x0200_5EFE)
#: Domains that are reserved or commonly used for private networks.
_PRIVATE_DOMAINS: Final = (
    ".corp", ".home", ".home.arpa", ".internal", ".intranet", ".lan", ".local", ".localdomain", ".localhost",
)  # fmt: skip
#: Time limit for the local DNS lookup of a proxied host. Networks that require a proxy often drop DNS queries.
_PROXIED_LOOKUP_S: Final = 2.0
#: A laptop changes its network, and listing the interfaces for every connection would be slow.
_INTERFACES_TTL_S: Final = 1.0
#: The prefix of an IPv6 link. An address from DHCPv6 has a longer one, although its neighbours are on the same link.
_LINK_PREFIX: Final = 64


@functools.lru_cache(maxsize=1_024)
def why_refused(address: str) -> str | None:
    """Classify a non-public address.

    Args:
        address: An IPv4 or IPv6 address, as returned by ``getaddrinfo``.

    Returns:
        A category such as "loopback" or "private in NAT64", or None for a public address.

    Raises:
        ValueError: The string is not an IP address.
    """
    ip = ip_address(address)
    if isinstance(ip, IPv4Address):
        return next((category for network, category in _SPECIAL_V4 if ip in network), None)
    for inner, form in _embedded_ipv4(ip):
        category = next((category for network, category in _SPECIAL_V4 if inner in network), None)
        if category is not None:
            return f"{category} in {form}"
    if ip.ipv4_mapped is not None or ip in _NAT64:
        return None
    category = next((category for network, category in _SPECIAL_V6 if ip in network), None)
    if category is None and ip not in _GLOBAL_V6:
        return "reserved"
    return category


def is_in_own_subnet(address: str) -> bool:
    """Return whether an address leads to this machine, or to a subnet that is directly connected to it."""
    ip = ip_address(address)
    targets: list[IpAddress] = [ip]
    if isinstance(ip, IPv6Address):
        targets += [inner for inner, _ in _embedded_ipv4(ip)]
    return any(target in subnet for subnet in _list_own_subnets() for target in targets)


@ttl_cache(maxsize=1, ttl=_INTERFACES_TTL_S)
def _list_own_subnets() -> list[IPv4Network | IPv6Network]:
    subnets = []
    for interface in list_interfaces():
        prefix = interface.network.prefixlen or interface.max_prefixlen  # a tunnel may claim the whole internet
        subnets.append(ip_network((interface.ip, min(prefix, _LINK_PREFIX)), strict=False))
    return subnets


def _embedded_ipv4(ip: IPv6Address) -> list[tuple[IPv4Address, str]]:
    """Return the IPv4 addresses that an IPv6 address may be routed to, each with the name of the mechanism."""
    embedded = []
    if ip.ipv4_mapped is not None:
        embedded.append((ip.ipv4_mapped, "an IPv4-mapped address"))
    if ip.sixtofour is not None:
        embedded.append((ip.sixtofour, "6to4"))
    if ip in _NAT64:
        embedded.append((IPv4Address(int(ip) & 0xFFFF_FFFF), "NAT64"))
    if (int(ip) >> 32) & 0xFFFF_FFFF in _ISATAP_INTERFACES:
        embedded.append((IPv4Address(int(ip) & 0xFFFF_FFFF), "ISATAP"))
    return embedded


def _check_networks(_guard: object, _attribute: object, networks: tuple[str, ...]) -> None:
    for text in networks:
        try:
            ip_network(text)
        except ValueError as exc:
            raise ConfigurationError(f"{text!r} is not a network: {exc}", hint="example: 10.1.0.0/16") from exc


@attrs.frozen(kw_only=True)
class Guard:
    """The address policy of a process.

    Args:
        allow_private: Allow non-public addresses and this machine's subnets, except cloud metadata services, which
            expose the machine's credentials.
        allow_networks: Non-public networks to allow. These may include metadata services.
        allow_unresolved: Leave names that do not resolve on this machine to its proxy. ``allow_private`` implies this.
        resolve: The DNS resolver.
        proxies: Returns the proxy that this machine uses for an origin. By default, it follows the environment.
    """

    allow_private: bool = False
    allow_networks: tuple[str, ...] = attrs.field(default=(), validator=_check_networks)
    allow_unresolved: bool = False
    resolve: Resolve = resolve_name
    proxies: Callable[[str], Proxy | None] | None = attrs.field(factory=read_proxies, eq=False, repr=False)
    #: Hosts whose lookup timed out, so that not every request waits for it.
    _slow_lookups: TTLCache[str, None] = attrs.field(
        init=False, factory=lambda: TTLCache(MAX_CACHED_HOSTS, CACHE_TTL_S), eq=False, repr=False
    )

    async def vet(self, host: str, port: int) -> tuple[str, ...]:
        """Resolve a host and check all its addresses.

        Returns:
            At least one address, in order of preference.

        Raises:
            HostUnreachable: With reason ``dns``, or ``address_refused`` if any address is forbidden. A name with both
                public and private addresses is treated as an attack.
        """
        addresses = await self.look_up(host, port)
        for address in addresses:
            category = why_refused(address)
            if category is None and is_in_own_subnet(address):
                category = "local"
            if category is None or self._is_allowed(address):
                continue
            if not self.allow_private or category.startswith(METADATA):
                prefix = "" if str(address) == host else f"{address}, "
                raise HostUnreachable(Reason.ADDRESS_REFUSED, f"{host} is {prefix}a {category} address")
        return addresses

    async def vet_if_known(self, host: str, port: int) -> tuple[str, ...]:
        """Check a proxied host like ``vet``, but return no addresses if it does not resolve on this machine."""
        if host in self._slow_lookups:
            return ()
        with anyio.move_on_after(_PROXIED_LOOKUP_S):
            return await self._vet_if_resolved(host, port)
        self._slow_lookups[host] = None
        return ()

    async def vet_proxied(self, host: str, port: int) -> tuple[str, ...]:
        """Check a host that is reached through this machine's proxy. Return its addresses, if they are known.

        Raises:
            HostUnreachable: With reason ``address_refused``.
        """
        if self.allow_private or self.allow_unresolved:
            addresses = await self.vet_if_known(host, port)
        else:  # without a time limit, or a slow name server would get public hosts refused
            addresses = await self._vet_if_resolved(host, port)
        if not addresses:
            self.vet_name(host)
        return addresses

    async def _vet_if_resolved(self, host: str, port: int) -> tuple[str, ...]:
        try:
            return await self.vet(host, port)
        except HostUnreachable as exc:
            if exc.reason != Reason.DNS:
                raise
        return ()

    def vet_name(self, host: str) -> None:
        """Check a name whose addresses only the proxy of this machine's network knows.

        Raises:
            HostUnreachable: With reason ``address_refused``, unless such names are allowed and this one looks public.
        """
        if self.allow_private:
            return
        name = host.rstrip(".")
        if "." not in name or name.endswith(_PRIVATE_DOMAINS):
            raise HostUnreachable(Reason.ADDRESS_REFUSED, f"{host} is a name in a private network")
        if not self.allow_unresolved:
            detail = f"{host} does not resolve locally, and --allow-unresolved is off"
            raise HostUnreachable(Reason.ADDRESS_REFUSED, detail)

    async def look_up(self, host: str, port: int) -> tuple[str, ...]:
        """Resolve a host without checking its addresses.

        Raises:
            HostUnreachable: With reason ``dns``.
        """
        try:
            addresses = tuple(await self.resolve(host, port))
        except (OSError, UnicodeError) as exc:
            raise HostUnreachable(Reason.DNS, f"{host}: {reason_of(exc)}") from exc
        if not addresses:
            raise HostUnreachable(Reason.DNS, f"{host} has no address")
        return addresses

    def _is_allowed(self, address: str) -> bool:
        return any(ip_address(address) in ip_network(text) for text in self.allow_networks)
