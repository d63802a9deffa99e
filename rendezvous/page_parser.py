"""Parses stored pages again, in a process beside the root that has its limits, and mostly what the machine has left.

What goes on inside is ``swarm.executors.parser_process``, which workers parse with, too.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import struct
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import orjson
import structlog

import swarm

__all__ = ["PageParser", "ParserBusy"]

#: Of a frame's head and body, as ``parser_process`` reads them.
LENGTHS: Final = struct.Struct(">II")
#: Beside a process that keeps a core busy it gets three per cent of that core.
NICENESS: Final = 15
#: A worker may take so long itself, seconds.
DEADLINE_S: Final = 20.0
#: Whoever waits for longer until its page's turn is told to come again, seconds.
PATIENCE_S: Final = 5.0
#: After a big page a process keeps its memory.
PAGES_A_PROCESS: Final = 1_000
BIG_PAGE_BYTES: Final = 1024 * 1024

log = structlog.get_logger()


class ParserBusy(Exception):
    """Others are before this page."""


class PageParser:
    """One process, started with the first page.

    *Resource handling*: ``aclose`` ends it; it also ends with this process.
    """

    def __init__(self) -> None:
        self._lock: Final = asyncio.Lock()
        self._process: asyncio.subprocess.Process | None = None
        self._pages = 0

    async def parse(self, asked: Mapping[str, Any], page: bytes) -> tuple[dict[str, Any], bytes] | None:
        """The head and body of the answer; None where the page takes too long, or the process died of it.

        Raises:
            ParserBusy: ask again later.
        """
        try:
            async with asyncio.timeout(PATIENCE_S):
                await self._lock.acquire()
        except TimeoutError:
            raise ParserBusy from None
        answer = None
        try:
            async with asyncio.timeout(DEADLINE_S):
                answer = await self._ask(orjson.dumps(asked), page)
        except (TimeoutError, OSError, asyncio.IncompleteReadError) as fault:
            log.warning("page_not_parsed", page_bytes=len(page), reason=type(fault).__name__)
            if not isinstance(fault, TimeoutError):
                await _log_startup_error()
        finally:
            if answer is None or self._pages >= PAGES_A_PROCESS or len(page) > BIG_PAGE_BYTES:
                self._end()
            self._lock.release()
        return None if answer is None else (orjson.loads(answer[0]), answer[1])

    async def _ask(self, head: bytes, page: bytes) -> tuple[bytes, bytes]:
        process = self._process = self._process or await _start()
        assert process.stdin is not None  # noqa: S101 -- it is started with both
        assert process.stdout is not None  # noqa: S101
        self._pages += 1
        process.stdin.write(LENGTHS.pack(len(head), len(page)) + head + page)
        await process.stdin.drain()
        head_bytes, body_bytes = LENGTHS.unpack(await process.stdout.readexactly(LENGTHS.size))
        return await process.stdout.readexactly(head_bytes), await process.stdout.readexactly(body_bytes)

    async def aclose(self) -> None:
        """End the process, and see it gone."""
        process = self._process
        self._end()
        if process is not None:
            await process.wait()

    def _end(self) -> None:
        process, self._process, self._pages = self._process, None, 0
        if process is not None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()


async def _log_startup_error() -> None:
    """Run a parser without input, and log its stderr if even that fails."""
    with contextlib.suppress(OSError):  # includes the timeout; the caller has logged the original error
        process = await _start(stderr=asyncio.subprocess.PIPE)
        assert process.stdin is not None  # noqa: S101 -- it is started with a pipe
        process.stdin.close()
        _, stderr = await asyncio.wait_for(process.communicate(), PATIENCE_S)
        if process.returncode:
            log.error("parser_start_failed", stderr=stderr.decode(errors="replace").strip())


async def _start(*, stderr: int = asyncio.subprocess.DEVNULL) -> asyncio.subprocess.Process:
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-P",  # keeps the current directory off sys.path
        "-m",
        "swarm.executors.parser_process",
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=stderr,
        env={"PYTHONPATH": str(Path(swarm.__file__).parent.parent)},
        start_new_session=True,
    )
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.setpriority(os.PRIO_PROCESS, process.pid, NICENESS)
    return process
