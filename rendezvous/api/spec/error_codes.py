"""The error codes that each endpoint can return.

These are used for documentation. The tests check every error response against them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from rendezvous.api.http.envelope import STATUS_OF
from rendezvous.api.http.request import ANYONE, Route
from swarm.model import RefusalCode

_C: Final = RefusalCode
#: Errors from claiming a task by ID: every 409 code except those specific to other endpoints.
_NOT_GRANTED: Final = frozenset(code for code, status in STATUS_OF.items() if status == STATUS_OF[_C.PAUSED]) - {
    _C.CHALLENGE_USED,
    _C.DUPLICATE_IDENTITY,
    _C.IDEMPOTENCY_MISMATCH,
    _C.RESULT_DIFFERS,
    _C.STALE_TURN,
}
#: Errors for a lease that the worker does not hold.
NOT_HELD: Final = frozenset({_C.INVALID_ASSIGNEE, _C.LEASE_EXPIRED, _C.WRONG_STATUS})
_MONEY: Final = frozenset({_C.ALLOWANCE_EXCEEDED, _C.BUDGET_EXCEEDED})
#: Errors from any endpoint that accepts a submission.
_SUBMISSION: Final = _MONEY | {
    _C.BAD_URL,
    _C.DEDUPE_TTL_TOO_SHORT,
    _C.NO_TRUSTED_WORKER,
    _C.NOT_FOUND,
    _C.PUBLIC_STORE,
    _C.STORAGE_LIMIT_EXCEEDED,
    _C.NO_SPENDING_LIMIT,
    _C.UNPAID_SWARM,
    _C.URLS_OF_MANY_HOSTS,
}

#: The errors that are specific to an endpoint of the core, keyed by handler name.
_BY_HANDLER: Final[Mapping[str, frozenset[RefusalCode]]] = {
    "add": _SUBMISSION | {_C.WRONG_STATUS},
    "admit": frozenset({_C.NOT_FOUND}),
    "archive": frozenset({_C.WRONG_STATUS}),
    "cancel_task": frozenset({_C.WRONG_STATUS}),
    "change": _SUBMISSION,
    "public_status": frozenset({_C.NOT_FOUND}),
    "public_status_page": frozenset({_C.NOT_FOUND}),
    "check_link": frozenset({_C.LEDGER_UNAVAILABLE}),
    "claim": _NOT_GRANTED | {_C.INVALID_ASSIGNEE},
    "complete": NOT_HELD
    | {
        _C.IPFS_UNAVAILABLE,
        _C.RESULT_DIFFERS,
        _C.RESULT_MISMATCH,
        _C.RESULT_REFUTED,
        _C.RESULT_HELD,
        _C.RESULT_DOUBTED,
        _C.RESULT_UNREADABLE,
        _C.SIGNATURE_INVALID,
        _C.STORE_FULL,
    },
    "completions": frozenset({_C.WRONG_STATUS}),
    "content": frozenset({_C.IPFS_UNAVAILABLE}),
    "contents": frozenset({_C.IPFS_UNAVAILABLE}),
    "delete_job": frozenset({_C.WRONG_STATUS}),
    "deliver": frozenset({_C.WRONG_STATUS}),
    "end_rule": frozenset({_C.NOT_FOUND}),
    "enrol": frozenset(
        {
            _C.ACCESS_SUSPENDED,
            _C.CHALLENGE_EXPIRED,
            _C.CHALLENGE_USED,
            _C.FORBIDDEN,
            _C.INVITE_INVALID,
            _C.KEY_REVOKED,
            _C.LEDGER_UNAVAILABLE,
            _C.SHUTTING_DOWN,
            _C.SIGNATURE_INVALID,
            _C.VERSION_UNSUPPORTED,
        }
    ),
    "fail": NOT_HELD,
    "import_queue": frozenset({_C.IPFS_UNAVAILABLE, _C.STORE_FULL}),
    "input_block": frozenset({_C.INVALID_ASSIGNEE, _C.IPFS_UNAVAILABLE}),
    "input_permit": frozenset({_C.INVALID_ASSIGNEE}),
    "open_job": frozenset({_C.IDEMPOTENCY_MISMATCH, _C.PUBLIC_STORE}),
    "pause": frozenset({_C.NOT_FOUND, _C.WRONG_STATUS}),
    "pause_job": frozenset({_C.FORBIDDEN, _C.WRONG_STATUS}),
    "proof": frozenset({_C.LEDGER_UNAVAILABLE, _C.RATE_LIMITED, _C.SHUTTING_DOWN, _C.UNAUTHORIZED}),
    "put_rule": frozenset({_C.NOT_FOUND, _C.WRONG_STATUS}),
    "put_part": _SUBMISSION,
    "quarantine": frozenset({_C.NOT_FOUND}),
    "readyz": frozenset({_C.LEDGER_UNAVAILABLE, _C.SHUTTING_DOWN}),
    "release": NOT_HELD,
    "replay_job": _MONEY,
    "replay_task": _MONEY | {_C.WRONG_STATUS},
    "resume": frozenset({_C.NOT_FOUND}),
    "resume_job": frozenset({_C.FORBIDDEN, _C.WRONG_STATUS}),
    "reserve_space": frozenset({_C.STORE_FULL}),
    "reuse_input": frozenset({_C.IPFS_UNAVAILABLE, _C.STORAGE_LIMIT_EXCEEDED, _C.STORE_FULL}),
    "revoke": frozenset({_C.NOT_FOUND}),
    "run_now": _SUBMISSION | {_C.IDEMPOTENCY_MISMATCH, _C.WRONG_STATUS},
    "peer_tunnel": frozenset({_C.NOT_FOUND}),
    "send_test_alert": frozenset({_C.WRONG_STATUS}),
    "session": frozenset({_C.DUPLICATE_IDENTITY}),
    "successor": frozenset({_C.SIGNATURE_INVALID, _C.WRONG_STATUS}),
    "submit": _SUBMISSION | {_C.IDEMPOTENCY_MISMATCH},
    "tasks": frozenset({_C.NOT_FOUND}),
    "turns": frozenset({_C.DUPLICATE_IDENTITY, _C.IPFS_UNAVAILABLE, _C.STALE_TURN}),
    "unquarantine": frozenset({_C.NOT_FOUND}),
    "upload_bundle": frozenset({_C.IPFS_UNAVAILABLE, _C.STORE_FULL}),
    "upload_small_inputs": frozenset({_C.IPFS_UNAVAILABLE, _C.STORAGE_LIMIT_EXCEEDED, _C.STORE_FULL}),
    "upload_input": frozenset({_C.IPFS_UNAVAILABLE, _C.STORAGE_LIMIT_EXCEEDED, _C.STORE_FULL}),
}


def refusals(route: Route) -> dict[int, list[RefusalCode]]:
    """Return a route's possible error codes, grouped by HTTP status."""
    codes = {_C.BAD_REQUEST, _C.HEADERS_TOO_LARGE, _C.INTERNAL, _C.UNSTORABLE_TEXT, *route.errors}
    codes |= _BY_HANDLER.get(route.handler.__name__, frozenset())
    if route.limited:
        codes.add(_C.RATE_LIMITED)
    if route.roles != ANYONE:
        codes |= {_C.UNAUTHORIZED, _C.KEY_REVOKED, _C.FORBIDDEN, _C.LEDGER_UNAVAILABLE, _C.SHUTTING_DOWN}
        codes |= {_C.ACCESS_SUSPENDED, _C.VERSION_UNSUPPORTED}
    if route.body is not None or route.raw:
        codes.add(_C.BODY_TOO_LARGE)
    if "{" in route.path:
        codes.add(_C.NOT_FOUND)
    by_status: dict[int, list[RefusalCode]] = {}
    for code in sorted(codes):
        by_status.setdefault(STATUS_OF[code], []).append(code)
    return dict(sorted(by_status.items()))
