"""A loopback relay with the delay and the bandwidth of a distant link. All of its connections share the bandwidth."""

from __future__ import annotations

import contextlib
import queue
import socket
import threading
import time
from socketserver import BaseRequestHandler, ThreadingTCPServer

#: The number of pieces that a connection can have on their way, which must be enough to fill the link.
WINDOW = 32
PIECE_BYTES = 32_768


class Direction:
    def __init__(self, delay_s: float, bits_per_s: float) -> None:
        self._delay_s = delay_s
        self._bits_per_s = bits_per_s
        self._free_at = 0.0
        self._lock = threading.Lock()

    def forward(self, source: socket.socket, sink: socket.socket) -> None:
        pieces: queue.Queue[tuple[float, bytes]] = queue.Queue(WINDOW)
        sender = threading.Thread(target=deliver, args=(pieces, sink), daemon=True)
        sender.start()
        with contextlib.suppress(OSError):
            while piece := source.recv(PIECE_BYTES):
                with self._lock:
                    self._free_at = max(self._free_at, time.monotonic()) + 8 * len(piece) / self._bits_per_s
                    arrives_at = self._free_at + self._delay_s
                pieces.put((arrives_at, piece))
        pieces.put((0.0, b""))
        sender.join()


def deliver(pieces: queue.Queue[tuple[float, bytes]], sink: socket.socket) -> None:
    for arrives_at, piece in iter(pieces.get, (0.0, b"")):
        time.sleep(max(0.0, arrives_at - time.monotonic()))
        with contextlib.suppress(OSError):
            sink.sendall(piece)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


class SlowLink(ThreadingTCPServer):
    """A running relay. Set ``target_port`` before its first connection."""

    daemon_threads = True
    request_queue_size = 128
    target_port = 0

    def __init__(self, *, round_trip_s: float, bits_per_s: float) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.up = Direction(round_trip_s / 2, bits_per_s)
        self.down = Direction(round_trip_s / 2, bits_per_s)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _Connection(BaseRequestHandler):
    server: SlowLink

    def handle(self) -> None:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.server.target_port)) as target:
            for end in (self.request, target):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            requests = threading.Thread(target=self.server.up.forward, args=(self.request, target), daemon=True)
            requests.start()
            self.server.down.forward(target, self.request)
            requests.join()
