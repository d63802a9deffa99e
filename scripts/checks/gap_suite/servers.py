"""The caller's servers, which record the paths of the posts that they receive."""

from __future__ import annotations

import contextlib
import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def receive_posts(unix_socket: Path, posts: list[str]) -> Iterator[int]:
    """Listen on a Unix socket, and on a loopback port for both TCP and UDP. Yield the port."""

    class StreamHandler(socketserver.StreamRequestHandler):
        timeout = 10

        def handle(self) -> None:
            with contextlib.suppress(OSError):
                posts.extend(self.rfile.readline().decode().split()[1:2])
                while self.rfile.readline().strip():
                    pass
                self.wfile.write(b"HTTP/1.0 204 No Content\r\n\r\n")

    class DatagramHandler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            posts.extend(self.request[0].decode().split()[1:2])

    with contextlib.ExitStack() as stack:
        tcp = stack.enter_context(socketserver.TCPServer(("127.0.0.1", 0), StreamHandler))
        udp = stack.enter_context(socketserver.UDPServer(tcp.server_address, DatagramHandler))
        unix = stack.enter_context(socketserver.UnixStreamServer(str(unix_socket), StreamHandler))
        for server in (tcp, udp, unix):
            threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
            stack.callback(server.shutdown)
        yield tcp.server_address[1]
