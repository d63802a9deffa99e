"""Listening addresses such as ``127.0.0.1:8765``."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from swarm.errors import ConfigurationError
from swarm.system.net.interfaces import OwnAddresses, list_addresses
from swarm.system.net.urls import is_this_machine

ALL_IPV4: Final = "0.0.0.0"  # noqa: S104 -- bound only on request
ALL_IPV6: Final = "::"


@attrs.frozen(kw_only=True)
class Bind:
    """The host and port that a server listens on."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        return is_this_machine(self.host)

    @property
    def is_wildcard(self) -> bool:
        """True if the server listens on all interfaces."""
        return self.host in {ALL_IPV4, ALL_IPV6}

    def url(self, *, tls: bool) -> str:
        """Return the server's URL as seen from this machine."""
        address = attrs.evolve(self, host="127.0.0.1") if self.is_wildcard else self
        return f"{'https' if tls else 'http'}://{address}"


def is_loopback_only(addresses: Iterable[str]) -> bool:
    """Return whether all these multiaddrs are loopback addresses."""
    hosts = [f"{address}//".split("/")[2] for address in addresses]
    return all(map(is_this_machine, hosts))


def parse_bind(given: str) -> Bind:
    """Parse a ``HOST:PORT`` setting."""
    host, _, port = given.strip().rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not host or not port.isascii() or not port.isdigit() or int(port) > 65_535:
        raise ValueError("an address and a port, such as 127.0.0.1:8765 or [::]:443")
    return Bind(host=host, port=int(port))


def find_lan_address(*, global_ipv6: bool = False) -> str:
    """Return this machine's IP address, preferring the default route's interface. No packet is sent.

    Raises:
        ConfigurationError: The machine has no suitable address.
    """
    if addresses := OwnAddresses(global_ipv6=global_ipv6).find():
        return str(addresses[0])
    if list_addresses(6):
        raise ConfigurationError(
            "--share: this machine has only a global IPv6 address, which the internet can reach",
            hint="start the root with: swarm-root run --share --tls",
        )
    raise ConfigurationError(
        "--share: this machine has no network address", hint="connect to a network, or omit --share"
    )
