"""A single HTTP/1.1 exchange with a checked address, within size limits.

It uses only the caller's proxy and cookies. Every error is raised as ``TaskFailed`` with a reason for the retry policy.
The caller handles the overall timeout, redirects and robots.txt. The code runs on both trio and asyncio.

Only GET requests use keep-alive. A server may close an idle connection just as a request is sent, and a POST could not
safely be repeated.
"""

from __future__ import annotations

import contextlib
import math
import re
import ssl
from collections.abc import Callable, Container, Hashable, Iterator, Mapping, Sequence
from typing import Final

import anyio.lowlevel
import attrs

from swarm.apps.crawler.web.connection import Connection, dial
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.guard import Guard
from swarm.apps.crawler.web.head import Head, ProtocolError
from swarm.apps.crawler.web.inflate import ACCEPT_ENCODING
from swarm.apps.crawler.web.pool import ConnectionPool
from swarm.apps.crawler.web.response import WITHOUT_BODY, BodyStalled, Caps, ResponseReader
from swarm.apps.crawler.web.signature import HEADERS, RequestSigner
from swarm.apps.crawler.web.socks import connect_by
from swarm.content.capture import HostUnreachable, TaskFailed
from swarm.content.manifest import SECRET_HEADERS, ContentRef
from swarm.errors import MalformedInput
from swarm.model import Reason
from swarm.stored_text import PROXY_FAILURE
from swarm.system.net.certificates import speaks_plain_http
from swarm.system.net.proxy import Proxy
from swarm.system.net.urls import DEFAULT_PORTS, canonical, join_url, keep_spelling, origin_of

#: A server that overstates a body's length, or omits the last chunk, can only end its response by closing the
#: connection. After this much silence, the request is repeated without keep-alive.
STALL_TIMEOUT_S: Final = 10.0
#: Applies separately to the TCP connection and to the TLS handshake.
CONNECT_TIMEOUT_S: Final = 10.0
#: Standard reason phrases are shorter than 40 bytes.
MAX_PHRASE_BYTES: Final = 100
#: Enough of a body to recognise its format.
_SIGNATURE_BYTES: Final = 64
_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
_REQUEST_TIMEOUT: Final = 408
_PROXY_AUTHENTICATION_REQUIRED: Final = 407
_ANY_STATUS: Final = range(100, 1000)
_NON_ASCII: Final = re.compile(rb"[\x80-\xff]")
#: OpenSSL's X509_V_ERR codes for a self-signed certificate or a missing issuer.
_UNKNOWN_ISSUER: Final = frozenset({2, 18, 19, 20, 21})
_REQUEST_LINE: Final = re.compile(r"[A-Z]+ [!-~]+ HTTP/1\.1")
_HEADER_LINE: Final = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+: [\x01-\x09\x0e-\xff]*")


@attrs.frozen(kw_only=True)
class Hop:
    """One response in a redirect chain.

    Args:
        url: The canonical request URL.
        headers: The headers, with lowercase names. Repeated headers are joined by commas.
        location: The canonical redirect target, or None.
        body: The decompressed body. Empty for a redirect or if it was skipped.
        head: The status line and headers as received, without secret headers.
        full_head: The same with secret headers, for an exchange only.
        stored_body: The body, if it was streamed into storage. ``body`` is then only its start.
        location_spelling: The redirect target as it was written, if its escapes differ.
    """

    url: str
    status: int
    headers: Mapping[str, str]
    location: str | None
    body: bytes
    head: str = ""
    full_head: str = attrs.field(default="", repr=False)
    stored_body: ContentRef | None = None
    location_spelling: str | None = None


@attrs.frozen(kw_only=True)
class RequestParts:
    """The parts of a request that are added to the standard headers."""

    method: str = "GET"
    headers: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    cookies: tuple[str, ...] = attrs.field(default=(), repr=False)
    body: bytes = attrs.field(default=b"", repr=False)
    #: Treat a redirect like any other response, and keep the secret headers.
    is_exchange: bool = False
    #: The URL with the escapes to send, from ``keep_spelling``.
    spelling: str | None = None


def canonical_or_refused(url: str) -> str:
    """Canonicalize a URL before it is fetched.

    Raises:
        TaskFailed: With reason ``address_refused``, if the URL is invalid, is not HTTP or contains credentials.
    """
    try:
        return canonical(url)
    except MalformedInput as exc:
        raise TaskFailed(Reason.ADDRESS_REFUSED, f"{url[:200]!r}: {exc}") from exc


def host_and_port(url: str) -> tuple[str, int]:
    """Return the host and port of a canonical URL."""
    scheme, _, authority = url.split("/", 3)[:3]
    host, _, port = authority.rpartition(":")
    if host and port.isdigit():
        return host.strip("[]"), int(port)
    return authority.strip("[]"), DEFAULT_PORTS[scheme[:-1]]


async def resolve_route(guard: Guard, url: str, proxy: Proxy | None) -> tuple[Sequence[str], Proxy | None]:
    """Resolve and check the addresses of a URL's host and of the proxy.

    Args:
        guard: The address policy.
        url: A canonical URL.
        proxy: The job's proxy. If there is none, the environment's applies. The machine's owner chose that one, so it
            may have a private address.

    Returns:
        The host's addresses, and the proxy with its own. A name that does not resolve locally is left to the proxy,
        if the guard allows that.

    Raises:
        HostUnreachable: ``dns`` or ``address_refused``.
    """
    host, port = host_and_port(url)
    if proxy is not None:
        with _blame_proxy():
            proxy = attrs.evolve(proxy, addresses=await guard.vet(proxy.host, proxy.port))
        return await guard.vet_if_known(host, port) or (host,), proxy
    if guard.proxies is None or (proxy := guard.proxies(origin_of(url))) is None:
        return await guard.vet(host, port), None
    with _blame_proxy():
        proxy = attrs.evolve(proxy, addresses=await guard.look_up(proxy.host, proxy.port))
    return await guard.vet_proxied(host, port) or (host,), proxy


@contextlib.contextmanager
def _blame_proxy() -> Iterator[None]:
    try:
        yield
    except TaskFailed as exc:
        raise type(exc)(exc.reason, f"{PROXY_FAILURE}: {exc.detail}") from exc


def _proxy_error(status: int) -> HostUnreachable:
    hint = "; check the user and password in its URL" if status == _PROXY_AUTHENTICATION_REQUIRED else ""
    return HostUnreachable(Reason.CONNECT, f"the proxy returned HTTP {status}{hint}")


GET: Final = RequestParts()


async def get_once(
    url: str,
    addresses: Sequence[str],
    *,
    user_agent: str,
    tls: ssl.SSLContext,
    caps: Caps,
    body_of: Container[int] = _ANY_STATUS,
    cookies: Cookies | None = None,
    sent: RequestParts = GET,
    proxy: Proxy | None = None,
    signer: RequestSigner | None = None,
    skip_body: Callable[[str], bool] | None = None,
    pool: ConnectionPool | None = None,
    keep_body: Callable[[bytes], bool] | None = None,
) -> Hop:
    """Send one request, without following redirects.

    Args:
        url: A canonical URL.
        addresses: The host's addresses, checked by the guard.
        user_agent: The User-Agent header.
        tls: The TLS context.
        caps: The size limits, shared by all hops of a redirect chain.
        body_of: The statuses whose body is read. Other bodies are skipped, so they cannot cause errors.
        cookies: The jar to use and update, if any.
        sent: The method, extra headers, extra cookies and body.
        proxy: The proxy to use, if any.
        signer: Signs the request, replacing any signature headers in ``sent``.
        skip_body: Given the Content-Type of a 2xx response, returns whether to stop at the headers.
        pool: The keep-alive connections, all opened under the same guard and TLS context.
        keep_body: Given the start of a body that would be skipped, returns whether to read it after all.

    Raises:
        TaskFailed: With reason ``connect``, ``timeout``, ``tls``, ``too_large``, ``bad_encoding`` or ``bad_redirect``.
    """
    exchange = _Exchange(
        url, addresses, user_agent, tls, caps, body_of, cookies, sent, proxy, signer, skip_body, keep_body
    )
    try:
        return await exchange.run(pool if sent.method == "GET" else None)
    except (anyio.EndOfStream, OSError) as exc:
        cause = exc if isinstance(exc, OSError) else "the response is incomplete"
        raise TaskFailed(Reason.CONNECT, f"{host_and_port(url)[0]} closed the connection: {cause}") from exc
    except ProtocolError as exc:
        raise TaskFailed(Reason.CONNECT, f"{host_and_port(url)[0]} sent invalid HTTP: {exc}") from exc


class _StaleConnection(Exception):
    """A reused connection did not deliver a response to the request."""


@attrs.define(repr=False)
class _Exchange:
    """One request, described by the arguments of ``get_once``."""

    url: str
    addresses: Sequence[str]
    user_agent: str
    tls: ssl.SSLContext
    caps: Caps
    body_of: Container[int]
    cookies: Cookies | None
    sent: RequestParts
    proxy: Proxy | None
    signer: RequestSigner | None
    skip_body: Callable[[str], bool] | None
    keep_body: Callable[[bytes], bool] | None

    async def run(self, pool: ConnectionPool | None) -> Hop:
        """Send the request, falling back from an idle connection to a new one, and then to one without keep-alive."""
        key, read_bytes = self._build_pool_key(), self.caps.read_bytes
        if pool is not None and pool.is_enabled(key):
            try:
                if connection := pool.take(key):
                    with contextlib.suppress(_StaleConnection):
                        return await self._send(connection, pool, key, is_reused=True)
                    self.caps.read_bytes = read_bytes
                with pool.watch_first_request(key):
                    return await self._send(await self._connect(), pool, key)
            except BodyStalled:
                pool.disable(key)
                self.caps.read_bytes = read_bytes
        return await self._send(await self._connect(), None, key)

    def _build_pool_key(self) -> Hashable:
        # NTLM and Negotiate authenticate the connection instead of the request.
        credentials = [value for name, value in self.sent.headers.items() if name.lower() == "authorization"]
        return (origin_of(self.url), self.proxy and attrs.evolve(self.proxy, addresses=()), *credentials)

    @property
    def _forwarding_proxy(self) -> Proxy | None:
        """The proxy, if it handles the request itself instead of providing a tunnel."""
        return self.proxy if self.proxy and self.proxy.socks is None and self.url.startswith("http:") else None

    async def _connect(self) -> Connection:
        (host, port), proxy = host_and_port(self.url), self.proxy
        if proxy is None:
            connection = await dial(self.addresses, port, timeout_s=CONNECT_TIMEOUT_S)
        else:
            with _blame_proxy():
                connection = await dial(proxy.addresses, proxy.port, timeout_s=CONNECT_TIMEOUT_S)
        try:
            if proxy is not None and self._forwarding_proxy is None:
                await self._open_tunnel(connection, proxy, host, port)
            if self.url.startswith("https:"):
                await _handshake(connection, host, self.tls)
        except BaseException:
            connection.close()
            raise
        return connection

    async def _open_tunnel(self, connection: Connection, proxy: Proxy, host: str, port: int) -> None:
        with anyio.move_on_after(CONNECT_TIMEOUT_S):
            if proxy.socks is not None:
                address = min(self.addresses, key=lambda candidate: ":" in candidate)  # every proxy supports IPv4
                await connect_by(connection, address, port, user=proxy.socks[0], password=proxy.socks[1])
                return
            target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
            await connection.send(_encode_head("CONNECT", target, [("Host", target), *proxy.headers]))
            head = await ResponseReader(connection, self.caps).read_head()
            if head.status >= 300:
                raise _proxy_error(head.status)
            return
        raise TaskFailed(Reason.TIMEOUT, f"no response from the proxy within {CONNECT_TIMEOUT_S:.0f} s")

    async def _send(
        self, connection: Connection, pool: ConnectionPool | None, key: Hashable, *, is_reused: bool = False
    ) -> Hop:
        """Exchange the request for a response, then return the connection to the pool or close it."""
        reader, head = ResponseReader(connection, self.caps), None
        try:
            await anyio.lowlevel.checkpoint_if_cancelled()  # sending rarely blocks, so it would not notice
            await connection.send(self._encode_request(keep_alive=pool is not None))
            head = await reader.read_head()
            if is_reused and head.status == _REQUEST_TIMEOUT:
                raise _StaleConnection  # some servers announce their idle timeout this way
            return await self._read_response(reader, head, keep_alive=pool is not None and head.is_persistent)
        except (anyio.EndOfStream, OSError, ProtocolError) as exc:
            if not is_reused or head is not None:
                raise
            reader.is_misframed = isinstance(exc, ProtocolError)  # surplus bytes of the previous response
            raise _StaleConnection from exc
        finally:
            if pool is not None and reader.is_misframed:
                pool.disable(key)
            if pool is not None and head is not None and head.is_persistent and reader.ended_exactly:
                pool.put(key, connection)
            else:
                connection.close()

    def _encode_request(self, *, keep_alive: bool) -> bytes:
        sent, signer, proxy = self.sent, self.signer, self._forwarding_proxy
        url = sent.spelling or self.url
        _, _, authority, path = url.split("/", 3)
        cookies = (*(self.cookies.headers_for(self.url) if self.cookies else ()), *sent.cookies)
        fields = [
            ("Host", authority),
            ("User-Agent", self.user_agent),
            *([] if any(name.lower() == "accept" for name in sent.headers) else [("Accept", "*/*")]),
            ("Accept-Encoding", ACCEPT_ENCODING),
            *([] if keep_alive else [("Connection", "close")]),
            *([("Cookie", "; ".join(cookies))] if cookies else []),
            *((name, value) for name, value in sent.headers.items() if signer is None or name.lower() not in HEADERS),
            *([] if signer is None else signer.headers(authority)),
            *([("Content-Length", str(len(sent.body)))] if sent.body or sent.method != "GET" else []),
            *([] if proxy is None else proxy.headers),
        ]
        return _encode_head(sent.method, f"/{path}" if proxy is None else url, fields) + sent.body

    async def _read_response(self, reader: ResponseReader, head: Head, *, keep_alive: bool) -> Hop:
        if head.status == _PROXY_AUTHENTICATION_REQUIRED and self._forwarding_proxy is not None:
            raise _proxy_error(head.status)
        if self.cookies is not None:
            self.cookies.extract(self.url, head.get_all("set-cookie"))
        reference = None if self.sent.is_exchange else _read_location(self.url, head)
        location = None if reference is None else resolve_redirect(self.url, reference)
        body = b""
        if location is None and await self._needs_body(reader, head):
            body = await reader.read_body(head, stall_timeout_s=STALL_TIMEOUT_S if keep_alive else math.inf)
        else:
            reader.skip_body(head)
        return Hop(
            url=self.url,
            status=head.status,
            headers=head.headers,
            location=location,
            body=body,
            head=_format_head(head),
            full_head=_format_head(head, omit=()) if self.sent.is_exchange else "",
            stored_body=reader.stored_body,
            location_spelling=location and keep_spelling(location, join_url(self.url, reference or "")),
        )

    async def _needs_body(self, reader: ResponseReader, head: Head) -> bool:
        if head.status in WITHOUT_BODY or head.status not in self.body_of or self.sent.method == "HEAD":
            return False
        if self.skip_body is None or head.status >= 300 or not self.skip_body(head.headers.get("content-type", "")):
            return True
        if self.keep_body is None:
            return False
        return self.keep_body(await reader.peek(head, _SIGNATURE_BYTES, timeout_s=STALL_TIMEOUT_S))


def _encode_head(method: str, target: str, fields: Sequence[tuple[str, str]]) -> bytes:
    """Encode a request head, rejecting values that could inject another header or request."""
    first, lines = f"{method} {target} HTTP/1.1", [f"{name}: {value}" for name, value in fields]
    if not (_REQUEST_LINE.fullmatch(first) and all(map(_HEADER_LINE.fullmatch, lines))):
        raise TaskFailed("bad_request", "the URL or a request header contains invalid characters", retryable=False)
    return "\r\n".join([first, *lines, "", ""]).encode("latin-1")


async def _handshake(connection: Connection, host: str, tls: ssl.SSLContext) -> None:
    try:
        with anyio.fail_after(CONNECT_TIMEOUT_S):
            await connection.start_tls(host, tls)
    except TimeoutError as exc:
        raise TaskFailed(Reason.TIMEOUT, f"{host}: no TLS handshake within {CONNECT_TIMEOUT_S:.0f} s") from exc
    except (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError):
        raise  # the connection dropped, so a retry may succeed
    except (ssl.SSLError, ValueError) as exc:
        if "UNEXPECTED_EOF_WHILE_READING" in str(exc):  # older Python releases do not map this to SSLEOFError
            raise
        raise HostUnreachable(Reason.TLS, f"{host}: {_describe_tls_error(exc)}") from exc


def _describe_tls_error(exc: Exception) -> str:
    if isinstance(exc, ssl.SSLCertVerificationError):
        hint = "; to trust its CA, use --site-ca-file" if exc.verify_code in _UNKNOWN_ISSUER else ""
        return f"certificate verify failed: {exc.verify_message}{hint}"
    if speaks_plain_http(exc):
        return "the server uses plain HTTP on this port; try http://"
    reason = getattr(exc, "reason", None) or ""
    if reason.endswith(("HANDSHAKE_FAILURE", "PROTOCOL_VERSION", "UNSUPPORTED_PROTOCOL")):
        return f"the server requires an obsolete TLS version or cipher, or a client certificate ({reason})"
    return str(exc)


def _format_head(head: Head, omit: Container[str] = SECRET_HEADERS) -> str:
    """Format a response head, by default without secret headers."""
    lines = [f"{name}: {value}" for name, value in head.fields if name.lower() not in omit]
    return "\r\n".join([f"HTTP/{head.version} {head.status} {head.phrase[:MAX_PHRASE_BYTES]}", *lines])


def _read_location(url: str, head: Head) -> str | None:
    """Return the ``Location`` of a redirect, or None for any other response.

    Raises:
        TaskFailed: With reason ``bad_redirect``.
    """
    locations = {value.encode("latin-1") for value in head.get_all("location") if value}
    if head.status not in _REDIRECTS or not locations:
        return None
    if len(locations) > 1:
        raise TaskFailed(Reason.BAD_REDIRECT, f"{url[:200]} sent {len(locations)} different Location headers")
    return _decode_location(locations.pop())


def _decode_location(location: bytes) -> str:
    """Decode a ``Location`` header as UTF-8, which many sites send. Otherwise percent-encode its raw bytes."""
    try:
        return location.decode()
    except UnicodeDecodeError:
        return _NON_ASCII.sub(lambda byte: b"%%%02X" % byte[0][0], location).decode("ascii")


def resolve_redirect(url: str, reference: str) -> str:
    """Resolve a redirect from ``url`` to a canonical URL.

    Raises:
        TaskFailed: With reason ``bad_redirect``, if the target is not a valid HTTP URL.
    """
    try:
        return canonical(join_url(url, reference))
    except MalformedInput as exc:
        raise TaskFailed(Reason.BAD_REDIRECT, f"{url[:200]} redirects to {reference[:200]!r}: {exc}") from exc
