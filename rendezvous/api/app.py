"""The aiohttp application, built from the route table.

Every request is authenticated, rate-limited and validated here before its handler runs. Known exceptions become error
responses. Any other exception becomes a 500 ``internal`` response; its traceback is logged but never sent.
"""

from __future__ import annotations

import asyncio
import difflib
import json
import time
from collections.abc import AsyncIterator, Iterable
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import attrs
import msgspec
import structlog
from aiohttp import web
from aiohttp.typedefs import Handler as AiohttpHandler

from rendezvous.api.http.auth import bearer
from rendezvous.api.http.envelope import data_response, error_response
from rendezvous.api.http.integers import whole_number
from rendezvous.api.http.page_routes import add_page
from rendezvous.api.http.protocol import convert_http_error
from rendezvous.api.http.request import ANYONE, Caller, CustomResponse, Posted, Query, Route
from rendezvous.api.http.storable import find_unstorable
from rendezvous.api.metrics import METHODS, OTHER, Metrics
from rendezvous.api.resources import ApiServer
from rendezvous.api.versions import check_agent, check_worker
from rendezvous.errors import refusal_of
from swarm.client.parts import UPLOAD_HEADER
from swarm.errors import MalformedInput, SwarmError
from swarm.model import Refusal, RefusalCode
from swarm.wire import check_storable, decode, encode
from swarm.wire.base import ROOTS_HEADER
from swarm.wire.network import UPGRADE_DETAIL

log = structlog.get_logger()

#: Arrival time of a request, from ``time.perf_counter``.
_STARTED_AT: Final = web.RequestKey("started_at", float)
#: Time allowed for each ``PROGRESS_BYTES`` of a request's body.
BODY_TIMEOUT_S: Final = 30.0
#: Less does not count as progress, so that a client cannot hold a connection by trickling single bytes.
PROGRESS_BYTES: Final = 64 * 1024
#: Time allowed for each ``SEND_PIECE_BYTES`` of a response.
SEND_TIMEOUT_S: Final = 60.0
SEND_PIECE_BYTES: Final = 256 * 1024


def build_app(server: ApiServer, routes: Iterable[Route] | None = None) -> web.Application:
    """Build the application. The caller may add more routes, such as the IPFS RPC."""
    app = web.Application(middlewares=[_error_middleware])
    app.on_response_prepare.append(partial(_record_metrics, server.metrics))
    app.on_response_prepare.append(partial(_add_roots_header, server))
    for route in server.routes if routes is None else routes:
        if route.is_page:
            add_page(app, route.path, _make_endpoint(route, server))
        else:
            app.router.add_route(route.method, route.path, _make_endpoint(route, server))
    return app


async def _add_roots_header(server: ApiServer, _: web.Request, response: web.StreamResponse) -> None:
    if (digest := server.publisher.digest_root_urls()) is not None:
        response.headers[ROOTS_HEADER] = digest


async def _record_metrics(metrics: Metrics, request: web.Request, response: web.StreamResponse) -> None:
    """Record a response when its headers are sent. Unmatched paths share the route label ``none``."""
    resource = request.match_info.route.resource
    route = "none" if resource is None else resource.canonical
    method = request.method if request.method in METHODS else OTHER
    metrics.count("swarm_http_requests_total", method=method, route=route, status=str(response.status))
    if (started_at := request.get(_STARTED_AT)) is not None:  # aiohttp rejects some requests before middleware runs
        metrics.observe("swarm_http_request_duration_seconds", time.perf_counter() - started_at, route)


@web.middleware
async def _error_middleware(request: web.Request, handler: AiohttpHandler) -> web.StreamResponse:
    """Convert aiohttp's HTTP errors to the API's error format."""
    request[_STARTED_AT] = time.perf_counter()
    try:
        return await handler(request)
    except web.HTTPException as exc:
        if exc.status < 400:
            raise
        return convert_http_error(exc, request.path)


def _make_endpoint(route: Route, server: ApiServer) -> AiohttpHandler:
    async def endpoint(request: web.Request) -> web.StreamResponse:
        try:
            response = await _handle_request(route, server, request)
        except SwarmError as exc:
            refusal = refusal_of(exc)
            response = _internal_error(route) if refusal is None else error_response(refusal)
        except web.HTTPException:
            raise
        except (ConnectionError, TimeoutError):  # the client of a stream disconnected or is too slow
            if request.transport is not None:
                request.transport.abort()
            raise
        except Exception:  # noqa: BLE001 -- supervision boundary: log the bug and respond with 500
            response = _internal_error(route)
        if server.descriptors.is_used_by(request):
            response.force_close()
        await _send(request, response)
        return response

    return endpoint


async def _send(request: web.Request, response: web.StreamResponse) -> None:
    """Send a response, disconnecting the client if it stalls. Streaming handlers send their own."""
    if not isinstance(response, web.Response):
        return
    try:
        async with asyncio.timeout(SEND_TIMEOUT_S) as timeout:
            if isinstance(response.body, bytes) and len(response.body) > SEND_PIECE_BYTES:
                response.headers["Content-Length"] = str(len(response.body))
                response.body = _split_body(response.body, timeout)
            await response.prepare(request)
            await response.write_eof()
    except (ConnectionError, TimeoutError) as exc:  # the client disconnected or is too slow
        if isinstance(exc, TimeoutError):
            log.info("slow_client_cut", path=request.path)
        if request.transport is not None:
            request.transport.abort()


async def _split_body(body: bytes, timeout: asyncio.Timeout) -> AsyncIterator[memoryview]:
    """Yield a body in pieces, and renew the timeout for each.

    A TLS transport accepts a single write of any size at once. The connection would then count as idle, and be closed
    while a slow client is still receiving.
    """
    for offset in range(0, len(body), SEND_PIECE_BYTES):
        timeout.reschedule(asyncio.get_running_loop().time() + SEND_TIMEOUT_S)
        yield memoryview(body)[offset : offset + SEND_PIECE_BYTES]


def _internal_error(route: Route) -> web.Response:
    """Log the exception being handled and return a 500 response."""
    log.exception("request_failed", method=route.method, route=route.path)
    return error_response(Refusal(RefusalCode.INTERNAL, "internal server error; see the root's log for details"))


async def _handle_request(route: Route, server: ApiServer, request: web.Request) -> web.StreamResponse:
    caller = await _authorize(route, server, request)
    if isinstance(caller, Refusal):
        return error_response(caller)
    queries = _parse_queries(route, request)
    if isinstance(queries, Refusal):
        return error_response(queries)
    raw, body = b"", None
    if route.body is not None or route.raw:
        payload = await _receive(route, server, request, caller)
        if isinstance(payload, Refusal):
            response = error_response(payload)
            response.force_close()  # instead of reading the rest of the body
            return response
        raw = payload
    if route.has_hello and (refusal := await check_worker(server, request, caller, raw)):
        return error_response(refusal)
    if route.body is not None:
        if route.body_optional and not raw:
            raw = b"{}"
        body = _decode_body(raw, route.body)
        error = find_unstorable(raw, body)
        if error is not None:
            return error_response(Refusal(RefusalCode.UNSTORABLE_TEXT, f"the request body cannot be stored: {error}"))
    path_error = check_storable(dict(request.match_info))
    if path_error is not None:
        return error_response(Refusal(RefusalCode.UNSTORABLE_TEXT, f"invalid path: {path_error}"))
    reply = await route.handler(server, Posted(request=request, caller=caller, raw=raw, body=body, queries=queries))
    if isinstance(reply, web.StreamResponse):
        return reply
    if isinstance(reply, Refusal):
        return error_response(reply)
    if isinstance(reply, CustomResponse):
        if reply.enveloped:
            return web.Response(body=encode(reply.value), content_type="application/json", headers=reply.headers)
        return data_response(reply.value, request=request, status=reply.status, headers=reply.headers)
    return data_response(reply, request=request, status=route.status)


async def _receive(route: Route, server: ApiServer, request: web.Request, caller: Caller | None) -> bytes | Refusal:
    """Return a request's body, which may have been uploaded in parts."""
    if caller is not None and UPLOAD_HEADER in request.headers:
        return server.uploads.take(caller.digest, request.headers[UPLOAD_HEADER], route.max_body_bytes)
    return await _read_body(request, route.max_body_bytes)


async def _authorize(route: Route, server: ApiServer, request: web.Request) -> Caller | Refusal | None:
    """Authenticate the caller, apply the rate limit, and check its role and version. Public routes have no caller."""
    if route.roles == ANYONE:
        if not route.limited:
            return None
        return server.charge_address(request)
    caller = await server.keys.caller(bearer(request.headers.get("Authorization")))
    if isinstance(caller, Refusal):
        if route.status == HTTPStatus.SWITCHING_PROTOCOLS and caller.code is RefusalCode.UNAUTHORIZED:
            caller = attrs.evolve(caller, details={UPGRADE_DETAIL: web.WebSocketResponse().can_prepare(request).ok})
        return server.charge_address(request) or caller
    if caller.role not in route.roles:
        roles = " or ".join(sorted(route.roles))
        return Refusal(
            RefusalCode.FORBIDDEN,
            f"this endpoint requires the {roles} role, but your API key has the {caller.role} role",
        )
    refusal = server.limiter.charge_key(caller.digest)
    if refusal is None and not route.has_hello:
        refusal = check_agent(server, request, caller)
    return refusal or caller


def _parse_queries(route: Route, request: web.Request) -> dict[str, Any] | Refusal:
    """Parse the query parameters. Reject an unknown one, suggesting the closest valid name.

    Pages ignore unknown parameters, which social sites and newsletters add to links.
    """
    known = {query.name: query for query in route.queries}
    for name in request.query:
        if name not in known and not route.is_page:
            similar = difflib.get_close_matches(name, known, n=1)
            hint = f"did you mean {similar[0]}?" if similar else f"valid parameters: {', '.join(known) or 'none'}"
            return Refusal(RefusalCode.BAD_REQUEST, f"unknown query parameter {name[:40]!r}; {hint}")
    values: dict[str, Any] = {}
    for query in route.queries:
        if query.max_items is None:
            value = _parse_query(query, request.query.get(query.name))
        else:
            value = _parse_repeated_query(query, request.query.getall(query.name, []), query.max_items)
        if isinstance(value, Refusal):
            return value
        values[query.name] = value
    return values


def _parse_repeated_query(query: Query, texts: list[str], max_items: int) -> Any:
    if len(texts) > max_items:
        return Refusal(RefusalCode.BAD_REQUEST, f"{query.name} can be given at most {max_items} times")
    values = tuple(_parse_query(query, text) for text in texts)
    return next((value for value in values if isinstance(value, Refusal)), values)


def _parse_query(query: Query, text: str | None) -> Any:
    if text is None or (query.format == "cursor" and not text):  # a script's first ``?cursor=$next`` is empty
        if query.required:
            return Refusal(RefusalCode.BAD_REQUEST, f"missing query parameter {query.name}: {query.help}")
        return query.default
    error = check_storable(text)
    if error is not None:
        return Refusal(RefusalCode.UNSTORABLE_TEXT, f"{query.name}: {error}")
    if query.at_most is not None:
        number = whole_number(text, at_most=query.at_most)
        if number is None or number < query.at_least:
            return Refusal(
                RefusalCode.BAD_REQUEST, f"{query.name} must be an integer from {query.at_least} to {query.at_most}"
            )
        return number
    if query.choices and text not in query.choices:
        return Refusal(RefusalCode.BAD_REQUEST, f"{query.name} must be one of: {', '.join(query.choices)}")
    if len(text) > query.max_characters:
        return Refusal(RefusalCode.BAD_REQUEST, f"{query.name} must be at most {query.max_characters} characters long")
    return text


async def _read_body(request: web.Request, max_bytes: int) -> bytes | Refusal:
    """Read the request body, enforcing the size limit and the timeout."""
    too_large = Refusal(RefusalCode.BODY_TOO_LARGE, f"the request body exceeds the limit of {max_bytes} bytes")
    if request.content_length is not None and request.content_length > max_bytes:
        return too_large
    chunks: list[bytes] = []
    size_bytes = 0
    renew_at_bytes = PROGRESS_BYTES
    try:
        if request.content.is_eof():  # fast path: most bodies arrive with the headers
            body = request.content.read_nowait()
            return too_large if len(body) > max_bytes else body
        async with asyncio.timeout(BODY_TIMEOUT_S) as timeout:
            async for chunk in request.content.iter_any():
                size_bytes += len(chunk)
                if size_bytes > max_bytes:
                    return too_large
                chunks.append(chunk)
                if size_bytes >= renew_at_bytes:
                    renew_at_bytes = size_bytes + PROGRESS_BYTES
                    timeout.reschedule(asyncio.get_running_loop().time() + BODY_TIMEOUT_S)
    except TimeoutError:
        return Refusal(RefusalCode.BAD_REQUEST, f"the request body stalled for {BODY_TIMEOUT_S:.0f} s")
    except web.RequestPayloadError as exc:
        raise MalformedInput(f"cannot read the request body: {exc}") from exc
    return b"".join(chunks)


def _decode_body(raw: bytes, struct_type: type[msgspec.Struct]) -> msgspec.Struct:
    """Decode a JSON body into a struct.

    As in JSON Schema, ``5.0`` is a valid integer. Some languages serialize every number that way.
    """
    try:
        return decode(raw, struct_type)
    except MalformedInput as exc:
        if "got `float`" not in str(exc):
            raise
        try:
            normalized = json.dumps(json.loads(raw, parse_float=_parse_number))
        except (ValueError, RecursionError):
            raise exc from None
    return decode(normalized, struct_type)


def _parse_number(text: str) -> int | float:
    number = float(text)
    return int(number) if number.is_integer() else number
