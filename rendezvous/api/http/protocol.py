"""JSON error responses for requests that aiohttp rejects itself.

Invalid HTTP, oversized header lines and unsupported ``Expect`` headers never reach a route, but their errors should
have the same format as any other. A connection that drops during a request or response gets no error response.
"""

from __future__ import annotations

import asyncio
from typing import Final

from aiohttp import web
from aiohttp.http_exceptions import LineTooLong
from aiohttp.web_protocol import RequestHandler

from rendezvous.api.http.envelope import error_response
from swarm.model import Refusal, RefusalCode

_EXPECTATION_FAILED: Final = 417


def convert_http_error(exc: web.HTTPException, path: str) -> web.Response:
    """Convert an aiohttp HTTP error (status 400 or above) for ``path`` to the API's error format."""
    if isinstance(exc, web.HTTPMethodNotAllowed):
        allowed = ", ".join(sorted(exc.allowed_methods))
        return error_response(
            Refusal(RefusalCode.METHOD_NOT_ALLOWED, f"{path} only supports {allowed}"), headers={"Allow": allowed}
        )
    if isinstance(exc, web.HTTPNotFound):
        return error_response(Refusal(RefusalCode.NOT_FOUND, "no such endpoint; see GET /docs"))
    if isinstance(exc, web.HTTPRequestEntityTooLarge):
        return error_response(Refusal(RefusalCode.BODY_TOO_LARGE, "the request body is too large"))
    if exc.status == _EXPECTATION_FAILED:
        return error_response(Refusal(RefusalCode.EXPECTATION_FAILED, "only 'Expect: 100-continue' is supported"))
    return error_response(Refusal(RefusalCode.BAD_REQUEST, exc.reason))


class _Handler(RequestHandler):
    """A connection handler that sends errors as JSON."""

    __slots__ = ()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Respond to an unparsable request or an unhandled exception, then close the connection."""
        super().handle_error(request, status, exc, message)  # logs, and raises if a response has started
        if status >= 500:
            refusal = Refusal(RefusalCode.INTERNAL, "internal server error; see the root's log for details")
        elif isinstance(exc, LineTooLong):
            limit_bytes = exc.args[1]
            refusal = Refusal(
                RefusalCode.HEADERS_TOO_LARGE, f"the request line or a header exceeds {limit_bytes} bytes"
            )
        else:
            refusal = Refusal(RefusalCode.BAD_REQUEST, "invalid HTTP/1.1 request")
        response = error_response(refusal)
        response.force_close()
        return response

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send a response, first converting HTTP errors raised outside the middleware."""
        if isinstance(resp, web.HTTPException) and resp.status >= 400 and not resp.prepared:
            resp = convert_http_error(resp, request.path)
        return await super().finish_response(request, resp, start_time)


class _Server(web.Server):
    def __call__(self) -> RequestHandler:
        return _Handler(self, loop=self._loop, **self._kwargs)


class ApiRunner(web.AppRunner):
    """An ``AppRunner`` whose protocol-level errors use the API's error format."""

    async def _make_server(self) -> web.Server:
        default = await super()._make_server()
        return _Server(
            default.request_handler,
            request_factory=default.request_factory,
            handler_cancellation=default.handler_cancellation,
            loop=asyncio.get_running_loop(),
            **default._kwargs,
        )
