"""The output of a root or a worker, which neither blocks nor fails.

A paused terminal, a closed pipe or a full disk must not stop the program, or fail a call that prints. All output
therefore goes through an ``Outlet``: that of ``sys.stdout`` and ``sys.stderr`` directly, and that of child processes
and C libraries through a pipe.
"""

from __future__ import annotations

import contextlib
import faulthandler
import io
import os
import stat
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from typing import Any, Final

from swarm.system.process.fast_import import is_own_process
from swarm.system.text.terminal import wrap

#: Further output is dropped while this much waits for the reader.
MAX_PENDING_BYTES: Final = 1024 * 1024
#: A reader that accepts nothing for this long has stalled, and nothing waits for it.
STALL_S: Final = 1.0
#: Output is collected for this long after a write, because a thread switch per line would slow a busy worker.
BATCH_S: Final = 0.01
#: Even a slow terminal accepts this much within ``STALL_S``.
_WRITE_BYTES: Final = 4096
_READ_BYTES: Final = 64 * 1024


class Outlet(io.RawIOBase):
    """A thread-safe stream that writes to a descriptor in the background, and drops what it cannot write."""

    def __init__(self, descriptor: int) -> None:
        self._target: Final = open(descriptor, "wb", buffering=0, closefd=False)  # noqa: SIM115 -- it owns nothing
        #: A file never waits for a reader, and direct writes survive a kill.
        self._is_direct = stat.S_ISREG(os.fstat(descriptor).st_mode)
        self._pending: Final = bytearray()
        self._dropped_bytes = 0
        self._progress_at = time.monotonic()
        self._changed: Final = threading.Condition()
        if not self._is_direct:
            threading.Thread(target=self._run, name="outlet", daemon=True).start()

    def fileno(self) -> int:
        return self._target.fileno()

    def isatty(self) -> bool:
        return self._target.isatty()

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if self._is_direct:
            self._write_now(bytes(data))
            return len(data)
        with self._changed:
            if not self._pending:
                self._progress_at = time.monotonic()
                self._changed.notify_all()
            if self._dropped_bytes or len(self._pending) >= MAX_PENDING_BYTES:
                self._dropped_bytes += len(data)
            else:
                self._pending.extend(data)
        return len(data)

    def drain(self, max_bytes: int = 0) -> bool:
        """Wait until at most this much output is pending. Return False if the reader has stalled."""
        with self._changed:
            while len(self._pending) > max_bytes:
                remaining_s = self._progress_at + STALL_S - time.monotonic()
                if remaining_s <= 0:
                    return False
                self._changed.wait(remaining_s)
        return True

    def finish(self) -> None:
        """Write the pending output, and later output directly, because the process is about to exit."""
        self._is_direct = self.drain()

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._pending)
                data = bytes(self._pending[:_WRITE_BYTES])
            if len(data) == _WRITE_BYTES and b"\n" in data:  # another writer's output must not split a line
                data = data[: data.rindex(b"\n") + 1]
            self._write_now(data)
            with self._changed:
                del self._pending[: len(data)]
                if self._dropped_bytes and not self._pending:
                    self._pending.extend(f"\n[{self._dropped_bytes:,} bytes of output were dropped]\n".encode())
                    self._dropped_bytes = 0
                self._progress_at = time.monotonic()
                self._changed.notify_all()
                has_backlog = len(self._pending) >= _WRITE_BYTES
            if not has_backlog:
                time.sleep(BATCH_S)

    def _write_now(self, data: bytes) -> None:
        with contextlib.suppress(OSError):
            while data:
                written = self._target.write(data)
                if written is None:  # another program has made the descriptor non-blocking
                    time.sleep(BATCH_S)
                data = data[written:]


@contextlib.contextmanager
def guard_output() -> Iterator[None]:
    """Send this process's output through outlets, and print a traceback if the process crashes.

    This does nothing inside another application, whose streams are its own.
    """
    if not is_own_process() or sys.stdout is None or sys.stderr is None:
        yield
        return
    with contextlib.ExitStack() as stack:
        errors = Outlet(os.dup(2))
        output = errors if _have_same_target(1, 2) else Outlet(os.dup(1))
        for name, descriptor, outlet in (("stdout", 1, output), ("stderr", 2, errors)):
            _replace_stream(name, outlet)
            stack.enter_context(_relay(descriptor, outlet))
        faulthandler.enable(errors.fileno())
        try:
            yield
        except (BrokenPipeError, EOFError):  # click would exit silently, as for a closed pipe or Ctrl-D
            traceback.print_exc()
            raise


def _have_same_target(first: int, second: int) -> bool:
    if os.fstat(first).st_ino:
        return os.path.sameopenfile(first, second)
    return os.isatty(first) and os.isatty(second)  # Windows does not identify consoles and pipes


#: The replaced streams. They would close their descriptors if they were collected.
_replaced: Final[list[object]] = []


def _replace_stream(name: str, outlet: Outlet) -> None:
    previous = getattr(sys, name)
    _replaced.append(previous)
    with contextlib.suppress(OSError):
        previous.flush()
    stream = io.TextIOWrapper(outlet, previous.encoding, "backslashreplace", write_through=True)  # type: ignore[type-var]
    setattr(sys, name, wrap(stream))


@contextlib.contextmanager
def _relay(descriptor: int, outlet: Outlet) -> Iterator[None]:
    """Replace a descriptor with a pipe that feeds an outlet."""
    read_end, write_end = os.pipe()
    os.dup2(write_end, descriptor)
    os.close(write_end)

    def copy() -> None:
        while data := os.read(read_end, _READ_BYTES):
            outlet.drain(MAX_PENDING_BYTES // 2)  # a reader that is merely slow loses nothing
            outlet.write(data)
        os.close(read_end)

    thread = threading.Thread(target=copy, name="outlet-relay", daemon=True)
    thread.start()
    try:
        yield
    finally:
        os.dup2(outlet.fileno(), descriptor)
        thread.join(10 * BATCH_S)  # a process that outlives this one may keep the pipe open
        outlet.finish()
