"""A synchronous HTTP client for the root's API, and the response parsing that all clients share.

Requests are repeated only to get past a proxy's size limit. Redirects are not followed, because an API key must reach
only its own root. On loopback, that root proves its identity on each new connection (see ``swarm.client.proof``).
"""

from __future__ import annotations

import contextlib
import re
import socket
import ssl
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from swarm.client.address import split_key_id
from swarm.client.parts import BodySplitter, RejectedByProxy, transfer_time_s
from swarm.errors import ApiError, ApiUnreachable, MalformedInput
from swarm.protocol.versions import API_AGENT
from swarm.system.net.certificates import (
    WrongSwarmKey,
    find_tls_error,
    plain_hint,
    speaks_plain_http,
    trust_certificates,
)
from swarm.system.net.error_text import is_untrusted, reason_of
from swarm.system.net.http_clients import HttpClients
from swarm.system.net.plain_http import is_plain_loopback, secure_url
from swarm.system.net.urls import is_this_machine
from swarm.system.platform.sockets import detect_lost_peer, limit_unsent_bytes
from swarm.system.process.lazy import import_httpx
from swarm.wire import MAX_POLL_BYTES, ErrorBody, Response, decode

if TYPE_CHECKING:  # httpx is slow to import, so a local crawl imports it while its root starts
    import httpx

#: The error code for an HTTP error that did not come from a root.
NOT_A_ROOT: Final = "not_a_door"

#: The system would otherwise accept megabytes at once, and a slow upload would look like a root that does not respond.
_MAX_UNSENT_BYTES: Final = 256 * 1024

_WRONG_KEY_HINT: Final = (
    "no secret was sent; another server or a proxy that inspects TLS may be at this address\n"
    "ask the operator for the current URL and key ID; if the root has a CA's certificate, omit #KEYID"
)
_MISSING_KEY_HINT: Final = (
    "no secret was sent; add the key ID, which ends every join link:\n"
    "swarm login '{url}#KEYID'\n"
    "if a private CA signed the certificate, set SSL_CERT_FILE instead"
)

T = TypeVar("T")


class _Data(Response, frozen=True):
    data: msgspec.Raw


class _Error(Response, frozen=True):
    error: ErrorBody


def decode_data(body: bytes, shape: type[T]) -> T:
    """Decode the ``data`` field of a successful response.

    Raises:
        MalformedInput: The response does not match the expected type.
    """
    try:
        data = bytes(decode(body, _Data).data)
    except MalformedInput as exc:
        raise MalformedInput(f"the response is not from a swarm root: {exc}") from exc
    return decode(data, shape)


def parse_error_response(status: int, body: bytes | None) -> ApiError | None:
    """Parse an error response. Return None if it is not in the root's error format."""
    try:
        error = decode(body or b"", _Error, max_bytes=MAX_POLL_BYTES).error
    except MalformedInput:
        return None
    return ApiError(error.code, error.message, status=status, retry_after_s=error.retry_after_s, details=error.details)


def parse_proxy_error(url: str, status: int) -> RejectedByProxy | ApiUnreachable | None:
    """Interpret an error status that did not come from a root. Return None unless it is typical of a reverse proxy."""
    if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
        return RejectedByProxy("a proxy in front of the root rejected the request as too large (HTTP 413)")
    if status in {HTTPStatus.BAD_GATEWAY, HTTPStatus.GATEWAY_TIMEOUT}:
        return ApiUnreachable(url, f"a proxy cannot reach the root (HTTP {status})")
    return None


def unreachable(url: str, error: BaseException, *, hint: str | None = None) -> ApiUnreachable:
    """Convert a network error to ``ApiUnreachable``, with a hint."""
    if speaks_plain_http(error):
        hint = plain_hint(url)
    elif isinstance(find_tls_error(error), WrongSwarmKey):
        hint = _WRONG_KEY_HINT
    return ApiUnreachable(url, reason_of(error), hint=hint)


def _create_tls_context(key_id: str | None, ca_file: Path | None) -> ssl.SSLContext:
    if key_id is None:
        return trust_certificates(ca_file)
    from swarm.protocol.root_certificate import trust_swarm_key  # slow to import

    return trust_swarm_key(key_id)


def _configure_socket(sock: socket.socket, *, is_local: bool, lost_after_s: int | None) -> None:
    if not is_local:
        limit_unsent_bytes(sock, _MAX_UNSENT_BYTES)
    if lost_after_s is not None:
        detect_lost_peer(sock, lost_after_s)


def _parse_failure(root_url: str, status: int, body: bytes) -> Exception | None:
    return parse_error_response(status, body) or parse_proxy_error(root_url, status)


def _connect_on_loopback(url: str, key: str | None, dial: Callable[[], socket.socket]) -> socket.socket:
    if key is None:
        return dial()
    from swarm.client.proof import ProofRefused, connect_to_root

    try:
        return connect_to_root(url, key, dial)
    except ProofRefused as exc:
        error = _parse_failure(url, exc.status, exc.body)
        if error is None or exc.status == HTTPStatus.NOT_FOUND:  # the root may return, as after any outage
            raise
        raise error from None


def _create_client(url: str, key: str | None, *, transport: httpx.BaseTransport | None, **options: Any) -> httpx.Client:
    import httpx

    from swarm.system.net.loopback import LoopbackTransport

    if transport is None and is_plain_loopback(url):
        transport = LoopbackTransport(partial(_connect_on_loopback, url, key))
    headers = {"User-Agent": API_AGENT} | ({} if key is None else {"Authorization": f"Bearer {key}"})
    return httpx.Client(transport=transport, headers=headers, **options)


class ApiHttp:
    """A thread-safe HTTP client for one root and one API key. Use it as a context manager, or call ``close``.

    Args:
        url: The root's URL. If it ends in ``#KEYID``, only a certificate signed by that key is accepted.
            Beyond loopback, ``http://`` is upgraded to HTTPS.
        key: The API key, or None for public endpoints.
        timeout_s: The time that a request may go without progress. One with a body also gets the time that a slow link
            needs for it, because a proxy or a tunnel can hide the progress.
        proxies: Use the environment's proxy settings. They never apply to loopback URLs.
        transport: A custom httpx transport, which must verify the server itself.
        hint: The hint to attach to connection errors.
        ca_file: Additional CA certificates to trust.
        on_headers: Called with the headers of each successful response.
        lost_after_s: Fail a request once the root's machine has accepted no data and answered no probe for this long.
        clients: A pool to share with other instances. Closing one of them closes all.

    Attributes:
        url: The root's URL, without a key ID.
        key_id: The swarm key that must have signed the root's certificate, if any.
    """

    def __init__(
        self,
        url: str,
        key: str | None,
        *,
        timeout_s: float = 30.0,
        proxies: bool = True,
        transport: httpx.BaseTransport | None = None,
        hint: str | None = "check the URL and that the root is running",
        ca_file: Path | None = None,
        on_headers: Callable[[Mapping[str, str]], None] = lambda _: None,
        lost_after_s: int | None = None,
        clients: HttpClients | None = None,
    ) -> None:
        import_httpx()
        import httpx

        self.url, self.key_id = split_key_id(secure_url(url))
        is_local = is_this_machine(httpx.URL(self.url).host)
        self._hint = hint
        self._on_headers = on_headers
        self._splitter = BodySplitter()
        self._timeout_s = timeout_s
        self._on_connect = partial(_configure_socket, is_local=is_local, lost_after_s=lost_after_s)
        self.clients: Final = clients or HttpClients()
        self._create_client = partial(
            _create_client,
            self.url,
            key,
            timeout=timeout_s if lost_after_s is None else httpx.Timeout(timeout_s, connect=lost_after_s),
            transport=transport,
            verify=_create_tls_context(self.key_id, ca_file),
            trust_env=proxies and not is_local,
        )

    def __enter__(self) -> ApiHttp:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections. Requests that other threads are sending raise ``ClosedError``."""
        self.clients.close()

    def send(self, method: str, path: str, *, body: bytes | None = None, **options: Any) -> bytes:
        """Send a request and return the body of a successful response.

        Args:
            method: The HTTP method.
            path: A path relative to the root's URL.
            body: A JSON request body.
            options: ``params`` and ``headers`` for httpx.

        Raises:
            ApiUnreachable: No response arrived.
            ApiError: The response is an error. Its code is ``NOT_A_ROOT`` if it did not come from a root.
            ClosedError: The client is closed.
        """
        with self.stream(method, path, body=body, **options) as response:
            return b"".join(response.iter_bytes())

    @contextlib.contextmanager
    def stream(self, method: str, path: str, *, body: bytes | None = None, **options: Any) -> Iterator[httpx.Response]:
        """Send a request like ``send``, and stream the response."""
        import httpx

        headers = options.pop("headers", None) or {}
        if body is not None:
            headers = {"Content-Type": "application/json", **headers}
        try:
            with (
                self.clients.borrow(self._create_client, on_connect=self._on_connect) as http,
                contextlib.closing(self._request(http, method, path, body, headers=headers, **options)) as response,
            ):
                self._on_headers(response.headers)
                yield response
            # A response and its stream form a cycle, which would keep the request's body until a garbage collection.
            response.stream = httpx.ByteStream(b"")
        except httpx.HTTPError as exc:
            hint = _MISSING_KEY_HINT.format(url=self.url) if is_untrusted(exc) else self._hint
            raise unreachable(self.url, exc, hint=hint) from exc

    def _request(
        self, http: httpx.Client, method: str, path: str, body: bytes | None, headers: Mapping[str, str], **options: Any
    ) -> httpx.Response:
        while True:
            transfer = self._splitter.split(body)
            try:
                for part_path, part in transfer.parts:
                    self._open(http, "PUT", part_path, content=part).read()
                all_headers = {**headers, **transfer.headers}
                return self._open(http, method, path, content=transfer.body, headers=all_headers, **options)
            except ApiError as exc:
                self._splitter.handle_error(self.url, transfer, exc)

    def _open(self, http: httpx.Client, method: str, path: str, **options: Any) -> httpx.Response:
        """Return a successful response, which the caller must read or close."""
        import httpx

        # httpx would parse the URL again to join it to the root's, and again to add the query.
        url = path if re.match("https?://", path) else f"{self.url.rstrip('/')}/{path.lstrip('/')}"
        if (params := options.pop("params", None)) is not None:
            url = f"{re.split('[?#]', url)[0]}?{httpx.QueryParams(params)}".removesuffix("?")
        request = http.build_request(method, url, **options)
        if request.content:
            timeout_s = self._timeout_s + transfer_time_s(len(request.content))
            request.extensions["timeout"] |= {"read": timeout_s, "write": timeout_s}
        response = http.send(request, stream=True)
        if response.is_success:
            return response
        status = response.status_code
        with contextlib.closing(response):
            error = _parse_failure(self.url, status, response.read())
        message = f"{response.url} returned HTTP {status} and is not a swarm root"
        raise error or ApiError(NOT_A_ROOT, message, status=status)
