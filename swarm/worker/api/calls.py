"""Single asynchronous API requests, with a timeout and a response size limit.

Choosing a root and retrying are left to ``swarm.worker.api.enrolment`` and ``swarm.worker.api.connection``.
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from typing import Final, TypeVar, cast

import httpx
import trio

from swarm.client.http import decode_data, parse_error_response, parse_proxy_error, unreachable
from swarm.errors import ApiUnreachable, MalformedInput
from swarm.system.net.error_text import is_untrusted
from swarm.system.net.proxy import find_proxy
from swarm.wire import MAX_POLL_BYTES

T = TypeVar("T")

REQUEST_TIMEOUT_S: Final = 10.0
MAX_RESPONSE_BYTES: Final = MAX_POLL_BYTES
_UNTRUSTED_HINT: Final = (
    "use the root's current join link, including the key ID at the end\n"
    "if a private CA signed the certificate, pass the CA with --ca-file"
)


async def call(
    http: httpx.AsyncClient,
    method: str,
    url: str,
    *,
    api_key: str | None,
    params: dict[str, str] | None = None,
    body: bytes | None = None,
    timeout_s: float = REQUEST_TIMEOUT_S,
    content_type: str = "application/json",
    headers: Mapping[str, str] | None = None,
) -> bytes:
    """Send a request and return the body of a successful response.

    ``timeout_s`` covers the whole exchange, so ``http`` should have no timeout of its own.

    Raises:
        ApiError: The root returned an error response.
        ApiUnreachable: The request failed or timed out, or the response did not come from a root.
    """
    headers = dict(headers or {})
    if body is not None:
        headers["Content-Type"] = content_type
    if api_key is not None:
        headers["Authorization"] = f"Bearer {api_key}"
    try:
        with trio.fail_after(timeout_s):
            async with http.stream(method, url, params=params, content=body, headers=headers) as response:
                content = await _read_body(response, url)
    except (httpx.HTTPError, httpx.InvalidURL, trio.TooSlowError, ssl.SSLError) as exc:
        tls_hint = _UNTRUSTED_HINT if is_untrusted(exc) else None
        raise unreachable(url, exc, hint=tls_hint or _proxy_hint(url)) from exc
    # The stream refers back to the response. That cycle would keep each uploaded body until the next collection.
    response.stream = httpx.ByteStream(b"")
    if response.is_success:
        return content
    raise _parse_failure(url, response.status_code, content)


async def download(
    http: httpx.AsyncClient, url: str, receive: Callable[[bytes], Awaitable[None]], *, timeout_s: float
) -> None:
    """Pass each chunk of a public file to ``receive``. It raises the errors of ``call``.

    ``timeout_s`` limits each wait for the root, so a slow download can take any time.
    """
    try:
        async with http.stream("GET", url, timeout=httpx.Timeout(timeout_s, connect=REQUEST_TIMEOUT_S)) as response:
            if not response.is_success:
                raise _parse_failure(url, response.status_code, await _read_body(response, url))
            async with aclosing(cast("AsyncGenerator[bytes]", response.aiter_bytes())) as chunks:
                async for chunk in chunks:
                    await receive(chunk)
    except (httpx.HTTPError, ssl.SSLError) as exc:
        raise unreachable(url, exc, hint=_proxy_hint(url)) from exc


def _parse_failure(url: str, status: int, content: bytes) -> Exception:
    error = parse_error_response(status, content) or parse_proxy_error(url, status)
    if error is not None:
        return error
    return ApiUnreachable(url, f"received HTTP {status} from a server that is not a swarm root", hint=_proxy_hint(url))


def _proxy_hint(url: str) -> str | None:
    return "the request used the proxy from the environment; NO_PROXY exempts a host" if find_proxy(url) else None


async def _read_body(response: httpx.Response, url: str) -> bytes:
    parts = []
    length = 0
    async for part in response.aiter_bytes():
        length += len(part)
        if length > MAX_RESPONSE_BYTES:
            raise ApiUnreachable(url, f"the response exceeds {MAX_RESPONSE_BYTES} bytes")
        parts.append(part)
    return b"".join(parts)


def decode_response(url: str, body: bytes, response_type: type[T]) -> T:
    """Decode a response's data, treating a malformed response as no response."""
    try:
        return decode_data(body, response_type)
    except MalformedInput as exc:
        raise ApiUnreachable(url, f"invalid response: {exc}") from exc
