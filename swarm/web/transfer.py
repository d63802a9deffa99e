"""A single HTTP/1.1 exchange with a checked address, within size limits.

h11 implements the protocol, and this module controls the connection. It uses only the caller's proxy and cookies,
ignores the environment and never reuses a connection, so no state leaks between tasks. Every error is raised as
``TaskFailed`` with a reason for the retry policy. The caller handles the overall timeout, redirects and robots.txt. The
code runs on both trio and asyncio.
"""

from __future__ import annotations

import contextlib
import re
import ssl
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Final
from urllib.parse import urlsplit

import anyio
import attrs
import h11
from anyio.abc import ByteStream
from anyio.streams.tls import TLSStream

from swarm.content.manifest import SECRET_HEADERS
from swarm.errors import MalformedInput
from swarm.model import Reason
from swarm.net.certificates import speaks_plain_http
from swarm.urls.canonical import canonical, join_url
from swarm.web.capture import HostUnreachable, TaskFailed
from swarm.web.chunked import HEADERS_TOO_LARGE, ChunkedDecoder
from swarm.web.cookies import Cookies
from swarm.web.guard import Guard, dial
from swarm.web.head import END_OF_HEAD, repair_head
from swarm.web.inflate import ACCEPT_ENCODING, Inflater
from swarm.web.signature import HEADERS, RequestSigner
from swarm.web.socks import connect_by

#: The size limit for a response head. nginx and Apache send at most 8 KiB, and Node.js 16 KiB.
MAX_HEADER_BYTES: Final = 64 * 1024
#: Applies separately to the TCP connection and to the TLS handshake.
CONNECT_TIMEOUT_S: Final = 10.0
#: Time limit for the local DNS lookup of a proxied host. Networks that require a proxy often drop DNS queries.
_PROXIED_LOOKUP_S: Final = 2.0
#: Standard reason phrases are shorter than 40 bytes.
MAX_PHRASE_BYTES: Final = 100
_READ_BYTES: Final = 64 * 1024
_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_SWITCHING_PROTOCOLS: Final = 101
_PROXY_AUTHENTICATION_REQUIRED: Final = 407
_ANY_STATUS: Final = range(100, 1000)
_NON_ASCII: Final = re.compile(rb"[\x80-\xff]")
#: OpenSSL's X509_V_ERR codes for a self-signed certificate or a missing issuer.
_UNKNOWN_ISSUER: Final = frozenset({2, 18, 19, 20, 21})
_WITHOUT_BODY: Final = frozenset({204, 304})


@attrs.frozen(kw_only=True)
class Hop:
    """One response in a redirect chain.

    Args:
        url: The canonical request URL.
        headers: The headers, with lowercase names. Repeated headers are joined by commas.
        location: The canonical redirect target, or None.
        body: The decompressed body. Empty for a redirect or if it was skipped.
        head: The status line and headers as received, without secret headers.
    """

    url: str
    status: int
    headers: Mapping[str, str]
    location: str | None
    body: bytes
    head: str = ""


@attrs.frozen(kw_only=True)
class RequestParts:
    """The parts of a request that are added to the standard headers."""

    method: str = "GET"
    headers: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    cookies: tuple[str, ...] = attrs.field(default=(), repr=False)
    body: bytes = attrs.field(default=b"", repr=False)


@attrs.frozen(kw_only=True)
class Proxy:
    """An HTTP or SOCKS5 proxy.

    Args:
        host: The proxy's host.
        port: The proxy's port.
        addresses: Its addresses, once checked by the guard.
        authorization: The ``Proxy-Authorization`` value for an HTTP proxy.
        socks: The user name and password for a SOCKS5 proxy. Both may be empty.
    """

    host: str
    port: int
    addresses: Sequence[str] = ()
    authorization: str | None = attrs.field(default=None, repr=False)
    socks: tuple[str, str] | None = attrs.field(default=None, repr=False)

    @property
    def headers(self) -> list[tuple[str, str]]:
        """The headers that are sent only to the proxy."""
        return [("Proxy-Authorization", self.authorization)] if self.authorization else []


@attrs.define(kw_only=True)
class Caps:
    """The size limits and byte count for one redirect chain.

    Args:
        max_bytes: The limit on bytes received, including headers and framing.
        max_decompressed_bytes: The limit on the decompressed body.
        truncate: Truncate an oversized body instead of failing.
    """

    max_bytes: int
    max_decompressed_bytes: int
    truncate: bool = False
    read_bytes: int = attrs.field(init=False, default=0)

    def count(self, size_bytes: int) -> None:
        """Count received bytes.

        Raises:
            TaskFailed: With reason ``too_large``.
        """
        self.read_bytes += size_bytes
        if self.read_bytes > self.max_bytes:
            raise TaskFailed(Reason.TOO_LARGE, f"the download exceeds {self.max_bytes} bytes")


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
    parts = urlsplit(url)
    return parts.hostname or "", parts.port or _DEFAULT_PORTS[parts.scheme]


def origin_of(url: str) -> str:
    """Return the ``scheme://host[:port]`` of a canonical URL, which is the scope of a robots.txt."""
    return url[: url.index("/", len("https://"))]


async def resolve_route(guard: Guard, url: str, proxy: Proxy | None) -> tuple[Sequence[str], Proxy | None]:
    """Resolve and check the addresses of a URL's host and of the proxy.

    Returns:
        The host's addresses, and the proxy with its own. A name that does not resolve locally is left to the proxy.

    Raises:
        HostUnreachable: ``dns`` or ``address_refused``.
    """
    host, port = host_and_port(url)
    if proxy is None:
        return await guard.vet(host, port), None
    with _blame_proxy():
        proxy = attrs.evolve(proxy, addresses=await guard.vet(proxy.host, proxy.port))
    try:
        with anyio.move_on_after(_PROXIED_LOOKUP_S):
            return await guard.vet(host, port), proxy
    except HostUnreachable as exc:
        if exc.reason != Reason.DNS:
            raise
    return (host,), proxy


@contextlib.contextmanager
def _blame_proxy() -> Iterator[None]:
    try:
        yield
    except TaskFailed as exc:
        raise type(exc)(exc.reason, f"cannot reach the proxy: {exc.detail}") from exc


def _proxy_error(status: int) -> HostUnreachable:
    hint = "; check the user and password in --proxy" if status == _PROXY_AUTHENTICATION_REQUIRED else ""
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

    Raises:
        TaskFailed: With reason ``connect``, ``timeout``, ``tls``, ``too_large``, ``bad_encoding`` or ``bad_redirect``.
    """
    host, port = host_and_port(url)
    endpoint = (addresses, port) if proxy is None else (proxy.addresses, proxy.port)
    with contextlib.nullcontext() if proxy is None else _blame_proxy():
        stream: ByteStream = await dial(*endpoint, timeout_s=CONNECT_TIMEOUT_S)
    try:
        if proxy is not None and proxy.socks is not None:
            await _open_socks_tunnel(stream, addresses, port, *proxy.socks)
            proxy = None
        if url.startswith("https:"):
            if proxy is not None:
                target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
                await _open_connect_tunnel(stream, target, proxy, caps)
                proxy = None
            stream = await _handshake(stream, host, tls)
        return await _exchange(
            stream,
            url,
            user_agent,
            caps,
            body_of=body_of,
            cookies=cookies or Cookies(),
            sent=sent,
            proxy=proxy,
            signer=signer,
            skip_body=skip_body,
        )
    except (anyio.BrokenResourceError, anyio.EndOfStream, OSError) as exc:
        raise TaskFailed(Reason.CONNECT, f"{host} closed the connection: {_root_cause(exc)}") from exc
    except h11.RemoteProtocolError as exc:
        too_large = exc.error_status_hint == HEADERS_TOO_LARGE
        raise TaskFailed(Reason.TOO_LARGE if too_large else Reason.CONNECT, f"{host} sent invalid HTTP: {exc}") from exc
    finally:
        await anyio.aclose_forcefully(stream)


async def _handshake(stream: ByteStream, host: str, tls: ssl.SSLContext) -> ByteStream:
    try:
        with anyio.fail_after(CONNECT_TIMEOUT_S):
            return await TLSStream.wrap(stream, hostname=host, ssl_context=tls, standard_compatible=False)
    except TimeoutError as exc:
        raise TaskFailed(Reason.TIMEOUT, f"{host}: no TLS handshake within {CONNECT_TIMEOUT_S:.0f} s") from exc
    except (ssl.SSLEOFError, ssl.SSLZeroReturnError):
        raise  # the connection dropped, so a retry may succeed
    except (ssl.SSLError, ValueError) as exc:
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


async def _open_socks_tunnel(stream: ByteStream, addresses: Sequence[str], port: int, user: str, password: str) -> None:
    """Open a SOCKS5 tunnel to a site, preferring IPv4 because every proxy supports it."""
    address = min(addresses, key=lambda candidate: ":" in candidate)
    try:
        with anyio.fail_after(CONNECT_TIMEOUT_S):
            await connect_by(stream, address, port, user=user, password=password)
    except TimeoutError as exc:
        raise TaskFailed(Reason.TIMEOUT, f"no response from the proxy within {CONNECT_TIMEOUT_S:.0f} s") from exc


async def _open_connect_tunnel(stream: ByteStream, target: str, proxy: Proxy, caps: Caps) -> None:
    """Open a tunnel with HTTP CONNECT.

    Raises:
        TaskFailed: With reason ``connect`` or ``timeout``.
    """
    http = h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_HEADER_BYTES)
    request = h11.Request(method="CONNECT", target=target, headers=[("Host", target), *proxy.headers])
    await stream.send(http.send(request) + http.send(h11.EndOfMessage()))
    with anyio.move_on_after(CONNECT_TIMEOUT_S):
        response = await _read_head(stream, http, caps)
        if not 200 <= response.status_code < 300:
            raise _proxy_error(response.status_code)
        return
    raise TaskFailed(Reason.TIMEOUT, f"no response from the proxy within {CONNECT_TIMEOUT_S:.0f} s")


async def _exchange(
    stream: ByteStream,
    url: str,
    user_agent: str,
    caps: Caps,
    *,
    body_of: Container[int],
    cookies: Cookies,
    sent: RequestParts,
    proxy: Proxy | None,
    signer: RequestSigner | None,
    skip_body: Callable[[str], bool] | None,
) -> Hop:
    parts = urlsplit(url)
    http = h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_HEADER_BYTES)
    path = (parts.path or "/") + (f"?{parts.query}" if "?" in url else "")
    all_cookies = (*cookies.headers_for(url), *sent.cookies)
    fields = [
        ("Host", parts.netloc),
        ("User-Agent", user_agent),
        *([] if any(name.lower() == "accept" for name in sent.headers) else [("Accept", "*/*")]),
        ("Accept-Encoding", ACCEPT_ENCODING),
        ("Connection", "close"),
        *([("Cookie", "; ".join(all_cookies))] if all_cookies else []),
        *((name, value) for name, value in sent.headers.items() if signer is None or name.lower() not in HEADERS),
        *([] if signer is None else signer.headers(parts.netloc)),
        *([] if sent.method == "GET" else [("Content-Length", str(len(sent.body)))]),
        *([] if proxy is None else proxy.headers),
    ]
    request = h11.Request(
        method=sent.method,
        target=path if proxy is None else f"{parts.scheme}://{parts.netloc}{path}",
        headers=[(name.encode(), value.encode("latin-1")) for name, value in fields],
    )
    await stream.send(http.send(request) + (http.send(h11.Data(data=sent.body)) or b"") + http.send(h11.EndOfMessage()))
    response = await _read_head(stream, http, caps)
    if proxy is not None and response.status_code == _PROXY_AUTHENTICATION_REQUIRED:
        raise _proxy_error(response.status_code)
    headers = _decode_headers(response)
    cookies.extract(url, [value.decode("latin-1") for name, value in response.headers if name == b"set-cookie"])
    location = _redirect_target(url, response)
    has_body = location is None and response.status_code in body_of and response.status_code not in _WITHOUT_BODY
    if has_body and skip_body is not None and response.status_code < 300:
        has_body = not skip_body(headers.get("content-type", ""))
    body = await _read_body(stream, http, headers, caps) if has_body else b""
    return Hop(
        url=url, status=response.status_code, headers=headers, location=location, body=body, head=_format_head(response)
    )


async def _read_head(stream: ByteStream, http: h11.Connection, caps: Caps) -> h11.Response:
    buffer = b""
    while True:
        buffer = buffer.lstrip(b"\r\n")
        end = END_OF_HEAD.search(buffer)
        if end is None:
            if len(buffer) > MAX_HEADER_BYTES:
                raise TaskFailed(Reason.TOO_LARGE, f"the response headers exceed {MAX_HEADER_BYTES} bytes")
            try:
                buffer += await _read_more(stream, caps)
            except anyio.EndOfStream as exc:
                raise h11.RemoteProtocolError("the connection closed before the end of the headers") from exc
            continue
        http.receive_data(repair_head(buffer[: end.end()]))
        buffer = buffer[end.end() :]
        event = http.next_event()
        if isinstance(event, h11.Response):
            if buffer:
                http.receive_data(buffer)
            return event
        if not isinstance(event, h11.InformationalResponse) or event.status_code == _SWITCHING_PROTOCOLS:
            raise h11.RemoteProtocolError("no HTTP response was received")


async def _read_more(stream: ByteStream, caps: Caps) -> bytes:
    data = await stream.receive(_READ_BYTES)
    caps.count(len(data))
    return data


async def _read_body(stream: ByteStream, http: h11.Connection, headers: Mapping[str, str], caps: Caps) -> bytes:
    inflater = Inflater(headers.get("content-encoding", ""), max_bytes=caps.max_decompressed_bytes)
    try:
        # h11 has validated the number. Checking it first avoids downloading a body that would be discarded.
        if not caps.truncate and int(headers.get("content-length", "0")) > caps.max_bytes:
            raise TaskFailed(Reason.TOO_LARGE, f"Content-Length is over {caps.max_bytes} bytes")
        if "transfer-encoding" in headers:  # h11 has rejected every coding but "chunked"
            await _read_chunks(stream, http.trailing_data[0], ChunkedDecoder(inflater.feed), caps)
            return inflater.finish()
        while True:
            event = http.next_event()
            if event is h11.NEED_DATA:
                await _receive(stream, http, caps)
            elif isinstance(event, h11.Data):
                inflater.feed(bytes(event.data))
            else:
                return inflater.finish()
    except (h11.RemoteProtocolError, anyio.BrokenResourceError):
        if not inflater.is_whole():
            raise
        return inflater.so_far()
    except TaskFailed as exc:
        if caps.truncate and exc.reason == Reason.TOO_LARGE:
            return inflater.so_far()
        raise


async def _read_chunks(stream: ByteStream, data: bytes, decoder: ChunkedDecoder, caps: Caps) -> None:
    try:
        while not decoder.feed(data):
            data = await _read_more(stream, caps)
    except anyio.EndOfStream as exc:
        raise h11.RemoteProtocolError("the connection closed before the last chunk") from exc


async def _receive(stream: ByteStream, http: h11.Connection, caps: Caps) -> None:
    try:
        data = await _read_more(stream, caps)
    except anyio.EndOfStream:
        data = b""  # h11 decides whether the response is complete
    http.receive_data(data)


def _decode_headers(response: h11.Response) -> dict[str, str]:
    headers: dict[str, str] = {}
    for raw_name, raw_value in response.headers:
        name, value = raw_name.decode("ascii"), raw_value.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return headers


def _format_head(response: h11.Response) -> str:
    """Format a response head for the manifest, without secret headers."""
    lines = [b"HTTP/%s %d %s" % (response.http_version, response.status_code, response.reason[:MAX_PHRASE_BYTES])]
    fields = zip(response.headers, response.headers.raw_items(), strict=True)
    lines += [b"%s: %s" % raw_field for (name, _), raw_field in fields if name.decode("ascii") not in SECRET_HEADERS]
    return b"\r\n".join(lines).decode("latin-1")


def _redirect_target(url: str, response: h11.Response) -> str | None:
    """Return the canonical redirect target of a response, or None.

    Raises:
        TaskFailed: With reason ``bad_redirect``.
    """
    locations = {value for name, value in response.headers if name == b"location" and value}
    if response.status_code not in _REDIRECTS or not locations:
        return None
    if len(locations) > 1:
        raise TaskFailed(Reason.BAD_REDIRECT, f"{url[:200]} sent {len(locations)} different Location headers")
    return resolve_redirect(url, _decode_location(locations.pop()))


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


def _root_cause(exc: BaseException) -> str:
    while exc.__cause__ is not None:
        exc = exc.__cause__
    return str(exc) or type(exc).__name__
