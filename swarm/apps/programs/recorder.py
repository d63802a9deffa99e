"""The journal of one pool's calls, and the search for their results in earlier runs."""

from __future__ import annotations

import atexit
import functools
import hashlib
import itertools
import os
import sys
import time
from collections.abc import Callable, Collection, Sequence
from types import SimpleNamespace
from typing import Final

from swarm.apps.programs.calls import Call
from swarm.apps.programs.encoding.pickling import remove_volatile
from swarm.apps.programs.files.tracking import LOCK, Tracker
from swarm.apps.programs.loading import load
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.pickles.digests import select_hash
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.resuming.history import Exemptions
from swarm.apps.programs.resuming.local_tasks import UNVERIFIED_HINT
from swarm.apps.programs.resuming.records import Defined, Delivered, Discarded, Sent, TaskKey
from swarm.apps.programs.resuming.runs import STARTED_NS, Attempt, Runs, is_script_or_log
from swarm.content.environment import EnvironmentReport
from swarm.content.layout import find_root
from swarm.system.text.counts import list_names, number_of
from swarm.system.text.paths import show_path

#: Someone who interrupts a run this soon after the advice to resume wants the earlier run's results.
_SECOND_THOUGHTS_NS: Final = 60 * 10**9
_KEY_BYTES: Final = 16
_OLDER_RUN: Final = f"an older version of task-swarm did not record all of their output.\n{UNVERIFIED_HINT}"

#: The trackers are kept, because they also report what the program writes after its last pool.
_program: Final = SimpleNamespace(
    runs=None,
    trackers={},
    generators=set(),
    submitted=0,
    valid=0,
    reused=0,
    is_explained=False,
    announced_count=None,
)
#: What has made calls run again, with the first such function, and the changes that have been announced.
_causes: Final[dict[str, str]] = {}
_announced: Final[set[str]] = set()
#: The changed files that did not exist when they were compared.
_missing: Final[set[str]] = set()
_shown: Final[set[bytes]] = set()


def open_runs(placement: Placement, *, is_resumed: bool) -> Runs:
    """Return the program's runs. Its first pool decides whether they include earlier ones."""
    with LOCK:
        if _program.runs is None:
            _program.runs = Runs(
                is_resumed=is_resumed,
                is_own=placement.starts_here,
                may_be_own=placement.starts_here or placement.falls_back,
            )
            select_hash(uses_blake3=_program.runs.has_new_keys)
            if _program.runs.journal.follows_unfinished:
                NOTICES.add(
                    "The previous run did not finish. To reuse its results, press Ctrl-C now, and "
                    "use swarm python --resume, or resume=True."
                )
        runs: Runs = _program.runs
    if is_resumed and not runs.is_resumed:
        explain("the program's first pool does not have resume=True")
    elif is_resumed and not runs.has_calls:
        explain("this command has no recorded run in this directory from the last week")
    return runs


def explain(reason: str, function: str | None = None) -> None:
    """Give the first reason why a function's results, or any results, are not reused."""
    _program.is_explained = True
    subject = "No results are reused" if function is None else f"Calls of {function}() run again"
    NOTICES.add(f"{subject}, because {reason}.", key=subject)


def announce_changes(runs: Runs, *, is_final: bool = False) -> None:
    """Name the files that have been found to differ since the last announcement, and say what that has cost."""
    with LOCK:
        causes = {name: function for name, function in _causes.items() if name not in _announced}
        edited = runs.history.edited - _shown - runs.history.list_restored()
        _shown.update(edited)
        names = [*causes, *sorted(set(map(_note_change, edited)) - causes.keys() - _announced)]
        _announced.update(names)
        is_early = bool(names) and not is_final and (runs.expects_calls or _program.reused < _program.valid)
    if not names:
        return
    changes = _describe_changes(names)
    if _program.reused:
        total = number_of(_program.submitted, "result", grouped=True)
        if is_early:
            total += " so far"
        _program.announced_count = None if is_early else (_program.reused, _program.submitted)
        NOTICES.add(f"Reusing {_program.reused:,} of {total}; {changes}.")
    elif causes:
        explain(changes, causes[names[0]])


def _note_change(name: bytes) -> str:
    """Return the name of a changed file or variable for a message, and note whether the file is missing."""
    if os.path.isabs(name) and not os.path.lexists(name):
        _missing.add(show_path(name))
    return show_path(name)


def _describe_changes(names: Sequence[str]) -> str:
    clauses = []
    if changed := [name for name in names if name not in _missing]:
        clauses.append(f"{list_names(changed)} {'has' if len(changed) == 1 else 'have'} changed")
    if missing := [name for name in names if name in _missing]:
        clauses.append(f"{list_names(missing)} {'was' if len(missing) == 1 else 'were'} missing")
    return ", and ".join(clauses)


def count_reused() -> None:
    _program.reused += 1


def note_generator(name: str) -> None:
    """Note a random generator that starts again with the same seed in each run."""
    _program.generators.add(name)


def digest_value(value: object) -> bytes:
    return hashlib.sha256(ascii(value).encode()).digest()


def _compute_key(*pieces: bytes) -> bytes:
    return hashlib.sha256(b"".join(pieces)).digest()[:_KEY_BYTES]


class Recorder:
    """The recorder of one pool.

    Attributes:
        last_chunk: The number of the last chunk that was submitted.
    """

    def __init__(self, runs: Runs, *, is_resumed: bool) -> None:
        self.runs: Final = runs
        self.is_resumed: Final = is_resumed
        self._position: int | None = None
        self.last_chunk = -1
        self._has_results = False
        #: What seems to have changed for each function. Its calls may still match those under another one's definition.
        self._differences: Final[dict[str, str | None]] = {}

    @property
    def witness(self) -> tuple[bytes, int, bool] | None:
        """The arguments of ``get_witness`` for the processes on this machine, or None if calls are not recorded."""
        path = self.runs.journal.path
        if path is None or not self.runs.journal.is_recording:
            return None
        return bytes(path), STARTED_NS, self.runs.is_resumed

    def define(self, function: str, dependencies: dict[str, bytes], generators: Collection[str]) -> bytes:
        """Record what a function's calls depend on, and return one digest for all of that."""
        _program.generators.update(generators)
        definition = Defined(function, dependencies)
        self.runs.journal.add(definition)
        if self.is_resumed:
            self._differences[function] = self.runs.find_difference(definition)
        return digest_value(sorted(dependencies.items()))

    def observe_files(self, tracker: Tracker, changed: Collection[str]) -> None:
        history = self.runs.history
        if self._position is None:
            _program.trackers[tracker.layout.shared] = tracker
            tracker.on_write = history.note_write
            self.runs.survey.watch(tracker)
            changed = {*changed, *history.list_paths(tracker.layout.shared)}
        elif not changed and not history.opened:
            return
        history.observe(changed, tracker.stamps)
        self._position = history.position

    def identify(self, call: Call, find_objection: Callable[[Attempt], str | None]) -> None:
        """Give a call its key, its ID, its position and its attempts."""
        pieces = (call.context.fingerprint, *(part.fingerprint for part in call.parts), remove_volatile(call.data))
        # The result of a call that shares objects counts only together with those of its group.
        call.key = _compute_key(*pieces, b"" if call.shared is None else b"shared")
        call.position = self._position or 0
        _program.submitted += 1
        self.last_chunk = call.chunk
        earlier = self.runs.take_call(call.key) if self.is_resumed else None
        if earlier is None:
            if difference := self._differences.pop(call.context.name, None):
                explain(f"{difference} is not the same", call.context.name)
            call.id = next(self.runs.ids)
            return
        call.id = earlier.id
        objections = {attempt: find_objection(attempt) or self._check_version(attempt) for attempt in earlier.attempts}
        if all(objections.values()):
            explain(str(objections[earlier.attempts[-1]]), call.context.name)
            self.warn_of_appends(earlier.attempts)
            return
        valid = self._select_valid(call, [attempt for attempt in earlier.attempts if not objections[attempt]])
        call.attempts = sorted(valid, key=lambda attempt: attempt.task not in self.runs.delivered)

    def _check_version(self, attempt: Attempt) -> str | None:
        is_older = attempt.run in self.runs.unchecked and self.runs.local_tasks.is_complete(attempt.task)
        return _OLDER_RUN if is_older and not self.runs.local_tasks.reuses_unverified else None

    def _select_valid(self, call: Call, attempts: Sequence[Attempt]) -> list[Attempt]:
        """Return the attempts whose files and packages are unchanged, the latest first."""
        with LOCK:
            if self._position is None:
                self.runs.history.check_appends(call.id)
            changes = {attempt: self._find_change(attempt) for attempt in reversed(attempts)}
            valid = [attempt for attempt, change in changes.items() if change is None]
            _program.valid += bool(valid)
            if not valid:
                _causes.setdefault(str(changes[attempts[-1]]), call.context.name)
            elif self._position is not None:
                self.runs.history.set_repeated(call.id, is_repeated=True)
        if not valid:
            self.warn_of_appends(attempts)
        return valid

    def record_sent(self, task: TaskKey, calls: Sequence[Call]) -> None:
        self.runs.journal.add_task(
            Sent(task, [(call.key, call.id, call.position) for call in calls], [call.state for call in calls])
        )

    def record_discarded(self, task: TaskKey) -> None:
        self.runs.journal.add(Discarded(task))

    def record_delivered(self, task: TaskKey, position: int, report: EnvironmentReport) -> None:
        self.runs.journal.add(Delivered(task, position, report.read_files, report.uses))
        if report.uses is not None:
            self.runs.history.contents.add_uses(report.uses)
        self.note_result()

    def note_result(self) -> None:
        if not self._has_results:
            self._has_results = True
            self.runs.journal.mark(is_finished=False)

    def find_replaced_input(self, attempt: Attempt, reads: tuple[int, ...]) -> str | None:
        """Return a file that a result depends on, and that the program replaced before it had seen that result."""
        reads = () if attempt.task in self.runs.delivered else reads
        with LOCK:
            paths = self.runs.history.list_replaced_inputs(attempt.position, reads)
        return next((show_path(path) for path in paths if not is_script_or_log(path)), None)

    def warn_of_appends(self, attempts: Sequence[Attempt]) -> None:
        """Warn if a call that runs again has already appended to a file on this machine."""
        for attempt in attempts:
            for path in self.runs.local_tasks.list_kept_appends(attempt.task, STARTED_NS):
                NOTICES.add(f"{show_path(path)} may get duplicates, because calls that added to it run again.")

    def _find_change(self, attempt: Attempt) -> str | None:
        local_tasks = self.runs.local_tasks
        if package := self.runs.changed_packages[attempt.run]:
            return f"the package {package}"
        name = local_tasks.find_change(attempt.task, attempt.offset, is_script_or_log)
        if name is None and self._position is not None:
            uses = self.runs.uses.get(attempt.task)
            keys = None if uses is None else uses.list_keys(attempt.offset)
            exemptions = Exemptions(
                local_tasks.has_task(attempt.task),
                lambda path, existed: local_tasks.covers(attempt.task, path, attempt.run + 1, has_existed=existed),
                is_script_or_log,
                local_tasks.has_author,
            )
            name = self.runs.history.find_change(attempt.position, keys, exemptions)
        if name is None and local_tasks.has_task(attempt.task) and not local_tasks.reuses_unverified:
            name = _find_unattributed_change(self.runs, attempt.run)
        return None if name is None else _note_change(name)


@functools.cache
def _find_unattributed_change(runs: Runs, run: int) -> bytes | None:
    """Return a changed file without a known reader or author. Compiled code of any local call may have used it."""
    shared = [root for roots in _program.trackers for root in roots]
    offered = load("swarm.apps.programs.files.offer").build_offer(os.getcwd()).paths if runs.had_added_hosts else ()
    missing = itertools.filterfalse(runs.local_tasks.has_author, runs.survey.missing[run])
    lost = {path for path in missing if not find_root(os.fsdecode(path), shared)}
    return min(lost or runs.list_unrecorded_changes(run, shared, offered), default=None)


def _finish() -> None:
    runs: Runs | None = _program.runs
    if runs is None:
        return
    error = None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)
    runs.survey.finish()
    with LOCK:
        runs.history.close()
    is_interrupted = runs.is_interrupted or isinstance(error, KeyboardInterrupt)
    is_early = is_interrupted and time.time_ns() - runs.opened_ns < _SECOND_THOUGHTS_NS
    if is_early and runs.journal.follows_unfinished:
        runs.journal.discard()
    elif error is None and not is_interrupted:
        runs.journal.mark(is_finished=True)
    if runs.is_resumed:
        _summarize(runs)
    runs.journal.note_end()


def _summarize(runs: Runs) -> None:
    announce_changes(runs, is_final=True)
    if _program.reused:
        names = sorted(map(show_path, runs.history.list_restored()))
        NOTICES.add_names("These outputs had changed, and reused calls have restored them", names[:10])
    names = sorted(map(show_path, runs.history.list_repeated_appends()))
    NOTICES.add_names("Calls of both runs appended to these files, so check them for duplicates", names[:10])
    names = sorted(map(show_path, runs.history.unconfirmed))
    NOTICES.add_names("A run was killed during an append, so check these files for duplicate lines", names[:10])
    if _program.generators and 0 < _program.reused < _program.submitted:
        NOTICES.add(
            f"New calls may have drawn the same numbers from {min(_program.generators)} as the reused ones.\n"
            "Give each call its own seed."
        )
    if _program.announced_count == (_program.reused, _program.submitted):
        return
    if _program.reused:
        NOTICES.add(
            f"Reused the results of {_program.reused:,} of {number_of(_program.submitted, 'call', grouped=True)}."
        )
    elif not _program.is_explained:
        explain("the previous run finished no call with the same function and arguments")


atexit.register(_finish)
os.register_at_fork(after_in_child=lambda: setattr(_program, "runs", None))
