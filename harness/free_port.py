"""Selection of free TCP ports for programs that need a fixed one."""

from __future__ import annotations

import collections
import contextlib
import os
import random
import socket

#: Below the ephemeral range (32768 and up), where an outgoing connection could take the port first.
ALL_PORTS = range(20_000, 32_000)
#: A port stays free until its program has started, so each process of pytest-xdist chooses from its own share.
_WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
PORTS = ALL_PORTS[_WORKER :: int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))]
#: Tests may seed the global generator, which would give concurrent tests the same port.
_random = random.SystemRandom()
_recent: collections.deque[int] = collections.deque(maxlen=len(PORTS) // 2)


def free_port(host: str = "127.0.0.1") -> int:
    """Return a port that is currently free.

    It is none of the recent ones. Those may be about to be used, or a shared root may remember their robots.txt.
    """
    while True:
        port = _random.choice(PORTS)
        if port in _recent:
            continue
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind((host, port))
            _recent.append(port)
            return port
