"""The results of a fetch: a ``Capture``, or an exception.

They are defined here because the downloader raises the exceptions too. Executors import them from
``swarm.executors.base``.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, Protocol

import attrs

if TYPE_CHECKING:
    from swarm.content.manifest import ContentRef, ResponseHead

#: The failure reason that a worker reports for ``MissingAddressFamily``.
NO_ROUTE: Final = "no_route"
#: ``Retry-After`` is honoured up to one day. Beyond that, the root's own backoff applies.
MAX_RETRY_AFTER_S: Final = 86_400.0


class TaskFailed(Exception):
    """The task failed without producing data for any URL.

    Attributes:
        reason: A ``swarm.model.Reason``, or a reason defined by the executor.
        detail: A description of up to 500 characters.
        retryable: True if a retry may succeed. Used only for reasons defined by the executor.
        retry_after_s: The delay that the site requested.
        report: Further text for the task's owner, who gets it if this was the last attempt. It is cut to 32 KiB.
    """

    def __init__(
        self,
        reason: str,
        detail: str = "",
        *,
        retryable: bool | None = None,
        retry_after_s: float | None = None,
        report: str = "",
    ) -> None:
        super().__init__(f"{reason}: {detail}" if detail else reason)
        self.reason = reason
        self.detail = detail[:500]
        self.report = report
        self.retryable = retryable
        self.retry_after_s = retry_after_s


class HostUnreachable(TaskFailed):
    """No connection could be made to the host, for example because it is unknown, down or forbidden."""


class MissingAddressFamily(HostUnreachable):
    """The host has only IPv4 addresses and this machine only IPv6, or the reverse. Another machine may reach it."""


class SiteOptedOut(TaskFailed):
    """The whole site opts out of the job's purpose, and not only the requested page."""


class TaskDeferred(Exception):
    """The task cannot run yet, for example because robots.txt is unavailable. Its lease is released.

    Attributes:
        retry_after_s: The delay before a retry can succeed.
        site_held: True if the root has paused the host until then, so the worker can request other tasks immediately.
        reason: The reason that robots.txt is unavailable, or "" if it is unknown.
    """

    def __init__(self, detail: str, *, retry_after_s: float, site_held: bool = False, reason: str = "") -> None:
        super().__init__(detail)
        self.detail = detail
        self.retry_after_s = retry_after_s
        self.site_held = site_held
        self.reason = reason


class TaskDeclined(TaskDeferred):
    """A limit set by the worker's owner rules out a request. The whole task goes to another worker.

    Attributes:
        is_temporary: True if the limit applies to every task for now, and False if it applies to this one for good.
    """

    def __init__(self, detail: str, *, is_temporary: bool = False) -> None:
        super().__init__(detail, retry_after_s=0.0)
        self.is_temporary = is_temporary


class KindLost(TaskDeferred):
    """This worker can no longer run tasks of this kind, and stops offering it."""


def clamp_retry_after(wait_s: float) -> float | None:
    """Clamp a requested delay to the allowed range. Return None if it is not finite."""
    return min(max(wait_s, 0.0), MAX_RETRY_AFTER_S) if math.isfinite(wait_s) else None


class BodyWriter(Protocol):
    """The destination of a body that is too large to keep in memory."""

    async def write(self, data: bytes) -> None:
        """Store the next piece."""

    async def finish(self) -> ContentRef:
        """Return the reference to the whole body."""


@attrs.frozen(kw_only=True)
class Capture:
    """The final response to a request, after redirects.

    Args:
        url: The requested URL.
        final_url: The URL after redirects.
        status: The HTTP status.
        headers: The headers listed in ``STORED_HEADERS``, with lowercase names.
        body: The decompressed body.
        charset: The Python codec name for the charset of the Content-Type header.
        took_s: The time from the first request to the last byte.
        answers: The response heads of the whole redirect chain, in order.
        full_head: For an exchange, the complete response head, including secret headers.
        stored_body: The body, if it was streamed into storage. ``body`` is then only its start.
        opt_outs: The purposes for which the site does not want this page to be used.
        is_robots_truncated: The page was allowed by a robots.txt that was read only in part.
    """

    url: str
    final_url: str
    status: int
    headers: dict[str, str]
    body: bytes
    charset: str | None
    took_s: float
    answers: tuple[ResponseHead, ...] = ()
    full_head: str = attrs.field(default="", repr=False)
    stored_body: ContentRef | None = None
    opt_outs: tuple[str, ...] = ()
    is_robots_truncated: bool = False
