"""Example path parameters and request bodies for the API documentation.

The core's bodies are keyed by handler name. A test checks that each one is valid.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from rendezvous.api.http.request import Route
from swarm import __version__

_TASK: Final = "01987f3e-7c1a-7d5e-9b2f-3c4d5e6f7a8b"
_CID: Final = "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku"
_ADDRESS: Final = "0x71C7656EC7ab88b098defB751B7401B5f6d8976F"

_SUBMISSION: Final = {
    "name": "tea shop",
    "tasks": [{"kind": "scrape", "urls": ["https://example.com/tea"], "spec": {"extract": {"title": "h1::text"}}}],
}

#: The OpenAPI definition of each path parameter.
PATH_PARAMETERS: Final[Mapping[str, Mapping[str, Any]]] = {
    "id": {
        "description": (
            "The resource's UUID. A schedule can also be given by name. For a worker, use ADDRESS or ADDRESS:INSTANCE."
        ),
        "schema": {"type": "string", "minLength": 1},
        "example": _TASK,
    },
    "cid": {
        "description": "A content identifier (CIDv1 in base32).",
        "schema": {"type": "string", "format": "cid"},
        "example": _CID,
    },
    "wheel": {
        "description": "The wheel's file name.",
        "schema": {"type": "string"},
        "example": f"task_swarm-{__version__}-py3-none-any.whl",
    },
    "digest": {"description": "The archive's SHA-256 digest.", "schema": {"type": "string"}, "example": "0" * 64},
    "kind": {"description": "A kind of task.", "schema": {"type": "string"}, "example": "fn.count_words"},
    "block": {"description": "The CID of a block.", "schema": {"type": "string", "format": "cid"}, "example": _CID},
}

BODIES: Final[Mapping[str, Any]] = {
    "submit": _SUBMISSION,
    "create_invite": {"uses": 10, "compute": True},
    "check_link": {"fragment": "INVITE.KEYID"},
    "open_job": {"name": "tea spider"},
    "heartbeat": {"is_drop_in": False},
    "reserve_space": {"size_bytes": 20_000_000},
    "cancel_tasks": {"tasks": [_TASK]},
    "cancel_unstarted_tasks": {"tasks": [_TASK]},
    "add": {"name": "teas", "cron": "0 6 * * mon", "timezone": "Europe/Berlin", "submission": _SUBMISSION},
    "change": {"cron": "0 6 * * *", "paused": False},
    "deliver": {"job": _TASK, "force": False},
    "put_part": {"number": 1, "submission": _SUBMISSION},
    "contents": {"cids": [_CID]},
    "reuse_input": {"cids": [_CID]},
    "enrol": {
        "challenge": "from GET /settings",
        "address": _ADDRESS,
        "payout": _ADDRESS,
        "instance": "laptop-1",
        "peer_id": "12D3KooWEyoppNCUx8Yx66oV9fJnriXwCcXwDDUA2kj6vnc6iDEp",
        "signature": "0x" + "00" * 65,
        "peer_signature": "AAAA",
    },
    "successor": {
        "data": {},
        "signature": {"key": "12D3KooWEyoppNCUx8Yx66oV9fJnriXwCcXwDDUA2kj6vnc6iDEp", "value": "A" * 86 + "=="},
    },
    "turns": {"boot": "2026-01-31", "n": 1, "free": 8, "want": 8},
    "claim": {"boot": "2026-01-31"},
    "complete": {"fence": 7, "cid": _CID, "ran_s": 0.8},
    "fail": {"fence": 7, "reason": "http_5xx", "detail": "503 Service Unavailable", "retry_after_s": 60},
    "release": {"fence": 7},
    "update_credit": {"name": "Ada's lab"},
    "submit_statement": {"results": [{"task": _TASK, "fence": 7}], "is_last": True},
    "put_rule": {"kind": "pause", "host": "example.com", "why": "requested by the site owner"},
    "pause": {"host": "example.com", "why": "requested by the site owner"},
    "resume": {"host": "example.com", "why": "approved by the site owner"},
    "quarantine": {"worker": _ADDRESS, "host": "example.com", "why": "blocked by the site", "for_s": 86_400},
    "unquarantine": {"worker": _ADDRESS, "host": "example.com"},
    "approve": {"name": "worker", "version": "0.9.0", "why": "tested on two machines"},
    "fail_tasks": {"tasks": [_TASK], "why": "the site has shut down"},
    "revoke": {"owner": "carol", "why": "left the team"},
    "admit": {"owner": _ADDRESS, "why": "the machine was reinstalled"},
    "apart": {"host": "example.com", "why": "the site limits requests per network"},
}


def get_example_body(route: Route) -> Any:
    return BODIES.get(route.handler.__name__) if route.example is None else route.example
