"""One run of the browser: its tabs, the routing of its events and the memory limit of its pages."""

from __future__ import annotations

import contextlib
import math
import os
import signal
from collections.abc import Callable
from typing import Final

import trio

from swarm.apps.crawler.browser.connection import CommandError, Connection, Message
from swarm.apps.crawler.browser.model import RENDER_CRASH, RENDER_MEMORY, BrowserSettings
from swarm.apps.crawler.browser.tab import Tab
from swarm.content.capture import TaskFailed
from swarm.system.platform.processes import is_executable_memory_denied
from swarm.system.platform.resources import read_resident_bytes

#: A script can fill about 1 GB per second.
MEMORY_CHECK_INTERVAL_S: Final = 0.25
#: The time for the browser to start or to respond. It is generous, because the machine may be overloaded.
RESPONSE_TIMEOUT_S: Final = 60.0
#: The browser reports the death of a process within this time, but not its ID.
_CRASH_REPORT_S: Final = 10.0
NO_EXECUTABLE_MEMORY: Final = (
    "the browser cannot run scripts, because executable memory is denied (MemoryDenyWriteExecute)"
)
SYSTEMD_HINT: Final = "under systemd, install the drop-in deploy/swarm-worker-render.conf; see docs/operator.md#systemd"


class Chromium:
    """A running browser."""

    def __init__(self, stream: trio.abc.Stream, settings: BrowserSettings) -> None:
        self._connection = Connection(stream)
        self._settings = settings
        self._tabs: set[Tab] = set()
        self._killed_at = -math.inf

    def add_tab(self, origin: str) -> Tab:
        tab = Tab(self._connection, origin, timeout_s=self._settings.timeout_s)
        self._tabs.add(tab)
        return tab

    def close_tab(self, tab: Tab) -> None:
        self._tabs.discard(tab)
        tab.close()

    async def run(self, on_ready: Callable[[], None]) -> None:
        """Serve the tabs until the browser exits or stops responding, then fail them."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._supervise, on_ready, nursery.cancel_scope)
                await self._connection.run(self._handle_event)
                nursery.cancel_scope.cancel()
        finally:
            for tab in self._tabs:
                tab.fail(TaskFailed(RENDER_CRASH, "the browser crashed", retryable=True))

    async def _supervise(self, on_ready: Callable[[], None], scope: trio.CancelScope) -> None:
        with contextlib.suppress(trio.TooSlowError, CommandError):
            with trio.fail_after(RESPONSE_TIMEOUT_S):
                # On a tab's session, interception would miss shared workers, service workers and pop-ups.
                await self._connection.call("Fetch.enable")
                await self._connection.call("Target.setDiscoverTargets", discover=True)
            on_ready()
            while True:
                await trio.sleep(MEMORY_CHECK_INTERVAL_S)
                with trio.fail_after(RESPONSE_TIMEOUT_S):
                    await self._enforce_memory_limit()
        scope.cancel()

    async def _enforce_memory_limit(self) -> None:
        """Kill the processes of pages that are too large. A limit on the JavaScript heap would miss buffers."""
        for process in (await self._connection.call("SystemInfo.getProcessInfo"))["processInfo"]:
            # The other processes are shared, and hold what pages put into storage.
            pages = 1 if process["type"] == "renderer" else 1 + self._settings.max_tabs
            if (read_resident_bytes(process["id"]) or 0) > pages * self._settings.max_page_bytes:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process["id"], signal.SIGKILL)
                    self._killed_at = trio.current_time()

    def _handle_event(self, method: str, params: Message, session: str | None) -> None:
        if method == "Fetch.requestPaused":
            frame = params["frameId"]
            if owner := next((tab for tab in self._tabs if frame == tab.target or frame in tab.frames), None):
                owner.handle_request(params)
            else:
                self._connection.send("Fetch.failRequest", requestId=params["requestId"], errorReason="Aborted")
            return
        for tab in self._tabs:
            if session == tab.session:
                tab.handle_event(method, params)
            elif method == "Target.targetCrashed" and params["targetId"] == tab.target:
                tab.fail(self._explain_crash(params["status"]))
            elif method == "Target.targetDestroyed" and params["targetId"] == tab.target:
                tab.fail(TaskFailed(RENDER_CRASH, "the page closed its tab", retryable=False))

    def _explain_crash(self, status: str) -> TaskFailed:
        if is_executable_memory_denied():
            return TaskFailed(RENDER_CRASH, f"{NO_EXECUTABLE_MEMORY}; {SYSTEMD_HINT}", retryable=True)
        if status != "killed" or trio.current_time() > self._killed_at + _CRASH_REPORT_S:
            return TaskFailed(RENDER_CRASH, f"the page's process ended unexpectedly ({status})", retryable=True)
        limit_mib = self._settings.max_page_bytes // 1024**2
        return TaskFailed(RENDER_MEMORY, f"the page needed more than {limit_mib} MiB of memory", retryable=False)
