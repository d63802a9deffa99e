"""Tell the supervisor that started us that we are ready, as systemd's units of ``Type=notify`` wait for."""

from __future__ import annotations

import os
import socket
from contextlib import suppress

__all__ = ["tell_ready"]


def tell_ready() -> None:
    """Say it to the socket in ``NOTIFY_SOCKET`` (sd_notify(3)); nobody is told where there is none."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    # Its variable may come from further up, as into a container, where its socket isn't.
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.connect(f"\0{address[1:]}" if address.startswith("@") else address)
        supervisor.send(b"READY=1")
