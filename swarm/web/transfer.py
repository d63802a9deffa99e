"""One hop: ask for a URL at addresses that were vetted, and read the answer within its caps.

h11 speaks HTTP/1.1; what is ours is where the connection goes and when it stops. No proxy and no cookies but the
caller's, no environment, no connection kept: what one task leaves behind on the way reaches no other. Whatever goes
wrong leaves as ``TaskFailed`` with the reason that the retry policy needs; the time limit is the caller's. It runs
below trio and asyncio alike, and knows nothing of redirects being followed or of robots.txt.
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
from swarm.urls.canonical import canonical, joined
from swarm.web.capture import OutOfReach, TaskFailed
from swarm.web.chunked import HEADERS_TOO_LARGE, ChunkedDecoder
from swarm.web.cookies import Cookies
from swarm.web.guard import Guard, dial
from swarm.web.head import END_OF_HEAD, mended
from swarm.web.inflate import ACCEPT_ENCODING, Inflater
from swarm.web.signature import HEADERS, RequestSigner
from swarm.web.socks import connect_by

#: What the head of an answer may weigh, bytes; nginx and Apache send at most 8 KiB, Node.js 16 KiB.
MAX_HEADER_BYTES: Final = 64 * 1024
#: How long connecting may take, and the TLS handshake again, seconds.
CONNECT_TIMEOUT_S: Final = 10.0
#: Time limit for the local DNS lookup of a proxied host. Networks that require a proxy often drop DNS queries.
_PROXIED_LOOKUP_S: Final = 2.0
#: HTTP's own are below 40.
MAX_PHRASE_BYTES: Final = 100
_READ_BYTES: Final = 64 * 1024
_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_SWITCHING_PROTOCOLS: Final = 101
_PROXY_AUTHENTICATION_REQUIRED: Final = 407
#: Any status that HTTP has.
_ANY_STATUS: Final = range(100, 1000)
_BEYOND_ASCII: Final = re.compile(rb"[\x80-\xff]")
#: OpenSSL's X509_V_ERR codes for a self-signed certificate or a missing issuer.
_UNKNOWN_ISSUER: Final = frozenset({2, 18, 19, 20, 21})
_WITHOUT_BODY: Final = frozenset({204, 304})


@attrs.frozen(kw_only=True)
class Hop:
    """One answer, before any redirect is followed.

    Args:
        url: the canonical URL that was asked.
        headers: lower-case names; repeated ones joined by a comma.
        location: where it redirects to, canonical; None where it doesn't.
        body: decoded from its content encoding; empty for a redirect, or where nobody wanted it.
        head: status line and headers as they were sent, less those that are secret.
    """

    url: str
    status: int
    headers: Mapping[str, str]
    location: str | None
    body: bytes
    head: str = ""


@attrs.frozen(kw_only=True)
class Sent:
    """What a request is, beside what every one of ours has."""

    method: str = "GET"
    headers: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    cookies: tuple[str, ...] = attrs.field(default=(), repr=False)
    body: bytes = attrs.field(default=b"", repr=False)


@attrs.frozen(kw_only=True)
class Proxy:
    """What is dialled instead of the site.

    Args:
        host: its name.
        port: of it.
        addresses: where it is, vetted.
        authorization: what it wants to hear, where it speaks HTTP.
        socks: the user and password, both may be empty, where it speaks SOCKS5.
    """

    host: str
    port: int
    addresses: Sequence[str] = ()
    authorization: str | None = attrs.field(default=None, repr=False)
    socks: tuple[str, str] | None = attrs.field(default=None, repr=False)

    @property
    def headers(self) -> list[tuple[str, str]]:
        """What is for the proxy alone."""
        return [("Proxy-Authorization", self.authorization)] if self.authorization else []


@attrs.define(kw_only=True)
class Caps:
    """What one answer may weigh, all its hops together; it counts as the bytes come.

    Args:
        max_bytes: on the wire, heads and framing included.
        max_decompressed_bytes: of the decoded body.
        truncate: keep what fits of a longer body, instead of refusing it.
    """

    max_bytes: int
    max_decompressed_bytes: int
    truncate: bool = False
    read_bytes: int = attrs.field(init=False, default=0)

    def count(self, size_bytes: int) -> None:
        """Add what came over the wire.

        Raises:
            TaskFailed: ``too_large``.
        """
        self.read_bytes += size_bytes
        if self.read_bytes > self.max_bytes:
            raise TaskFailed(Reason.TOO_LARGE, f"more than {self.max_bytes} bytes came over the wire")


def canonical_or_refused(url: str) -> str:
    """The canonical form of a URL that is about to be asked.

    Raises:
        TaskFailed: ``address_refused``: another scheme, a user name in it, or no URL at all.
    """
    try:
        return canonical(url)
    except MalformedInput as fault:
        raise TaskFailed(Reason.ADDRESS_REFUSED, f"{url[:200]!r}: {fault}") from fault


def host_and_port(url: str) -> tuple[str, int]:
    """Where a canonical URL is to be dialled."""
    parts = urlsplit(url)
    return parts.hostname or "", parts.port or _DEFAULT_PORTS[parts.scheme]


def origin_of(url: str) -> str:
    """``scheme://host[:port]`` of a canonical URL: what one robots.txt speaks for."""
    return url[: url.index("/", len("https://"))]


async def resolve_route(guard: Guard, url: str, proxy: Proxy | None) -> tuple[Sequence[str], Proxy | None]:
    """Resolve and check the addresses of a URL's host and of the proxy.

    Returns:
        The host's addresses, and the proxy with its own. A name that does not resolve locally is left to the proxy.

    Raises:
        OutOfReach: ``dns`` or ``address_refused``.
    """
    host, port = host_and_port(url)
    if proxy is None:
        return await guard.vet(host, port), None
    with _blame_proxy():
        proxy = attrs.evolve(proxy, addresses=await guard.vet(proxy.host, proxy.port))
    try:
        with anyio.move_on_after(_PROXIED_LOOKUP_S):
            return await guard.vet(host, port), proxy
    except OutOfReach as exc:
        if exc.reason != Reason.DNS:
            raise
    return (host,), proxy


@contextlib.contextmanager
def _blame_proxy() -> Iterator[None]:
    try:
        yield
    except TaskFailed as exc:
        raise type(exc)(exc.reason, f"cannot reach the proxy: {exc.detail}") from exc


def _proxy_error(status: int) -> OutOfReach:
    hint = "; check the user and password in --proxy" if status == _PROXY_AUTHENTICATION_REQUIRED else ""
    return OutOfReach(Reason.CONNECT, f"the proxy answered {status}{hint}")


GET: Final = Sent()


async def get_once(
    url: str,
    addresses: Sequence[str],
    *,
    user_agent: str,
    tls: ssl.SSLContext,
    caps: Caps,
    body_of: Container[int] = _ANY_STATUS,
    cookies: Cookies | None = None,
    sent: Sent = GET,
    proxy: Proxy | None = None,
    signer: RequestSigner | None = None,
    skip_body: Callable[[str], bool] | None = None,
) -> Hop:
    """Ask for a canonical URL.

    Args:
        url: canonical.
        addresses: where its host is, vetted.
        user_agent: who we say we are.
        tls: checks certificates.
        caps: counts on; a chain of redirects shares them.
        body_of: the statuses whose body is read; of any other the status says it all, and its body can't be broken.
        cookies: those of this URL are sent, and what the answer sets is kept; without it there are none.
        sent: what else the request is.
        proxy: goes there for us.
        signer: proves who we are; what the request has of its own says no other.
        skip_body: given the Content-Type of a 2xx response, returns whether to stop at the headers.

    Raises:
        TaskFailed: ``connect timeout tls too_large bad_encoding`` or ``bad_redirect``.
    """
    host, port = host_and_port(url)
    where = (addresses, port) if proxy is None else (proxy.addresses, proxy.port)
    with contextlib.nullcontext() if proxy is None else _blame_proxy():
        stream: ByteStream = await dial(*where, timeout_s=CONNECT_TIMEOUT_S)
    try:
        if proxy is not None and proxy.socks is not None:
            await _through_socks(stream, addresses, port, *proxy.socks)
            proxy = None
        if url.startswith("https:"):
            if proxy is not None:
                target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
                await _pass_through(stream, target, proxy, caps)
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
    except (anyio.BrokenResourceError, anyio.EndOfStream, OSError) as fault:
        raise TaskFailed(Reason.CONNECT, f"{host} cut the connection: {_root_cause(fault)}") from fault
    except h11.RemoteProtocolError as fault:
        too_large = fault.error_status_hint == HEADERS_TOO_LARGE
        raise TaskFailed(Reason.TOO_LARGE if too_large else Reason.CONNECT, f"{host} broke HTTP: {fault}") from fault
    finally:
        await anyio.aclose_forcefully(stream)


async def _handshake(stream: ByteStream, host: str, tls: ssl.SSLContext) -> ByteStream:
    try:
        with anyio.fail_after(CONNECT_TIMEOUT_S):
            return await TLSStream.wrap(stream, hostname=host, ssl_context=tls, standard_compatible=False)
    except TimeoutError as fault:
        raise TaskFailed(Reason.TIMEOUT, f"{host}: no TLS handshake within {CONNECT_TIMEOUT_S:.0f} s") from fault
    except (ssl.SSLEOFError, ssl.SSLZeroReturnError):
        raise  # cut, rather than refused: worth another try
    except (ssl.SSLError, ValueError) as fault:
        raise OutOfReach(Reason.TLS, f"{host}: {_describe_tls_error(fault)}") from fault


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


async def _through_socks(stream: ByteStream, addresses: Sequence[str], port: int, user: str, password: str) -> None:
    """Have a proxy connect to one of a site's addresses: of IPv4, which all of them know, where it has one."""
    address = min(addresses, key=lambda each: ":" in each)
    try:
        with anyio.fail_after(CONNECT_TIMEOUT_S):
            await connect_by(stream, address, port, user=user, password=password)
    except TimeoutError as fault:
        raise TaskFailed(Reason.TIMEOUT, f"no answer of the proxy within {CONNECT_TIMEOUT_S:.0f} s") from fault


async def _pass_through(stream: ByteStream, target: str, proxy: Proxy, caps: Caps) -> None:
    """Have a proxy pass on what follows.

    Raises:
        TaskFailed: ``connect``: it doesn't.
    """
    http = h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_HEADER_BYTES)
    request = h11.Request(method="CONNECT", target=target, headers=[("Host", target), *proxy.headers])
    await stream.send(http.send(request) + http.send(h11.EndOfMessage()))
    with anyio.move_on_after(CONNECT_TIMEOUT_S):
        answer = await _head(stream, http, caps)
        if not 200 <= answer.status_code < 300:
            raise _proxy_error(answer.status_code)
        return
    raise TaskFailed(Reason.TIMEOUT, f"no answer of the proxy within {CONNECT_TIMEOUT_S:.0f} s")


async def _exchange(
    stream: ByteStream,
    url: str,
    user_agent: str,
    caps: Caps,
    *,
    body_of: Container[int],
    cookies: Cookies,
    sent: Sent,
    proxy: Proxy | None,
    signer: RequestSigner | None,
    skip_body: Callable[[str], bool] | None,
) -> Hop:
    parts = urlsplit(url)
    http = h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_HEADER_BYTES)
    path = (parts.path or "/") + (f"?{parts.query}" if "?" in url else "")
    all_cookies = (*cookies.of(url), *sent.cookies)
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
    answer = await _head(stream, http, caps)
    if proxy is not None and answer.status_code == _PROXY_AUTHENTICATION_REQUIRED:
        raise _proxy_error(answer.status_code)
    headers = _headers(answer)
    cookies.learn(url, [value.decode("latin-1") for name, value in answer.headers if name == b"set-cookie"])
    location = _location(url, answer)
    has_body = location is None and answer.status_code in body_of and answer.status_code not in _WITHOUT_BODY
    if has_body and skip_body is not None and answer.status_code < 300:
        has_body = not skip_body(headers.get("content-type", ""))
    body = await _body(stream, http, headers, caps) if has_body else b""
    return Hop(
        url=url, status=answer.status_code, headers=headers, location=location, body=body, head=_kept_head(answer)
    )


async def _head(stream: ByteStream, http: h11.Connection, caps: Caps) -> h11.Response:
    came = b""
    while True:
        came = came.lstrip(b"\r\n")
        end = END_OF_HEAD.search(came)
        if end is None:
            if len(came) > MAX_HEADER_BYTES:
                raise TaskFailed(Reason.TOO_LARGE, f"the head of the answer is over {MAX_HEADER_BYTES} bytes")
            try:
                came += await _more(stream, caps)
            except anyio.EndOfStream as fault:
                raise h11.RemoteProtocolError("the connection ended before the head of the answer did") from fault
            continue
        http.receive_data(mended(came[: end.end()]))
        came = came[end.end() :]
        event = http.next_event()
        if isinstance(event, h11.Response):
            if came:
                http.receive_data(came)
            return event
        if not isinstance(event, h11.InformationalResponse) or event.status_code == _SWITCHING_PROTOCOLS:
            raise h11.RemoteProtocolError("no HTTP answer came")


async def _more(stream: ByteStream, caps: Caps) -> bytes:
    data = await stream.receive(_READ_BYTES)
    caps.count(len(data))
    return data


async def _body(stream: ByteStream, http: h11.Connection, headers: Mapping[str, str], caps: Caps) -> bytes:
    inflater = Inflater(headers.get("content-encoding", ""), max_bytes=caps.max_decompressed_bytes)
    try:
        # h11 has checked that it is a number; asking it first spares the site sending what we would drop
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
    except TaskFailed as failure:
        if caps.truncate and failure.reason == Reason.TOO_LARGE:
            return inflater.so_far()
        raise


async def _read_chunks(stream: ByteStream, data: bytes, decoder: ChunkedDecoder, caps: Caps) -> None:
    try:
        while not decoder.feed(data):
            data = await _more(stream, caps)
    except anyio.EndOfStream as exc:
        raise h11.RemoteProtocolError("the connection closed before the last chunk") from exc


async def _receive(stream: ByteStream, http: h11.Connection, caps: Caps) -> None:
    try:
        data = await _more(stream, caps)
    except anyio.EndOfStream:
        data = b""  # h11 knows whether that was the right moment
    http.receive_data(data)


def _headers(answer: h11.Response) -> dict[str, str]:
    headers: dict[str, str] = {}
    for raw_name, raw_value in answer.headers:
        name, value = raw_name.decode("ascii"), raw_value.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return headers


def _kept_head(answer: h11.Response) -> str:
    """What a result has of the head of an answer."""
    lines = [b"HTTP/%s %d %s" % (answer.http_version, answer.status_code, answer.reason[:MAX_PHRASE_BYTES])]
    fields = zip(answer.headers, answer.headers.raw_items(), strict=True)
    lines += [b"%s: %s" % sent for (name, _), sent in fields if name.decode("ascii") not in SECRET_HEADERS]
    return b"\r\n".join(lines).decode("latin-1")


def _location(url: str, answer: h11.Response) -> str | None:
    """Where an answer redirects to.

    Raises:
        TaskFailed: ``bad_redirect``.
    """
    said = {value for name, value in answer.headers if name == b"location" and value}
    if answer.status_code not in _REDIRECTS or not said:
        return None
    if len(said) > 1:
        raise TaskFailed(Reason.BAD_REDIRECT, f"{url[:200]} redirects to {len(said)} places at once")
    return redirected(url, _text(said.pop()))


def _text(location: bytes) -> str:
    """Sites send UTF-8 in ``Location`` as often as what the standard wants; other bytes go back as they came."""
    try:
        return location.decode()
    except UnicodeDecodeError:
        return _BEYOND_ASCII.sub(lambda byte: b"%%%02X" % byte[0][0], location).decode("ascii")


def redirected(url: str, reference: str) -> str:
    """Where a page sends us that was had from ``url``, canonical.

    Raises:
        TaskFailed: ``bad_redirect``: that is no web page.
    """
    try:
        return canonical(joined(url, reference))
    except MalformedInput as fault:
        raise TaskFailed(Reason.BAD_REDIRECT, f"{url[:200]} redirects to {reference[:200]!r}: {fault}") from fault


def _root_cause(fault: BaseException) -> str:
    while fault.__cause__ is not None:
        fault = fault.__cause__
    return str(fault) or type(fault).__name__
