"""Base classes, size limits and constrained types shared by all messages."""

from __future__ import annotations

from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

MAX_TASK_BYTES: Final = 64 * 1024
MAX_TASKS_PER_SUBMISSION: Final = 1_000
MAX_SUBMISSION_BYTES: Final = 4 * 1024 * 1024
MAX_META_BYTES: Final = 4 * 1024
MAX_INLINE_MANIFEST_BYTES: Final = 4 * 1024
MAX_MANIFEST_BYTES: Final = 1024 * 1024
#: Of a failed attempt.
MAX_REPORT_BYTES: Final = 32 * 1024
MAX_CONTENTS_PER_CALL: Final = 1_000
#: A header on block responses, set if lost blocks were recovered from workers.
RECOVERED_HEADER: Final = "Swarm-Recovered"
#: In a cluster, a digest of the root URLs that the signed settings list.
ROOTS_HEADER: Final = "Swarm-Roots"
#: The headers of a submission in batches.
CONTINUES_HEADER: Final = "Swarm-Submission-Continues"
ENDS_HEADER: Final = "Swarm-Submission-Ends"
MAX_POLL_BYTES: Final = 4 * 1024 * 1024
#: On a py-libp2p stream, a gossip message over 64 KiB gets interleaved with other messages.
MAX_GOSSIP_BYTES: Final = 60_000
MAX_OFFERS_PER_MESSAGE: Final = 100
#: A longer root URL is omitted from gossip.
MAX_ROOT_URL_CHARS: Final = 200
MAX_CLOSED_PER_MESSAGE: Final = 1_000
MAX_SLOTS: Final = 256
#: Per worker.
MAX_LABELS: Final = 32
#: Per task.
MAX_REQUIRED_LABELS: Final = 16
#: Per voucher. A worker that is owed more receives several vouchers, one per poll.
MAX_VOUCHER_TASKS: Final = 256
#: Fences and sequence numbers must fit the integers of SQLite and PostgreSQL.
MAX_INT: Final = 2**63 - 1

TaskIdText = Annotated[str, Meta(min_length=36, max_length=36)]
CidText = Annotated[str, Meta(min_length=46, max_length=64, extra_json_schema={"format": "cid"})]
AddressText = Annotated[str, Meta(min_length=42, max_length=42)]
PeerIdText = Annotated[str, Meta(min_length=40, max_length=64)]
MultiaddrText = Annotated[str, Meta(min_length=1, max_length=256)]
# In Python, unlike other languages, ``$`` also matches before a trailing newline. (?!\n) removes the difference.
WeiText = Annotated[str, Meta(pattern=r"^(0|[1-9][0-9]{0,77})$(?!\n)")]
#: An Ethereum signature: r, s, v.
SignatureText = Annotated[str, Meta(pattern=r"^0x[0-9a-f]{130}$(?!\n)")]
KindText = Annotated[str, Meta(pattern=r"^[a-z][a-z0-9_.-]{0,39}$(?!\n)")]
REASON_PATTERN: Final = r"^[a-z][a-z0-9_]{0,39}$(?!\n)"
ReasonText = Annotated[str, Meta(pattern=REASON_PATTERN)]
NameText = Annotated[str, Meta(min_length=1, max_length=64)]
Label = Annotated[str, Meta(min_length=1, max_length=64)]
Url = Annotated[str, Meta(min_length=1, max_length=4096, extra_json_schema={"format": "uri"})]
#: ``*`` matches any sequence of characters.
Glob = Annotated[str, Meta(min_length=1, max_length=1_000)]
DetailText = Annotated[str, Meta(max_length=500)]
ReportText = Annotated[str, Meta(max_length=MAX_REPORT_BYTES)]
Count = Annotated[int, Meta(ge=0, le=MAX_INT)]
Fence = Annotated[int, Meta(ge=1, le=MAX_INT)]
Seconds = Annotated[float, Meta(ge=0, le=31_536_000)]
#: The name of a share of the swarm's capacity. Operators can configure the tiers.
TierText = Annotated[str, Meta(pattern=r"^[a-z][a-z0-9_-]{0,19}$(?!\n)")]
DEFAULT_TIER: Final = "bulk"


class Request(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Base class for messages sent to the root. Unknown fields are rejected."""


class Response(msgspec.Struct, frozen=True, omit_defaults=True):
    """Base class for messages sent by the root. Unknown fields are ignored."""


class Page(Response, frozen=True):
    """One page of a list. ``next`` is the cursor for the following page and is absent on the last."""

    items: tuple[Any, ...]
    next: str | None = None


class ErrorBody(Response, frozen=True):
    """An API error: a stable code, a message, and optionally a retry delay and machine-readable details."""

    code: str
    message: str
    retry_after_s: Seconds | None = None
    details: dict[str, Any] | None = None
