"""A real browser and fetcher for tests."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator

import attrs
import pytest
import trio

from harness.patience import TEST_TIMEOUT_S
from harness.sites import reply
from swarm.apps.crawler.browser.model import BrowserSettings, RenderOptions
from swarm.apps.crawler.browser.pool import Browser, open_browser
from swarm.apps.crawler.web.fetcher import Fetcher, FetchSettings, open_fetcher
from swarm.apps.crawler.web.gate import OPEN
from swarm.apps.crawler.web.own_request import PLAIN
from swarm.content.capture import TaskFailed
from swarm.system.process.browser import find_browser
from swarm.wire import RobotsAnswer

#: Set TEST_BROWSER=chromium to run the tests with another browser.
PROGRAM = os.environ.get("TEST_BROWSER", "chromium-headless-shell")
ALICE = "0x71C7656EC7ab88b098defB751B7401B5f6d8976F"
ROBOTS = "User-agent: *\nDisallow: /private"
PRELUDE = """<!doctype html><body><main></main><script>
const show = (text) => document.querySelector("main").insertAdjacentHTML("beforeend", `<p>${text}</p>`);
const get = (...args) => fetch(...args).then((response) => response.text());
</script>"""


def page(script="", html="", headers=None):
    """Build a page whose script can call ``show(text)`` and ``get(url)``."""
    body = f"{PRELUDE}{html}<script>{script}</script>"
    return reply(body.encode(), headers={"Content-Type": "text/html", **(headers or {})})


def script(source, headers=None):
    return reply(source.encode(), headers={"Content-Type": "text/javascript", **(headers or {})})


def select(rendered, selector="main p"):
    from selectolax.lexbor import LexborHTMLParser

    return [node.text() for node in LexborHTMLParser(rendered.html.decode()).css(selector)]


@attrs.frozen
class Renderer:
    browser: Browser
    fetcher: Fetcher

    async def render(self, url, *, context="job", request=PLAIN, cookies=None, gate=OPEN, **options):
        capture = await self.fetcher.get(url, options=request, cookies=cookies)
        return await self.browser.render(
            capture,
            RenderOptions(**options),
            context=context,
            fetcher=self.fetcher,
            request=request,
            cookies=cookies,
            gate=gate,
        )

    async def expect_failure(self, url, **options):
        with pytest.raises(TaskFailed) as failed:
            await self.render(url, **options)
        return failed.value


@contextlib.asynccontextmanager
async def open_renderer(**settings) -> AsyncIterator[Renderer]:
    """Open a browser whose fetcher may connect only to 127.0.0.1, and not request /private."""

    async def robots(origin):
        return RobotsAnswer(origin=origin, rules=ROBOTS, fresh_s=3600)

    settings = {"program": find_browser(PROGRAM), "timeout_s": TEST_TIMEOUT_S / 3} | settings
    async with (
        open_fetcher(FetchSettings(allow_networks=("127.0.0.1/32",)), robots=robots, worker=ALICE) as fetcher,
        open_browser(BrowserSettings(**settings)) as browser,
    ):
        with trio.fail_after(TEST_TIMEOUT_S):
            yield Renderer(browser, fetcher)
