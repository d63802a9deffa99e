"""The lane whose processes belong to the program. It needs no root, and its calls use this machine directly."""

from __future__ import annotations

import functools
import itertools
import multiprocessing
import os
import pickle
import pkgutil
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Any, Final

from swarm.apps.functions.pool.processes import Processes
from swarm.apps.programs.calls import SharedChunk, index_parts
from swarm.apps.programs.counts import OWN_WORK, count_own_failure
from swarm.apps.programs.encoding.pickling import MAIN, is_definition
from swarm.apps.programs.guest.hooks import search_libraries
from swarm.apps.programs.guest.own import FROM_CALL, Chunk, Reply, Setup, SharedCalls, Task, pickle_as_standard
from swarm.apps.programs.imitation.script import read_script
from swarm.apps.programs.lanes.base import Finish, Group, Outcome
from swarm.apps.programs.lanes.processes import Done, ProcessLane
from swarm.apps.programs.names import unwrap_partial
from swarm.apps.programs.notices import NOTICES, warn_of_divided_chunk
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pickles.reducers import Reductions, repeat_in_loky
from swarm.apps.programs.pickles.search import Search
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.apps.programs.recorder import Recorder
from swarm.apps.programs.resuming.records import OWN_PREFIX, TaskKey
from swarm.content.dropin_format import split_verdict
from swarm.system.platform.files import count_pending_c_output

#: Runs a task in loky's processes, and returns a future for the list with its reply.
RunInLoky = Callable[[Task], Future[list[Reply]]]
#: What a process has read counts for all later tasks of its job, and all pools share loky's processes.
_LOKY_JOB: Final = OWN_PREFIX + os.urandom(8).hex()
#: A new interpreter imports the program's libraries again.
_INTERPRETER_START_S: Final = 1.0
_numbers: Final = itertools.count()


class OwnLane(ProcessLane):
    """The processes that a standard pool would have.

    Args:
        processes: The pool's arguments. Without a context, they are those of joblib.
        size: The number of processes.
        recorder: The pool's recorder.
        first: The program's globals when the pool was created.
        is_pool: See ``Setup``.

    Attributes:
        run_in_loky: joblib's backend sets it.
        on_run: Called before each group starts.
        uses_loky: The processes are loky's, or those of joblib's other pool, so calls need their ``original``.
        has_appended: A call has appended to a file.
    """

    def __init__(self, processes: Processes, size: int, recorder: Recorder, first: Globals, *, is_pool: bool) -> None:
        super().__init__(size)
        self.run_in_loky: RunInLoky | None = None
        self.uses_loky = processes.is_loky and not _sets_main_globals(processes.initializer)
        self.on_run: Callable[[], None] = lambda: None
        self.has_appended = False
        self._arguments: Final = processes
        self._recorder: Final = recorder
        self._is_pool: Final = is_pool
        self._job: Final = OWN_PREFIX + os.urandom(8).hex()
        #: The time at which each unfinished group was sent.
        self._sent_ns: Final[dict[Group, int]] = {}
        #: The names of the main module that the processes have, or None if they do not import it.
        self._inherited: frozenset[str] | None = None
        if processes.is_fork:
            # Otherwise, each process would repeat this work before its first call.
            search_libraries()
            count_pending_c_output()
            pkgutil.resolve_name(MAIN)  # its first use compiles a pattern
            self._inherited = frozenset(first.state.snapshot.namespaces[MAIN])
        elif not processes.is_loky and _can_import_main(processes, first):
            self._inherited = read_script().names
            first.script = read_script()

    @property
    def start_s(self) -> float:
        return 0.0 if self._arguments.is_fork else _INTERPRETER_START_S

    def list_layers(self, program: Globals) -> Sequence[bytes]:
        """Return the layers with the globals that the calls so far use, and that the processes lack."""
        if self.uses_loky:
            return ()
        if self._inherited is None:
            return program.list_all(self._arguments.initializer, self._arguments.initargs)
        return program.list_missing(self._inherited)

    def has_all_names(self, program: Globals) -> bool:
        """Return whether the processes can load any standard pickle, without layers."""
        if self.uses_loky:
            return True
        if self._inherited is None or self.list_layers(program):
            return False
        return not program.state.search.has_new_definitions(self._inherited)

    def pickle_chunk(self, chunk: Chunk, reductions: Reductions | None = None) -> bytes:
        """Pickle calls that are not prepared."""
        reducers = None if reductions is None else dict.fromkeys(reductions.kinds, reductions.repeat)
        return pickle_as_standard(chunk, self._arguments.dill_pickler, reducers)

    def run(self, group: Group, finish: Finish) -> None:
        self.on_run()
        first = group.calls[0]
        program = first.context.globals
        uses_loky = self.uses_loky  # another thread may give up loky meanwhile
        layers = () if uses_loky else self.list_layers(program)
        key = None
        if first.repeated:
            NOTICES.add(
                f"Finished calls of {group.name}() run again, with their output and files, "
                "to restore an object that their chunk shares."
            )
        elif first.is_prepared:
            key = (_LOKY_JOB if uses_loky else self._job, next(_numbers))
            self._recorder.record_sent(key, group.calls)
        calls = self._pack(group, uses_loky=uses_loky)
        self._sent_ns[group] = time.time_ns()
        task = Task(calls, self._recorder.witness, key, group.limit_s, program.number, len(layers))
        if uses_loky and self.run_in_loky is not None:
            future = self.run_in_loky(repeat_in_loky(task, first.reductions))
            _call_when_done(future, functools.partial(self._finish_in_loky, group, key, finish))
        else:
            self.submit(group.name, task, layers, functools.partial(self._finish, group, key, finish))

    def run_directly(self, function: str, chunk: bytes, done: Done) -> None:
        """Start a pickled chunk that needs no layers, and is not recorded."""
        self.submit(function, Task(chunk, self._recorder.witness), (), done)

    def cancel(self, group: Group) -> None:
        """Do nothing, because every group counts as running."""

    def _choose_start(self) -> tuple[Any, Setup]:
        given = self._arguments
        setup = Setup(
            given.initializer,
            given.initargs,
            given.max_calls_per_child,
            self._recorder.witness,
            self._is_pool,
            given.dill_pickler,
        )
        if self._inherited is not None:
            return given.context, setup
        # A layer has the initializer, and a fork server might import the main module.
        return multiprocessing.get_context("spawn"), setup._replace(initializer=None, initargs=(), imports_main=False)

    def _pack(self, group: Group, *, uses_loky: bool) -> Any:
        first = group.calls[0]
        if shared := first.shared:
            start = first.offset - first.repeated
            if uses_loky:
                return Chunk(shared.originals[start:])
            stop = shared.size if group.limit_s is None else first.offset + group.count
            pickles = [part.read() for part in shared.parts]
            return SharedCalls(pickles, shared.items.read(), shared.is_starred, start, stop)
        if first.context.function is None:
            return first.original or first.data
        if uses_loky:
            return Chunk([call.original for call in group.calls])
        parts, rows = index_parts(first.context.function, group.calls)
        return [part.read() for part in parts], rows

    def _finish_in_loky(self, group: Group, key: TaskKey | None, finish: Finish, future: Future[list[Reply]]) -> None:
        try:
            (reply,) = future.result()
        except BaseException as exc:  # noqa: BLE001 -- a call may raise anything
            self._sent_ns.pop(group, None)
            if _is_unsent(exc) and group.calls[0].is_prepared:
                self.uses_loky = False  # our own pickles also cover locks, and globals that the script must create
                finish(Outcome())
            else:
                count_own_failure(exc)
                finish(exc)
        else:
            self._finish(group, key, finish, reply)

    def _finish(self, group: Group, key: TaskKey | None, finish: Finish, reply: Reply | BaseException) -> None:
        sent_ns = self._sent_ns.pop(group, time.time_ns())
        if isinstance(reply, BaseException):
            count_own_failure(reply)
            finish(reply)
            return
        values, took_s, has_appended, written, is_opaque = reply
        self.has_appended |= has_appended
        self._recorder.note_result()
        running_since_ns = min(self._sent_ns.copy().values(), default=sys.maxsize)
        self._recorder.runs.survey.note_result(sent_ns, running_since_ns, is_opaque=is_opaque)
        if shared := group.calls[0].shared:
            values = self._finish_shared(group, key, shared, values)
        entries = values[: group.count] if group.calls[0].is_prepared else [values]
        finished: dict[int, Any] = {
            index: functools.partial(tuple, (True, entry)) for index, entry in enumerate(entries)
        }
        finish(Outcome(finished=finished, count=len(values), took_s=took_s, work=OWN_WORK, written=written))

    def _finish_shared(self, group: Group, key: TaskKey | None, shared: SharedChunk, entries: list[Any]) -> list[Any]:
        """Return the values from a group's first call on, and deliver any that lie beyond its last."""
        first = group.calls[0]
        values, is_unchanged = split_verdict(entries[first.repeated :])
        shared.record(is_unchanged)
        if len(values) > group.count:
            if key is not None:
                self._recorder.record_sent(key, [call for call in shared.pending.copy() if call.is_prepared])
            shared.superseded_at = first.offset + group.count
            if shared.exposed_until > shared.superseded_at:
                warn_of_divided_chunk(group.name)
            first.receiver.finish_many(first.index + group.count, values[group.count :])
        return values


def _call_when_done(future: Future[Any], callback: Callable[[Future[Any]], None]) -> None:
    """Call a function in another thread, even if a future is done already. This one holds the scheduler's lock."""
    adding = {threading.get_ident()}

    def call(_future: object) -> None:
        if threading.get_ident() in adding:
            threading.Thread(target=callback, args=(future,), name="pool_results", daemon=True).start()
        else:
            callback(future)

    future.add_done_callback(call)
    adding.clear()


def _is_unsent(error: BaseException) -> bool:
    """Return whether loky could not pickle a task. Only its message tells that from a result's error."""
    return isinstance(error, pickle.PicklingError) and "pickle the task" in str(error) and FROM_CALL not in vars(error)


def _sets_main_globals(initializer: Any) -> bool:
    """Return whether an initializer belongs to the main module. In loky, calls would not see what it stores there."""
    return getattr(unwrap_partial(initializer), "__module__", None) == MAIN


def _can_import_main(processes: Processes, program: Globals) -> bool:
    """Return whether new interpreters should start as usual, or else get everything from layers."""
    script = read_script()
    initializer: Any = processes.initializer
    has_initializer = True
    if is_definition(initializer):
        name = initializer.__qualname__
        has_initializer = "<" not in name and (initializer.__module__ != MAIN or name.split(".")[0] in script.names)
    if has_initializer and script.is_guarded(program.state.line):
        return True
    try:
        Search(program.state.snapshot).pickle_part(processes.initargs)
    except (NeedsThisMachine, pickle.PicklingError, TypeError):  # only multiprocessing can pass a lock
        return True
    return False
