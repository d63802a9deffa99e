"""A fake Redis server that sends the same bytes in response to every command."""

from __future__ import annotations

import contextlib
import itertools
import socket
import threading
from collections.abc import Iterator

#: Invalid or unexpected responses, none of which may crash the client.
INVALID_RESPONSES = (
    b":abc\r\n",
    b"$abc\r\n",
    b"*abc\r\n",
    b"*-1\r\n",
    b"$-1\r\n",
    b":7\r\n",
    b"$5\r\nhello\r\n",
    b"*1\r\n" * 20_000,
    b"\x00\xff\r\n",
    b"HTTP/1.1 400 Bad Request\r\n\r\n",
    b"-\xff\xfe\r\n",
    b"*0\r\n",
    b"*1\r\n*2\r\n:1\r\n:2\r\n",
    b"*1\r\n*3\r\n:7\r\n$1\r\n1\r\n$1\r\n1\r\n",
    b"*1\r\n*3\r\n:-7\r\n$1\r\n1\r\n$1\r\n1\r\n",
    b"*1\r\n*3\r\n:1\r\n$3\r\nnan\r\n$1\r\n1\r\n",
    b"*1\r\n*3\r\n:1\r\n$3\r\ninf\r\n$1\r\n1\r\n",
    b"*2\r\n*3\r\n:1\r\n$1\r\n1\r\n$1\r\n1\r\n*3\r\n:1\r\n$1\r\n1\r\n$1\r\n1\r\n",
    b"*1\r\n*4\r\n:1\r\n:2\r\n:3\r\n:4\r\n",
)


@contextlib.contextmanager
def fake_redis(response: bytes, *, drip_s: float | None = None) -> Iterator[str]:
    """Run the server and yield its URL.

    Args:
        response: the bytes to send.
        drip_s: if set, send one byte at this interval, repeating the response forever.
    """
    stopped = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve(connection: socket.socket) -> None:
            with connection, contextlib.suppress(OSError):
                while connection.recv(65_536):
                    if drip_s is None:
                        connection.sendall(response)
                    for byte in itertools.cycle(response) if drip_s is not None else ():
                        connection.sendall(bytes([byte]))
                        if stopped.wait(drip_s):
                            return

        def listen() -> None:
            with contextlib.suppress(OSError):
                while True:
                    connection, _ = listener.accept()
                    threading.Thread(target=serve, args=(connection,), daemon=True).start()

        thread = threading.Thread(target=listen, daemon=True)
        thread.start()
        try:
            yield f"redis://127.0.0.1:{listener.getsockname()[1]}/0"
        finally:
            stopped.set()
            with contextlib.suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)
            thread.join()
