"""A task's use of its job's cookie jar and login session.

New cookies are saved before the task can finish, so the root has them when it grants the page's links. They are
not part of the result, which is written to the worker's disk.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeVar

import trio

from swarm.content.login import LOGIN_FAILED
from swarm.errors import ApiError, ApiUnreachable
from swarm.executors.login import describe_login_prompt
from swarm.protocol.poll import Grant
from swarm.web.capture import Capture, TaskDeferred, TaskFailed
from swarm.web.cookies import Cookies
from swarm.wire import CookieUpdate, LoginSession, SessionRequest

__all__: list[str] = []

SaveCookies = Callable[[str, CookieUpdate], Awaitable[None]]
GetSession = Callable[[str, SessionRequest], Awaitable[LoginSession]]
_T = TypeVar("_T")

#: Long enough for a root to restart. After that, the task is released and its page is fetched again.
_CALL_TIMEOUT_S: Final = 30.0
_RETRY_S: Final = 1.0
#: Per page. The first may yield a session that another task requested and that has also expired.
_MAX_RENEWALS: Final = 2


def share_cookies(
    fetch: Callable[..., Awaitable[Capture]], grant: Grant, save: SaveCookies, get_session: GetSession | None = None
) -> Callable[..., Awaitable[Capture]]:
    """Wrap ``fetch`` so that it sends the grant's cookies, saves the changes, and renews an expired login."""
    task, request = grant.task.id, grant.task.request
    login = None if request is None else request.login
    jar, session = Cookies(grant.task.cookies or ()), login.session if login else 0

    async def save_changes() -> None:
        if changes := jar.take_changes():
            await _call_with_retries(partial(save, task, CookieUpdate(fence=grant.fence, cookies=changes)))

    async def renew_session() -> bool:
        """Replace the jar with the root's, and return whether it holds a newer session."""
        nonlocal jar, session
        if get_session is None:
            raise TaskFailed(LOGIN_FAILED, "this worker cannot request a login session", retryable=True)
        new = await _call_with_retries(partial(get_session, task, SessionRequest(grant.fence, expired=session)))
        if new.error is not None:
            is_retryable = new.retry_after_s is not None
            raise TaskFailed(LOGIN_FAILED, new.error, retryable=is_retryable, retry_after_s=new.retry_after_s)
        jar, is_newer, session = Cookies(new.cookies), new.number > session, new.number
        return is_newer

    async def fetch_once(*args: object, **kwargs: object) -> Capture:
        try:
            return await fetch(*args, **kwargs, cookies=jar)
        except (TaskFailed, TaskDeferred):
            await save_changes()  # a redirect before the failure may have rotated the session
            raise

    async def fetch_with_jar(*args: object, **kwargs: object) -> Capture:
        if login is not None and not session:
            await renew_session()
        capture, renewals = await fetch_once(*args, **kwargs), 0
        # A login page's cookies are never saved: they could overwrite a session that has just been created.
        while login is not None and describe_login_prompt(capture, request):
            if renewals == _MAX_RENEWALS or not await renew_session():
                return capture
            capture, renewals = await fetch_once(*args, **kwargs), renewals + 1
        await save_changes()
        return capture

    return fetch_with_jar


async def _call_with_retries(call: Callable[[], Awaitable[_T]]) -> _T:
    error = "no response"
    with trio.move_on_after(_CALL_TIMEOUT_S):
        while True:
            try:
                return await call()
            except (ApiError, ApiUnreachable) as exc:
                error, delay_s = str(exc), exc.retry_after_s if isinstance(exc, ApiError) else None
                if isinstance(exc, ApiError) and exc.status < 500 and delay_s is None:
                    raise TaskFailed("cookies_rejected", error, retryable=True) from exc
            await trio.sleep(min(delay_s or _RETRY_S, _RETRY_S))
    raise TaskDeferred(f"cannot exchange the site's cookies with the root: {error}", retry_after_s=_RETRY_S)
