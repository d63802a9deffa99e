"""A script that runs Scrapy's command line with the swarm as its download handler.

Usage: ``python scrapy_runner.py FD COMMAND [ARGUMENT ...]``

It runs in the Scrapy project's own Python, so it imports only the standard library and Scrapy, version 2.11 or later.
FD is a socket to ``swarm.apps.crawler.spiders.bridge``, which documents the messages.
"""

from __future__ import annotations

import importlib.util
import sys

if __name__ == "__main__":
    # This directory's modules must not shadow the project's.
    sys.path[:] = [entry for entry in sys.path if not entry.endswith("/swarm/apps/crawler/spiders")]
    if importlib.util.find_spec("scrapy") is None:
        sys.exit(f"error: Scrapy is not installed for {sys.executable}; choose another interpreter with --python")

import asyncio
import hashlib
import heapq
import json
import logging
import os
import signal
import socket
import struct
from base64 import b64decode
from collections import Counter
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import quote, urlsplit
from weakref import WeakSet

import scrapy
from scrapy import Request, exceptions, signals
from scrapy.addons import AddonManager
from scrapy.cmdline import execute
from scrapy.core.downloader.handlers import DownloadHandlers
from scrapy.crawler import Crawler
from scrapy.downloadermiddlewares import httpproxy
from scrapy.downloadermiddlewares.redirect import BaseRedirectMiddleware
from scrapy.http import Headers, Response
from scrapy.http.request import NO_CALLBACK
from scrapy.responsetypes import responsetypes
from scrapy.settings import SETTINGS_PRIORITIES, BaseSettings
from scrapy.utils.defer import maybe_deferred_to_future
from twisted.internet import error as twisted_errors
from twisted.internet.defer import Deferred
from w3lib.url import file_uri_to_path

logger = logging.getLogger("swarm")

#: The lengths of a message's JSON fields and of its body.
_LENGTHS = struct.Struct(">II")
_RECEIVE_BYTES = 256 * 1024
#: Above the priority of ``-s``.
_OVERRULE = max(SETTINGS_PRIORITIES.values()) + 10
#: Responses take longer through the swarm, and the root is more efficient with large batches.
_CONCURRENCY = {"CONCURRENT_REQUESTS": 256, "CONCURRENT_REQUESTS_PER_DOMAIN": 128}
#: A long queue in the swarm would defeat these settings, so they keep Scrapy's own concurrency.
_LIMITS = ("DOWNLOAD_DELAY", "CLOSESPIDER_ITEMCOUNT", "CLOSESPIDER_PAGECOUNT", "CLOSESPIDER_TIMEOUT")
#: Settings that have no effect, with the reasons. They are reported if the project sets them.
_REPLACED_SETTINGS = {
    "JOBDIR": "rerun this command to resume instead",
    "DOWNLOAD_TIMEOUT": "each worker has its own timeout",
    "DOWNLOAD_MAXSIZE": "each worker has its own size limit",
    "DOWNLOAD_BIND_ADDRESS": "workers use their own addresses",
    "DOWNLOAD_HANDLERS_BY_NAME": "workers download all http and https URLs, without a browser",
    "DOWNLOADER_CLIENTCONTEXTFACTORY": "workers always verify certificates",
    "DOWNLOADER_CLIENT_TLS_CIPHERS": "workers use their own TLS settings",
    "DOWNLOADER_CLIENT_TLS_METHOD": "workers use their own TLS settings",
}
#: The same for the keys of ``Request.meta``.
_REPLACED_META = {
    "bindaddress": _REPLACED_SETTINGS["DOWNLOAD_BIND_ADDRESS"],
    "download_handler": _REPLACED_SETTINGS["DOWNLOAD_HANDLERS_BY_NAME"],
    "download_maxsize": _REPLACED_SETTINGS["DOWNLOAD_MAXSIZE"],
    "verbatim_url": "the swarm normalizes URLs",
}
#: The prefix of the statistics that count, by status, the responses that no callback or errback handled.
_IGNORED = "httperror/response_ignored_status_count/"
_HTTP_LIBRARIES = frozenset({"aiohttp", "httpx", "playwright", "requests", "selenium", "urllib.request", "urllib3"})
#: The exception for each failure reason, in current and in older versions of Scrapy. Scrapy retries all of them.
_NETWORK_ERRORS = {
    "dns": getattr(exceptions, "CannotResolveHostError", twisted_errors.DNSLookupError),
    "timeout": getattr(exceptions, "DownloadTimeoutError", twisted_errors.TimeoutError),
    "connect": getattr(exceptions, "DownloadFailedError", twisted_errors.ConnectionLost),
}
_REFUSED_ERROR = getattr(exceptions, "DownloadConnectionRefusedError", twisted_errors.ConnectionRefusedError)


class SwarmDownloadError(Exception):
    """The swarm cannot download a request."""


class TemporarySwarmError(SwarmDownloadError, OSError):
    """A download failed, but may succeed later. Scrapy retries any ``OSError``."""


class RequestKeys:
    """Keys that identify the same request in every run of a spider.

    A key combines a fingerprint with the number of equal requests before it, so a repeated request is sent again.
    """

    def __init__(self, salt: bytes, *, manages_cookies: bool) -> None:
        self._salt = salt
        self._manages_cookies = manages_cookies
        self._counts: Counter[str] = Counter()
        self._released: dict[str, list[int]] = {}

    def take(self, request: Request) -> str:
        fingerprint = self._fingerprint(request)
        if self._released.get(fingerprint):
            return f"{fingerprint}-{heapq.heappop(self._released[fingerprint])}"
        self._counts[fingerprint] += 1
        return f"{fingerprint}-{self._counts[fingerprint]}"

    def release(self, key: str) -> None:
        """Give a key that has no response to the next equal request, such as its retry."""
        fingerprint, _, number = key.partition("-")
        heapq.heappush(self._released.setdefault(fingerprint, []), int(number))

    def _fingerprint(self, request: Request) -> str:
        # The referrer and the jar's cookies depend on the order of responses, which differs between runs. So may
        # the proxy.
        uses_jar = self._manages_cookies and not request.meta.get("dont_merge_cookies")
        ignored = (b"Referer", b"User-Agent", b"Proxy-Authorization", b"Cookie" if uses_jar else None)
        headers = sorted(header for header in request.headers.items() if header[0] not in ignored)
        identity = ascii((request.method, request.url, headers, request.cookies, request.meta.get("cookiejar")))
        return hashlib.blake2b(identity.encode() + request.body, digest_size=16, key=self._salt).hexdigest()


class Connection:
    """The connection to the bridge, which turns requests into responses."""

    def __init__(self, fd: int) -> None:
        self._socket = socket.socket(fileno=fd)
        self._socket.set_inheritable(False)
        self._buffer = bytearray()
        self._pending: dict[str, tuple[Request, Deferred[Response]]] = {}
        self._is_interrupted = False
        self._reason: str | None = None
        #: The number of exceptions in callbacks and pipelines, and a description of the first.
        self._errors = (0, "")
        #: The same for feed exports.
        self._feed_errors = (0, "")
        #: The same for download errors that no errback handled, except the swarm's own, which the bridge counts.
        self._download_errors = (0, "")
        self._swarm_errors: WeakSet[Exception] = WeakSet()
        self.stored_keys: set[str] = set()

    def start(self, crawler: Crawler, notes: list[str]) -> None:
        """Announce the spider, and wait until the bridge has opened its job."""
        name = (crawler.spider or crawler.spidercls).name
        self._send({"type": "start", "spider": name, "notes": notes, "feeds": _list_appended_feeds(crawler, name)})
        while (message := self._pop_message()) is None:
            self._receive()
        self.stored_keys = set(message[0]["stored_keys"])
        self._keys = RequestKeys(
            message[0]["salt"].encode(), manages_cookies=crawler.settings.getbool("COOKIES_ENABLED")
        )
        crawler.signals.connect(self._listen, signals.spider_opened)
        crawler.signals.connect(self._watch_download_errors, signals.spider_opened)
        crawler.signals.connect(self._record_close, signals.spider_closed)
        crawler.signals.connect(self._report_finish, signals.engine_stopped)  # feeds are stored by then
        crawler.signals.connect(self._record_error, signals.spider_error)
        crawler.signals.connect(self._record_error, signals.item_error)
        for source in ("scrapy.extensions.feedexport", "scrapy.utils.signal"):
            logging.getLogger(source).addFilter(self._record_feed_error)

    def download(self, request: Request) -> Deferred[Response]:
        return self._download(request, self._keys.take(request))

    def replay(self, request: Request) -> Deferred[Response] | None:
        """Download a response that an interrupted run has stored, or return None if there is none."""
        key = self._keys.take(request)
        if key in self.stored_keys:
            return self._download(request, key)
        self._keys.release(key)
        return None

    def _download(self, request: Request, key: str) -> Deferred[Response]:
        deferred: Deferred[Response] = Deferred()
        if self._is_interrupted:
            _abandon(request, deferred)
        else:
            self._pending[key] = (request, deferred)
            self._send({"type": "request", "key": key, **_describe_request(request)}, request.body)
        return deferred

    def _handle_message(self, fields: dict[str, Any], body: bytes) -> None:
        if fields["type"] == "interrupt":
            self._is_interrupted = True
            signal.raise_signal(signal.SIGINT)
            while self._pending:
                _abandon(*self._pending.popitem()[1])
        elif fields["key"] in self._pending:
            request, deferred = self._pending.pop(fields["key"])
            if fields["type"] == "failure":
                self._keys.release(fields["key"])
                error = _build_error(fields)
                self._swarm_errors.add(error)
                deferred.errback(error)
            else:
                request.meta["download_latency"] = fields["took_s"]  # AutoThrottle must not count time in the queue
                deferred.callback(_build_response(request, fields, body))

    def _listen(self) -> None:
        reactor = sys.modules.get("twisted.internet.reactor")
        if reactor is None:
            asyncio.get_running_loop().add_reader(self.fileno(), self.doRead)
        else:
            reactor.addReader(self)

    def _record_close(self, reason: str) -> None:
        self._reason = reason

    def _report_finish(self, sender: Any) -> None:
        if self._reason is None:  # the spider was never opened
            return
        stats = sender.stats.get_stats()
        ignored = {name.removeprefix(_IGNORED): count for name, count in stats.items() if name.startswith(_IGNORED)}
        fields = {"reason": self._reason, "ignored": ignored, "has_items": "item_scraped_count" in stats}
        errors = {"errors": self._errors, "feed_errors": self._feed_errors, "download_errors": self._download_errors}
        self._send({"type": "finish", **fields, **errors})

    def _record_error(self, failure: Any, response: Response | None) -> None:
        count, example = self._errors
        if not count:
            error = f"{failure.type.__name__}: {failure.getErrorMessage()}"
            example = f"{response.url}: {error}" if isinstance(response, Response) else error
        self._errors = count + 1, example

    def _watch_download_errors(self, sender: Any) -> None:
        """Count the download errors that no errback handles. Scrapy has no signal for them, but formats each one.

        That leaves out the requests that it drops with ``IgnoreRequest``. Most are dropped on purpose, such as those to
        other sites, but a request with too many redirects is a lost page.
        """
        format_error = sender.logformatter.download_error
        redirect = BaseRedirectMiddleware._redirect

        def record_error(failure: Any, request: Request, *arguments: Any, **options: Any) -> Any:
            if failure.value not in self._swarm_errors:
                self._record_download_error(request, failure.value)
            return format_error(failure, request, *arguments, **options)

        def follow_redirect(middleware: Any, redirected: Request, request: Request, *arguments: Any) -> Any:
            try:
                return redirect(middleware, redirected, request, *arguments)
            except exceptions.IgnoreRequest as exc:
                is_robots_txt = request.callback is NO_CALLBACK and request.meta.get("dont_obey_robotstxt")
                if request.errback is None and not is_robots_txt:
                    self._record_download_error(request, exc)
                raise

        sender.logformatter.download_error = record_error
        BaseRedirectMiddleware._redirect = follow_redirect  # type: ignore[method-assign,assignment]

    def _record_download_error(self, request: Request, error: BaseException) -> None:
        count, example = self._download_errors
        self._download_errors = count + 1, example or f"{request.url}: {type(error).__name__}: {error}"

    def _record_feed_error(self, record: logging.LogRecord) -> bool:
        """Count an error of a feed export, which Scrapy only logs. As a logging filter, keep every record."""
        message = record.getMessage()
        if record.levelno >= logging.ERROR and (record.name.endswith("feedexport") or "FeedExporter." in message):
            count, example = self._feed_errors
            error = record.exc_info[1] if record.exc_info else None
            self._feed_errors = count + 1, example or (f"{type(error).__name__}: {error}" if error else message)
        return True

    def _send(self, fields: dict[str, Any], body: bytes = b"") -> None:
        encoded = json.dumps(fields).encode()
        try:
            self._socket.sendall(_LENGTHS.pack(len(encoded), len(body)) + encoded + body)
        except ConnectionError:
            _exit_orphaned()

    def _receive(self) -> None:
        try:
            data = self._socket.recv(_RECEIVE_BYTES)
        except ConnectionError:
            data = b""
        if not data:
            _exit_orphaned()
        self._buffer += data

    def _pop_message(self) -> tuple[dict[str, Any], bytes] | None:
        if len(self._buffer) < _LENGTHS.size:
            return None
        fields_bytes, body_bytes = _LENGTHS.unpack_from(self._buffer)
        start = _LENGTHS.size + fields_bytes
        if len(self._buffer) < start + body_bytes:
            return None
        message = json.loads(self._buffer[_LENGTHS.size : start]), bytes(self._buffer[start : start + body_bytes])
        del self._buffer[: start + body_bytes]
        return message

    # Twisted's IReadDescriptor

    def doRead(self) -> None:
        self._receive()
        while (message := self._pop_message()) is not None:
            self._handle_message(*message)

    def fileno(self) -> int:
        return self._socket.fileno()

    def logPrefix(self) -> str:
        return "swarm"

    def connectionLost(self, reason: object) -> None:
        """Do nothing. The reactor calls this when it stops."""


def _exit_orphaned() -> None:
    """Exit at once. Failing the pending requests would make an incomplete crawl look finished."""
    logger.error("swarm runspider has exited; rerun it to resume")
    os._exit(1)


def _abandon(request: Request, deferred: Deferred[Response]) -> None:
    """Drop a request without calling its errback. The next run gets its response."""
    request.errback = None
    deferred.errback(exceptions.IgnoreRequest("the spider was interrupted"))


def _describe_request(request: Request) -> dict[str, Any]:
    headers = {
        name.decode("latin-1"): (b"; " if name == b"Cookie" else b", ").join(values).strip().decode("latin-1")
        for name, values in request.headers.items()
        if values
    }
    proxy, authorization = request.meta.get("proxy"), headers.pop("Proxy-Authorization", "")
    if proxy and "://" not in proxy:
        proxy = f"http://{proxy.lstrip('/')}"  # HttpProxyMiddleware turns HOST into //HOST
    if proxy and "@" not in proxy and authorization.startswith("Basic "):
        proxy = _add_credentials(proxy, b64decode(authorization[6:]))
    return {
        "url": request.url,
        "method": request.method,
        "headers": headers,
        "proxy": proxy or None,
        "is_start": _is_start_request(request),
        "needs_browser": bool(request.meta.get("playwright")),
        "notes": [f"meta['{key}'] is overruled: {why}" for key, why in _REPLACED_META.items() if request.meta.get(key)],
    }


def _add_credentials(proxy: str, credentials: bytes) -> str:
    """Return a proxy URL with credentials. An HTTP proxy gets the bytes that Scrapy would send."""
    if proxy.startswith("socks5:"):  # workers expect UTF-8, but Scrapy's default is Latin-1
        try:
            credentials.decode()
        except UnicodeDecodeError:
            credentials = credentials.decode("latin-1").encode()
    return proxy.replace("://", f"://{quote(credentials, safe=':')}@", 1)


def _is_start_request(request: Request) -> bool:
    """Return whether no page has led to a request. Scrapy's own mark misses those that are given to the engine."""
    if request.meta.get("depth") or "redirect_urls" in request.meta:
        return False
    return request.callback is not NO_CALLBACK  # a pipeline's downloads have no depth


def _build_response(request: Request, fields: dict[str, Any], body: bytes) -> Response:
    values: dict[bytes, list[bytes]] = {}
    for name, value in fields["headers"]:
        values.setdefault(name.encode("latin-1").title(), []).append(value.encode("latin-1"))
    headers, flags = Headers(values), ["replayed"] if fields["is_replayed"] else []
    response_class = responsetypes.from_args(headers=headers, url=request.url, body=body)
    return response_class(
        request.url, status=fields["status"], headers=headers, body=body, flags=flags, protocol="HTTP/1.1"
    )


def _wants_body_file(request: Request) -> bool:
    return scrapy.version_info >= (2, 20) and bool(request.meta.get("body_file"))


def _move_body_to_file(response: Response, path: str | os.PathLike[str]) -> Response:
    Path(path).write_bytes(response.body)
    fields = {name: getattr(response, name) for name in ("url", "status", "headers", "flags", "protocol")}
    return scrapy.http.BodyFileResponse(**fields, body_file=path)


def _build_error(fields: dict[str, Any]) -> Exception:
    if fields["reason"] == "robots":
        return exceptions.IgnoreRequest("Forbidden by robots.txt")
    default = TemporarySwarmError if fields["is_retryable"] else SwarmDownloadError
    is_refused = fields["reason"] == "connect" and "connection refused" in fields["detail"].lower()
    error_class = _REFUSED_ERROR if is_refused else _NETWORK_ERRORS.get(fields["reason"], default)
    error: Exception = error_class(f"{fields['reason']}: {fields['detail']}")
    return error


class SwarmDownloadHandler:
    """The handler for HTTP and HTTPS."""

    connection: ClassVar[Connection]
    lazy = False

    @classmethod
    def from_crawler(cls, crawler: Crawler) -> SwarmDownloadHandler:
        return cls()

    async def download_request(self, request: Request) -> Response:
        response: Response = await maybe_deferred_to_future(self.connection.download(request))
        if _wants_body_file(request):
            return _move_body_to_file(response, request.meta["body_file"])
        return response

    async def close(self) -> None:
        """Do nothing. The connection lasts as long as the process."""


class DeferredSwarmDownloadHandler:
    """The same handler for Scrapy before 2.14."""

    lazy = False

    @classmethod
    def from_crawler(cls, crawler: Crawler) -> DeferredSwarmDownloadHandler:
        return cls()

    def download_request(self, request: Request, spider: object) -> Deferred[Response]:
        return SwarmDownloadHandler.connection.download(request)


class ReplayMiddleware:
    """Serve stored responses ahead of the downloader, like ``HttpCacheMiddleware``, so that they skip its delays."""

    async def process_request(self, request: Request, spider: object = None) -> Response | None:
        if not request.url.startswith("http") or _wants_body_file(request):  # the downloader manages temporary files
            return None
        deferred = SwarmDownloadHandler.connection.replay(request)
        if deferred is None:
            return None
        response: Response = await maybe_deferred_to_future(deferred)
        return response


def _list_appended_feeds(crawler: Crawler, spider_name: str) -> list[str]:
    """List the local files that feed exports append to. A name with other parameters is assumed to be unique."""
    paths = []
    for uri, options in crawler.settings.getdict("FEEDS").items():
        path = str(uri).replace("%(name)s", spider_name)
        if not options.get("overwrite") and "%(" not in path and urlsplit(path).scheme in ("", "file"):
            paths.append(os.path.abspath(file_uri_to_path(path) if path.startswith("file:") else path))
    return paths


def _list_overruled(crawler: Crawler) -> list[str]:
    """Describe the parts of the project's configuration that do not apply in the swarm."""
    settings = crawler.settings
    notes = ["USER_AGENT is overruled: workers identify themselves as task-swarm"]
    if not settings.getbool("ROBOTSTXT_OBEY"):
        notes.append("ROBOTSTXT_OBEY = False is overruled: workers always obey robots.txt")
    notes += [f"{name} is overruled: {why}" for name, why in _REPLACED_SETTINGS.items() if settings.getpriority(name)]
    if settings.getdict("DOWNLOAD_HANDLERS").keys() & {"http", "https"}:
        notes.append("DOWNLOAD_HANDLERS is overruled for http and https: workers download all pages, without a browser")
    if settings.getbool("HTTPPROXY_ENABLED") and any(
        name.lower() in ("http_proxy", "https_proxy") for name in os.environ
    ):
        notes.append("http_proxy and https_proxy are not passed to workers; set meta['proxy'] instead")
    modules = (sys.modules.get(base.__module__) for base in crawler.spidercls.__mro__)
    imported = {
        name
        for module in modules
        if module is not None and not module.__name__.startswith("scrapy.")
        for value in vars(module).values()
        if isinstance(name := getattr(value, "__module__", None) or getattr(value, "__name__", None), str)
    }
    notes += [
        f"the spider imports {library}, whose requests bypass the swarm, its rate limit and robots.txt"
        for library in sorted(_HTTP_LIBRARIES)
        if any(f"{name}.".startswith(f"{library}.") for name in imported)
    ]
    return notes


def _configure(crawler: Crawler, connection: Connection) -> None:
    settings = crawler.settings
    connection.start(crawler, _list_overruled(crawler))
    is_async = hasattr(DownloadHandlers, "download_request_async")
    handler = SwarmDownloadHandler if is_async else DeferredSwarmDownloadHandler
    _extend(settings, "DOWNLOAD_HANDLERS", {"http": handler, "https": handler})
    if connection.stored_keys:
        _extend(settings, "DOWNLOADER_MIDDLEWARES", {ReplayMiddleware: 10_000})
    settings.set("JOBDIR", None, _OVERRULE)  # it would skip the requests that were in flight when the spider was killed
    is_throttled = settings.getbool("AUTOTHROTTLE_ENABLED") or getattr(crawler.spider, "download_delay", False)
    if not (is_throttled or settings.getdict("DOWNLOAD_SLOTS") or any(map(settings.getfloat, _LIMITS))):
        settings.setdict(_CONCURRENCY, "default")


def _extend(settings: BaseSettings, name: str, entries: dict[Any, Any]) -> None:
    settings.set(name, {**settings.getdict(name), **entries}, _OVERRULE)


def _overrule_named_handlers() -> None:
    """Give every HTTP request to its scheme's handler. ``meta["download_handler"]`` may name any other, even "ftp"."""
    download = DownloadHandlers.download_request_async

    async def download_by_scheme(handlers: DownloadHandlers, request: Request) -> Response:
        name = request.meta.get("download_handler")
        scheme = urlsplit(request.url).scheme
        if name is None or scheme not in ("http", "https"):
            return await download(handlers, request)
        request.meta["download_handler"] = scheme
        try:
            return await download(handlers, request)
        finally:
            request.meta["download_handler"] = name  # it is part of the fingerprint of a redirect

    DownloadHandlers.download_request_async = download_by_scheme  # type: ignore[method-assign,assignment]


def main() -> None:
    if scrapy.version_info < (2, 11):
        sys.exit(f"error: swarm runspider requires Scrapy 2.11 or later, but {sys.executable} has {scrapy.__version__}")
    connection = SwarmDownloadHandler.connection = Connection(int(sys.argv[1]))
    load_addons = AddonManager.load_settings

    def load_settings(manager: AddonManager, settings: Any) -> None:
        load_addons(manager, settings)
        _configure(manager.crawler, connection)

    # A regular add-on would be dropped by a spider that sets ADDONS, which would then bypass the swarm unnoticed.
    AddonManager.load_settings = load_settings  # type: ignore[method-assign,assignment]
    # HttpProxyMiddleware removes passwords from meta["proxy"], but must not send this machine's proxy to the workers.
    httpproxy.getproxies = dict  # type: ignore[attr-defined]
    if scrapy.version_info >= (2, 20):
        _overrule_named_handlers()
    sys.argv[:2] = ["scrapy"]
    execute()


if __name__ == "__main__":
    main()
