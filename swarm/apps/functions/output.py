"""The capture of what a child process prints, for sent code and for workers with ``--send-output``."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, Protocol

import trio

from swarm.apps.functions.interpreter import Streams
from swarm.content.manifest import MAX_OUTPUT_CHARS
from swarm.content.transcripts import MAX_TAIL_CHARS
from swarm.executors.tracebacks import mask_text

#: This leaves room for the masks, and for the line that says how much is missing.
MAX_KEPT_BYTES: Final = MAX_OUTPUT_CHARS // 2
PIPE_BYTES: Final = 1024 * 1024
TAIL_INTERVAL_S: Final = 5.0
_STDERR: Final = 2


def write_to_log(data: bytes) -> None:
    """Write to the worker's standard error, as a child process does."""
    with contextlib.suppress(OSError), open(_STDERR, "wb", closefd=False) as log:
        log.write(data)


class Capture(Protocol):
    """A reader of a child's output. ``Output`` describes the methods."""

    def open(self, own_ends: contextlib.ExitStack, child_ends: contextlib.ExitStack) -> Streams: ...

    async def read_until_readable(self, descriptor: int) -> None: ...

    def take(self) -> str: ...


class Output:
    """A pipe whose content goes on to the worker's standard error, and whose end is kept.

    Args:
        environment: The child's environment, whose secrets are masked. It is None for sent code, whose output belongs
            to its requester, and is neither masked nor logged.
    """

    def __init__(self, environment: Mapping[str, str] | None) -> None:
        #: Gets the unmasked end of the output while a long call runs.
        self.send_tail: Callable[[str], Awaitable[None]] | None = None
        #: The limit for the next ``take``.
        self.kept_bytes = MAX_KEPT_BYTES
        self._environment = environment
        self._pipe: int | None = None
        self._end = b""
        self._size_bytes = 0

    def open(self, own_ends: contextlib.ExitStack, child_ends: contextlib.ExitStack) -> Streams:
        """Create the pipe, add each end to the stack that closes it, and return the child's."""
        self._pipe, write_end = os.pipe()
        os.set_blocking(self._pipe, False)
        own_ends.callback(self._close, self._pipe)
        child_ends.callback(os.close, write_end)
        return Streams(write_end, write_end)

    async def read_until_readable(self, descriptor: int) -> None:
        """Read from the pipe until another descriptor is readable."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow, nursery)
            await trio.lowlevel.wait_readable(descriptor)
            nursery.cancel_scope.cancel()

    def take(self) -> str:
        """Return the last whole lines since the previous call, with secrets masked."""
        self._read()
        end, size_bytes = self._end, self._size_bytes
        self._end, self._size_bytes = b"", 0
        max_chars = 2 * self.kept_bytes
        self.kept_bytes = MAX_KEPT_BYTES
        notice = ""
        if len(end) < size_bytes:
            end = end.partition(b"\n")[2]  # the rest of a secret could not be recognised
            fate = "were dropped" if self._environment is None else "are only in the worker's log"
            notice = f"[{size_bytes - len(end):,} earlier bytes of output {fate}]\n"
        text = end.decode(errors="replace").replace("\0", "�")
        if self._environment is not None:
            text = mask_text(text, self._environment)
        return (notice + text)[:max_chars]

    async def _follow(self, nursery: trio.Nursery) -> None:
        send = self.send_tail
        while self._read() and self._pipe is not None:
            if send and self._end:  # a silent call needs no timer
                nursery.start_soon(self._send_tails, send)
                send = None
            await trio.lowlevel.wait_readable(self._pipe)

    async def _send_tails(self, send: Callable[[str], Awaitable[None]]) -> None:
        sent_bytes = 0
        while True:
            await trio.sleep(TAIL_INTERVAL_S)
            if sent_bytes != self._size_bytes:
                sent_bytes = self._size_bytes
                await send(self._end[-MAX_TAIL_CHARS:].decode(errors="replace").replace("\0", "�"))

    def _read(self) -> bool:
        """Read what has been printed. Return False if nothing more can be."""
        try:
            data = b"" if self._pipe is None else os.read(self._pipe, PIPE_BYTES)
        except BlockingIOError:
            return True
        if self._environment is not None:
            write_to_log(data)
        self._end = (self._end + data)[-self.kept_bytes :]
        self._size_bytes += len(data)
        return bool(data)

    def _close(self, pipe: int) -> None:
        self._read()
        self._pipe = None
        os.close(pipe)
