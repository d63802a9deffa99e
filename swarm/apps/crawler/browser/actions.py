"""Scrolling, clicking and screenshots.

Loading ends when there is nothing more, when the button is gone or disabled, when it wraps around after the pager's
last page, or at a limit that the user has set. Any other end is a warning. ``actions.js`` performs the steps, and
``history.js`` keeps the rows that they remove.
"""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
import trio

from swarm.apps.crawler.browser.model import DEFAULT_MAX_CLICKS, RenderOptions
from swarm.apps.crawler.browser.problems import Problems
from swarm.apps.crawler.browser.tab import VIEWPORT_HEIGHT, VIEWPORT_WIDTH, Tab

#: Chromium cannot draw a larger image in one piece.
MAX_SCREENSHOT_HEIGHT: Final = 16_384
#: Shorter than the time limit of a task that renders, so that the rows loaded until then are returned.
MAX_LOADING_S: Final = 600.0


class _Change(msgspec.Struct, frozen=True, rename="camel"):
    """The effect of a step."""

    has_changed: bool
    #: It added content, not counting rows that were there earlier.
    has_grown: bool
    has_new_rows: bool
    #: It removed rows, which were kept.
    has_replaced: bool
    #: It removed other content.
    has_lost: bool
    #: It brought back earlier content, not counting clocks and tickers.
    is_repeat: bool


class Loader:
    """The scrolls and clicks of one page. ``settle`` waits until the page has reacted."""

    def __init__(
        self, tab: Tab, options: RenderOptions, problems: Problems, settle: Callable[[], Awaitable[None]]
    ) -> None:
        self._tab = tab
        self._options = options
        self._problems = problems
        self._settle = settle
        self._deadline = trio.current_time() + MAX_LOADING_S
        self._scrolls = self._clicks = 0
        self._is_growing = True
        self._has_click_worked = self._has_gone_back = False

    async def run(self) -> bool:
        """Scroll and click in turn while either has an effect. Return whether a limit of the user's stopped that."""
        await self._tab.run_script(_Change, "record")
        while await self._scroll() | await self._click():
            if trio.current_time() > self._deadline:
                self._problems.warn(
                    f"the page was still loading after {MAX_LOADING_S / 60:g} minutes of scrolling and clicking;"
                    " narrow the list, or run 'swarm try --render always' to find its JSON source"
                )
                return False
        return await self._check_scrolling() | await self._check_clicking()

    async def _scroll(self) -> bool:
        """Scroll to where the page ends now, and return whether another scroll may load more."""
        if self._scrolls >= self._options.scroll:
            return False
        changes = []
        is_moving = await self._ask("startScroll")
        while is_moving:
            if trio.current_time() > self._deadline:
                return True
            is_moving = await self._ask("scroll")
            changes.append(await self._record())
        is_virtual = sum(change.has_replaced for change in changes) > 1
        if not changes[-1].has_grown and await self._ask("expectLateWork"):
            changes.append(await self._record())
        was_growing, self._is_growing = self._is_growing, any(change.has_grown for change in changes)
        has_room = await self._ask("canScroll")
        # Reading a virtual list to its end loads nothing, so it does not count towards the limit.
        if self._is_growing and (has_room or not is_virtual):
            self._scrolls += 1
        return self._is_growing or (was_growing and has_room)

    async def _click(self) -> bool:
        """Click the next button, and return whether there was one."""
        selector = self._options.click
        if not selector or self._clicks >= (self._options.max_clicks or DEFAULT_MAX_CLICKS):
            return False
        if not await self._ask("click", selector):
            return False
        self._clicks += 1
        changes = [await self._record()]
        is_ready = changes[0].has_new_rows and await self._ask("canClick", selector)
        if not is_ready and await self._ask("expectLateWork"):
            changes.append(await self._record())
        self._has_click_worked |= any(change.has_changed for change in changes)
        self._has_gone_back |= any(change.is_repeat for change in changes)
        return True

    async def _record(self) -> _Change:
        await self._settle()
        change = await self._tab.run_script(_Change, "record")
        if change.has_lost:
            self._problems.warn(
                "scrolling or clicking replaced content that was not recognised as rows, so it is lost;"
                " name the rows with a CSS selector in --each"
            )
        return change

    async def _check_scrolling(self) -> bool:
        """Warn if scrolling has ended for no recognised reason. Return whether its limit has left more to load."""
        if not self._options.scroll:
            return False
        if await self._ask("isLocked"):
            self._problems.warn("the page cannot be scrolled, probably because of a dialog; close it with --click")
        return self._scrolls >= self._options.scroll and await self._ask("canScroll")

    async def _check_clicking(self) -> bool:
        """Warn if clicking has ended for no recognised reason. Return whether its limit has left more to load."""
        selector, warn = self._options.click, self._problems.warn
        if not selector:
            return False
        if await self._ask("canClick", selector):
            if self._options.max_clicks:
                return True
            warn(f"{selector!r} could still be clicked after {self._clicks} clicks; raise --max-clicks to load more")
        elif not self._clicks:
            if self._options.expects_click and not await self._ask("hasDisabledButton", selector):
                warn(f"nothing was clicked, because no visible element matches {selector!r}; check --click")
        elif self._has_gone_back and not await self._ask("hasVisitedAllPages"):
            warn(f"clicking {selector!r} returned to earlier rows; make --click match only the Next button")
        elif await self._ask("hasSkippedPages", selector):
            warn(f"clicking {selector!r} skipped pages; make --click match only the Next button")
        elif not self._has_click_worked and await self._ask("hasButton", selector):
            warn(f"clicking {selector!r} had no effect; make --click match the button itself, or use --next for a link")
        return False

    async def _ask(self, function: str, *args: object) -> bool:
        return await self._tab.run_script(bool, function, *args)


async def take_screenshot(tab: Tab, problems: Problems) -> bytes:
    """Return a PNG image of the whole page."""
    height = max(VIEWPORT_HEIGHT, (await tab.call("Page.getLayoutMetrics"))["cssContentSize"]["height"])
    if height > MAX_SCREENSHOT_HEIGHT:
        problems.warn(f"the screenshot shows only the first {MAX_SCREENSHOT_HEIGHT} pixels of the page")
    clip = {"x": 0, "y": 0, "width": VIEWPORT_WIDTH, "height": min(height, MAX_SCREENSHOT_HEIGHT), "scale": 1}
    image = await tab.call("Page.captureScreenshot", format="png", clip=clip, captureBeyondViewport=True)
    return base64.b64decode(image["data"])
