"""Listening addresses such as ``127.0.0.1:8765``."""

from __future__ import annotations

from collections.abc import Iterable

import attrs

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
