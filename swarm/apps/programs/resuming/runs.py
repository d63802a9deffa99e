"""This run of the program, and the calls of the earlier runs that it continues."""

from __future__ import annotations

import collections
import contextlib
import itertools
import logging
import math
import os
import random
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeGuard

import attrs

from swarm.apps.functions.conda_packages import list_versions
from swarm.apps.functions.distributions import OWN_DISTRIBUTION, list_installed
from swarm.apps.functions.privacy.variables import digest_portable
from swarm.apps.programs.resuming.history import History
from swarm.apps.programs.resuming.journal import Journal
from swarm.apps.programs.resuming.local_tasks import LocalTasks
from swarm.apps.programs.resuming.records import (
    OWN_PREFIX,
    RUN_SHIFT,
    Defined,
    Delivered,
    Discarded,
    Inherited,
    Prepares,
    Record,
    Sent,
    Settings,
    Started,
    TaskKey,
    Witnessed,
    identify,
    is_own_task,
)
from swarm.apps.programs.resuming.survey import Survey, list_named_directories
from swarm.apps.programs.resuming.unseen import iter_changed, select_unrecorded
from swarm.content.layout import find_root

#: The clock for files lags behind the precise one.
STARTED_NS: Final = time.time_ns() - 20_000_000
_DIRECTORY: Final = os.getcwd()


class Attempt(NamedTuple):
    """A task that had a call, and the position of the files that the call saw."""

    task: TaskKey
    offset: int
    position: int
    run: int
    state: bytes = b""


@attrs.define
class EarlierCall:
    id: int
    attempts: list[Attempt] = attrs.field(factory=list)


class Runs:
    """The state that all of a program's pools share.

    Args:
        is_resumed: The run continues an earlier one.
        is_own: Its calls would start on the own lane.
        may_be_own: They can.

    Attributes:
        is_own: The calls have the keys of the own lane, and not those of a job. Earlier calls decide that, if possible.
        hash_seed: A resumed run keeps that of the first.
        has_new_keys: See ``Started``. A resumed run follows the earlier ones, whose calls it could not find otherwise.
        jobs: Those of the earlier runs.
        delivered: The earlier tasks whose results the program has seen.
        uses: The shared files on which their calls depend, if their workers have reported that.
        changed_packages: For each earlier run, a package that no longer has the same version, or None.
        changed_variables: For each earlier run with added hosts, the variables that differ now.
        unchecked: The runs of versions up to 0.5.0, which did not record all output of local calls.
        settings: Those of all runs, by their digest.
        preparing: The functions whose calls have set a global for others in an earlier run, each with its name.
    """

    def __init__(self, *, is_resumed: bool, is_own: bool, may_be_own: bool) -> None:
        self.is_resumed: Final = is_resumed
        self.is_own = is_own
        self.has_new_keys = True
        self.journal: Final = Journal(_DIRECTORY, sys.orig_argv[1:], is_resumed=is_resumed)
        self.is_interrupted = False
        self.opened_ns: Final = time.time_ns()
        self.jobs: Final[set[str]] = set()
        self.delivered: Final[set[TaskKey]] = set()
        self.uses: Final = {
            one.task: one.uses for one in self.journal.records if isinstance(one, Delivered) and one.uses
        }
        self.changed_packages: Final[list[str | None]] = []
        self.changed_variables: Final = _find_changed_variables(self.journal.records)
        # Python removes this attribute before the summary is printed.
        self._script: Final = os.path.realpath(os.fsencode(getattr(sys.modules["__main__"], "__file__", None) or ""))
        self.had_added_hosts: Final = any(isinstance(one, Inherited) for one in self.journal.records)
        self.unchecked: Final = _list_unchecked(self.journal.records)
        self.settings: Final = {one.digest: one for one in self.journal.records if isinstance(one, Settings)}
        self.preparing: Final = {one.function: one.name for one in self.journal.records if isinstance(one, Prepares)}
        #: Equal calls have the same key, and each keeps its own result. The first to be submitted is last.
        self._calls: Final[dict[bytes, list[EarlierCall]]] = {}
        self._definitions: Final[dict[str, list[Mapping[str, bytes]]]] = collections.defaultdict(list)
        packages = {name: distribution.version for name, distribution in list_installed().items()} | list_versions()
        self._load(packages)
        self.is_own = may_be_own and (self.is_own if self.has_calls else is_own)
        run = len(self.changed_packages)
        self.ids: Final = itertools.count(run << RUN_SHIFT)
        self.hash_seed: Final = self._choose_hash_seed()
        started = Started(
            self.hash_seed,
            packages,
            self.is_own,
            (self.journal.written_ns, STARTED_NS),
            checks_chunks=True,
            has_new_keys=self.has_new_keys,
        )
        self._pauses: Final = [one.pause_ns for one in (*self.journal.records, started) if isinstance(one, Started)]
        self.journal.add(started)
        self.history: Final = History(self.journal, run, STARTED_NS, is_resumed=is_resumed)
        ended_ns = min(self.journal.ended_ns, STARTED_NS)
        self.local_tasks: Final = LocalTasks(self.journal.records, ended_ns, self.history.contents)
        self.survey: Final = Survey(self.journal, _DIRECTORY, self._pauses, self.history.has_author)
        self.journal.records = []

    @property
    def has_calls(self) -> bool:
        """Whether the earlier runs have made any call."""
        return bool(self._calls)

    @property
    def expects_calls(self) -> bool:
        """Whether the earlier runs have made a call that this one has not made yet."""
        return any(self._calls.values())

    def take_call(self, key: bytes) -> EarlierCall | None:
        calls = self._calls.get(key)
        return calls.pop() if calls else None

    def find_difference(self, definition: Defined) -> str | None:
        """Return something that a function depends on, and that has changed since the latest of the closest runs."""
        differences = [
            sorted({name for name, _ in earlier.items() ^ definition.dependencies.items()})
            for earlier in reversed(self._definitions.get(definition.function, ()))
        ]
        return next(iter(min(differences, key=len, default=())), None)

    def list_unrecorded_changes(self, run: int, shared: Sequence[str], offered: Sequence[str]) -> set[bytes]:
        """Return the program's files that were changed after a run, and that nothing compares."""
        directories = {_DIRECTORY, *list_named_directories(_DIRECTORY), *offered}
        changed = iter_changed(directories, self._pauses[run + 1 :], replaced=self.survey.replaced[run])
        named = set(map(os.fsencode, directories))
        # tee empties its file before the program starts.
        paths = {path for path in changed if path in named or identify(path, math.inf).size_bytes > 0}
        paths.discard(self._script)
        if paths:
            paths = select_unrecorded(paths, self.journal.iter_records())
        return {path for path in paths if not (find_root(os.fsdecode(path), shared) or is_script_or_log(path))}

    def _load(self, packages: Mapping[str, str]) -> None:
        calls: dict[tuple[int, bytes], EarlierCall] = {}
        discarded = {record.task for record in self.journal.records if isinstance(record, Discarded)}
        for record in self.journal.records:
            if isinstance(record, Started):
                self.is_own = record.is_own
                self.has_new_keys = record.has_new_keys
                changed = (name for name, version in record.packages.items() if packages.get(name) != version)
                # An upgrade of this project keeps the tasks' format, and so their results.
                self.changed_packages.append(min(set(changed) - {OWN_DISTRIBUTION}, default=None))
            elif isinstance(record, Defined):
                self._definitions[record.function].append(record.dependencies)
            elif _is_delivery(record):
                self.delivered.add(record.task)
            elif isinstance(record, Sent) and record.task not in discarded:
                self.jobs.add(record.task[0])
                for offset, (key, call, position) in enumerate(record.calls):
                    attempt = Attempt(
                        record.task,
                        offset,
                        position,
                        len(self.changed_packages) - 1,
                        *record.states[offset : offset + 1],
                    )
                    calls.setdefault((call, key), EarlierCall(call)).attempts.append(attempt)
        self.jobs.difference_update([job for job in self.jobs if job.startswith(OWN_PREFIX)])
        for call, key in sorted(calls, reverse=True):
            self._calls.setdefault(key, []).append(calls[call, key])

    def _choose_hash_seed(self) -> int:
        if (given := os.environ.get("PYTHONHASHSEED", "")).isdecimal():
            return int(given)
        earlier = (record.hash_seed for record in self.journal.records if isinstance(record, Started))
        return next(earlier, random.SystemRandom().randrange(1, 2**32))


def _list_unchecked(records: Sequence[Record]) -> set[int]:
    starts = (record for record in records if isinstance(record, Started))
    return {run for run, start in enumerate(starts) if not start.checks_chunks}


def _find_changed_variables(records: Sequence[Record]) -> dict[int, set[str]]:
    changed = {}
    run = -1
    for record in records:
        if isinstance(record, Started):
            run += 1
        elif isinstance(record, Inherited):
            changed[run] = {os.fsdecode(name) for name, _ in record.variables.items() ^ digest_portable().items()}
    return changed


def _is_delivery(record: Record) -> TypeGuard[Delivered | Witnessed]:
    """Return whether a record says that a task has had its effects. Those of the own lane have them at once."""
    return isinstance(record, Delivered) or (isinstance(record, Witnessed) and is_own_task(record.task))


def is_script_or_log(path: bytes) -> bool:
    """Return whether a file is the main script, or gets the program's output or log. Those change between runs."""
    for file in _list_own_files():
        with contextlib.suppress(OSError):
            if os.path.samestat(os.stat(path), os.stat(file)):
                return True
    return False


def _list_own_files() -> Iterator[Any]:
    yield from (1, 2, getattr(sys.modules["__main__"], "__file__", ""))
    for logger in (logging.root, *logging.root.manager.loggerDict.values()):
        yield from (getattr(handler, "baseFilename", "") for handler in getattr(logger, "handlers", ()))
