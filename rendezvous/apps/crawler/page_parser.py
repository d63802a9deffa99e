"""The root's parser subprocess, which re-parses stored pages for spot checks and repairs."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, TypeVar

import msgspec
import orjson
import structlog

from swarm.apps.crawler.parsing.parser_client import (
    PARSE_TIMEOUT_S,
    PageSource,
    ParserDied,
    ParserProcess,
    diagnose_startup,
    encode_analysis,
    find_result_type,
    name_analysis,
)

if TYPE_CHECKING:
    from swarm.apps.crawler.extract.analyses import Pages

#: Limits the parser to 3% of a core that another process keeps busy.
NICENESS: Final = 15
#: How long a page may wait for the parser before its worker is told to retry.
MAX_QUEUE_WAIT_S: Final = 5.0
#: An analysis covers dozens of pages.
ANALYSIS_TIMEOUT_S: Final = 3 * PARSE_TIMEOUT_S

_P = ParamSpec("_P")
_R = TypeVar("_R")

log = structlog.get_logger()


class ParserBusy(Exception):
    """The parser did not become available in time."""


class PageParser:
    """A single parser process, started on first use. It exits on ``aclose`` or when the root exits."""

    def __init__(self, *, niceness: int = NICENESS) -> None:
        self._niceness: Final = niceness
        self._lock: Final = asyncio.Lock()
        self._process: ParserProcess | None = None

    def warm_up(self) -> None:
        """Start the process ahead of its first request."""
        if self._process is None:
            with contextlib.suppress(OSError):  # the first request reports it
                self._process = ParserProcess(niceness=self._niceness)

    async def parse(self, request: Mapping[str, Any], page: bytes) -> tuple[dict[str, Any], bytes] | None:
        """Return the head and body of the parser's response, or None if it timed out or crashed.

        Raises:
            ParserBusy: Other pages are queued; try again later.
        """
        return await self._request(orjson.dumps(request), page, timeout_s=PARSE_TIMEOUT_S)

    async def run(
        self,
        function: Callable[Concatenate[Pages, _P], _R],
        pages: Sequence[PageSource],
        /,
        *positional: _P.args,
        **arguments: _P.kwargs,
    ) -> _R | None:
        """Call a function as ``Parser.run`` does, but return None if it failed or timed out."""
        if positional:
            raise TypeError("pass further arguments as keywords")
        body = await self.analyze(name_analysis(function), pages, arguments)
        return None if body is None else msgspec.json.decode(body, type=find_result_type(function))

    async def analyze(self, function: str, pages: Sequence[PageSource], arguments: Mapping[str, Any]) -> bytes | None:
        """Return the JSON result of a function (see ``encode_analysis``), or None if it failed or timed out."""
        response = await self._request(*encode_analysis(function, pages, arguments), timeout_s=ANALYSIS_TIMEOUT_S)
        return None if response is None or "error" in response[0] else response[1]

    async def _request(self, request: bytes, page: bytes, *, timeout_s: float) -> tuple[dict[str, Any], bytes] | None:
        try:
            async with asyncio.timeout(MAX_QUEUE_WAIT_S):
                await self._lock.acquire()
        except TimeoutError:
            raise ParserBusy from None
        try:
            async with asyncio.timeout(timeout_s):
                if self._process is None or self._process.is_closed:
                    self._process = ParserProcess(niceness=self._niceness)
                head, body = await self._process.request(request, page)
        except (TimeoutError, OSError, ParserDied) as exc:
            log.warning("page_not_parsed", page_bytes=len(page), reason=type(exc).__name__)
            if not isinstance(exc, TimeoutError):
                with contextlib.suppress(OSError):  # the original error is already logged
                    await diagnose_startup(MAX_QUEUE_WAIT_S)
            return None
        finally:
            self._lock.release()
        return orjson.loads(head), body

    async def aclose(self) -> None:
        if self._process is not None:
            await self._process.aclose()
