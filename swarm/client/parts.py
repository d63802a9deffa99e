"""Sending a request body in parts, past a reverse proxy that limits the size of requests.

nginx rejects bodies over 1 MiB by default, which is less than a single block of a result. After such a rejection, a
client uploads large bodies in parts, and then sends the actual request without a body, naming the upload in a header.
This module does no I/O, so that the synchronous and the asynchronous client can share it.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

import attrs

from swarm.errors import ApiError, ApiUnreachable
from swarm.model import RefusalCode
from swarm.system.net.error_text import BODY_LIMIT_HINT

#: The header that names the upload which holds a request's body.
UPLOAD_HEADER: Final = "Swarm-Upload"
#: Set in the details of an error if the root no longer has an upload, for example after a restart.
UPLOAD_LOST: Final = "upload_lost"
#: Well below the common limit of 1 MB.
MAX_PART_BYTES: Final = 512 * 1024
MIN_PART_BYTES: Final = 16 * 1024
#: Timeouts allow for an uplink of 256 kbit/s, or a share of a faster one.
_MIN_BYTES_PER_S: Final = 32_000


def transfer_time_s(size_bytes: int) -> float:
    """Return the time to allow for sending data over a slow link."""
    return size_bytes / _MIN_BYTES_PER_S


class RejectedByProxy(ApiError):
    """A server in front of the root rejected a request as too large."""

    def __init__(self, message: str) -> None:
        super().__init__(RefusalCode.BODY_TOO_LARGE, message, status=HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        self.hint = BODY_LIMIT_HINT


@attrs.frozen(kw_only=True)
class Transfer:
    """The requests that deliver one body.

    Args:
        parts: The path and content of each part to ``PUT`` first, in order.
        body: The body of the actual request.
        headers: Additional headers for the actual request.
    """

    parts: tuple[tuple[str, bytes], ...] = ()
    body: bytes | None = None
    headers: Mapping[str, str] = attrs.field(factory=dict)


class BodySplitter:
    """The request size that is known to reach a root. Bodies are sent whole until a proxy rejects one."""

    def __init__(self) -> None:
        self._part_bytes: int | None = None

    def split(self, body: bytes | None) -> Transfer:
        """Plan the requests for a body."""
        size = self._part_bytes
        if body is None or size is None or len(body) <= size:
            return Transfer(body=body)
        upload = secrets.token_hex(16)
        parts = tuple((f"/v1/uploads/{upload}?offset={at}", body[at : at + size]) for at in range(0, len(body), size))
        return Transfer(parts=parts, headers={UPLOAD_HEADER: upload})

    def handle_error(self, url: str, transfer: Transfer, error: ApiError) -> None:
        """Lower the size after a proxy's rejection, so that the caller can try again.

        Raises:
            ApiError: Smaller parts would not help.
            ApiUnreachable: The root lost the parts. The request was not processed.
        """
        if error.details.get(UPLOAD_LOST):
            raise ApiUnreachable(url, str(error)) from error
        if not isinstance(error, RejectedByProxy):
            raise error
        rejected_bytes = len(transfer.parts[0][1] if transfer.parts else transfer.body or b"")
        if rejected_bytes <= MIN_PART_BYTES:
            raise RejectedByProxy(f"{error}, although the body has only {rejected_bytes} bytes") from error
        self._part_bytes = max(MIN_PART_BYTES, min(rejected_bytes // 2, self._part_bytes or MAX_PART_BYTES))
