"""Request bodies that arrive in parts. ``swarm.client.parts`` describes the client's side."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from cachetools import TTLCache

from swarm.client.parts import UPLOAD_LOST
from swarm.model import Refusal, RefusalCode

#: The largest body that any endpoint accepts.
MAX_UPLOAD_BYTES: Final = 4 * 1024 * 1024
#: Above this total, the least recently used uploads are dropped, and their clients start again.
MAX_TOTAL_BYTES: Final = 256 * 1024 * 1024
#: A worker has at most five uploads in progress. The limit keeps one key from displacing the others' uploads.
MAX_UPLOADS_PER_KEY: Final = 16
#: An upload is dropped if it receives no part for this long.
IDLE_TIMEOUT_S: Final = 120.0
#: Each upload counts as at least this large, which bounds their number.
_MIN_CHARGE_BYTES: Final = 64 * 1024

_LOST: Final = Refusal(
    RefusalCode.BAD_REQUEST,
    "the upload has expired or lacks a part; send it again from offset 0",
    details={UPLOAD_LOST: True},
)


class PendingUploads:
    """The incomplete request bodies in memory, by API key hash and upload ID."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._bodies: TTLCache[tuple[bytes, str], bytearray] = TTLCache(
            MAX_TOTAL_BYTES, IDLE_TIMEOUT_S, clock, getsizeof=lambda body: max(len(body), _MIN_CHARGE_BYTES)
        )

    def append(self, key: bytes, upload: str, part: bytes, *, offset: int) -> Refusal | None:
        """Add a part to an upload, replacing everything from ``offset`` on."""
        body = self._bodies.pop((key, upload), bytearray())
        if offset > len(body):
            return _LOST
        if offset + len(part) > MAX_UPLOAD_BYTES:
            return _too_large(MAX_UPLOAD_BYTES)
        if not body and sum(owner == key for owner, _ in self._bodies) >= MAX_UPLOADS_PER_KEY:
            return Refusal(RefusalCode.RATE_LIMITED, "this API key has too many unfinished uploads", 1.0)
        body[offset:] = part
        self._bodies[key, upload] = body
        return None

    def take(self, key: bytes, upload: str, max_bytes: int) -> bytes | Refusal:
        """Remove an upload and return its content."""
        body = self._bodies.pop((key, upload), None)
        if body is None:
            return _LOST
        return _too_large(max_bytes) if len(body) > max_bytes else bytes(body)


def _too_large(max_bytes: int) -> Refusal:
    return Refusal(RefusalCode.BODY_TOO_LARGE, f"the upload exceeds the limit of {max_bytes} bytes")
