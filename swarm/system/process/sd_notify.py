"""Readiness notification for systemd units with ``Type=notify``."""

from __future__ import annotations

import os
import socket
import sys
from contextlib import suppress


def notify_ready() -> None:
    """Send ``READY=1`` to ``NOTIFY_SOCKET``, if it is set. See sd_notify(3)."""
    address = os.environ.get("NOTIFY_SOCKET")
    if sys.platform == "win32" or not address:
        return
    # The variable may be inherited without access to the socket, for example in a container.
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.connect(f"\0{address[1:]}" if address.startswith("@") else address)
        supervisor.send(b"READY=1")
