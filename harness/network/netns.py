"""Temporary network namespaces that simulate separate machines.

The host's network is not modified. A veth pair connects two namespaces directly and is deleted with them.
"""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import os
import re
import subprocess
from collections.abc import Iterator
from unittest import mock

from anyio._backends import _asyncio as anyio_backend

from harness.patience import TEST_TIMEOUT_S
from harness.tied import is_process_alive

_CLONE_NEWNET = 0x40000000
_numbers = itertools.count(1)


class Namespace:
    """A network namespace, identified by its name in ``ip netns``."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.prefix = ["ip", "netns", "exec", name]

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Move the current thread into the namespace, so that new sockets belong to it.

        New threads inherit the namespace. AnyIO reuses its threads, so it gets a separate pool meanwhile.
        """
        libc = ctypes.CDLL(None, use_errno=True)
        with (
            open("/proc/thread-self/ns/net") as original,
            open(f"/run/netns/{self.name}") as target,
            mock.patch.object(anyio_backend, "_threadpool", anyio_backend.WorkerThreadPool()),
        ):
            _set_namespace(libc, target.fileno())
            try:
                yield
            finally:
                _set_namespace(libc, original.fileno())

    def run(self, *argv: str) -> str:
        """Run a command in the namespace and return its output."""
        return _run(*self.prefix, *argv)

    def drop_tcp_to(self, address: str, *, except_port: int) -> None:
        """Drop and count outgoing TCP packets to an address, except for one port."""
        self.run("nft", "add", "table", "inet", "cut")
        self.run("nft", "add chain inet cut out { type filter hook output priority 0; }")
        self.run("nft", f"add rule inet cut out ip daddr {address} tcp dport != {except_port} counter drop")

    @contextlib.contextmanager
    def disconnected(self) -> Iterator[None]:
        """Silently drop all packets to and from other machines, as a router does while it reboots."""
        self.run("nft", "add table inet dark")
        self.run("nft", "add chain inet dark in { type filter hook input priority 0; }")
        self.run("nft", "add rule inet dark in iif != lo drop")
        self.run("nft", "add chain inet dark out { type filter hook postrouting priority 0; }")
        self.run("nft", "add rule inet dark out oif != lo drop")
        try:
            yield
        finally:
            self.run("nft", "delete table inet dark")

    def dropped(self) -> int:
        """Return the number of packets that ``drop_tcp_to`` has dropped."""
        words = self.run("nft", "list", "table", "inet", "cut").split()
        return int(words[words.index("packets") + 1])


def _set_namespace(libc: ctypes.CDLL, descriptor: int) -> None:
    if libc.setns(descriptor, _CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns")


def _run(*argv: str) -> str:
    result = subprocess.run(argv, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False)
    assert result.returncode == 0, f"{' '.join(argv)}: {result.stderr}"
    return result.stdout


@contextlib.contextmanager
def new_namespace(name: str) -> Iterator[Namespace]:
    """Create a temporary namespace with a loopback interface.

    Args:
        name: A short label. The full name also contains the PID of the test run.
    """
    _remove_stale_namespaces()
    namespace = Namespace(f"swarm-{name}-{os.getpid()}-{next(_numbers)}")
    _run("ip", "netns", "add", namespace.name)
    try:
        namespace.run("ip", "link", "set", "lo", "up")
        yield namespace
    finally:
        _run("ip", "netns", "del", namespace.name)


@contextlib.contextmanager
def two_machines() -> Iterator[tuple[Namespace, str, Namespace, str]]:
    """Create two temporary namespaces connected by a veth pair.

    Yields:
        The first namespace, its IP address, the second namespace and its IP address.
    """
    addresses = ("10.213.0.1", "10.213.0.2")
    with new_namespace("a") as first, new_namespace("b") as second:
        _run("ip", "link", "add", "cable", "netns", first.name, "type", "veth", "peer", "cable", "netns", second.name)
        for machine, address in zip((first, second), addresses, strict=True):
            machine.run("ip", "address", "add", f"{address}/24", "dev", "cable")
            machine.run("ip", "link", "set", "cable", "up")
            machine.run("ip", "route", "add", "224.0.0.0/4", "dev", "cable")
        yield first, addresses[0], second, addresses[1]


def _remove_stale_namespaces() -> None:
    for name in os.listdir("/run/netns") if os.path.isdir("/run/netns") else ():
        match = re.fullmatch(r"swarm-\w+-(\d+)-\d+", name)
        if match and not is_process_alive(int(match[1])):
            subprocess.run(["ip", "netns", "del", name], capture_output=True, check=False)  # may race with another run
