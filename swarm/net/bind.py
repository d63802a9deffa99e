"""Listening addresses such as ``127.0.0.1:8765``."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address

import attrs

from swarm.errors import ConfigurationError
from swarm.urls.canonical import is_this_machine

__all__ = ["Bind", "is_loopback_only", "parse_bind"]


@attrs.frozen(kw_only=True)
class Bind:
    """The host and port that a server listens on."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        return is_this_machine(self.host)

    @property
    def is_wildcard(self) -> bool:
        """True if the server listens on all interfaces."""
        return self.host in {"0.0.0.0", "::"}  # noqa: S104 -- compared, not bound

    def url(self, *, tls: bool) -> str:
        """Return the server's URL as seen from this machine."""
        host = "127.0.0.1" if self.is_wildcard else self.host
        url_host = f"[{host}]" if ":" in host else host
        return f"{'https' if tls else 'http'}://{url_host}:{self.port}"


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


def find_lan_address() -> str:
    """Return this machine's IP address, preferring the default route's interface. No packet is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe, suppress(OSError):
        probe.connect(("192.0.2.1", 9))  # reserved for documentation
        return str(probe.getsockname()[0])
    import ifaddr

    addresses = (ip_address(ip.ip) for adapter in ifaddr.get_adapters() for ip in adapter.ips if isinstance(ip.ip, str))
    for address in addresses:
        if not (address.is_loopback or address.is_link_local):
            return str(address)
    raise ConfigurationError(
        "--share: this machine has no network address", hint="connect to a network, or omit --share"
    )
