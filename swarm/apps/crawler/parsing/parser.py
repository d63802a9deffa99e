"""The worker's pool of parser processes, each with a deadline and a memory limit.

A process that times out or crashes is replaced, and only its current page is affected. A crash may have been caused by
another page, for example if the machine ran out of memory, so the page is retried alone before it is failed.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, TypeVar

import attrs
import msgspec
import orjson
import structlog
import trio

from swarm.apps.crawler.extract.fields import has_markdown, wants_markdown
from swarm.apps.crawler.extract.pdf import NO_PDF
from swarm.apps.crawler.parsing.parser_client import (
    PARSE_TIMEOUT_S,
    PageSource,
    ParserDied,
    ParserProcess,
    ParserRetired,
    diagnose_startup,
    encode_analysis,
    find_result_type,
    name_analysis,
)
from swarm.content.capture import Capture, TaskFailed
from swarm.model import Reason
from swarm.system.platform.resources import count_cores
from swarm.system.process.logs import configure_fallback

if TYPE_CHECKING:
    from swarm.apps.crawler.extract.analyses import Pages

#: One per available core, because parsing is CPU-bound.
MAX_PROCESSES: Final = count_cores()
#: The pool grows once every process has been busy for this long. A shorter burst ends before a new process is ready.
GROW_AFTER_S: Final = 0.5

#: Failure reason: parsing timed out. A retry would time out too.
PARSE_TOO_LONG: Final = "parse_too_long"
#: Failure reason: the ``markdown`` extra is not installed. Another worker may have it.
NO_MARKDOWN: Final = "no_markdown"
#: Failure reason: the parser process cannot start on this machine. Another worker may succeed.
_PARSER_UNAVAILABLE: Final = "parser_unavailable"

_P = ParamSpec("_P")
_R = TypeVar("_R")

log = structlog.get_logger()


@attrs.frozen(kw_only=True)
class Parsed:
    """The data extracted from one page.

    Args:
        records: The records as JSON Lines.
        count: The number of records, excluding those that violate the schema.
        found: The fields that have a value in at least one record.
        links: The page's links as JSON (see ``swarm.content.outlinks``), or empty if they were not requested.
        losses: What could not be read, by code (see ``swarm.content.losses``).
    """

    records: bytes
    count: int
    found: frozenset[str]
    links: bytes = b""
    losses: Mapping[str, int] = attrs.field(factory=dict, hash=False)


@contextlib.asynccontextmanager
async def open_parser(
    *, max_processes: int = MAX_PROCESSES, deadline_s: float = PARSE_TIMEOUT_S, first: ParserProcess | None = None
) -> AsyncIterator[Parser]:
    """Open a parser pool. Processes other than ``first`` are started on demand. All are killed on exit."""
    configure_fallback("warning")  # by default, a warning would be printed among the rows on stdout
    parser = Parser(max_processes=max_processes, deadline_s=deadline_s, first=first)
    try:
        yield parser
    finally:
        await parser.aclose()


def ensure_parser(parser: Parser | None) -> contextlib.AbstractAsyncContextManager[Parser]:
    """Use an existing pool without closing it, or open one with a single process."""
    return open_parser(max_processes=1) if parser is None else contextlib.nullcontext(parser)


class Parser:
    """A pool of parser processes. Create it with ``open_parser``.

    Attributes:
        backlog: The number of pages that are being parsed or are waiting for a process.
    """

    def __init__(self, *, max_processes: int, deadline_s: float, first: ParserProcess | None = None) -> None:
        self.backlog = 0
        self._max_processes = max_processes
        self._deadline_s = deadline_s
        self._processes = [] if first is None else [first]
        #: Held for the whole of a retry, so that it runs alone.
        self._exclusive = trio.Lock()
        #: The pages that wait for a process.
        self._waiting = trio.lowlevel.ParkingLot()
        self._page_finished = trio.lowlevel.ParkingLot()

    async def extract(
        self,
        page: Capture,
        selectors: Mapping[str, str],
        *,
        each: str | None = None,
        links: Mapping[str, object] | None = None,
        schema: Mapping[str, object] | None = None,
    ) -> Parsed:
        """Run selectors on a page.

        Args:
            page: The fetched response.
            selectors: Selectors by field name, already validated by ``check_selectors``.
            each: A selector that yields one record per match. By default, the page is one record.
            links: If given, links are extracted too, with these options (see ``swarm.apps.crawler.extract.links``).
            schema: A valid JSON Schema. Records that violate it are marked and not counted.

        Raises:
            TaskFailed: With reason ``too_large`` if the page or its records exceed a limit, ``parse_too_long`` on a
                timeout, ``no_markdown`` if that extra is missing, or ``parser_unavailable`` if the process cannot
                start or lacks the encoding detector.
        """
        if wants_markdown(selectors.values()) and not has_markdown():
            detail = "the markdown extra is not installed on this machine"
            raise TaskFailed(NO_MARKDOWN, detail, retryable=True)
        request: dict[str, object] = {
            "charset": page.charset,
            "content_type": page.headers.get("content-type"),
            "selectors": selectors,
            "base_url": page.final_url,
            "each": each,
            "links": links,
            "schema": schema,
        }
        response, body = await self._call(orjson.dumps(request), page.body, page.final_url)
        records_bytes = len(body) - response.get("links_bytes", 0)
        return Parsed(
            records=body[:records_bytes],
            count=response["count"],
            found=frozenset(response["found"]),
            links=body[records_bytes:],
            losses=response["losses"],
        )

    async def run(
        self,
        function: Callable[Concatenate[Pages, _P], _R],
        pages: Sequence[Capture],
        /,
        *positional: _P.args,
        **arguments: _P.kwargs,
    ) -> _R:
        """Call a function of ``swarm.apps.crawler.extract`` on one or more pages, and return its result.

        Further arguments must be keywords with JSON values. Raises the same errors as ``extract``.
        """
        if positional:
            raise TypeError("pass further arguments as keywords")
        sources = [
            PageSource(page.final_url, page.body, page.charset, page.headers.get("content-type")) for page in pages
        ]
        _, body = await self._call(*encode_analysis(name_analysis(function), sources, arguments), pages[0].final_url)
        result: _R = msgspec.convert(orjson.loads(body), find_result_type(function))
        return result

    async def _call(self, head: bytes, body: bytes, url: str) -> tuple[dict[str, Any], bytes]:
        """Send a request, and convert its errors to ``TaskFailed``."""
        self.backlog += 1
        try:
            head, body = await self._parse(head, body)
        except TimeoutError as exc:
            detail = f"{url[:300]} took longer than {self._deadline_s:g} s to parse"
            raise TaskFailed(PARSE_TOO_LONG, detail, retryable=False) from exc
        except ParserDied as exc:
            if error := await diagnose_startup(self._deadline_s):
                raise TaskFailed(_PARSER_UNAVAILABLE, f"the parser cannot start: {error}", retryable=True) from exc
            raise TaskFailed(Reason.TOO_LARGE, f"{url[:300]} crashed the parser") from exc
        finally:
            self.backlog -= 1
        response = orjson.loads(head)
        if "reason" in response:
            raise TaskFailed(response["reason"], response["error"], retryable=response["reason"] == NO_PDF)
        if "error" in response:
            raise TaskFailed(Reason.TOO_LARGE, response["error"])
        return response, body

    async def _parse(self, head: bytes, body: bytes) -> tuple[bytes, bytes]:
        """Parse a page. If the process dies, retry once in a new one while no other page is being parsed.

        Raises:
            TimeoutError: The deadline passed.
            ParserDied: The retry crashed too.
        """
        while True:
            try:
                return await self._request(await self._wait_for_process(), head, body)
            except ParserRetired:
                continue
            except ParserDied:
                log.warning("parser_died", page_bytes=len(body))
                break
        try:
            async with self._exclusive:
                while any(process.pending for process in self._processes):
                    await self._page_finished.park()
                await self.aclose()  # idle processes hold memory too
                return await self._request(self._start_process(), head, body)
        finally:
            self._waiting.unpark_all()

    async def _request(self, process: ParserProcess, head: bytes, body: bytes) -> tuple[bytes, bytes]:
        try:
            return await process.request(head, body, timeout_s=self._deadline_s)
        finally:
            self._page_finished.unpark_all()
            if process.is_closed and process in self._processes:
                self._processes.remove(process)
                self._waiting.unpark_all()
            elif process.has_capacity:  # waking two refills a pipeline that has drained
                self._waiting.unpark(count=1 if process.pending else 2)

    async def _wait_for_process(self) -> ParserProcess:
        process = None if self._waiting else self._select_process()
        while process is None:
            with trio.move_on_at(self._grow_at()):
                await self._waiting.park()
            process = self._select_process()
        return process

    def _select_process(self) -> ParserProcess | None:
        """Return a new process if one is due, or else the least loaded one. Return None if the page must wait."""
        if self._exclusive.locked():
            return None
        if trio.current_time() >= self._grow_at():
            return self._start_process()
        available = [process for process in self._processes if process.has_capacity]
        return min(available, key=lambda process: process.pending, default=None)

    def _grow_at(self) -> float:
        """Return the earliest time at which another process can be due."""
        if len(self._processes) >= self._max_processes or self._exclusive.locked():
            return math.inf
        if not all(process.pending for process in self._processes):
            return trio.current_time() + GROW_AFTER_S
        return max((process.busy_since for process in self._processes), default=-math.inf) + GROW_AFTER_S

    def _start_process(self) -> ParserProcess:
        self._processes.append(ParserProcess())
        return self._processes[-1]

    async def warm_up(self) -> None:
        """Start the first process early, so that its imports overlap with the first download."""
        if not self._processes:
            self._start_process()

    async def aclose(self) -> None:
        """Kill all processes."""
        processes, self._processes = self._processes, []
        for process in processes:
            await process.aclose()
