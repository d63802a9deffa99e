"""The ProxyCommand that reaches the jump host. It adds the link's delay, since not every kernel has netem.

Usage: relay.py ADDRESS DELAY_FILE
"""

import contextlib
import os
import queue
import socket
import sys
import threading
import time


def read(source: int, chunks: queue.Queue[tuple[float, bytes]]) -> None:
    with contextlib.suppress(ConnectionError):
        while data := os.read(source, 65536):
            with open(sys.argv[2]) as delay:
                chunks.put((time.monotonic() + float(delay.read()), data))
    chunks.put((0, b""))


def relay(source: int, target: int) -> None:
    chunks: queue.Queue[tuple[float, bytes]] = queue.Queue(maxsize=256)
    threading.Thread(target=read, args=(source, chunks)).start()
    with contextlib.suppress(ConnectionError):
        for due, data in iter(chunks.get, (0, b"")):
            time.sleep(max(0, due - time.monotonic()))
            written = 0
            while written < len(data):
                written += os.write(target, data[written:])
    os._exit(0)


if __name__ == "__main__":
    with socket.create_connection((sys.argv[1], 22)) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        threading.Thread(target=relay, args=(0, connection.fileno())).start()
        relay(connection.fileno(), 1)
