"""A simulated network with packet loss, latency and partitions.

Each host is a network namespace with a TUN device. A thread acts as the switch, because not every kernel has ``tc
netem``. Traffic within a host bypasses the switch, so a test can always reach a root from the root's own host.
"""

from __future__ import annotations

import contextlib
import fcntl
import heapq
import ipaddress
import itertools
import os
import random
import select
import struct
import threading
import time
from collections.abc import Iterable, Iterator
from typing import Final

from harness.network.netns import Namespace, new_namespace

NETWORK: Final = ipaddress.IPv4Network("10.214.0.0/16")
_TUNSETIFF: Final = 0x400454CA
_IFF_TUN: Final = 0x0001
_IFF_NO_PI: Final = 0x1000
_IPV4: Final = 4
_MAX_PACKET_BYTES: Final = 65_536
#: The destination address in an IPv4 header.
_TARGET: Final = slice(16, 20)


class Host(Namespace):
    """A namespace with one IP address, connected to the switch."""

    def __init__(self, name: str, address: ipaddress.IPv4Address, tun: int) -> None:
        super().__init__(name)
        self.address = str(address)
        self.packed = address.packed
        self.tun = tun


class Network:
    """A set of hosts and the switch that connects them. Use it as a context manager.

    Attributes:
        loss: The probability that a packet is dropped.
        delay_s: The one-way latency.
        distances_s: The further one-way latency of some hosts.
        passed: The number of packets delivered.
        lost: The number of packets dropped, including those dropped by partitions.
    """

    def __init__(self, seed: int) -> None:
        self.loss = 0.0
        self.delay_s = 0.0
        self.distances_s: dict[Host, float] = {}
        self.passed = self.lost = 0
        self._rng = random.Random(seed)
        self._hosts: dict[int, Host] = {}
        self._by_address: dict[bytes, Host] = {}
        self._isolated: frozenset[Host] = frozenset()
        self._poll = select.epoll()
        self._closing, self._closed = os.pipe()
        self._poll.register(self._closing, select.EPOLLIN)
        self._resources = contextlib.ExitStack()
        self._thread = threading.Thread(target=self._switch, daemon=True)

    def host(self, name: str) -> Host:
        """Add a host."""
        namespace = self._resources.enter_context(new_namespace(name))
        address = NETWORK[len(self._hosts) + 1]
        with namespace.entered():
            tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH22x", b"cable", _IFF_TUN | _IFF_NO_PI))
        self._resources.callback(os.close, tun)
        namespace.run("ip", "address", "add", f"{address}/{NETWORK.prefixlen}", "dev", "cable")
        namespace.run("ip", "link", "set", "cable", "up")
        namespace.run("ip", "route", "add", "224.0.0.0/4", "dev", "cable")
        host = self._hosts[tun] = self._by_address[address.packed] = Host(namespace.name, address, tun)
        self._poll.register(tun, select.EPOLLIN)
        return host

    @contextlib.contextmanager
    def partition(self, hosts: Iterable[Host]) -> Iterator[None]:
        """Partition these hosts from the rest of the network for the duration of the context."""
        self._isolated = frozenset(hosts)
        yield
        self._isolated = frozenset()

    def _switch(self) -> None:
        in_flight: list[tuple[float, int, Host, bytes]] = []
        numbers = itertools.count()
        while True:
            wait_s = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else -1
            for file, _ in self._poll.poll(wait_s):
                if file == self._closing:
                    return
                with contextlib.suppress(OSError):
                    packet = os.read(file, _MAX_PACKET_BYTES)
                    source = self._hosts[file]
                    due_at = time.monotonic() + self.delay_s + self.distances_s.get(source, 0)
                    for host in self._targets(source, packet):
                        heapq.heappush(in_flight, (due_at + self.distances_s.get(host, 0), next(numbers), host, packet))
            while in_flight and in_flight[0][0] <= time.monotonic():
                _, _, host, packet = heapq.heappop(in_flight)
                with contextlib.suppress(OSError):  # a full queue drops the packet, as in a real network
                    os.write(host.tun, packet)
                    self.passed += 1

    def _targets(self, source: Host, packet: bytes) -> Iterator[Host]:
        """Yield the hosts that receive a packet."""
        target = packet[_TARGET]
        if packet[0] >> 4 != _IPV4:
            return
        is_multicast = target[0] >> 4 == 0xE
        candidates = list(self._hosts.values()) if is_multicast else [self._by_address.get(target)]
        for host in candidates:
            if host is None or host is source:
                continue
            if (host in self._isolated) != (source in self._isolated) or self._rng.random() < self.loss:
                self.lost += 1
            else:
                yield host

    def __enter__(self) -> Network:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self._closed)
        self._thread.join()
        os.close(self._closing)
        self._poll.close()
        self._resources.close()
