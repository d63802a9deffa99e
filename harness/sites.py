"""A test HTTP server on 127.0.0.1 that sends exactly the given bytes.

It runs in threads, so both trio and asyncio tests can use it.
"""

from __future__ import annotations

import contextlib
import datetime
import ipaddress
import itertools
import socket
import socketserver
import ssl
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from harness.free_port import free_port

MAX_HEAD_BYTES = 64 * 1024


@attrs.frozen
class ReceivedRequest:
    """A request that the server received."""

    target: str
    headers: dict[str, str]
    method: str = "GET"
    body: bytes = b""
    #: The number of the connection that carried the request, from 0.
    connection: int = attrs.field(default=0, eq=False)


RawResponse = bytes | Iterable[bytes]
Page = RawResponse | Callable[[ReceivedRequest], RawResponse]


@attrs.define
class Site:
    """A running site and its request log."""

    port: int
    scheme: str = "http"
    requests: list[ReceivedRequest] = attrs.field(factory=list)
    host: str = "127.0.0.1"

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.host}:{self.port}"

    @property
    def paths(self) -> list[str]:
        return [request.target for request in self.requests]


def reply(body: bytes = b"", status: int = 200, headers: Mapping[str, str] | None = None) -> bytes:
    """Build a response with a correct Content-Length."""
    return head(status, {"Content-Length": str(len(body))} | dict(headers or {})) + body


def head(status: int, headers: Mapping[str, str]) -> bytes:
    """Build a status line and headers."""
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"HTTP/1.1 {status} Said So\r\n{lines}\r\n".encode("latin-1")


def redirect(location: str, status: int = 302) -> bytes:
    return reply(status=status, headers={"Location": location})


@contextlib.contextmanager
def open_site(
    pages: Mapping[str, Page],
    *,
    tls: ssl.SSLContext | None = None,
    port: int = 0,
    keep_alive: bool = False,
    host: str = "127.0.0.1",
) -> Iterator[Site]:
    """Serve pages by their exact target; anything else is a 404. An empty response closes the connection."""
    connection_numbers = itertools.count()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError):  # the client disconnected or rejected the certificate
                connection = self.request
                if tls is not None:
                    connection.settimeout(5)
                    connection = tls.wrap_socket(connection, server_side=True)
                with contextlib.closing(connection):
                    self._respond(connection)

        def _respond(self, connection: socket.socket) -> None:
            number = next(connection_numbers)
            while request := _read_request(connection):
                request = attrs.evolve(request, connection=number)
                site.requests.append(request)
                page = pages.get(request.target, reply(b"no such page", 404))
                response = page(request) if callable(page) else page
                for piece in [response] if isinstance(response, bytes) else response:
                    connection.sendall(piece)
                if not keep_alive or not response or request.headers.get("connection") == "close":
                    break
            # A plain close could reset the connection while data is still unread.
            connection.shutdown(socket.SHUT_WR)

    server = socketserver.ThreadingTCPServer((host, port or free_port(host)), Handler)
    server.daemon_threads = True
    server.socket.listen(128)  # the default backlog of 5 delays concurrent clients by a second
    site = Site(server.server_address[1], "https" if tls else "http", host=host)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    try:
        yield site
    finally:
        server.shutdown()
        thread.join()
        server.socket.close()


def _read_request(connection: socket.socket) -> ReceivedRequest | None:
    data = b""
    while b"\r\n\r\n" not in data and len(data) < MAX_HEAD_BYTES:
        chunk = connection.recv(4096)
        if not chunk:
            return None
        data += chunk
        if not data[:1].isalpha():
            return ReceivedRequest("not http", {})  # such as a TLS handshake
    head, _, body = data.partition(b"\r\n\r\n")
    first, *lines = head.decode("latin-1").split("\r\n")
    headers = {
        name.strip().lower(): value.strip() for name, _, value in (line.partition(":") for line in lines) if name
    }
    while len(body) < int(headers.get("content-length", 0)):
        body += connection.recv(4096)
    method, target, _ = first.split(" ")
    return ReceivedRequest(target, headers, method, body)


def certificate(directory: Path, *names: str, is_ca: bool = True) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Create a self-signed certificate. Return a server context, and a client context that trusts only it."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, names[0])])
    now = datetime.datetime.now(datetime.UTC)
    cert = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName([_general_name(name) for name in names]), critical=False)
        .sign(key, hashes.SHA256())
    )
    file = directory / "certificate.pem"
    file.write_bytes(
        cert.public_bytes(serialization.Encoding.PEM)
        + key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(file)
    return server, ssl.create_default_context(cafile=str(file))


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)
