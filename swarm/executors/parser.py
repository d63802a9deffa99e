"""The worker's pool of parser processes, each with a deadline and a memory limit.

A process that times out or crashes is replaced, and only its current page is affected. A crash may have been caused by
another page, for example if the machine ran out of memory, so the page is retried alone before it is failed.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Mapping
from typing import Final

import attrs
import orjson
import structlog
import trio

from swarm.extract.fields import has_markdown, wants_markdown
from swarm.model import Reason
from swarm.process.parser_client import PARSE_TIMEOUT_S, ParserDied, ParserProcess, diagnose_startup
from swarm.web.capture import Capture, TaskFailed

#: Parsing is CPU-bound, and each process uses 45 MB.
MAX_PROCESSES: Final = min(4, os.cpu_count() or 1)

#: Failure reason: parsing timed out. A retry would time out too.
PARSE_TOO_LONG: Final = "parse_too_long"
#: Failure reason: the ``markdown`` extra is not installed. Another worker may have it.
NO_MARKDOWN: Final = "no_markdown"
#: Failure reason: the parser process cannot start on this machine. Another worker may succeed.
_PARSER_UNAVAILABLE: Final = "parser_unavailable"

log = structlog.get_logger()


@attrs.frozen(kw_only=True)
class Parsed:
    """The data extracted from one page.

    Args:
        records: The records as JSON Lines.
        count: The number of records, excluding those that violate the schema.
        found: The fields that have a value in at least one record.
        links: The page's links as JSON (see ``swarm.content.outlinks``), or empty if they were not requested.
    """

    records: bytes
    count: int
    found: frozenset[str]
    links: bytes = b""


@contextlib.asynccontextmanager
async def open_parser(
    *, max_processes: int = MAX_PROCESSES, deadline_s: float = PARSE_TIMEOUT_S
) -> AsyncIterator[Parser]:
    """Open a parser pool. Processes are started on demand and killed on exit."""
    parser = Parser(max_processes=max_processes, deadline_s=deadline_s)
    try:
        yield parser
    finally:
        await parser.aclose()


class Parser:
    """A pool of parser processes. Create it with ``open_parser``."""

    def __init__(self, *, max_processes: int, deadline_s: float) -> None:
        self._slots = trio.CapacityLimiter(max_processes)
        self._deadline_s = deadline_s
        self._idle: list[ParserProcess] = []
        self._is_warm = False
        #: Held for the whole of a retry, so that it runs alone. Other pages acquire it only briefly.
        self._exclusive = trio.Lock()
        self._in_flight = 0
        self._page_finished = trio.Event()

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
            links: If given, links are extracted too, with these options (see ``swarm.extract.links``).
            schema: A valid JSON Schema. Records that violate it are marked and not counted.

        Raises:
            TaskFailed: With reason ``too_large`` if the page or its records exceed a limit, ``parse_too_long`` on a
                timeout, ``no_markdown`` if that extra is missing, or ``parser_unavailable`` if the process cannot
                start.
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
        }
        if links is not None:
            request["links"] = links
        if schema is not None:
            request["schema"] = schema
        frame = orjson.dumps(request), page.body
        try:
            head, body = await self._parse(*frame)
        except trio.TooSlowError as exc:
            detail = f"{page.final_url[:300]} took longer than {self._deadline_s:g} s to parse"
            raise TaskFailed(PARSE_TOO_LONG, detail, retryable=False) from exc
        except ParserDied as exc:
            if error := await diagnose_startup(self._deadline_s):
                raise TaskFailed(_PARSER_UNAVAILABLE, f"the parser cannot start: {error}", retryable=True) from exc
            raise TaskFailed(Reason.TOO_LARGE, f"{page.final_url[:300]} crashed the parser") from exc
        response = orjson.loads(head)
        if "reason" in response:
            raise TaskFailed(response["reason"], response["error"], retryable=False)
        if "error" in response:
            raise TaskFailed(Reason.TOO_LARGE, response["error"])
        records_bytes = len(body) - response.get("links_bytes", 0)
        return Parsed(
            records=body[:records_bytes],
            count=response["count"],
            found=frozenset(response["found"]),
            links=body[records_bytes:],
        )

    async def _parse(self, head: bytes, body: bytes) -> tuple[bytes, bytes]:
        """Parse a page. If the process dies, retry once in a new one while no other page is being parsed.

        Raises:
            TooSlowError: The deadline passed.
            ParserDied: The retry crashed too.
        """
        async with self._slots:
            async with self._exclusive:
                self._in_flight += 1
            try:
                with trio.fail_after(self._deadline_s):
                    process = self._idle.pop() if self._idle else await ParserProcess.start()
                    return await self._request(process, head, body)
            except ParserDied:
                log.warning("parser_died", page_bytes=len(body))
            finally:
                self._in_flight -= 1
                self._page_finished.set()
            async with self._exclusive:
                while self._in_flight:
                    self._page_finished = trio.Event()
                    await self._page_finished.wait()
                with trio.fail_after(self._deadline_s):
                    return await self._request(await ParserProcess.start(), head, body)

    async def _request(self, process: ParserProcess, head: bytes, body: bytes) -> tuple[bytes, bytes]:
        response = await process.request(head, body)
        if not process.is_closed:
            self._idle.append(process)
        return response

    async def warm_up(self) -> None:
        """Start the first process early, so that its imports overlap with the first download."""
        if not self._is_warm:
            self._is_warm = True
            self._idle.append(await ParserProcess.start())

    async def aclose(self) -> None:
        while self._idle:
            await self._idle.pop().aclose()
