"""A task's use of its job's cookie jar and login session.

New cookies are saved before the task can finish, so the root has them when it grants the page's links. They are
not part of the result, which is written to the worker's disk.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import trio
from msgspec.structs import replace

from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.link_settings import discard_settings
from swarm.content.capture import Capture, TaskDeferred, TaskFailed
from swarm.content.login import LOGIN_FAILED, LOGIN_REQUIRED, SESSION_LOST
from swarm.content.losses import LossCode, LossLog
from swarm.errors import ApiError, ApiUnreachable
from swarm.protocol.poll import Grant
from swarm.wire import CookieUpdate, LoginSession, SessionRequest

if TYPE_CHECKING:
    from swarm.apps.crawler.worker.login_watch import LoginWatch

SaveCookies = Callable[[str, CookieUpdate], Awaitable[int | None]]
GetSession = Callable[[str, SessionRequest], Awaitable[LoginSession]]
_T = TypeVar("_T")

#: Long enough for a root to restart. After that, the task is released and its page is fetched again.
_CALL_TIMEOUT_S: Final = 30.0
_RETRY_S: Final = 1.0
#: Per page. The first may yield a session that another task requested and that has also expired.
_MAX_RENEWALS: Final = 2


class SharedCookies:
    """The cookies of a grant, with which pages are fetched and rendered."""

    def __init__(
        self,
        grant: Grant,
        save: SaveCookies,
        get_session: GetSession | None = None,
        *,
        losses: LossLog | None = None,
        watch: LoginWatch | None = None,
    ) -> None:
        self._task, self._fence, self._request = grant.task.id, grant.fence, grant.task.request
        self._login = None if self._request is None else self._request.login
        self._save, self._get_session = save, get_session
        self._losses = losses or LossLog()
        self._jar = Cookies(grant.task.cookies or (), agent=grant.task.login_agent, losses=self._losses)
        self._session = self._login.session if self._login else 0
        self._evidence = grant.task.login_evidence
        self._watch = watch
        is_discovered = grant.task.spec.get("depth") and "step" not in grant.task.spec
        self._link = grant.task.url if is_discovered else ""

    async def fetch(self, fetch: Callable[..., Awaitable[Capture]], *args: object, **kwargs: object) -> Capture:
        """Call ``fetch`` with the cookies, save the changes, and renew an expired login."""
        from swarm.apps.crawler.executors.login import describe_login_prompt

        fetch_once = partial(self._call, fetch, *args, **kwargs)
        if self._login is not None and not self._session:
            await self._renew_session()
        capture, renewals = await fetch_once(), 0
        # A login page's cookies are never saved: they could overwrite a session that has just been created.
        while self._login is not None:
            is_prompt = describe_login_prompt(capture, self._request) is not None
            if not is_prompt and await self._is_logged_in(capture, fetch):
                break
            if renewals == _MAX_RENEWALS or not await self._renew_session():
                if is_prompt and await self._is_logged_in(capture, fetch):  # the account has no access to this page
                    return capture
                raise TaskFailed(SESSION_LOST, "lacks the evidence of the login, which has ended", retryable=False)
            if self._watch is not None:
                self._watch.record_expiry(self._losses)
            capture, renewals = await fetch_once(), renewals + 1
        await self._save_changes(capture.final_url)
        return capture

    async def _is_logged_in(self, page: Capture, fetch: Callable[..., Awaitable[Capture]]) -> bool:
        if self._watch is None or self._evidence is None or self._request is None:
            return True
        options = replace(self._request, method="GET", body=b"")
        fetch_page = partial(fetch, options=options, cookies=self._jar, purpose=None)
        return await self._watch.is_logged_in(page, options, self._evidence, fetch_page, self._losses)

    async def render(self, render: Callable[..., Awaitable[_T]], *args: object, **kwargs: object) -> _T:
        """Call ``render`` with the cookies. Use it within ``run_in_session``, which saves the changes."""
        return await render(*args, **kwargs, cookies=self._jar)

    async def run_in_session(self, read: Callable[[], Awaitable[_T]]) -> _T:
        """Call ``read``, save the changes to the cookies, and renew the login if the page asks for one."""
        renewals = 0
        while True:
            try:
                page = await read()
            except (TaskFailed, TaskDeferred) as exc:
                if self._login is None or not isinstance(exc, TaskFailed) or exc.reason != LOGIN_REQUIRED:
                    await self._save_changes()
                elif renewals < _MAX_RENEWALS and await self._renew_session():
                    renewals += 1
                    continue
                raise
            await self._save_changes()
            return page

    async def _call(self, send: Callable[..., Awaitable[_T]], *args: object, **kwargs: object) -> _T:
        try:
            return await send(*args, **kwargs, cookies=self._jar)
        except (TaskFailed, TaskDeferred):
            await self._save_changes()  # a response before the failure may have rotated the session
            raise

    async def _save_changes(self, final_url: str | None = None) -> None:
        if self._request is not None and self._request.is_exchange:  # its requester keeps the cookies
            return
        changes = self._jar.take_changes()
        kept = discard_settings(changes, self._link, final_url or self._link)
        if kept != changes:
            self._losses.add(LossCode.IGNORED_SETTING)
        if kept:
            update = CookieUpdate(fence=self._fence, cookies=kept)
            dropped = await _call_with_retries(partial(self._save, self._task, update))
            self._losses.add(LossCode.DROPPED_COOKIE, dropped or 0)

    async def _renew_session(self) -> bool:
        """Replace the jar with the root's, and return whether it holds a newer session."""
        if self._get_session is None:
            raise TaskFailed(LOGIN_FAILED, "this worker cannot request a login session", retryable=True)
        request = SessionRequest(self._fence, expired=self._session)
        new = await _call_with_retries(partial(self._get_session, self._task, request))
        if new.error is not None:
            is_retryable = new.retry_after_s is not None
            raise TaskFailed(LOGIN_FAILED, new.error, retryable=is_retryable, retry_after_s=new.retry_after_s)
        is_newer = new.number > self._session
        self._jar = Cookies(new.cookies, agent=new.agent, losses=self._losses)
        self._session = new.number
        self._evidence = new.evidence
        return is_newer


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
