"""Upload of new cookies to the job's cookie jar.

They are saved before the task can finish, so the root has them when it grants the page's links. They are not part of
the result, which is written to the worker's disk.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from swarm.errors import ApiError, ApiUnreachable
from swarm.protocol.poll import Grant
from swarm.web.capture import Capture, TaskDeferred, TaskFailed
from swarm.web.cookies import Cookies
from swarm.wire import CookieUpdate

__all__: list[str] = []

SaveCookies = Callable[[str, CookieUpdate], Awaitable[None]]

#: Long enough for a root to restart. After that, the task is released and its page is fetched again.
_SAVE_TIMEOUT_S: Final = 30.0
_RETRY_S: Final = 1.0


def share_cookies(
    fetch: Callable[..., Awaitable[Capture]], grant: Grant, save: SaveCookies
) -> Callable[..., Awaitable[Capture]]:
    """Wrap ``fetch`` so that it sends the grant's cookies and saves the changes."""
    jar = Cookies(grant.task.cookies or ())

    async def save_changes() -> None:
        if changes := jar.take_changes():
            await _save_with_retries(save, grant.task.id, CookieUpdate(fence=grant.fence, cookies=changes))

    async def fetch_with_jar(*args: object, **kwargs: object) -> Capture:
        try:
            capture = await fetch(*args, **kwargs, cookies=jar)
        except (TaskFailed, TaskDeferred):
            await save_changes()  # a redirect before the failure may have rotated the session
            raise
        await save_changes()
        return capture

    return fetch_with_jar


async def _save_with_retries(save: SaveCookies, task: str, update: CookieUpdate) -> None:
    error = "no response"
    with trio.move_on_after(_SAVE_TIMEOUT_S):
        while True:
            try:
                return await save(task, update)
            except (ApiError, ApiUnreachable) as exc:
                error = str(exc)
                if isinstance(exc, ApiError) and exc.status < 500 and exc.retry_after_s is None:
                    raise TaskFailed("cookies_rejected", error, retryable=True) from exc
            await trio.sleep(_RETRY_S)
    raise TaskDeferred(f"cannot save the site's cookies at the root: {error}", retry_after_s=_RETRY_S)
