"""The progress line of ``swarm python``.

The program writes to the same terminal, so the line has the last row to itself, outside of the scrolling region.
"""

from __future__ import annotations

import collections
import contextlib
import os
import threading
from typing import Final

from swarm.client import Result
from swarm.formatting.counts import number_of
from swarm.formatting.terminal import escape_line
from swarm.model import JobId, Status

__all__: list[str] = []

_STDERR: Final = 2
_SAVE: Final = "\x1b7"
_RESTORE: Final = "\x1b8"
#: Moves down and up again, which scrolls if the cursor is in the last row.
_MAKE_ROOM: Final = "\x1bD\x1bM"


class Progress:
    """The counts of a program's tasks.

    Attributes:
        is_local: Its pools use the local swarm. It is None until it creates one.
    """

    def __init__(self) -> None:
        self.is_local: bool | None = None
        self._lock: Final = threading.Lock()
        self._unfinished: Final[collections.Counter[JobId]] = collections.Counter()
        self._finished: Final[collections.Counter[Status]] = collections.Counter()
        self._results: Final[collections.Counter[JobId]] = collections.Counter()
        #: The finished calls of each drop-in, and their total if it is known. Most of its calls are not yet tasks.
        self._calls: Final[dict[JobId, tuple[int, int | None]]] = {}
        self._workers: Final[set[str]] = set()
        self._function = ""
        self._is_terminal: Final = os.isatty(_STDERR) and os.environ.get("TERM") != "dumb"
        #: The terminal's height while the line is shown.
        self._rows = 0

    def add_tasks(self, job: JobId, count: int, function: str) -> None:
        with self._lock:
            self._unfinished[job] += count
            self._function = escape_line(function.rpartition(".")[2])

    def add_result(self, job: JobId, result: Result) -> None:
        with self._lock:
            self._unfinished[job] -= 1
            self._results[job] += 1
            self._finished[result.status] += 1
            if worker := result.worker if result.manifest is None else result.manifest.worker:
                self._workers.add(worker)

    def set_calls(self, job: JobId, finished: int, total: int | None) -> None:
        with self._lock:
            self._calls[job] = (finished, total)

    def end_job(self, job: JobId) -> None:
        with self._lock:
            del self._unfinished[job]

    def draw(self, *, is_visible: bool) -> None:
        """Show the line while tasks are unfinished, and otherwise give its row back."""
        with self._lock, contextlib.suppress(OSError):
            unfinished = (+self._unfinished).total()
            columns, rows = os.get_terminal_size(_STDERR) if self._is_terminal and is_visible and unfinished else (0, 0)
            text = ""
            if self._rows and rows != self._rows:
                text += f"{_SAVE}\x1b[r\x1b[{self._rows};1H\x1b[2K{_RESTORE}"
            if rows and rows != self._rows:
                text += f"{_MAKE_ROOM}{_SAVE}\x1b[1;{rows - 1}r{_RESTORE}"
            if rows:
                line = f"{self._describe_counts()} · {self._describe_machines()} · {self._function}()"
                text += f"{_SAVE}\x1b[{rows};1H\x1b[2K{line[: columns - 1]}{_RESTORE}"
            self._rows = rows
            os.write(_STDERR, text.encode())

    def summarize(self, *, has_failed: bool = False) -> None:
        self._unfinished.clear()
        self.draw(is_visible=False)
        if has_failed:
            return
        if self.is_local is None:
            summary = "Nothing ran on workers, because the program used no pool of processes."
        elif self._is_terminal and self._workers:
            completed = number_of(self._finished[Status.COMPLETED], "task", grouped=True)
            summary = f"{completed} completed on {self._describe_machines()}."
        else:
            return
        with contextlib.suppress(OSError):
            os.write(_STDERR, f"{summary}\n".encode())

    def _describe_counts(self) -> str:
        counts = [self._calls.get(job, (self._results[job], None)) for job in +self._unfinished]
        finished = sum(count for count, _ in counts)
        totals = [total for _, total in counts if total is not None]
        if len(totals) < len(counts):
            return f"{number_of(finished, 'call', grouped=True)} finished"
        return f"{finished:,} of {number_of(sum(totals), 'call', grouped=True)}"

    def _describe_machines(self) -> str:
        if self.is_local:
            return "this machine"
        return number_of(len(self._workers), "machine") if self._workers else "no result yet"
