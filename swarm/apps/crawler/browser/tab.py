"""A tab in a private browser context, which renders pages of one job and origin in turn.

Reusing a tab costs a third of the CPU time of opening one, because its process keeps the compiled scripts.
"""

from __future__ import annotations

import contextlib
import functools
import json
import math
from collections.abc import Iterator, Sequence
from importlib import resources
from typing import Any, Final, TypeVar

import msgspec
import trio

from swarm.apps.crawler.browser.connection import CommandError, Connection, Message
from swarm.apps.crawler.browser.model import RENDER_CRASH, RENDER_TIMEOUT, RenderOptions
from swarm.apps.crawler.browser.responses import Response
from swarm.content.capture import TaskFailed

VIEWPORT_WIDTH: Final = 1280
VIEWPORT_HEIGHT: Final = 800
#: Without a screenshot, the page is laid out for the viewport but only this much of it is drawn. The full browser
#: subtracts its toolbars from the height, and runs no animation frames if nothing is left.
_DRAWN_SIZE: Final = {"width": 64, "height": 300}
_SCRIPTS: Final = ("history.js", "actions.js", "page.js")

T = TypeVar("T")


class Tab:
    """A tab. Call ``open`` first and ``close`` last.

    Attributes:
        target: The tab's ID, which is also that of its main frame.
        frames: The IDs of the current page's other frames.
        loading: The IDs of the scripts and style sheets that the page is loading, even from its own cache.
        activity: A number that changes whenever ``loading`` does.
        pages: The number of pages that it has loaded.
        failure: The reason why it cannot be used any more.
    """

    def __init__(self, connection: Connection, origin: str, *, timeout_s: float) -> None:
        self.target = ""
        self.session = ""
        self.frames: set[str] = set()
        self.loading: set[str] = set()
        self.activity = 0
        self.pages = 0
        self.failure: TaskFailed | None = None
        self._connection = connection
        self._origin = origin
        self._timeout_s = timeout_s
        self._context = ""
        self._has_left_origin = False
        self._scope = trio.CancelScope()
        self._requests: trio.MemorySendChannel[Message] | None = None

    async def open(self, options: RenderOptions) -> None:
        self._context = (await self._call_browser("Target.createBrowserContext"))["browserContextId"]
        self._connection.send("Browser.setDownloadBehavior", behavior="deny", browserContextId=self._context)
        size = {} if options.screenshot else _DRAWN_SIZE
        created = await self._call_browser(
            "Target.createTarget", url="about:blank", browserContextId=self._context, **size
        )
        self.target = created["targetId"]
        attached = await self._call_browser("Target.attachToTarget", targetId=self.target, flatten=True)
        self.session = attached["sessionId"]
        await self.call("Page.enable")
        await self.call("Network.enable", maxTotalBufferSize=1, maxResourceBufferSize=1, maxPostDataSize=1)
        await self.call(
            "Emulation.setDeviceMetricsOverride",
            width=VIEWPORT_WIDTH,
            height=VIEWPORT_HEIGHT,
            deviceScaleFactor=1,
            mobile=False,
            dontSetVisibleSize=not options.screenshot,
        )
        arguments = json.dumps([bool(options.scroll), options.rows])
        source = f"(() => {{\n{_read_scripts()}\ninstall(...{arguments})}})()"
        await self.call("Page.addScriptToEvaluateOnNewDocument", source=source, runImmediately=True)

    def close(self) -> None:
        """Discard the tab and all its state. This also ends a process that hangs."""
        if self._context:
            self._connection.send("Target.disposeBrowserContext", browserContextId=self._context)

    def fail(self, failure: TaskFailed) -> None:
        """Interrupt the tab's user with a failure."""
        self.failure = self.failure or failure
        self._scope.cancel()

    @contextlib.contextmanager
    def watch(self) -> Iterator[None]:
        """Raise ``TaskFailed`` from the block as soon as the tab fails, or if the browser rejects a command."""
        try:
            with trio.CancelScope() as self._scope:
                if self.failure is not None:
                    raise self.failure
                yield
        except CommandError as exc:
            raise self.failure or TaskFailed(RENDER_CRASH, f"the browser failed: {exc}", retryable=True) from exc
        if self.failure is not None:
            raise self.failure

    async def call(self, method: str, /, **params: Any) -> Message:
        """Run a command in the tab.

        Raises:
            TaskFailed: The page did not respond.
            CommandError: The browser rejected the command.
        """
        with trio.move_on_after(self._timeout_s):
            return await self._connection.call(method, self.session, **params)
        detail = f"the page's scripts kept the browser busy for more than {self._timeout_s:g} s"
        raise TaskFailed(RENDER_TIMEOUT, detail, retryable=not self.pages)  # before any page, the machine is to blame

    async def run_script(self, result_type: type[T], function: str, *args: object) -> T:
        """Call a function of ``page.js``.

        Raises:
            CommandError: The page navigated meanwhile, or its scripts broke the function.
        """
        expression = f"__swarm.{function}(...{json.dumps(args)})"
        response = await self.call("Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in response:
            raise CommandError(f"{function}: {str(response['result'].get('description'))[:200]}")
        try:
            return msgspec.convert(response["result"].get("value"), result_type)
        except (msgspec.ValidationError, UnicodeError) as exc:
            raise CommandError(f"{function}: {exc}") from exc

    async def navigate(self, url: str) -> None:
        """Start loading a page."""
        await self.call("Emulation.setScriptExecutionDisabled", value=False)
        if error := (await self.call("Page.navigate", url=url)).get("errorText"):
            raise TaskFailed(RENDER_CRASH, f"the browser could not open the page: {error}", retryable=False)

    async def set_cookies(self, cookies: Sequence[Message]) -> list[str]:
        """Add cookies, and return the names of those that the browser rejects."""
        try:
            if cookies:
                await self._call_browser("Storage.setCookies", cookies=cookies, browserContextId=self._context)
        except CommandError:
            if len(cookies) == 1:
                return [cookies[0]["name"]]
            return [name for cookie in cookies for name in await self.set_cookies([cookie])]
        return []

    @contextlib.contextmanager
    def intercept(self) -> Iterator[trio.MemoryReceiveChannel[Message]]:
        """Yield the requests of one page. Each needs an ``answer``."""
        self.pages += 1
        self._requests, receiver = trio.open_memory_channel[Message](math.inf)
        try:
            yield receiver
        finally:
            self._requests = None

    def answer(self, request_id: str, response: Response | None) -> None:
        """Complete a request, or refuse it if there is no response."""
        if response is None:
            self._connection.send("Fetch.failRequest", requestId=request_id, errorReason="Aborted")
        else:
            self._connection.send("Fetch.fulfillRequest", requestId=request_id, **response.encode())

    async def reset(self) -> bool:
        """Stop the page and delete what it stored. Return whether the tab is fit for another page."""
        if self._has_left_origin:
            return False
        # Loading a blank page instead would add half the CPU time of a small page.
        await self.call("Emulation.setScriptExecutionDisabled", value=True)
        await self.run_script(bool, "stop")
        self.frames.clear()
        await self.call("Storage.clearDataForOrigin", origin=self._origin, storageTypes="all")
        await self._call_browser("Storage.clearCookies", browserContextId=self._context)
        return True

    def handle_request(self, event: Message) -> None:
        """Handle ``Fetch.requestPaused`` for one of the tab's frames."""
        if self._requests is None:
            self.answer(event["requestId"], None)
            return
        if event["resourceType"] == "Document" and event["frameId"] == self.target:
            self._has_left_origin |= not event["request"]["url"].startswith(f"{self._origin}/")
        self._requests.send_nowait(event)

    def handle_event(self, method: str, params: Message) -> None:
        """Handle an event of the tab's session."""
        if method == "Network.requestWillBeSent":
            # A worker's script has no loader, and its end is reported to the worker.
            if params.get("type") in ("Script", "Stylesheet") and params["loaderId"]:
                self.loading.add(params["requestId"])
                self.activity += 1
        elif method in ("Network.loadingFinished", "Network.loadingFailed") and params["requestId"] in self.loading:
            self.loading.remove(params["requestId"])
            self.activity += 1
        elif method == "Page.frameNavigated" and params["frame"]["id"] == self.target:
            self.loading.clear()
        elif method == "Page.frameAttached":
            self.frames.add(params["frameId"])
        elif method == "Page.javascriptDialogOpening":
            self._connection.send("Page.handleJavaScriptDialog", self.session, accept=params["type"] == "beforeunload")

    async def _call_browser(self, method: str, /, **params: Any) -> Message:
        with trio.move_on_after(self._timeout_s):
            return await self._connection.call(method, **params)
        raise TaskFailed(RENDER_CRASH, f"the browser did not respond within {self._timeout_s:g} s", retryable=True)


@functools.cache
def _read_scripts() -> str:
    return "\n".join(resources.files(__package__).joinpath(name).read_text(encoding="utf-8") for name in _SCRIPTS)
