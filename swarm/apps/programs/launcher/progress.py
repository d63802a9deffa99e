"""The progress line of ``swarm python``.

The program writes to the same terminal, so the line has the last row to itself, outside of the scrolling region.
"""

from __future__ import annotations

import collections
import contextlib
import math
import os
import threading
from collections.abc import Sequence
from typing import Final

from swarm.apps.programs.launcher.summary import JobTotals
from swarm.client.client import Result
from swarm.model import JobId, Status
from swarm.system.text.counts import number_of
from swarm.system.text.terminal import escape_line
from swarm.wire.preparations import PreparationView, summarize_preparations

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
        #: The unfinished calls of each drop-in, their largest sum so far, and the fewest processes that a pool has had.
        self._demand: Final[dict[JobId, int]] = {}
        self._peak_calls = 0
        self._processes = math.inf
        self._workers: Final[set[str]] = set()
        self._preparations: Final[dict[JobId, Sequence[PreparationView]]] = {}
        self._function = ""
        self.is_terminal: Final = os.isatty(_STDERR) and os.environ.get("TERM") != "dumb"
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

    def set_preparations(self, job: JobId, preparations: Sequence[PreparationView]) -> None:
        with self._lock:
            self._preparations[job] = preparations

    def set_calls(self, job: JobId, finished: int, total: int | None, *, unfinished: int, processes: int) -> None:
        with self._lock:
            self._calls[job] = (finished, total)
            self._demand[job] = unfinished
            self._peak_calls = max(self._peak_calls, sum(self._demand.values()))
            self._processes = min(self._processes, processes)

    def end_job(self, job: JobId) -> None:
        with self._lock:
            del self._unfinished[job]
            self._demand.pop(job, None)
            self._preparations.pop(job, None)

    def draw(self, *, is_visible: bool) -> None:
        """Show the line while tasks are unfinished, and otherwise give its row back."""
        with self._lock, contextlib.suppress(OSError):
            unfinished = (+self._unfinished).total()
            columns, rows = os.get_terminal_size(_STDERR) if self.is_terminal and is_visible and unfinished else (0, 0)
            text = ""
            if self._rows and rows != self._rows:
                text += f"{_SAVE}\x1b[r\x1b[{self._rows};1H\x1b[2K{_RESTORE}"
            if rows and rows != self._rows:
                text += f"{_MAKE_ROOM}{_SAVE}\x1b[1;{rows - 1}r{_RESTORE}"
            if rows:
                line = f"{self._describe_counts()} · {self._describe_state()} · {self._function}()"
                text += f"{_SAVE}\x1b[{rows};1H\x1b[2K{line[: columns - 1]}{_RESTORE}"
            self._rows = rows
            os.write(_STDERR, text.encode())

    def finish(self) -> JobTotals:
        """Give the last row back, and return what the summary needs."""
        self._unfinished.clear()
        self.draw(is_visible=False)
        return JobTotals(
            jobs=frozenset(self._results),
            tasks=self._finished[Status.COMPLETED],
            machines=len(self._workers),
            is_local=bool(self.is_local),
            peak_calls=self._peak_calls,
            processes=self._processes,
        )

    def _describe_counts(self) -> str:
        counts = [self._calls.get(job, (self._results[job], None)) for job in +self._unfinished]
        finished = sum(count for count, _ in counts)
        totals = [total for _, total in counts if total is not None]
        if len(totals) < len(counts):
            return f"{number_of(finished, 'call', grouped=True)} finished"
        return f"{finished:,} of {number_of(sum(totals), 'call', grouped=True)}"

    def _describe_state(self) -> str:
        preparations = max((self._preparations.get(job, ()) for job in +self._unfinished), key=len, default=())
        if not preparations or self.is_local:
            return self._describe_machines()
        summary = summarize_preparations(preparations)
        return f"{self._describe_machines()} · {summary}" if self._workers else summary

    def _describe_machines(self) -> str:
        if self.is_local:
            return "this machine"
        return number_of(len(self._workers), "machine") if self._workers else "no result from workers yet"
