"""The response envelopes, ``{"data": …}`` and ``{"error": {…}}``.

``STATUS_OF`` maps each error code to its HTTP status; a test checks that it is complete.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Mapping
from typing import Any, Final, TypeVar

import msgspec
from aiohttp import web

from rendezvous.errors import refusal_of
from rendezvous.ledger.models.ops import TaskOutcome
from swarm.errors import (
    SwarmError,
)
from swarm.model import Refusal, RefusalCode
from swarm.protocol.poll import Outcome
from swarm.wire import ErrorBody, Response, encode

#: Below this, compressing costs more than it saves.
GZIP_FROM_BYTES: Final = 1_400
JSON: Final = "application/json"

A = TypeVar("A")
T = TypeVar("T", bound=msgspec.Struct)

_C: Final = RefusalCode
STATUS_OF: Final[Mapping[RefusalCode, int]] = {
    _C.BAD_REQUEST: 400,
    _C.UNSTORABLE_TEXT: 400,
    _C.BODY_TOO_LARGE: 413,
    _C.HEADERS_TOO_LARGE: 431,
    _C.METHOD_NOT_ALLOWED: 405,
    _C.EXPECTATION_FAILED: 417,
    _C.NOT_FOUND: 404,
    _C.IDEMPOTENCY_MISMATCH: 409,
    _C.URLS_OF_MANY_HOSTS: 400,
    _C.BAD_URL: 400,
    _C.DEDUPE_TTL_TOO_SHORT: 400,
    _C.STORAGE_LIMIT_EXCEEDED: 402,  # like an allowance; clients retry a 507
    _C.NO_TRUSTED_WORKER: 409,
    _C.PUBLIC_STORE: 409,
    _C.UNPAID_SWARM: 400,
    _C.NO_SPENDING_LIMIT: 400,
    _C.ALLOWANCE_EXCEEDED: 402,
    _C.BUDGET_EXCEEDED: 402,
    _C.UNAUTHORIZED: 401,
    _C.KEY_REVOKED: 401,
    _C.FORBIDDEN: 403,
    _C.ACCESS_SUSPENDED: 503,
    _C.INVITE_INVALID: 403,
    _C.CHALLENGE_EXPIRED: 400,
    _C.CHALLENGE_USED: 409,
    _C.SIGNATURE_INVALID: 400,
    _C.VERSION_UNSUPPORTED: 400,
    _C.RATE_LIMITED: 429,
    _C.STALE_TURN: 409,
    _C.INVALID_ASSIGNEE: 400,  # 400 rather than 409 is part of the API contract
    _C.LEASE_EXPIRED: 400,
    _C.WRONG_STATUS: 409,
    _C.RESULT_DIFFERS: 409,
    _C.RESULT_UNREADABLE: 400,
    _C.RESULT_MISMATCH: 400,
    _C.RESULT_REFUTED: 400,
    _C.RESULT_HELD: 409,
    _C.RESULT_DOUBTED: 409,
    _C.KIND_UNSUPPORTED: 409,
    _C.REQUIRES_UNMET: 409,
    _C.PROFILE: 409,
    _C.PROFILE_MATURING: 409,
    _C.PROFILE_RETIRED: 409,
    _C.SESSION_ELSEWHERE: 409,
    _C.OUTSIDE_HOURS: 409,
    _C.PASSED_OVER: 409,
    _C.SUSPECT_HELD: 409,
    _C.HOST_PACED: 409,
    _C.HOST_HELD: 409,
    _C.HOST_BUSY: 409,
    _C.HOST_SLOW: 409,
    _C.CONCURRENCY_LIMIT: 409,
    _C.JOB_LIMIT: 409,
    _C.WORKER_TOO_SMALL: 409,
    _C.SWARM_PACED: 409,
    _C.PAUSED: 409,
    _C.QUARANTINED: 409,
    _C.COOLING_OFF: 409,
    _C.EGRESS_FLAGGED: 409,
    _C.PREFIX_TAKEN: 409,
    _C.NEWCOMER: 409,
    _C.CLAIM_BUDGET: 409,
    _C.FUNDING_WAITS: 409,
    _C.VERSION_NOT_APPROVED: 409,
    _C.DECLINED: 409,
    _C.WORKER_STALLED: 409,
    _C.DUPLICATE_IDENTITY: 409,
    _C.LEDGER_UNAVAILABLE: 503,
    _C.IPFS_UNAVAILABLE: 503,
    _C.STORE_FULL: 507,
    _C.ROBOTS_UNAVAILABLE: 503,
    _C.SHUTTING_DOWN: 503,
    _C.INTERNAL: 500,
}


class Failure(Response, frozen=True):
    """The body of an error response."""

    error: ErrorBody


def error_body(refusal: Refusal) -> ErrorBody:
    """Convert a ``Refusal`` to its wire format."""
    details = dict(refusal.details) if refusal.details else None
    return ErrorBody(
        code=refusal.code.value, message=refusal.message, retry_after_s=refusal.retry_after_s, details=details
    )


def copy_as(shape: type[T], source: object, **overrides: Any) -> T:
    """Build a struct from the same-named attributes of another object.

    Args:
        shape: the struct type to build.
        source: the object to copy from. Fields that it lacks keep their defaults.
        overrides: additional or replacement field values.
    """
    fields = shape.__struct_fields__
    return shape(**{name: getattr(source, name) for name in fields if hasattr(source, name)} | overrides)


def outcome_of(ended: TaskOutcome) -> Outcome:
    """Convert a task's outcome to its wire format."""
    if isinstance(ended.outcome, Refusal):
        return Outcome(task=ended.task, fence=ended.fence, error=error_body(ended.outcome), iou=ended.iou)
    return Outcome(task=ended.task, fence=ended.fence, status=ended.outcome.value, iou=ended.iou)


def data_response(
    value: msgspec.Struct, *, request: web.BaseRequest, status: int = 200, headers: Mapping[str, str] | None = None
) -> web.Response:
    """Build a success response, compressed if worthwhile."""
    body = b'{"data":' + encode(value) + b"}"
    return compressed(web.Response(body=body, status=status, content_type=JSON, headers=headers), request)


def compressed(response: web.Response, request: web.BaseRequest) -> web.Response:
    """Enable gzip if the response is large enough and the client accepts it."""
    size_bytes = len(response.body) if isinstance(response.body, bytes) else 0
    if size_bytes >= GZIP_FROM_BYTES and "gzip" in request.headers.get("Accept-Encoding", ""):
        response.enable_compression(web.ContentCoding.gzip)
    return response


def error_response(refusal: Refusal, *, headers: Mapping[str, str] | None = None) -> web.Response:
    """Build an error response with the matching status and headers."""
    response = web.Response(
        body=encode(Failure(error=error_body(refusal))),
        status=STATUS_OF[refusal.code],
        content_type=JSON,
        headers=headers,
    )
    if refusal.retry_after_s is not None:
        response.headers["Retry-After"] = str(max(1, math.ceil(refusal.retry_after_s)))
    if refusal.code in {RefusalCode.UNAUTHORIZED, RefusalCode.KEY_REVOKED}:
        response.headers["WWW-Authenticate"] = "Bearer"
    return response


async def or_refusal(answer: Awaitable[A]) -> A | Refusal:
    """Await a result, converting expected exceptions to a ``Refusal``.

    Raises:
        SwarmError: the exception has no error code, which indicates a bug.
    """
    try:
        return await answer
    except SwarmError as exc:
        refusal = refusal_of(exc)
        if refusal is None:
            raise
        return refusal
