"""The bridge between a spider's process and the root.

Each of the spider's requests becomes an ``exchange`` task in an open job, identified by a key that is the same in every
run. A spider that was killed starts over and is served the stored responses, which also rebuilds its own state.

A message is a JSON object and a body, preceded by their lengths. ``scrapy_runner`` sends ``start``, any number of
``request`` messages, and ``finish``. The bridge answers with ``ready``, a ``response`` or ``failure`` per request, and
``interrupt`` after Ctrl-C.
"""

from __future__ import annotations

import contextlib
import queue
import socket
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import attrs
import msgspec

from swarm.client.client import Client
from swarm.client.open_jobs import ExchangeResponse
from swarm.content.credentials import find_credential
from swarm.content.request_options import is_reserved_header
from swarm.content.url_keys import find_url_key
from swarm.errors import MalformedInput, SwarmError
from swarm.model import JobId, Reason, Status, is_retryable
from swarm.system.net.interruption import ThreadGroup
from swarm.system.net.urls import canonical
from swarm.system.process.frames import encode_frame, read_frame
from swarm.wire import Dedupe, NewTask, RequestOptions, ResultView, encode

#: The key in a task's ``meta`` that holds the request's key.
_KEY: Final = "request"
_DEDUPE_TTL_S: Final = 7 * 86_400.0
_WAIT_S: Final = 2
#: A request whose worker disappeared is submitted up to this many times. The spider's retries are for site errors.
_MAX_SUBMISSIONS: Final = 3
#: With this many requests in flight, the workers are busy, so calls to the root are delayed to form larger batches.
_BUSY_REQUESTS: Final = 32
_BATCH_DELAY_S: Final = 0.05
#: Limits the memory that downloaded bodies use.
_MAX_BATCH: Final = 100
#: Scrapy or the spider sets these routinely, and workers send their own.
_TRANSPORT_HEADERS: Final = frozenset({"accept-encoding", "connection", "content-length", "keep-alive", "user-agent"})
#: The failure reason of a request that the swarm does not accept.
_BAD_REQUEST: Final = "bad_request"


class Start(msgspec.Struct, tag="start"):
    """The spider's first message."""

    spider: str
    #: Descriptions of overruled settings.
    notes: list[str]
    #: The files that feed exports append to.
    feeds: list[str]


class _Request(msgspec.Struct, tag="request"):
    key: str
    url: str
    method: str
    headers: dict[str, str]
    proxy: str | None
    needs_browser: bool
    #: No response has led to this request, so a key in its URL is the spider's own.
    is_start: bool
    #: Descriptions of overruled meta keys.
    notes: list[str]


class Finish(msgspec.Struct, tag="finish"):
    """The spider's last message."""

    #: The reason that Scrapy gave for closing the spider.
    reason: str
    #: The number of responses that the spider did not handle, by HTTP status.
    ignored: dict[int, int]
    #: The number of exceptions in callbacks and pipelines, and a description of the first.
    errors: tuple[int, str]
    #: The same for feed exports.
    feed_errors: tuple[int, str]
    #: The same for download errors that no errback handled, other than the bridge's failures.
    download_errors: tuple[int, str]
    has_items: bool


_decode: Final = msgspec.json.Decoder(Start | _Request | Finish).decode


def read_messages(connection: socket.socket) -> Iterator[tuple[Any, bytes]]:
    """Yield the spider's messages and their bodies until its process exits."""
    with connection.makefile("rb") as stream, contextlib.suppress(ConnectionError):
        for fields, body in iter(partial(read_frame, stream), None):
            yield _decode(fields), body


@attrs.define
class Totals:
    """The outcomes of a run's requests.

    Attributes:
        responses: The number of responses, including replayed ones.
        replayed: The number of responses that an earlier run had requested.
        failures: The number of requests that still have no response, by reason.
        examples: A URL and an error message for each reason.
        error_statuses: The last status of each URL that returned an HTTP error.
    """

    responses: int = 0
    replayed: int = 0
    failures: Counter[str] = attrs.field(factory=Counter)
    examples: dict[str, tuple[str, str]] = attrs.field(factory=dict)
    error_statuses: dict[str, int] = attrs.field(factory=dict)


class Bridge:
    """The threads that submit a spider's requests and deliver the responses.

    Args:
        client: The connection to the root.
        job: The open job.
        connection: The socket to the spider's process.
        task_fields: Additional fields for each task.
        trust_all_workers: Let any worker send a request that has credentials.
        warn: Called once with each distinct warning.

    Attributes:
        finish: The spider's last message, or None if Scrapy has not closed it.
    """

    def __init__(
        self,
        client: Client,
        job: JobId,
        connection: socket.socket,
        *,
        task_fields: Mapping[str, Any],
        trust_all_workers: bool = False,
        warn: Callable[[str], None],
    ) -> None:
        self._client = client
        self._job = job
        self._connection = connection
        self._task_fields = task_fields
        self._trust_all_workers = trust_all_workers
        self._credentials = SpiderCredentials()
        self._warn = warn
        self._warnings: set[str] = set()
        self._lock = threading.Lock()
        self._cursor: int | None = None
        #: Both by request key: results that the spider has not asked for yet, and tasks that it is waiting for.
        self._stored: dict[str, ResultView] = {}
        self._waiting: dict[str, NewTask] = {}
        self._losses: Counter[str] = Counter()
        self._replayed: set[str] = set()
        self._failed: dict[str, tuple[str, str, str]] = {}
        self._submissions: queue.SimpleQueue[NewTask | None] = queue.SimpleQueue()
        #: Finished tasks, and messages that are ready to send.
        self._deliveries: queue.SimpleQueue[ResultView | dict[str, Any] | None] = queue.SimpleQueue()
        #: Receives None when the spider has exited, or a thread's error.
        self._outcome: queue.SimpleQueue[Exception | None] = queue.SimpleQueue()
        self._threads = ThreadGroup()
        self._totals = Totals()
        self.finish: Finish | None = None

    def load(self) -> int:
        """List the responses that earlier runs have stored, and return their number."""
        while True:
            page = self._client.completions(self._job, self._cursor)
            self._stored |= {view.meta[_KEY]: view for view in page.items if view.status == Status.COMPLETED}
            self._cursor = page.cursor
            if not page.has_more:
                return len(self._stored)

    def start(self, messages: Iterator[tuple[Any, bytes]], *, salt: str) -> None:
        """Let the spider run. ``salt`` keeps request keys from being used to guess secrets."""
        self._deliveries.put({"type": "ready", "salt": salt, "stored_keys": list(self._stored)})
        for target in (lambda: self._receive(messages), self._submit, self._poll, self._deliver):
            self._threads.start(partial(self._supervise, target), "bridge")

    def stop(self) -> None:
        """Stop the threads. Call this before the client or the spider's socket is closed."""
        self._submissions.put(None)
        self._deliveries.put(None)
        with contextlib.suppress(OSError):  # the spider has exited
            self._connection.shutdown(socket.SHUT_RDWR)
        self._threads.stop()

    def wait(self) -> None:
        """Wait for the spider to exit.

        Raises:
            SwarmError: The root is unreachable or rejected a request, or the job was cancelled.
        """
        error = self._outcome.get()
        if error is not None:
            raise error

    def interrupt(self) -> None:
        """Ask the spider to shut down without waiting for its pending requests."""
        self._deliveries.put({"type": "interrupt"})

    def count(self) -> Totals:
        """Return the totals of a run that has ended."""
        totals = attrs.evolve(self._totals, failures=Counter(), examples={})
        for reason, url, detail in list(self._failed.values()):
            totals.failures[reason] += 1
            totals.examples.setdefault(reason, (url, detail))
        return totals

    def _supervise(self, target: Callable[[], None]) -> None:
        try:
            target()
        except Exception as exc:  # noqa: BLE001 -- wait() raises it
            self._outcome.put(exc)

    def _receive(self, messages: Iterator[tuple[Any, bytes]]) -> None:
        for message, body in messages:
            if isinstance(message, Finish):
                self.finish = message
                continue
            try:
                task = self._build_task(message, body)
            except MalformedInput as exc:
                self._deliveries.put(self._record_failure(message.key, message.url, _BAD_REQUEST, str(exc)))
                continue
            self._credentials.record_request(task.request)
            if message.is_start and find_url_key(message.url):
                self._credentials.are_sent = True
            with self._lock:
                if (view := self._stored.pop(message.key, None)) is None:
                    self._waiting[message.key] = task
                    self._submissions.put(task)
                else:
                    self._replayed.add(message.key)
                    self._deliveries.put(view)
        self._outcome.put(None)

    def _build_task(self, request: _Request, body: bytes) -> NewTask:
        if request.needs_browser:
            raise MalformedInput("the request needs scrapy-playwright, but workers have no browser")
        for note in request.notes:
            self._warn_once(note)
        url, headers = canonical(request.url), {}
        for name, value in request.headers.items():
            if not is_reserved_header(name, is_exchange=True):
                headers[name] = value
            elif name.lower() not in _TRANSPORT_HEADERS and (name, value) != ("Host", url.split("/")[2]):
                self._warn_once(f"the {name} header is not sent: the swarm does not allow it")
        return self._client.exchange_task(
            url,
            method=request.method,
            headers=headers,
            body=body,
            proxy=request.proxy,
            meta={_KEY: request.key},
            max_attempts=1,  # Scrapy's retry settings apply instead
            dedupe=Dedupe(key=f"{self._job}/{request.key}", ttl_s=_DEDUPE_TTL_S),
            **self._task_fields,
        )

    def _submit(self) -> None:
        while tasks := self._take_batch(self._submissions):
            is_public = self._trust_all_workers or not self._credentials.are_sent
            receipt = self._client.submit(tasks, job=self._job, trust_all_workers=is_public)
            for warning in receipt.warnings:
                self._warn_once(warning)
            self._delay_if_busy()

    def _poll(self) -> None:
        while True:
            page = self._client.completions(self._job, self._cursor, wait_s=_WAIT_S)
            self._cursor = page.cursor
            if not (page.items or page.has_more) and not self._client.job(self._job).is_open:
                raise SwarmError(f"job {self._job} was cancelled")
            with self._lock:
                for view in page.items:
                    self._handle_completion(view)
            if not page.has_more:
                self._delay_if_busy()

    def _handle_completion(self, view: ResultView) -> None:
        key = view.meta[_KEY]
        if key not in self._waiting:  # an earlier run submitted it
            if view.status == Status.COMPLETED:
                self._stored[key] = view
        elif view.status == Status.CANCELLED:
            raise SwarmError(f"the request for {view.urls[0]} was cancelled")
        elif view.reason == Reason.WORKER_LOST and view.result is None and self._losses[key] + 1 < _MAX_SUBMISSIONS:
            self._losses[key] += 1
            self._submissions.put(self._waiting[key])
        else:
            del self._waiting[key]
            self._deliveries.put(view)

    def _deliver(self) -> None:
        while batch := self._take_batch(self._deliveries):
            messages = [(item, b"") for item in batch if isinstance(item, dict)]
            views = [item for item in batch if isinstance(item, ResultView)]
            messages += [self._build_message(response) for response in self._client.responses_of(views)]
            with contextlib.suppress(ConnectionError):  # _receive reports that the spider has exited
                for fields, body in messages:
                    self._connection.sendall(encode_frame(encode(fields), body))

    def _build_message(self, response: ExchangeResponse) -> tuple[dict[str, Any], bytes]:
        result = response.result
        key, url = result.meta[_KEY], result.urls[0]
        if result.problem:
            raise SwarmError(
                f"cannot read the response from {url}: {result.problem}",
                hint="rerun this command to try again, or add --restart to fetch every page again",
            )
        if response.status is None:
            return self._record_failure(key, url, result.reason or "failed", result.detail or ""), b""
        self._credentials.record_response(response.headers)
        is_replayed = key in self._replayed
        self._replayed.discard(key)
        self._failed.pop(key, None)
        self._totals.error_statuses.pop(url, None)
        if response.status >= HTTPStatus.BAD_REQUEST:
            self._totals.error_statuses[url] = response.status
        self._totals.responses += 1
        self._totals.replayed += is_replayed
        fields = {"status": response.status, "headers": response.headers, "took_s": response.took_s}
        return {"type": "response", "key": key, "is_replayed": is_replayed, **fields}, response.body

    def _record_failure(self, key: str, url: str, reason: str, detail: str) -> dict[str, Any]:
        self._failed[key] = (reason, url, detail)
        return {"type": "failure", "key": key, "reason": reason, "detail": detail, "is_retryable": is_retryable(reason)}

    def _take_batch(self, items: queue.SimpleQueue[Any]) -> list[Any]:
        """Wait for an item, and return it with those behind it. Return an empty list once the bridge has stopped."""
        batch = []
        while (item := items.get()) is not None:
            batch.append(item)
            if len(batch) == _MAX_BATCH or items.empty():
                return batch
        return []

    def _delay_if_busy(self) -> None:
        if len(self._waiting) >= _BUSY_REQUESTS:
            self._threads.stopped.sleep(_BATCH_DELAY_S)

    def _warn_once(self, warning: str) -> None:
        if warning not in self._warnings:
            self._warnings.add(warning)
            self._warn(warning)


class SpiderCredentials:
    """A record of whether a spider has sent any credential other than the cookies that sites have set.

    Its jar's cookies reach the root as a header, like its own.

    Attributes:
        are_sent: It has, so the sites' cookies may belong to a login from now on.
    """

    def __init__(self) -> None:
        #: Hashes, because a site may set a long cookie in every response.
        self._site_cookies: set[int] = set()
        self.are_sent = False

    def record_response(self, headers: Iterable[tuple[str, str]]) -> None:
        for name, value in headers:
            if name.lower() == "set-cookie":
                self._site_cookies.add(_hash_cookie(value.partition(";")[0]))

    def record_request(self, request: RequestOptions | None) -> None:
        if request is None or self.are_sent:
            return
        headers = {name: value for name, value in request.headers.items() if not self._is_from_site(name, value)}
        self.are_sent = find_credential(msgspec.structs.replace(request, headers=headers)) is not None

    def _is_from_site(self, name: str, value: str) -> bool:
        return name.lower() == "cookie" and self._site_cookies.issuperset(map(_hash_cookie, value.split(";")))


def _hash_cookie(pair: str) -> int:
    name, _, value = pair.partition("=")
    return hash((name.strip(), value.strip()))
