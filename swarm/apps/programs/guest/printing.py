"""The record of what calls print. Output that bypasses ``sys.stdout`` can only be noticed, so its calls run again.

A pipe in place of the descriptor would capture that too, but programs could tell the difference.
"""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Callable
from typing import Any, Final

from swarm.apps.programs.guest.budget import EVENT_S, Budget
from swarm.system.platform.files import count_pending_c_output

_STDOUT: Final = 1
_STDERR: Final = 2
_MAX_OUTPUT_BYTES: Final = 16_000_000


class Printing:
    """The output of this process's current task.

    Attributes:
        output: See ``Witnessed``.
        size_bytes: Its size.
        written_bytes: What the streams have passed to the kernel.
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

    def start_task(self) -> None:
        self.select_call(None)
        self.output: dict[int, list[tuple[str, Any]]] = {}
        self.size_bytes = 0
        self.written_bytes = 0
        self._is_bypassed = False
        self._pending_bytes = count_pending_c_output()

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
        self._is_bypassed |= descriptor in (_STDOUT, _STDERR)

    def find_objection(self, *, has_surplus: bool) -> str | None:
        """Return the reason why the task's output cannot be repeated, if there is one."""
        if self.size_bytes > _MAX_OUTPUT_BYTES:
            return "they printed too much"
        pending_bytes = count_pending_c_output()
        if pending_bytes is not None and (has_surplus or pending_bytes != self._pending_bytes):
            return "a C library printed their output"
        if self._is_bypassed:
            return "they printed without sys.stdout"
        return None

    def _write(self, stream: str, write: Callable[[Any], int], data: Any) -> int:
        count = write(data)
        if not isinstance(data, str):
            self.written_bytes += count or 0
        if (index := self._index) is not None and self.size_bytes <= _MAX_OUTPUT_BYTES:
            piece = data.encode(errors="surrogatepass") if isinstance(data, str) else bytes(data)[:count]
            pieces = self.output.setdefault(index, [])
            if not pieces or pieces[-1][0] != stream:
                pieces.append((stream, bytearray()))
            pieces[-1][1].extend(piece)
            self.size_bytes += len(piece)
            self._budget.spend(EVENT_S)
        return count
