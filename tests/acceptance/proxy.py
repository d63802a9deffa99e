"""A TCP proxy between a worker and the root that can stall an upload or drop a WebSocket message.

Client traffic is inspected as raw bytes. Server traffic passes through unchanged until a WebSocket upgrade, and is then
inspected one message at a time.
"""

from __future__ import annotations

import contextlib
import enum
import socket
import threading
from collections.abc import Callable, Iterator

_CHUNK_BYTES = 65_536
#: Bytes kept from the previous read, so that a pattern that spans two reads is found.
_OVERLAP_BYTES = 256


class Verdict(enum.Enum):
    """The action to take on intercepted data."""

    FORWARD = enum.auto()
    #: Drop the data and close the connection.
    CUT = enum.auto()
    #: Withhold the data until the proxy closes.
    HOLD = enum.auto()


def forward_all(_: bytes) -> Verdict:
    return Verdict.FORWARD


class Proxy:
    """A proxy for one root.

    Args:
        target: The root's host and port.
        on_upstream: Called with each chunk from the client, prefixed with the end of the previous chunk.
        on_message: Called with each complete WebSocket message from the server.
    """

    def __init__(
        self,
        target: tuple[str, int],
        *,
        on_upstream: Callable[[bytes], Verdict] = forward_all,
        on_message: Callable[[bytes], Verdict] = forward_all,
    ) -> None:
        self._target = target
        self._on_upstream = on_upstream
        self._on_message = on_message
        #: The size of each chunk that has arrived from either side.
        self.sizes: list[int] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._sockets: set[socket.socket] = {self._listener}
        self._lock = threading.Lock()
        self._closing = threading.Event()
        self._threads: list[threading.Thread] = []

    def link(self, link: str) -> str:
        """Rewrite a join link to go through this proxy."""
        return link.replace(f"{self._target[0]}:{self._target[1]}", f"127.0.0.1:{self.port}")

    def _spawn(self, work: Callable[..., None], *args: object) -> None:
        thread = threading.Thread(target=work, args=args, daemon=True)
        self._threads.append(thread)
        thread.start()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            try:
                server = socket.create_connection(self._target, timeout=5)
            except OSError:
                client.close()
                continue
            server.settimeout(None)
            with self._lock:
                if self._closing.is_set():  # the other sockets may be closed already
                    client.close()
                    server.close()
                    return
                self._sockets |= {client, server}
            self._spawn(self._pump, client, server, self._upstream(server))
            self._spawn(self._pump, server, client, self._downstream(client))

    def _pump(self, source: socket.socket, sink: socket.socket, handle: Callable[[bytes], Verdict]) -> None:
        with contextlib.suppress(OSError):
            while chunk := source.recv(_CHUNK_BYTES):
                self.sizes.append(len(chunk))
                verdict = handle(chunk)
                if verdict is Verdict.HOLD:
                    self._closing.wait()
                if verdict is not Verdict.FORWARD:
                    break
        for sock in (source, sink):
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def _upstream(self, server: socket.socket) -> Callable[[bytes], Verdict]:
        overlap = b""

        def handle(chunk: bytes) -> Verdict:
            nonlocal overlap
            verdict = self._on_upstream(overlap + chunk)
            overlap = chunk[-_OVERLAP_BYTES:]
            if verdict is Verdict.FORWARD:
                server.sendall(chunk)
            return verdict

        return handle

    def _downstream(self, client: socket.socket) -> Callable[[bytes], Verdict]:
        buffer = bytearray()
        is_websocket = False

        def handle(chunk: bytes) -> Verdict:
            nonlocal is_websocket
            if not is_websocket:
                buffer.extend(chunk)
                if not buffer.startswith(b"HTTP/1.1 101"[: len(buffer)]):
                    buffer.clear()
                    client.sendall(chunk)
                    return Verdict.FORWARD
                head, separator, rest = bytes(buffer).partition(b"\r\n\r\n")
                if not separator:
                    return Verdict.FORWARD
                is_websocket = True
                client.sendall(head + separator)
                buffer[:] = rest
            else:
                buffer.extend(chunk)
            for frame, payload in _frames(buffer):
                verdict = self._on_message(payload)
                if verdict is not Verdict.FORWARD:
                    return verdict
                client.sendall(frame)
            return Verdict.FORWARD

        return handle

    def __enter__(self) -> Proxy:
        self._spawn(self._accept)
        return self

    def __exit__(self, *_: object) -> None:
        self._closing.set()
        with self._lock:
            for sock in self._sockets:
                with contextlib.suppress(OSError):
                    sock.shutdown(socket.SHUT_RDWR)
                sock.close()
        for thread in self._threads:
            thread.join(5)


def _frames(buffer: bytearray) -> Iterator[tuple[bytes, bytes]]:
    """Remove complete unmasked frames from the buffer, and yield each with its payload."""
    while len(buffer) >= 2:
        length, start = buffer[1] & 0x7F, 2
        if length == 126:
            length, start = int.from_bytes(buffer[2:4], "big"), 4
        elif length == 127:
            length, start = int.from_bytes(buffer[2:10], "big"), 10
        if len(buffer) < start + length:
            return
        frame = bytes(buffer[: start + length])
        del buffer[: start + length]
        yield frame, frame[start:]
