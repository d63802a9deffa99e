"""A peer's listen addresses, which follow the machine's interfaces."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Final

import trio
from multiaddr import Multiaddr

from swarm.peer.addresses import expand_listen, parse_address
from swarm.system.net.interfaces import OwnAddresses

CHECK_INTERVAL_S: Final = 5.0


class Listeners:
    """The addresses to listen on. An interface keeps its port, which other peers know, when the node restarts.

    Args:
        configured: multiaddrs, which may have a wildcard address or port 0.

    Raises:
        ConfigurationError: an address is invalid or cannot be bound.
    """

    def __init__(self, configured: Sequence[str]) -> None:
        self._configured = configured
        self._expanded = expand_listen(configured)
        self._own = OwnAddresses(global_ipv6=True)
        self._main = self._own.find()
        #: The addresses that the latest node has bound.
        self.bound: Sequence[Multiaddr] = ()

    @property
    def addresses(self) -> tuple[Multiaddr, ...]:
        """One address for each interface."""
        unused = list(self.bound)
        addresses = []
        for wanted in self._expanded:
            previous = next((bound for bound in unused if _satisfies(bound, wanted)), None)
            if previous is not None:
                unused.remove(previous)
            addresses.append(previous or wanted)
        return tuple(addresses)

    async def wait_for_change(self) -> None:
        """Return once the machine's main address has changed, if that changes the addresses to listen on.

        Other addresses, such as those of containers and VPNs, are not worth closing all connections for.
        """
        previous = self._expanded
        while self._expanded == previous:
            await trio.sleep(CHECK_INTERVAL_S)
            with contextlib.suppress(OSError):  # for example, the process is out of file descriptors
                if (main := self._own.find()) != self._main:
                    self._expanded = expand_listen(self._configured, check_ports=False)
                    self._main = main


def _satisfies(bound: Multiaddr, wanted: Multiaddr) -> bool:
    actual = parse_address(bound)
    requested = parse_address(wanted)
    return actual.ip == requested.ip and requested.port in (0, actual.port)
