"""The check of earlier runs' local tasks against what their witnesses have recorded."""

from __future__ import annotations

import collections
import contextlib
import itertools
import math
import os
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

import attrs

from swarm.apps.programs.resuming.contents import Contents
from swarm.apps.programs.resuming.records import (
    ABSENT,
    ANY_FILE,
    CONTENT_KINDS,
    FILE_KINDS,
    NOT_A_FILE,
    Changed,
    Event,
    Identity,
    Observation,
    Opened,
    Record,
    Reused,
    Started,
    Surveyed,
    TaskKey,
    Witnessed,
    identify,
    is_call,
    observe,
)
from swarm.ipfs.file_archive import digest_tail
from swarm.system.process.open_files import list_writable_files
from swarm.system.text.terminal import escape_line

#: A check that takes less is repeated for every submission.
_CHEAP_S: Final = 0.001
#: SQLite keeps these beside a database while a process uses it.
_DATABASE_SUFFIXES: Final = (b"-journal", b"-shm", b"-wal")
_UNVERIFIED_VARIABLE: Final = "SWARM_REUSE_UNVERIFIED"
UNVERIFIED_HINT: Final = f"If their inputs and outputs are unchanged, set {_UNVERIFIED_VARIABLE}=1 to reuse them"


@attrs.define
class _Output:
    """A file that calls have written. It cannot be restored, so it must be as they left it."""

    identity: Identity = ABSENT
    #: The last run in which a call did more than append to it.
    run: int = 0
    #: The last run in which one changed it in any way.
    changed_run: int = 0
    #: The last run in which it was written by a task whose inputs have changed since.
    outdated_run: int = 0
    #: The tasks of the last run that were interrupted while they wrote it.
    writers: set[TaskKey] = attrs.field(factory=set)
    #: If calls append to it, and it was intact when this run began: its size then, and the digest of its end.
    start: tuple[int, bytes] | None = None

    def update(self, identity: Identity) -> None:
        """Keep the latest version. Several appends may fall within one tick of the clock."""
        known = self.identity
        if identity.size_bytes < 0 or (identity.changed_ns, identity.size_bytes) >= (
            known.changed_ns,
            known.size_bytes,
        ):
            self.identity = identity


class LocalTasks:
    """The local tasks of a journal.

    Attributes:
        outputs: The files that they have written.
        appended: A file to which each has appended, if there is one.
        reuses_unverified: The user vouches for the files that no record names.
    """

    def __init__(self, records: Iterable[Record], ended_ns: int, contents: Contents) -> None:
        self.outputs: Final[dict[bytes, _Output]] = {}
        self.appended: Final[dict[TaskKey, bytes]] = {}
        self.reuses_unverified: Final = os.environ.get(_UNVERIFIED_VARIABLE) == "1"
        #: The first ``Witnessed.tails`` of each job. Any of its tasks may have appended to these files.
        self._tails: Final[dict[str, dict[bytes, tuple[int, bytes]]]] = collections.defaultdict(dict)
        #: The last versions that the listings have found, by the run, and by whether they count for opaque tasks.
        self._listed: Final[dict[tuple[int, bool], dict[bytes, Identity]]] = collections.defaultdict(dict)
        #: A file that no longer has such a version, with the same keys.
        self._lost: Final[dict[tuple[int, bool], bytes | None]] = {}
        self._unverified: Final[set[TaskKey]] = set()
        self._ended_ns: Final = ended_ns
        self._contents: Final = contents
        self._read: Final[dict[str, list[Observation]]] = collections.defaultdict(list)
        #: Each finished task's record, its run, and the number of its job's observations until then.
        self._tasks: Final[dict[TaskKey, tuple[Witnessed, int, int]]] = {}
        #: The number of each job's observations that are known to hold.
        self._checked: Final[collections.Counter[str]] = collections.Counter()
        #: The last run that has reused each call with a database. Its calls have built on what that call committed.
        self._reused_in: Final[dict[tuple[TaskKey, int], int]] = {}
        #: By the task, and by the last run that may have changed its databases.
        self._verdicts: Final[dict[tuple[TaskKey, int], bytes | None]] = {}
        #: The last run that has a task whose inputs have changed.
        self._outdated_run = 0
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
            elif isinstance(record, Reused):
                self._reused_in[record.task, record.index] = run
            elif isinstance(record, Changed):
                self._add_returned(record.events)
            elif isinstance(record, Surveyed):
                self._listed[run, False].update(record.shared)
                self._listed[run, True].update(record.versions | record.shared)
        for path in set(self.appended.values()):
            with contextlib.suppress(OSError):
                if self._is_intact(path, run):
                    size_bytes = os.path.getsize(path)
                    self.outputs[path].start = (size_bytes, digest_tail(os.fsdecode(path), size_bytes))

    def covers(self, task: TaskKey, path: bytes, run: int, *, has_existed: bool) -> bool:
        """Return whether a changed shared file leaves a task of some run valid, because local calls have written it.

        The task may have read it without a record, so it must be as they left it. That does not apply to the new files
        of a local task and its neighbours.
        """
        if path not in self.outputs:
            return False
        if task in self._tasks and (not has_existed or self._has_grown(path, run)):
            return True
        return self._is_intact(path, run)

    def list_kept_appends(self, task: TaskKey, started_ns: int) -> list[bytes]:
        """Return the files to which a task may have appended, unless this run has started them afresh."""
        paths = [path for path, tail in self._tails[task[0]].items() if _has_tail(path, tail)]
        path = self.appended.get(task)
        if path and (0 < identify(path, math.inf).changed_ns < started_ns or _has_tail(path, self.outputs[path].start)):
            paths.append(path)
        if task in self._tasks:
            databases = self._tasks[task][0].databases
            paths += (path for path in databases if self._is_intact(path, self.outputs[path].run))
        return paths

    def has_databases(self, task: TaskKey) -> bool:
        return task in self._tasks and bool(self._tasks[task][0].databases)

    def has_task(self, task: TaskKey) -> bool:
        return task in self._tasks

    def is_complete(self, task: TaskKey) -> bool:
        return task in self._tasks and self._tasks[task][0].output is not None and task not in self._unverified

    def explain_gap(self, task: TaskKey) -> str:
        """Return the reason why a task's record is not complete."""
        if task in self._tasks and self._tasks[task][0].is_abandoned:
            return "recording them would have slowed the run down; use --resume from the first run"
        if task in self._tasks and (objection := self._tasks[task][0].objection):
            return escape_line(objection)
        if task in self._unverified:
            cause = "they ran a command, or read or wrote data that could not be traced to a file"
            if self._tasks[task][0].has_background_job:
                cause = "a process was left running in the background, and its writes could not be traced"
            return f"{cause}.\n{UNVERIFIED_HINT}"
        return "their output was not recorded"

    def begin_submission(self, *, starts_map: bool) -> None:
        """Check again for each map, and otherwise for up to half of the time, because the program may change files."""
        if starts_map or self._checking_s < _CHEAP_S or time.monotonic() - self._checked_at > 2 * self._checking_s:
            self._checked.clear()
            self._verdicts.clear()
            self._lost.clear()
            self._checked_at = time.monotonic()
            self._checking_s = 0.0

    def find_change(self, task: TaskKey, index: int, is_ignored: Callable[[bytes], bool]) -> bytes | None:
        """Return the name of a file or a variable that has changed since a task's call finished, if there is one."""
        if task not in self._tasks:
            return None
        started_at = time.monotonic()
        record, run, _ = self._tasks[task]
        key = (task, self._reused_in.get((task, index), run))

        def find_run(path: bytes) -> int:
            return key[1] if key[1] > run and os.path.realpath(path) in record.databases else run

        if key not in self._verdicts:
            self._verdicts[key] = self._compare(task, find_run, is_ignored) or self._find_lost(task, is_ignored)
        changed = (one.name for one in record.own.get(index, ()) if not self._holds(one, find_run(one.name)))
        if name := next(itertools.filterfalse(is_ignored, changed), None):
            self._outdated_run = max(self._outdated_run, run)
            for path in record.written:
                self.outputs[path].outdated_run = max(self.outputs[path].outdated_run, run)
        self._checking_s += time.monotonic() - started_at
        return name or self._verdicts[key]

    def print_output(self, task: TaskKey, index: int) -> None:
        for name, data in (self._tasks[task][0].output or {}).get(index, ()):
            stream = getattr(sys, name.removesuffix(".buffer"))
            with contextlib.suppress(OSError, ValueError):  # the stream is closed
                if name.endswith(".buffer") and hasattr(stream, "buffer"):
                    stream.flush()
                    stream.buffer.write(data)
                    stream.flush()
                else:
                    stream.write(data.decode(errors="surrogatepass"))

    def _add_opened(self, record: Opened, run: int) -> None:
        output = self.outputs.setdefault(record.path, _Output())
        output.writers = {record.task, *(task for task in output.writers if task[0] == record.task[0])}
        output.changed_run = run
        if record.is_appended:
            self.appended[record.task] = record.path
        else:
            output.run = run

    def _add_finished(self, record: Witnessed, run: int) -> None:
        read = self._read[record.task[0]]
        read += record.read
        self._tasks[record.task] = (record, run, len(read))
        has_unlisted_outputs = record.surplus_bytes or record.found or not record.has_found_all
        is_untraced = record.has_untraced_reads or (record.is_opaque and not record.is_explained)
        if (has_unlisted_outputs or is_untraced) and not self.reuses_unverified:
            self._unverified.add(record.task)
        for path, tail in record.tails.items():
            if tail[0]:
                self._tails[record.task[0]].setdefault(path, tail)
        for path, identity in record.written.items():
            output = self.outputs.setdefault(path, _Output())
            output.writers.discard(record.task)
            output.update(identity)

    def _add_returned(self, events: Iterable[Event]) -> None:
        """Note what workers' calls have done to the outputs. Calls on both lanes may append to one file."""
        for event in events:
            if (output := self.outputs.get(event.path)) is None or not is_call(event.author):
                continue
            writer = ("", event.author)
            if event.identity is None:
                output.writers.add(writer)
            else:
                output.writers.discard(writer)
                output.update(event.identity)

    def _compare(
        self, task: TaskKey, find_run: Callable[[bytes], int], is_ignored: Callable[[bytes], bool]
    ) -> bytes | None:
        """Return a task's changed input or output. ``find_run`` returns the last run that may have written a path."""
        record, _, count = self._tasks[task]
        job = task[0]
        while self._checked[job] < count:
            observation = self._read[job][self._checked[job]]
            if not self._holds(observation, find_run(observation.name)) and not is_ignored(observation.name):
                return observation.name
            self._checked[job] += 1
        lost = (path for path in record.written if not self._has_effect(record, path, find_run(path), is_ignored))
        return next(lost, None)

    def _find_lost(self, task: TaskKey, is_ignored: Callable[[bytes], bool]) -> bytes | None:
        """Return a file that a task may have written without naming it, and that is gone or has been overwritten."""
        record, run, _ = self._tasks[task]
        key = (run, record.is_opaque and not record.is_explained)
        if key not in self._lost:
            changed = (path for path, version in self._listed[key].items() if not _is_kept(path, version))
            lost = set(itertools.filterfalse(self.has_author, changed))
            if lost:  # the program writes these itself
                lost -= {os.fsencode(file.path) for file in list_writable_files()}
            self._lost[key] = next(itertools.filterfalse(is_ignored, sorted(lost)), None)
        return self._lost[key]

    def has_author(self, path: bytes) -> bool:
        """Return whether a file is a recorded output, or belongs to a recorded database or temporary directory."""
        if any(path.removesuffix(suffix) in self.outputs for suffix in _DATABASE_SUFFIXES):
            return True
        parents = map(self.outputs.get, map(bytes, Path(os.fsdecode(path)).parents))
        return any(parent is not None and parent.identity == ABSENT for parent in parents)

    def _has_effect(self, record: Witnessed, path: bytes, run: int, is_ignored: Callable[[bytes], bool]) -> bool:
        """Return whether a file still has what a task has written to it."""
        if path in record.tails:
            return _has_tail(path, record.tails[path])
        if self._is_intact(path, run) or self._has_grown(path, run) or is_ignored(path):
            return True
        # A later run's connection counts as a write, even if it only reads.
        return identify(path, math.inf).has_stamp(record.written[path])

    def _has_grown(self, path: bytes, run: int) -> bool:
        """Return whether this run has only appended to an output."""
        return self.outputs[path].run <= run and _has_tail(path, self.outputs[path].start)

    def _holds(self, observation: Observation, run: int) -> bool:
        kind, name, identity = observation.kind, observation.name, observation.identity
        present = observe(kind, name, math.inf)
        if identity.matches(present) or (identity.digest and identity.matches(observe(kind, name, 0))):
            return True
        if kind in CONTENT_KINDS and self._contents.are_equal(name, identity, present):
            return True
        if kind not in FILE_KINDS or (output := self.outputs.get(os.path.realpath(name))) is None:
            return False
        # A later call may have replaced the version that was read. That does not excuse it if its author runs again.
        if output.outdated_run >= run or (output.changed_run > run and self._outdated_run >= run):
            return False
        return self._is_intact(os.path.realpath(name), run)

    def _is_intact(self, path: bytes, run: int) -> bool:
        output = self.outputs[path]
        present = identify(path, math.inf)
        if output.run > run and present != NOT_A_FILE:
            return False
        if output.writers and 0 < present.changed_ns < self._ended_ns:
            return present.size_bytes >= output.identity.size_bytes
        return present.matches(output.identity)


def _is_kept(path: bytes, version: Identity) -> bool:
    """Return whether a file still has a version. It is not read, because that would release the program's locks."""
    present = identify(path, math.inf)
    if version == ANY_FILE:
        return present != ABSENT
    return (present.size_bytes, present.modified_ns) == (version.size_bytes, version.modified_ns)


def _has_tail(path: bytes, tail: tuple[int, bytes] | None) -> bool:
    """Return whether a file has at most grown, given an earlier size and the digest of its end then."""
    with contextlib.suppress(OSError):
        return tail is not None and digest_tail(os.fsdecode(path), tail[0]) == tail[1]
    return False
