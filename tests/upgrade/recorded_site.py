"""The HTTP server behind the recorders' sites. It also runs with an older release's code, so it imports none."""

from __future__ import annotations

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class RecordedSite(ThreadingHTTPServer):
    """A server that runs in a thread until its context ends."""

    def __init__(self, address: tuple[str, int], handler: type[PageHandler]) -> None:
        super().__init__(address, handler)
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class PageHandler(BaseHTTPRequestHandler):
    """A handler that sends HTML and logs nothing."""

    def respond(self, status: int, body: str = "", **headers: str) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.send_header("Content-Type", "text/html")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: object) -> None:
        pass
