"""The entry point for rendering: a browser that starts on demand, and a bounded pool of reusable tabs."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Hashable
from pathlib import Path
from typing import Final

import structlog
import trio

from swarm.apps.crawler.browser.chromium import NO_EXECUTABLE_MEMORY, SYSTEMD_HINT, Chromium
from swarm.apps.crawler.browser.interception import JobAccess
from swarm.apps.crawler.browser.launch import open_program
from swarm.apps.crawler.browser.model import RENDER_CRASH, BrowserSettings, RenderedPage, RenderOptions
from swarm.apps.crawler.browser.page import render_page
from swarm.apps.crawler.browser.responses import AssetCache
from swarm.apps.crawler.browser.tab import Tab
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.fetcher import Fetcher
from swarm.apps.crawler.web.gate import OPEN, Gate
from swarm.apps.crawler.web.own_request import PLAIN
from swarm.content.capture import Capture, TaskFailed
from swarm.errors import ConfigurationError
from swarm.system.net.urls import origin_of
from swarm.system.platform.processes import is_executable_memory_denied
from swarm.system.process.exception_groups import single_exception
from swarm.wire import RequestOptions

log = structlog.get_logger()

#: A tab's process grows with every page, so it is replaced after this many.
MAX_PAGES_PER_TAB: Final = 50
#: The browser exits after this long without a page, which returns its memory.
IDLE_TIMEOUT_S: Final = 120.0
#: A page that takes longer to unload is discarded with its tab.
RESET_TIMEOUT_S: Final = 5.0


@contextlib.asynccontextmanager
async def open_browser(settings: BrowserSettings) -> AsyncIterator[Browser]:
    """Open a browser. Its program starts with the first page, and again after a crash."""
    browser = Browser(settings)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(browser.run)
            yield browser
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        if (error := single_exception(group)) is None:
            raise
        raise error from error.__cause__


def verify_browser(program: Path) -> None:
    """Start a browser and close it again.

    Raises:
        ConfigurationError: It does not start, or could not run scripts.
    """

    async def start() -> None:
        async with open_browser(BrowserSettings(program=program)) as browser, browser._use_chromium():
            pass

    if is_executable_memory_denied():  # the browser would start, and crash on the first script
        raise ConfigurationError(NO_EXECUTABLE_MEMORY, hint=SYSTEMD_HINT)
    try:
        trio.run(start)
    except TaskFailed as exc:
        hint = "check that it runs as this user; its sandbox needs user namespaces or the chromium-sandbox package"
        raise ConfigurationError(exc.detail, hint=f"{hint}\n{SYSTEMD_HINT}") from exc


class Browser:
    """A renderer of pages. Create it with ``open_browser``."""

    def __init__(self, settings: BrowserSettings) -> None:
        self._settings = settings
        self._slots = trio.Semaphore(settings.max_tabs)
        self._cache = AssetCache()
        self._chromium: Chromium | None = None
        #: Tabs that await another page, each with its key. The least recently used comes first.
        self._idle_tabs: dict[Tab, Hashable] = {}
        self._is_needed = trio.Event()
        self._has_started = trio.Event()
        self._start_error = ""
        self._idle_scope = trio.CancelScope()

    async def render(
        self,
        capture: Capture,
        options: RenderOptions,
        *,
        context: Hashable,
        fetcher: Fetcher,
        request: RequestOptions = PLAIN,
        cookies: Cookies | None = None,
        gate: Gate = OPEN,
        purpose: str | None = None,
    ) -> RenderedPage:
        """Run the scripts of a page, and return the result once it has settled.

        Args:
            capture: The HTML document. It is not fetched again. The fragment of its URL selects a hash route.
            options: What to wait for and to do on the page.
            context: Identifies the job. Pages with different contexts share no tab and no cached file.
            fetcher: Sends the page's requests.
            request: The job's headers, cookies and proxy.
            cookies: The jar to use and update.
            gate: Admits each request. It is entered concurrently.
            purpose: The intended use of the documents and data that the page loads.

        Raises:
            TaskFailed: With reason ``render_timeout``, ``render_crash`` or ``render_memory``; ``selector_missing`` or
                ``bad_spec`` for a selector that never matches or is invalid; ``too_large``; or the reason why a request
                that the page depends on failed, such as ``blocked`` or ``http_5xx``.
            TaskDeclined: A limit of the worker's owner rules out the page.
        """
        job = JobAccess(
            context=context,
            fetcher=fetcher,
            request=request,
            cookies=cookies,
            gate=gate,
            cache=self._cache,
            purpose=purpose,
        )
        origin = origin_of(capture.final_url)
        key = (context, origin, options)
        async with self._use_chromium() as chromium:
            tab = self._take_idle_tab(chromium, key) or chromium.add_tab(origin)
            try:
                with tab.watch():
                    if not tab.pages:
                        await tab.open(options)
                    page = await render_page(tab, capture, options, job, timeout_s=self._settings.timeout_s)
                with contextlib.suppress(TaskFailed), trio.move_on_after(RESET_TIMEOUT_S), tab.watch():
                    if tab.pages < MAX_PAGES_PER_TAB and await tab.reset():
                        self._idle_tabs[tab] = key
                return page
            finally:
                if tab not in self._idle_tabs:
                    chromium.close_tab(tab)

    async def run(self) -> None:
        """Run the program whenever it is needed, until cancelled."""
        while True:
            await self._is_needed.wait()
            has_started, self._start_error = self._has_started, ""
            try:
                await self._run_program(has_started)
            except Exception as exc:  # pages control much of what the browser sends, and must not stop the worker
                log.exception("browser_failed")
                self._start_error = str(exc)
            self._chromium = None
            self._idle_tabs.clear()
            if not has_started.is_set():
                self._is_needed, self._has_started = trio.Event(), trio.Event()
                has_started.set()

    async def _run_program(self, has_started: trio.Event) -> None:
        def on_ready() -> None:
            self._chromium, self._is_needed, self._has_started = chromium, trio.Event(), trio.Event()
            has_started.set()
            log.info("browser_started", program=str(self._settings.program), pid=program.pid)

        async with open_program(self._settings.program) as program:
            chromium = Chromium(program.stream, self._settings)
            with trio.CancelScope() as self._idle_scope:
                await chromium.run(on_ready)
                self._idle_scope.cancel()  # marks the browser as unusable while its processes end
                self._start_error = program.read_error()
                log.warning("browser_exited", error=self._start_error)

    @contextlib.asynccontextmanager
    async def _use_chromium(self) -> AsyncIterator[Chromium]:
        """Wait for a free slot and a running browser."""
        try:
            async with self._slots:
                self._idle_scope.deadline = float("inf")
                if self._chromium is None or self._idle_scope.cancel_called:
                    self._is_needed.set()
                    await self._has_started.wait()
                if self._chromium is None:
                    detail = f"{self._settings.program} did not start: {self._start_error}"
                    raise TaskFailed(RENDER_CRASH, detail, retryable=True)
                yield self._chromium
        finally:
            if self._slots.value == self._settings.max_tabs:
                self._idle_scope.deadline = trio.current_time() + IDLE_TIMEOUT_S

    def _take_idle_tab(self, chromium: Chromium, key: Hashable) -> Tab | None:
        """Return an idle tab with this key. If there is none, make room for a new one."""
        for tab in reversed(self._idle_tabs):
            if self._idle_tabs[tab] == key and tab.failure is None:
                del self._idle_tabs[tab]
                return tab
        if len(self._idle_tabs) > self._slots.value:
            oldest = next(iter(self._idle_tabs))
            del self._idle_tabs[oldest]
            chromium.close_tab(oldest)
        return None
