"""The client of the parser subprocess, ``swarm.apps.crawler.parsing.parser_process``.

It uses anyio because workers run on trio and the root runs on asyncio.
"""

from __future__ import annotations

import contextlib
import io
import math
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from subprocess import DEVNULL, PIPE, TimeoutExpired, run
from types import SimpleNamespace
from typing import Any, Final, NamedTuple, get_type_hints

import anyio
import attrs
import orjson
import structlog

import swarm
from swarm.system.platform.processes import schedule_as_batch
from swarm.system.platform.resources import read_resident_bytes
from swarm.system.process.connected import start_connected
from swarm.system.process.frames import LENGTHS, encode_frame, read_frame

#: The slowest real 1 MB page seen takes a second. Much longer means a hostile page or a runaway selector.
PARSE_TIMEOUT_S: Final = 20.0
#: Requests that are pipelined behind a page this slow are moved to another process.
SLOW_PAGE_S: Final = 2.0
MAX_PIPELINED: Final = 64
#: A process rarely returns memory to the system, so it is retired once it holds this much. A new one uses 45 MB.
MAX_RESIDENT_BYTES: Final = 160 * 1024 * 1024
MEMORY_CHECK_BYTES: Final = 1024 * 1024
RECEIVE_BYTES: Final = 64 * 1024
KILL_TIMEOUT_S: Final = 5.0

#: -P keeps the current directory off ``sys.path``, where a user's ``html.py`` would shadow the standard library.
_COMMAND: Final = (sys.executable, "-P", "-m", "swarm.apps.crawler.parsing.parser_process")
#: The variables that an interpreter can need to start and to find its libraries and packages. Nothing else is
#: inherited, so the parser sees none of its parent's secrets.
_STARTUP_VARIABLES: Final = (
    "LD_LIBRARY_PATH",
    "LD_PRELOAD",
    "DYLD_LIBRARY_PATH",
    "DYLD_FALLBACK_LIBRARY_PATH",
    "DYLD_FRAMEWORK_PATH",
    "PYTHONHOME",
    "PYTHONPLATLIBDIR",
    "PYTHONNOUSERSITE",
    "PYTHONUSERBASE",
    "HOME",  # the default base of ``pip install --user``
    "SYSTEMROOT",  # Windows finds its own libraries with it
    "APPDATA",  # the base of ``pip install --user`` on Windows
)
_ALLOCATOR_SETTINGS: Final = {
    # By default, glibc can return a tree's memory to the system after each page, and fault it in again for the next.
    "MALLOC_TRIM_THRESHOLD_": str(16 * 1024 * 1024),
    "MALLOC_MMAP_THRESHOLD_": str(8 * 1024 * 1024),
}

log = structlog.get_logger()


class ParserDied(Exception):
    """The parser process exited before it responded."""


class ParserRetired(Exception):
    """The process was retired before it reached this request, which can be sent to another one."""


class PageSource(NamedTuple):
    """A response body, and what is needed to parse it."""

    url: str
    body: bytes
    charset: str | None
    content_type: str | None


def _build_environment() -> dict[str, str]:
    environment = {name: os.environ[name] for name in _STARTUP_VARIABLES if name in os.environ}
    search_path = [str(Path(swarm.__file__).parent.parent)]
    if inherited_path := os.environ.get("PYTHONPATH"):
        search_path.append(inherited_path)
    return environment | _ALLOCATOR_SETTINGS | {"PYTHONPATH": os.pathsep.join(search_path)}


def name_analysis(function: Callable[..., object]) -> str:
    """Return the name by which the parser process finds a function of ``swarm.apps.crawler.extract``."""
    return f"{function.__module__}.{function.__name__}".removeprefix("swarm.apps.crawler.extract.")


@cache
def find_result_type(function: Callable[..., object]) -> Any:
    """Evaluate a function's return annotation alone, because those of its parameters name unimported classes."""
    result_only = SimpleNamespace(__annotations__={"return": function.__annotations__["return"]})
    return get_type_hints(result_only, vars(sys.modules[function.__module__]))["return"]


def encode_analysis(function: str, pages: Sequence[PageSource], arguments: Mapping[str, object]) -> tuple[bytes, bytes]:
    """Return the head and body of a request that calls a function in the parser process.

    Args:
        function: The result of ``name_analysis``. The function receives a list of ``(tree, PageData)`` pairs, and its
            result is sent back as JSON in the body of the response.
        pages: The pages to parse.
        arguments: The function's keyword arguments, as JSON values.
    """
    sources = [(page.url, len(page.body), page.charset, page.content_type) for page in pages]
    head = orjson.dumps({"function": function, "pages": sources, "arguments": arguments})
    return head, b"".join(page.body for page in pages)


def analyze_each(function: str, pages: Sequence[PageSource], *, timeout_s: float) -> list[bytes]:
    """Call a function on one page at a time in a new parser process, and block until it exits.

    Return the JSON results in order. They end early if the process fails, or takes more than ``timeout_s`` in all.
    The result for a page that cannot be parsed is empty.
    """
    requests = b"".join(encode_frame(*encode_analysis(function, [page], {})) for page in pages)
    environment = _build_environment()
    try:
        output = run(
            _COMMAND, input=requests, stdout=PIPE, stderr=DEVNULL, env=environment, timeout=timeout_s, check=False
        ).stdout
    except TimeoutExpired as exc:
        output = exc.stdout or b""
    except OSError:  # the process cannot start
        return []
    return [body for _, body in iter(partial(read_frame, io.BytesIO(output)), None)]


@attrs.define(eq=False)
class _Request:
    size_bytes: int
    #: Set when the request has a response, has become the oldest, or was evicted.
    wake_up: anyio.Event = attrs.field(factory=anyio.Event)
    response: tuple[bytes, bytes] | None = None


class ParserProcess:
    """A running parser process.

    Concurrent requests are pipelined: each is sent at once, and the oldest caller reads the responses for all. The
    process therefore never waits for its parent's event loop between two pages.
    """

    def __init__(self, *, niceness: int | None = None) -> None:
        # The parser does not receive Ctrl-C, so the parent can finish its pages.
        self._process, self._socket = start_connected(_COMMAND, _build_environment(), niceness=niceness)
        self._socket.setblocking(False)
        schedule_as_batch(self._process.pid)  # otherwise it preempts its parent on every request
        #: The requests that await a response, oldest first.
        self._queue: list[_Request] = []
        self._outgoing = bytearray()
        self._incoming = bytearray()
        self._sent_bytes = 0
        self._unchecked_bytes = 0
        self._has_responded = False
        self._is_retired = False
        #: The time at which the process last stopped being idle.
        self.busy_since = 0.0
        self.is_closed = False

    @property
    def pending(self) -> int:
        """The number of requests that await a response."""
        return len(self._queue)

    @property
    def has_capacity(self) -> bool:
        """True if another request can be sent. A process that is still starting accepts only one."""
        limit = MAX_PIPELINED if self._has_responded else 1
        return len(self._queue) < limit and not self._outgoing and not self._is_retired

    async def request(self, head: bytes, page: bytes, *, timeout_s: float = math.inf) -> tuple[bytes, bytes]:
        """Send a request and return the head and body of the response.

        The process is retired on failure or cancellation, and when it holds too much memory. Check ``has_capacity``
        before reusing it.

        Raises:
            ParserDied: The process exited while this was the oldest request.
            ParserRetired: An earlier request failed or is slow.
            TimeoutError: Parsing took longer than ``timeout_s``, not counting the wait for earlier requests.
        """
        request = _Request(len(head) + len(page))
        self._queue.append(request)
        try:
            self._outgoing += encode_frame(head, page)
            end_offset = self._sent_bytes + len(self._outgoing)
            self._flush()
            if len(self._queue) == 1:
                self.busy_since = anyio.current_time()
            else:
                await request.wake_up.wait()
            if request in self._queue:
                self._deliver(await self._wait_for_response(end_offset, timeout_s))
            if request.response is None:
                raise ParserRetired
            return request.response
        finally:
            if request in self._queue:
                self._retire(keep=self._queue.index(request))
            if self._is_retired and not self._queue:
                await self.aclose()

    def _deliver(self, response: tuple[bytes, bytes] | None) -> None:
        """Pass on a response and any others that have arrived, and then wake the next reader."""
        self._has_responded = True
        while response is not None and self._queue:
            request = self._queue.pop(0)
            request.response, response = response, self._pop_response()
            request.wake_up.set()
            if self._is_bloated(request.size_bytes):
                self._retire(keep=0)
        if self._queue:
            self._queue[0].wake_up.set()

    async def _wait_for_response(self, end_offset: int, timeout_s: float) -> tuple[bytes, bytes]:
        with anyio.move_on_after(min(SLOW_PAGE_S, timeout_s)):
            return await self._receive(end_offset)
        if len(self._queue) > 1:
            self._retire(keep=1)
        with anyio.fail_after(max(0.0, timeout_s - SLOW_PAGE_S)):
            return await self._receive(end_offset)

    async def _receive(self, end_offset: int) -> tuple[bytes, bytes]:
        """Finish sending the oldest request, which ends at ``end_offset`` in the stream, and read its response."""
        while self._flush() and self._sent_bytes < end_offset:
            await anyio.wait_writable(self._socket)
        while (response := self._pop_response()) is None:
            await anyio.wait_readable(self._socket)
            try:
                data = self._socket.recv(RECEIVE_BYTES)
            except ConnectionError as exc:
                raise ParserDied from exc
            if not data:
                raise ParserDied
            self._incoming += data
        return response

    def _flush(self) -> bool:
        """Send as much as the socket accepts. Return False if the process has exited."""
        try:
            sent_bytes = self._socket.send(self._outgoing) if self._outgoing else 0
        except BlockingIOError:
            return True
        except ConnectionError:
            return False
        del self._outgoing[:sent_bytes]
        self._sent_bytes += sent_bytes
        return True

    def _pop_response(self) -> tuple[bytes, bytes] | None:
        if len(self._incoming) < LENGTHS.size:
            return None
        head_bytes, body_bytes = LENGTHS.unpack_from(self._incoming)
        end = LENGTHS.size + head_bytes + body_bytes
        if len(self._incoming) < end:
            return None
        response = bytes(self._incoming[LENGTHS.size : end])
        del self._incoming[:end]
        return response[:head_bytes], response[head_bytes:]

    def _is_bloated(self, request_bytes: int) -> bool:
        """Check the process's memory use, once per ``MEMORY_CHECK_BYTES`` of requests."""
        self._unchecked_bytes += request_bytes
        if self._unchecked_bytes < MEMORY_CHECK_BYTES:
            return False
        self._unchecked_bytes = 0
        resident_bytes = read_resident_bytes(self._process.pid)
        return request_bytes >= MEMORY_CHECK_BYTES if resident_bytes is None else resident_bytes > MAX_RESIDENT_BYTES

    def _retire(self, *, keep: int) -> None:
        """Stop accepting requests, and evict all but the oldest ``keep``."""
        self._is_retired = True
        for request in self._queue[keep:]:
            request.wake_up.set()
        del self._queue[keep:]

    async def aclose(self) -> None:
        """Kill the process and wait for it to exit. If a request is pending, it fails and does the waiting."""
        self._is_retired = True
        self._process.kill()
        if self.is_closed or self._queue:
            return
        self.is_closed = True
        with anyio.CancelScope(shield=True):
            await anyio.to_thread.run_sync(self.close)

    def close(self) -> None:
        """Kill a process that has no pending request, and block until it exits."""
        self._process.kill()
        self._socket.close()
        with contextlib.suppress(TimeoutExpired):
            self._process.wait(KILL_TIMEOUT_S)


async def diagnose_startup(timeout_s: float) -> str | None:
    """Run a parser without input, so that a broken installation is not blamed on a page.

    Returns:
        The last line of stderr if the parser fails, otherwise None. All of stderr is logged.
    """
    environment = _build_environment()
    with anyio.move_on_after(timeout_s):
        async with await anyio.open_process(_COMMAND, stdin=DEVNULL, stdout=DEVNULL, env=environment) as process:
            assert process.stderr is not None  # noqa: S101 -- a pipe by default
            output = b"".join([chunk async for chunk in process.stderr])
        if process.returncode:
            stderr = output.decode(errors="replace").strip() or f"exit code {process.returncode}"
            log.error("parser_start_failed", stderr=stderr)
            return stderr.splitlines()[-1]
    return None
