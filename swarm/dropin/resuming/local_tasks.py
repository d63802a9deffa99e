"""The check of earlier runs' local tasks against what their witnesses have recorded."""

from __future__ import annotations

import collections
import contextlib
import math
import os
import sys
import time
from collections.abc import Callable, Iterable
from typing import Final

import attrs

from swarm.dropin.resuming.records import (
    ABSENT,
    NOT_A_FILE,
    Identity,
    Observation,
    Opened,
    Record,
    Started,
    TaskKey,
    Witnessed,
    identify,
    observe,
)

__all__: list[str] = []

#: A check that takes less is repeated for every submission.
_CHEAP_S: Final = 0.001


@attrs.define
class _Output:
    """A file that calls have written. It cannot be restored, so it must be as they left it."""

    identity: Identity = ABSENT
    #: The last run in which a call did more than append to it.
    run: int = 0
    #: The tasks of the last run that were interrupted while they wrote it.
    writers: set[TaskKey] = attrs.field(factory=set)


class LocalTasks:
    """The local tasks of a journal.

    Attributes:
        outputs: The files that they have written.
        appended: A file to which each has appended, if there is one.
    """

    def __init__(self, records: Iterable[Record], ended_ns: int) -> None:
        self.outputs: Final[dict[bytes, _Output]] = {}
        self.appended: Final[dict[TaskKey, bytes]] = {}
        self._ended_ns: Final = ended_ns
        self._read: Final[dict[str, list[Observation]]] = collections.defaultdict(list)
        #: Each finished task's record, its run, and the number of its job's observations until then.
        self._tasks: Final[dict[TaskKey, tuple[Witnessed, int, int]]] = {}
        #: The number of each job's observations that are known to hold.
        self._checked: Final[collections.Counter[str]] = collections.Counter()
        self._verdicts: Final[dict[TaskKey, bytes | None]] = {}
        self._checked_at = 0.0
        self._checking_s = 0.0
        run = 0
        for record in records:
            if isinstance(record, Started):
                run += 1
            elif isinstance(record, Opened):
                self._add_opened(record, run)
            elif isinstance(record, Witnessed):
                self._add_finished(record, run)

    def is_complete(self, task: TaskKey) -> bool:
        return task in self._tasks and self._tasks[task][0].output is not None

    def begin_submission(self, *, starts_map: bool) -> None:
        """Check again for each map, and otherwise for up to half of the time, because the program may change files."""
        if starts_map or self._checking_s < _CHEAP_S or time.monotonic() - self._checked_at > 2 * self._checking_s:
            self._checked.clear()
            self._verdicts.clear()
            self._checked_at = time.monotonic()
            self._checking_s = 0.0

    def find_change(self, task: TaskKey, is_ignored: Callable[[bytes], bool]) -> bytes | None:
        """Return the name of a file or a variable that has changed since a task finished, if there is one."""
        if task in self._tasks and task not in self._verdicts:
            started_at = time.monotonic()
            self._verdicts[task] = self._compare(task, is_ignored)
            self._checking_s += time.monotonic() - started_at
        return self._verdicts.get(task)

    def print_output(self, task: TaskKey, index: int) -> None:
        for stream, data in (self._tasks[task][0].output or {}).get(index, ()):
            with contextlib.suppress(OSError, ValueError):  # the stream is closed
                getattr(sys, stream).write(data.decode(errors="surrogatepass"))

    def _add_opened(self, record: Opened, run: int) -> None:
        output = self.outputs.setdefault(record.path, _Output())
        output.writers = {record.task, *(task for task in output.writers if task[0] == record.task[0])}
        if record.is_appended:
            self.appended[record.task] = record.path
        else:
            output.run = run

    def _add_finished(self, record: Witnessed, run: int) -> None:
        read = self._read[record.task[0]]
        read += record.read
        self._tasks[record.task] = (record, run, len(read))
        for path, identity in record.written.items():
            output = self.outputs.setdefault(path, _Output())
            output.writers.discard(record.task)
            if identity.size_bytes < 0 or identity.changed_ns >= output.identity.changed_ns:
                output.identity = identity

    def _compare(self, task: TaskKey, is_ignored: Callable[[bytes], bool]) -> bytes | None:
        record, run, count = self._tasks[task]
        job = task[0]
        while self._checked[job] < count:
            observation = self._read[job][self._checked[job]]
            if not self._holds(observation, run) and not is_ignored(observation.name):
                return observation.name
            self._checked[job] += 1
        return next((path for path in record.written if not self._is_intact(path, run) and not is_ignored(path)), None)

    def _holds(self, observation: Observation, run: int) -> bool:
        if any(observation.identity.matches(observe(observation.kind, observation.name, ns)) for ns in (math.inf, 0)):
            return True
        path = os.path.realpath(observation.name)
        return observation.kind == "file" and path in self.outputs and self._is_intact(path, run)

    def _is_intact(self, path: bytes, run: int) -> bool:
        output = self.outputs[path]
        present = identify(path, math.inf)
        if output.run > run and present != NOT_A_FILE:
            return False
        if output.writers and 0 < present.changed_ns < self._ended_ns:
            return present.size_bytes >= output.identity.size_bytes
        return present.matches(output.identity)
