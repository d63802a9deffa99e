"""TCP options that differ between systems."""

from __future__ import annotations

import contextlib
import os
import socket
import sys
from pathlib import Path
from typing import Any, Final

_IS_LINUX: Final = sys.platform == "linux"
_LINUX_TCP_NOTSENT_LOWAT: Final = 25


def identify_loopback() -> str:
    """Return a text that processes share only if they share a loopback interface. Beyond Linux, it is the host name."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text() + os.readlink("/proc/thread-self/ns/net")
    except OSError:
        return socket.gethostname()


def set_tcp_cork(connection: Any, *, is_corked: bool) -> None:
    """Make a socket hold partial packets for up to 200 ms, or send them now. On macOS, it never holds them."""
    if _IS_LINUX:
        with contextlib.suppress(OSError):  # it has closed
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, is_corked)


def disable_delayed_ack(sock: socket.socket) -> None:
    """Acknowledge the next TCP segments at once, if the system allows it."""
    if hasattr(socket, "TCP_QUICKACK"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)


def detect_lost_peer(sock: socket.socket, after_s: int) -> None:
    """Fail a TCP connection whose peer has accepted no data or probe for this long, as far as the system allows it."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    idle_s = max(1, after_s // 2)
    options = {
        "TCP_KEEPIDLE" if _IS_LINUX else "TCP_KEEPALIVE": idle_s,
        "TCP_KEEPINTVL": 1,
        "TCP_KEEPCNT": max(1, after_s - idle_s),
        "TCP_USER_TIMEOUT": after_s * 1000,  # for unacknowledged data, which suspends the keep-alive probes
    }
    for name, value in options.items():
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def limit_unsent_bytes(sock: socket.socket, max_bytes: int) -> None:
    """Make writes to a TCP connection wait while the system holds this much unsent data, if the system allows it."""
    # conda-forge's builds of Python lack the constant.
    option = _LINUX_TCP_NOTSENT_LOWAT if _IS_LINUX else getattr(socket, "TCP_NOTSENT_LOWAT", None)
    if option is not None:
        with contextlib.suppress(OSError):  # some sandboxes lack the option
            sock.setsockopt(socket.IPPROTO_TCP, option, max_bytes)
