"""Where a server listens, as settings name it: ``127.0.0.1:8765``."""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from swarm.urls.canonical import is_this_machine

__all__ = ["Bind", "is_here_alone", "parse_bind"]


@attrs.frozen(kw_only=True)
class Bind:
    """Where something listens."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """Whether only this machine can reach it."""
        return is_this_machine(self.host)

    @property
    def is_wildcard(self) -> bool:
        """Whether it stands for every interface."""
        return self.host in {"0.0.0.0", "::"}  # noqa: S104 -- compared, not bound

    def url(self, *, tls: bool) -> str:
        """The URL as far as it can be told from here."""
        host = "127.0.0.1" if self.is_wildcard else self.host
        shown = f"[{host}]" if ":" in host else host
        return f"{'https' if tls else 'http'}://{shown}:{self.port}"


def is_here_alone(addresses: Iterable[str]) -> bool:
    """Whether only this machine can reach a peer that listens at these multiaddrs."""
    hosts = [f"{address}//".split("/")[2] for address in addresses]
    return all(map(is_this_machine, hosts))


def parse_bind(given: str) -> Bind:
    """Parse an address and a port, of a setting."""
    host, _, port = given.strip().rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not host or not port.isascii() or not port.isdigit() or int(port) > 65_535:
        raise ValueError("an address and a port, such as 127.0.0.1:8765 or [::]:443")
    return Bind(host=host, port=int(port))
