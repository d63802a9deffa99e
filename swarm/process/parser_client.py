"""The client of the parser subprocess, ``swarm.executors.parser_process``.

It uses anyio because workers run on trio and the root runs on asyncio.
"""

from __future__ import annotations

import contextlib
import os
import sys
from pathlib import Path
from subprocess import DEVNULL
from typing import Final, Self

import anyio
import structlog
from anyio.abc import Process
from anyio.streams.buffered import BufferedByteReceiveStream

import swarm
from swarm.process.frames import LENGTHS, encode_frame

#: The slowest real 1 MB page seen takes a second. Much longer means a hostile page or a runaway selector.
PARSE_TIMEOUT_S: Final = 20.0
#: A process does not return memory to the system, so it is retired after this many pages or one large page.
MAX_PAGES_PER_PROCESS: Final = 1_000
LARGE_PAGE_BYTES: Final = 1024 * 1024
KILL_TIMEOUT_S: Final = 5.0

#: -P keeps the current directory off ``sys.path``, where a user's ``html.py`` would shadow the standard library.
_COMMAND: Final = (sys.executable, "-P", "-m", "swarm.executors.parser_process")
#: Nothing is inherited, so the parser sees none of its parent's secrets.
_ENVIRONMENT: Final = {"PYTHONPATH": str(Path(swarm.__file__).parent.parent)}

log = structlog.get_logger()


class ParserDied(Exception):
    """The parser process exited before it responded."""


class ParserProcess:
    """A running parser process, which handles one request at a time."""

    def __init__(self, process: Process) -> None:
        if process.stdin is None or process.stdout is None:
            raise ValueError("the process needs pipes for stdin and stdout")
        self._process = process
        self._stdin = process.stdin
        self._stdout = BufferedByteReceiveStream(process.stdout)
        self._page_count = 0
        self.is_closed = False

    @classmethod
    async def start(cls, *, niceness: int | None = None) -> Self:
        # In its own session the parser does not receive Ctrl-C, so the parent can finish its pages.
        process = await anyio.open_process(_COMMAND, stderr=DEVNULL, env=_ENVIRONMENT, start_new_session=True)
        if niceness is not None:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.setpriority(os.PRIO_PROCESS, process.pid, niceness)
        return cls(process)

    async def request(self, head: bytes, page: bytes) -> tuple[bytes, bytes]:
        """Send a request and return the head and body of the response.

        The process is closed on failure or cancellation, and when it is due to be retired. Check ``is_closed``
        before reusing it.

        Raises:
            ParserDied: The process exited.
        """
        self._page_count += 1
        is_reusable = False
        try:
            await self._stdin.send(encode_frame(head, page))
            head_bytes, body_bytes = LENGTHS.unpack(await self._stdout.receive_exactly(LENGTHS.size))
            response = await self._stdout.receive_exactly(head_bytes + body_bytes)
            is_reusable = self._page_count < MAX_PAGES_PER_PROCESS and len(page) <= LARGE_PAGE_BYTES
        except (anyio.BrokenResourceError, anyio.ClosedResourceError, anyio.IncompleteRead) as exc:
            raise ParserDied from exc
        finally:
            if not is_reusable:
                await self.aclose()
        return response[:head_bytes], response[head_bytes:]

    async def aclose(self) -> None:
        """Kill the process and wait for it to exit."""
        if self.is_closed:
            return
        self.is_closed = True
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        with anyio.move_on_after(KILL_TIMEOUT_S, shield=True):
            await self._process.aclose()


async def diagnose_startup(timeout_s: float) -> str | None:
    """Run a parser without input, so that a broken installation is not blamed on a page.

    Returns:
        The last line of stderr if the parser fails, otherwise None. All of stderr is logged.
    """
    with anyio.move_on_after(timeout_s):
        async with await anyio.open_process(_COMMAND, stdin=DEVNULL, stdout=DEVNULL, env=_ENVIRONMENT) as process:
            assert process.stderr is not None  # noqa: S101 -- a pipe by default
            output = b"".join([chunk async for chunk in process.stderr])
        if process.returncode:
            stderr = output.decode(errors="replace").strip() or f"exit code {process.returncode}"
            log.error("parser_start_failed", stderr=stderr)
            return stderr.splitlines()[-1]
    return None
