"""A loopback TCP relay that delays responses and counts round trips."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Iterator
from socketserver import BaseRequestHandler, ThreadingTCPServer


class LatencyRelay(ThreadingTCPServer):
    """A relay to a loopback port. A round trip is counted whenever a response follows new data from the client."""

    daemon_threads = True

    def __init__(self, target_port: int, latency_s: float) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.target_port = target_port
        self.latency_s = latency_s
        self.round_trips = 0

    def rewrite(self, url: str) -> str:
        """Route a URL through the relay."""
        return url.replace(f":{self.target_port}/", f":{self.server_address[1]}/")


class _Connection(BaseRequestHandler):
    server: LatencyRelay
    _has_request = False

    def handle(self) -> None:
        with socket.create_connection(("127.0.0.1", self.server.target_port)) as target:
            requests = threading.Thread(target=self._forward, args=(self.request, target), daemon=True)
            requests.start()
            self._forward(target, self.request)
            requests.join()

    def _forward(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(65_536):
                if source is self.request:
                    self._has_request = True
                elif self._has_request:
                    self._has_request = False
                    self.server.round_trips += 1
                    time.sleep(self.server.latency_s)
                sink.sendall(chunk)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def open_relay(target_port: int, *, latency_s: float = 0.0) -> Iterator[LatencyRelay]:
    """Run a relay for the duration of the context."""
    with LatencyRelay(target_port, latency_s) as relay:
        threading.Thread(target=relay.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield relay
        finally:
            relay.shutdown()
