"""The requests of one page. Each is answered locally, refused, or sent through the fetcher."""

from __future__ import annotations

import base64
import contextlib
import re
import time
from collections import Counter
from collections.abc import Hashable
from typing import Final

import attrs
import trio

from swarm.apps.crawler.browser.connection import Message
from swarm.apps.crawler.browser.credentials import build_headers, is_job_site
from swarm.apps.crawler.browser.model import JsonResponse, RenderOptions
from swarm.apps.crawler.browser.problems import Problems, Severity, shorten_url
from swarm.apps.crawler.browser.responses import BLANK_IMAGE, AssetCache, Response, convert_capture, convert_hop
from swarm.apps.crawler.browser.tab import Tab
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.fetcher import Fetcher
from swarm.apps.crawler.web.gate import Gate
from swarm.apps.crawler.web.own_request import PLAIN
from swarm.apps.crawler.web.robots_source import ROBOTS_UNAVAILABLE
from swarm.apps.crawler.web.transfer import RequestParts, canonical_or_refused
from swarm.content.capture import Capture, TaskDeclined, TaskDeferred, TaskFailed
from swarm.content.login import LOGIN_REQUIRED
from swarm.model import Reason
from swarm.system.net.urls import host_of
from swarm.wire import RequestOptions

#: These bound what one page can make a worker do. Large applications need about 200 requests and 20 MB.
MAX_REQUESTS: Final = 1_000
MAX_TRANSFER_BYTES: Final = 128 * 1024**2
MAX_CONCURRENT_REQUESTS: Final = 8
MAX_NAVIGATIONS: Final = 10
#: Further identical requests are polling, which the page does not wait for. ``page.js`` has the same rule.
MAX_REPEATS: Final = 3
#: The time limit pauses while this many data requests wait for a rate limit. Polling with a counter would never end.
MAX_THROTTLED_REQUESTS: Final = 100

_DATA_TYPES: Final = frozenset({"XHR", "Fetch"})
#: The responses that may become part of the page's text.
_CONTENT_TYPES: Final = _DATA_TYPES | {"Document"}
_ASSET_TYPES: Final = frozenset({"Script", "Stylesheet"})
_SCREENSHOT_TYPES: Final = frozenset({"Image", "Font"})
#: Rendering reads a site. Scripts also use POST for that, but not the other methods.
_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS", "POST"})
#: Headers with which browsers and frameworks request pages that the visitor may open next.
_PREFETCH_HEADER: Final = re.compile(
    r"(?:x-)?(?:sec-)?purpose: .*(?:prefetch|preview)|[\w-]+-prefetch: ", re.IGNORECASE
)
#: A random fraction, or a number whose first ten digits may be the Unix time.
_CACHE_BUSTER: Final = re.compile(r"\b0\.\d{10,}|(\d{10})\d*")
_MAX_TIMESTAMP_AGE_S: Final = 600


@attrs.frozen(kw_only=True)
class JobAccess:
    """The means by which a job reaches sites. See ``Browser.render``."""

    context: Hashable
    fetcher: Fetcher
    request: RequestOptions
    cookies: Cookies | None
    gate: Gate
    cache: AssetCache
    purpose: str | None = None


@attrs.frozen(kw_only=True, eq=False)
class _Request:
    id: str
    url: str
    type: str
    method: str
    headers: dict[str, str]
    body: bytes
    is_main_frame: bool


class Interceptor:
    """The handler of a page's requests.

    Attributes:
        allows_navigation: Whether the page may load another document.
        counts: The requests sent, by host.
        activity: A number that changes whenever a request that the page waits for starts or ends.
    """

    def __init__(self, tab: Tab, capture: Capture, options: RenderOptions, job: JobAccess, problems: Problems) -> None:
        self.allows_navigation = True
        self.counts: Counter[str] = Counter()
        self.json_responses: list[JsonResponse] = []
        self.loaded_data = False
        self.activity = 0
        self._tab = tab
        self._capture = capture
        self._options = options
        self._job = job
        self._problems = problems
        self._asset_types = _ASSET_TYPES | _SCREENSHOT_TYPES if options.screenshot else _ASSET_TYPES
        self._slots = trio.CapacityLimiter(MAX_CONCURRENT_REQUESTS)
        self._repeats: Counter[Hashable] = Counter()
        #: The requests that the page waits for, and whether each may pause its time limit.
        self._awaited: dict[_Request, bool] = {}
        self._data_requests = 0
        self._has_left_site = not is_job_site(capture.final_url, job.request, capture.url)
        self._sent: set[_Request] = set()
        self._idle = trio.lowlevel.ParkingLot()
        self._documents = 0
        self._started = 0
        self._transfer_bytes = 0

    @property
    def pending_urls(self) -> list[str]:
        """The URLs that the page is waiting for."""
        return [request.url for request in self._awaited]

    @property
    def is_throttled(self) -> bool:
        """True if the page is waiting for our own limits, and not only for the site."""
        return len(self._sent) < MAX_CONCURRENT_REQUESTS and any(
            may_pause and request not in self._sent for request, may_pause in self._awaited.items()
        )

    async def wait_until_idle(self) -> None:
        while self._awaited:
            await self._idle.park()

    def expect_requests(self) -> None:
        """Wait for repeated requests again, because an action may cause the same request each time."""
        self._repeats.clear()
        self._data_requests = 0

    def abandon_requests(self) -> None:
        """Stop waiting for the requests that are under way."""
        self._awaited.clear()

    async def run(self, events: trio.MemoryReceiveChannel[Message]) -> None:
        """Handle ``Fetch.requestPaused`` events until cancelled.

        Raises:
            TaskFailed: The site blocked a request, or the page exceeded a limit or navigated to an unavailable URL.
            TaskDeclined: The worker may not download anything for now.
        """
        async with trio.open_nursery() as nursery:
            async for event in events:
                request = _read_request(event, is_main_frame=event["frameId"] == self._tab.target)
                if self._needs_network(request):
                    self._check_limits(request)
                    self._await_unless_polling(request)
                    nursery.start_soon(self._forward, request)

    def _await_unless_polling(self, request: _Request) -> None:
        is_data = request.type in _DATA_TYPES
        key = (request.method, _remove_cache_busters(request.url), hash(request.body))
        self._repeats[key] += 1
        if not is_data or self._repeats[key] <= MAX_REPEATS:
            self._data_requests += is_data
            self._awaited[request] = not is_data or self._data_requests <= MAX_THROTTLED_REQUESTS
            self.activity += 1

    def _needs_network(self, request: _Request) -> bool:
        """Return whether a request must be fetched. Otherwise answer it."""
        response = None
        if request.type == "Document" and request.is_main_frame:
            self._documents += 1
            if self._documents == 1:
                response = convert_capture(self._capture)
            elif not self.allows_navigation:
                remedy = "to follow links to further pages, use --next"
                self._problems.warn(f"the page was kept from leaving for {shorten_url(request.url)}; {remedy}")
            elif self._documents > MAX_NAVIGATIONS:
                raise TaskFailed(Reason.TOO_MANY_REDIRECTS, f"scripts loaded more than {MAX_NAVIGATIONS} documents")
            else:
                return True
        elif not self._documents:
            pass  # left over from the tab's previous page
        elif request.type == "Document":
            message = f"the frame {shorten_url(request.url)} was not loaded; to read it, crawl its URL"
            self._problems.add_omission(request.url, message, Severity.DOUBT)
        elif request.type == "EventSource" or request.headers.get("Accept") == "text/event-stream":
            self._problems.add_omission(request.url, f"the event stream {shorten_url(request.url)} was not loaded")
        elif _is_prefetch(request) and not self._options.click:
            pass  # with clicks, the response may be what the next one shows
        elif request.type in _DATA_TYPES or request.type in self._asset_types or request.type == "Other":
            if not request.url.endswith("/favicon.ico"):
                return True
        elif request.type == "Image":
            response = BLANK_IMAGE
        self._tab.answer(request.id, response)
        return False

    async def _forward(self, request: _Request) -> None:
        response, failure = None, None
        try:
            response = await self._load(request)
            failure = _check_status(response.status)
        except TaskFailed as exc:
            failure = exc
        except TaskDeclined as exc:
            if exc.is_temporary or request.type == "Document":
                raise
            failure = TaskFailed(Reason.WORKER_DECLINED, exc.detail)
        except TaskDeferred as exc:
            failure = TaskFailed(ROBOTS_UNAVAILABLE, exc.detail, retryable=True)
        is_data = request.type in _DATA_TYPES
        if failure is None:
            self._problems.clear_failure(request.url)
            if is_data and response and response.status == 200 and (self._options.scroll or self._options.click):
                self._problems.feeds.record(request.url, response.body or b"null")
        elif request.type == "Document":
            detail = f"a script navigated to {shorten_url(request.url)}: {failure.detail}"
            raise TaskFailed(failure.reason, detail, retryable=failure.retryable, retry_after_s=failure.retry_after_s)
        elif request.type in _SCREENSHOT_TYPES | {"Stylesheet"} and failure.reason != Reason.BLOCKED:
            if self._options.screenshot:
                message = f"the screenshot lacks {shorten_url(request.url)} ({failure.reason})"
                self._problems.add_omission(request.url, message)
        else:
            is_ordinary = response is not None and self._is_ordinary(response.status)
            self._problems.add_failure(request.url, failure, is_data=is_data, is_ordinary=is_ordinary)
        self._tab.answer(request.id, response)
        if request in self._awaited:
            del self._awaited[request]
            self.activity += 1
            self._idle.unpark_all()

    def _is_ordinary(self, status: int) -> bool:
        """Return whether a status is one that pages expect: for a missing file, or for a guest's profile."""
        request = self._job.request
        return status in (404, 410) or (status == 401 and not (request.login or request.cookies or request.headers))

    async def _load(self, request: _Request) -> Response:
        if request.type not in self._asset_types or request.method != "GET":
            return await self._fetch(request)
        # CORS headers depend on the Origin header.
        key = (self._job.context, request.url, request.headers.get("Origin"))
        async with self._job.cache.lock(key) as cached:
            return cached or self._job.cache.store(key, await self._fetch(request))

    async def _fetch(self, request: _Request) -> Response:
        def on_admitted() -> None:
            self._sent.add(request)
            self.counts[host_of(url)] += 1

        job, url = self._job, canonical_or_refused(request.url)
        if request.method not in _METHODS:
            raise TaskFailed("bad_request", f"{request.method[:20]} requests are not sent", retryable=False)
        is_own = is_job_site(url, job.request, self._capture.url)
        self._has_left_site |= request.type == "Document" and not is_own
        # Another site's page could read the responses, or send forms. It may only navigate back, as in a redirect.
        is_authorized = is_own and (not self._has_left_site or (request.type, request.method) == ("Document", "GET"))
        headers = build_headers(request.headers, job.request.headers if is_authorized else {})
        parts = RequestParts(method=request.method, headers=headers, body=request.body)
        with contextlib.ExitStack() as stack:
            stack.callback(self._sent.discard, request)
            async with self._slots:
                hop = await job.fetcher.send(
                    url,
                    parts,
                    proxy=job.request.proxy,
                    gate=job.gate,
                    on_admitted=on_admitted,
                    purpose=job.purpose if request.type in _CONTENT_TYPES else None,
                    options=job.request if is_authorized else PLAIN,
                    cookies=job.cookies,
                )
        self._transfer_bytes += len(hop.body)
        response = convert_hop(hop)
        if job.cookies is not None:
            job.cookies.extract(url, response.get_all("set-cookie"))
        is_data = request.type in _DATA_TYPES and hop.status < 300 and bool(hop.body)
        self.loaded_data |= is_data
        if self._options.record_json and is_data and hop.body[:100].lstrip()[:1] in (b"{", b"["):
            self.json_responses.append(
                JsonResponse(url=url, method=request.method, request_body=request.body, body=hop.body)
            )
        return response

    def _check_limits(self, request: _Request) -> None:
        self._started += 1
        self._transfer_bytes += len(request.body)
        if self._started > MAX_REQUESTS:
            raise TaskFailed(Reason.TOO_LARGE, f"the page made more than {MAX_REQUESTS} requests")
        if self._transfer_bytes > MAX_TRANSFER_BYTES:
            raise TaskFailed(Reason.TOO_LARGE, f"the page transferred more than {MAX_TRANSFER_BYTES // 1024**2} MiB")


def _read_request(event: Message, *, is_main_frame: bool) -> _Request:
    request = event["request"]
    return _Request(
        id=event["requestId"],
        url=request["url"],
        type=event["resourceType"],
        method=request["method"],
        headers=request["headers"],
        body=b"".join(base64.b64decode(entry.get("bytes", "")) for entry in request.get("postDataEntries", ())),
        is_main_frame=is_main_frame,
    )


def _is_prefetch(request: _Request) -> bool:
    return any(_PREFETCH_HEADER.match(f"{name}: {value}") for name, value in request.headers.items())


def _remove_cache_busters(url: str) -> str:
    """Remove random numbers and the current time from a URL. Other long numbers, such as ISBNs, identify items."""
    return _CACHE_BUSTER.sub(
        lambda match: match[0] if match[1] and abs(int(match[1]) - time.time()) > _MAX_TIMESTAMP_AGE_S else "", url
    )


def _check_status(status: int) -> TaskFailed | None:
    if status < 400:
        return None
    if status == 401:
        return TaskFailed(LOGIN_REQUIRED, "HTTP 401")
    reason = Reason.HTTP_5XX if status >= 500 else Reason.HTTP_408 if status == 408 else Reason.HTTP_4XX
    return TaskFailed(reason, f"HTTP {status}")
