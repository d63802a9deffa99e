"""Logging in to sites on behalf of jobs. ``rendezvous.apps.crawler.ledger.logins`` decides when."""

from __future__ import annotations

import asyncio
from contextlib import aclosing, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog

from rendezvous.apps.crawler.ledger.logins import IN_PROGRESS, FinishLogin, LoginOrder, PaceLogin, RequestSession
from rendezvous.apps.crawler.page_parser import PageParser
from rendezvous.apps.crawler.robots.cache import RobotsCache
from rendezvous.ledger.ledger import Ledger
from swarm.apps.crawler.parsing.parser_client import PageSource
from swarm.content.capture import Capture, TaskDeferred, TaskFailed
from swarm.errors import SwarmError
from swarm.model import Reason, Refusal
from swarm.system.net.urls import host_of
from swarm.wire import LoginSession

if TYPE_CHECKING:
    from swarm.apps.crawler.access.login import Session
    from swarm.apps.crawler.extract.login_page import LoginPage

log = structlog.get_logger()


class Logins:
    """The logins in progress. They outlive the requests that started them."""

    def __init__(self, ledger: Ledger, robots: RobotsCache) -> None:
        self._ledger: Final = ledger
        self._robots: Final = robots
        self._running: Final[set[asyncio.Task[None]]] = set()

    async def get_session(self, request: RequestSession) -> LoginSession | Refusal:
        """Return the job's session, or start a login and tell the worker to try again."""
        result = await self._ledger.call(request)
        if not isinstance(result, LoginOrder):
            return result
        task = asyncio.create_task(self._log_in(result))
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return IN_PROGRESS

    async def _log_in(self, order: LoginOrder) -> None:
        finish = partial(FinishLogin, job=order.job, digest=order.digest, host=order.host)
        try:
            session = await self._open_session(order)
        except TaskFailed as exc:
            log.warning("login_failed", reason=exc.detail)
            outcome = finish(error=exc.detail, is_retryable=bool(exc.retryable))
        except Exception as exc:
            # Supervision boundary: without an outcome, the job's tasks would wait and request new logins forever.
            log.exception("login_failed")
            outcome = finish(error=f"cannot log in: unexpected {type(exc).__name__}; see the root's log")
        else:
            outcome = finish(
                cookies=session.cookies.list_all(),
                is_verified=session.is_verified,
                evidence=session.evidence,
                is_repeatable=session.is_repeatable,
                agent=self._robots.access.agent,
            )
            log.info("logged_in", domain=order.host, is_verified=session.is_verified)
        try:
            await self._ledger.call(outcome)
        except SwarmError as exc:  # the login is repeated once the order has expired
            log.warning("login_not_saved", reason=str(exc))

    async def _open_session(self, order: LoginOrder) -> Session:
        from swarm.apps.crawler.access.login import log_in
        from swarm.apps.crawler.access.login_client import LoginServices

        async with aclosing(PageParser(niceness=0)) as parser:  # the job is waiting
            services = LoginServices(
                access=self._robots.access,
                get_rules=partial(self._get_rules, order.options.proxy),
                wait_turn=partial(self._wait_turn, order),
                read_page=partial(_read_login_page, parser),
            )
            session = await log_in(order.options, services, page_url=order.page_url)
        with suppress(TaskDeferred):
            await self._wait_turn(order, order.page_url, 0.0)  # the waiting task sends its request at once
        return session

    async def _wait_turn(self, order: LoginOrder, url: str, delay_s: float) -> None:
        pace = PaceLogin(job=order.job, digest=order.digest, host=host_of(url), delay_s=delay_s)
        try:
            await asyncio.sleep(await self._ledger.call(pace))
        except SwarmError as exc:
            raise TaskDeferred(str(exc), retry_after_s=0.0) from exc

    async def _get_rules(self, proxy: str | None, origin: str) -> str:
        response = await self._robots.rules(origin, proxy=proxy)
        if not isinstance(response, Refusal):
            return response.rules
        if (response.details or {}).get("reason") == Reason.ADDRESS_REFUSED:
            raise TaskFailed(Reason.ADDRESS_REFUSED, response.message)
        raise TaskDeferred(response.message, retry_after_s=response.retry_after_s or 0.0)


async def _read_login_page(parser: PageParser, page: Capture, check: str | None, login_url: str) -> LoginPage | None:
    from swarm.apps.crawler.extract.login_page import read_login_page

    source = PageSource(page.url, page.body, page.charset, page.headers.get("content-type"))
    return await parser.run(read_login_page, [source], check=check, login_url=login_url)
