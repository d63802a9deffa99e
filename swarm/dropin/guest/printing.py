"""The record of what calls print. Output that bypasses ``sys.stdout`` can only be noticed, so its calls run again.

A pipe in place of the descriptor would capture that too, but programs could tell the difference.
"""

from __future__ import annotations

import contextlib
import functools
import os
import posix
import re
import stat
import sys
from collections.abc import Callable, Collection
from typing import Any, Final

from swarm.dropin.guest.budget import EVENT_S, Budget
from swarm.functions.wrappers import Announcer
from swarm.process.platform import count_pending_c_output, count_written_bytes

__all__: list[str] = []

_STDOUT: Final = 1
_MAX_OUTPUT_BYTES: Final = 16_000_000
#: A single command or pipeline whose output goes to a file.
_REDIRECTED: Final = re.compile(r"[^;&\n]*(?<![2>])>>?\s*[\w./-]+(?<!/dev/stdout)(\s+2>\S+)?\s*")


class Printing:
    """The output of this process's current task.

    Attributes:
        output: See ``Witnessed``.
        size_bytes: Its size.
    """

    def __init__(self, budget: Budget) -> None:
        self._budget: Final = budget
        self._streams: Final[list[Any]] = []
        self._index: int | None = None
        self.start_task()

    def install(self) -> None:
        for name in ("stdout", "stderr"):
            with contextlib.suppress(AttributeError):
                stream = getattr(sys, name)
                target = getattr(stream, "buffer", stream)
                write = target.write
                target.write = functools.partial(self._write, name if target is stream else f"{name}.buffer", write)
                self._budget.on_spent.append(functools.partial(setattr, target, "write", write))
                if target is not stream:
                    self._streams.append(stream)
        os.write = posix.write = Announcer(os.write, self.note_direct_write)  # pickle looks it up in posix

    def start_task(self) -> None:
        self.select_call(None)
        self.output: dict[int, list[tuple[str, Any]]] = {}
        self.size_bytes = 0
        self._is_bypassed = False
        self._pending_bytes = count_pending_c_output()
        #: The size of the standard output before the first command that has inherited it.
        self._file_bytes: int | None = None
        #: What child processes had written then.
        self._commands_bytes: float | None = None

    def select_call(self, index: int | None) -> None:
        """Attribute further output to a call, or to none."""
        if index is None:
            for stream in self._streams:
                try:  # noqa: SIM105 -- a context manager costs more than an empty flush
                    stream.flush()
                except (OSError, ValueError):  # a call may close it
                    pass
        self._index = index

    def note_direct_write(self, descriptor: int = _STDOUT, _data: object = None) -> None:
        self._is_bypassed |= descriptor == _STDOUT

    def note_command(self, command: object, stdout: object) -> None:
        is_redirected = isinstance(command, str) and _REDIRECTED.fullmatch(command)
        if self._commands_bytes is None and stdout in (None, _STDOUT, sys.stdout) and not is_redirected:
            self._file_bytes = _measure_stdout()
            self._commands_bytes = _count_other_writers()

    def find_objection(self, file_sizes: Collection[int], *, has_other_writes: bool) -> str | None:
        """Return the reason why the task's output cannot be repeated, if there is one.

        Args:
            file_sizes: Those of the files that it has written.
            has_other_writes: The process has written more than those, and than the recorded output.
        """
        if self.size_bytes > _MAX_OUTPUT_BYTES:
            return "they printed too much"
        pending_bytes = count_pending_c_output()
        if pending_bytes is not None and (has_other_writes or pending_bytes != self._pending_bytes):
            return "a C library printed their output"
        if self._is_bypassed:
            return "they printed without sys.stdout"
        if self._commands_bytes is None:
            return None
        if self._file_bytes is not None and _measure_stdout() == self._file_bytes:
            return None
        if _count_other_writers() - self._commands_bytes in (0, sum(file_sizes), *file_sizes):
            return None
        return "their commands may have printed; capture that output, and print it"

    def _write(self, stream: str, write: Callable[[Any], int], data: Any) -> int:
        count = write(data)
        if (index := self._index) is not None and self.size_bytes <= _MAX_OUTPUT_BYTES:
            piece = data.encode(errors="surrogatepass") if isinstance(data, str) else bytes(data)[:count]
            pieces = self.output.setdefault(index, [])
            if not pieces or pieces[-1][0] != stream:
                pieces.append((stream, bytearray()))
            pieces[-1][1].extend(piece)
            self.size_bytes += len(piece)
            self._budget.spend(EVENT_S)
        return count


def _count_other_writers() -> float:
    return count_written_bytes() - count_written_bytes(only_main_thread=True)


def _measure_stdout() -> int | None:
    """Return the size of the standard output if that is a file."""
    with contextlib.suppress(OSError):
        if stat.S_ISREG((status := os.fstat(_STDOUT)).st_mode):
            return status.st_size
    return None
