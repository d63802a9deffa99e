"""Waiting until a page has no work left.

Three observers must be idle at once, because none of them sees everything. ``page.js`` knows the page's timers and
calls, but not ``import()``. The tab knows the scripts that are loading. The interceptor knows the requests of workers.
"""

from __future__ import annotations

import contextlib
import math
from typing import Final

import msgspec
import trio

from swarm.apps.crawler.browser.connection import CommandError
from swarm.apps.crawler.browser.interception import Interceptor
from swarm.apps.crawler.browser.model import RENDER_TIMEOUT
from swarm.apps.crawler.browser.problems import Problems, Severity, shorten_url
from swarm.apps.crawler.browser.tab import Tab
from swarm.content.capture import TaskFailed
from swarm.model import Reason

#: The longest time between two checks of the time limit.
CHECK_INTERVAL_S: Final = 0.5
#: The time limit once ``wait_for`` matches, or for the actions on a page that never settles, such as with a long poll.
GRACE_S: Final = 10.0
#: The pause after a check that a navigation interrupted.
_RETRY_INTERVAL_S: Final = 0.05


class _State(msgspec.Struct, frozen=True, rename="camel"):
    is_parsed: bool = False
    is_quiet: bool = False
    has_match: bool = False


async def settle(
    tab: Tab, interceptor: Interceptor, problems: Problems, *, timeout_s: float, wait_for: str | None = None
) -> bool:
    """Wait until the page has settled and ``wait_for`` matches. Return False, with a warning, if it is still busy.

    Raises:
        TaskFailed: The document did not load, or the selector did not match in time.
    """
    state, elapsed_s = _State(), 0.0
    while elapsed_s < timeout_s:
        started_at = trio.current_time()
        with trio.move_on_after(CHECK_INTERVAL_S):
            await interceptor.wait_until_idle()
        if interceptor.is_throttled:
            continue
        activity = interceptor.activity + tab.activity
        try:
            state = await tab.run_script(_State, "settle", wait_for, CHECK_INTERVAL_S * 1000)
        except CommandError:
            state = _State()
            await trio.sleep(_RETRY_INTERVAL_S)
        is_loading = interceptor.pending_urls or tab.loading or interceptor.activity + tab.activity != activity
        if state.is_quiet and not is_loading:
            if state.has_match:
                return True
            problems.raise_if_temporary()
        elapsed_s += trio.current_time() - started_at
        if wait_for and state.has_match:
            timeout_s = min(timeout_s, math.ceil(elapsed_s + GRACE_S))
    with contextlib.suppress(CommandError):
        state = await tab.run_script(_State, "settle", wait_for, 0)
    if not state.is_parsed:
        raise TaskFailed(RENDER_TIMEOUT, _describe_delay("load", timeout_s, interceptor), retryable=True)
    for url in interceptor.pending_urls:
        problems.add_failure(url, TaskFailed(RENDER_TIMEOUT, "no response in time", retryable=True))
    if not state.has_match:
        messages = [message for severity in Severity for message in problems.list_messages(severity)]
        causes = "".join(f"; {message}" for message in messages[:2])
        raise TaskFailed(Reason.SELECTOR_MISSING, f"nothing matched {wait_for!r} within {timeout_s:g} s{causes}")
    problems.warn(_describe_delay("settle", timeout_s, interceptor))
    # Otherwise every later scroll or click would wait for the same work.
    interceptor.abandon_requests()
    with contextlib.suppress(CommandError):
        await tab.run_script(bool, "abandonWork")
    return False


def _describe_delay(verb: str, timeout_s: float, interceptor: Interceptor) -> str:
    cause = "".join(f"; it was waiting for {shorten_url(url)}" for url in interceptor.pending_urls[:1])
    return f"the page did not {verb} within {timeout_s:g} s{cause}"
