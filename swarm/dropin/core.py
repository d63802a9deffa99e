"""The job of pickled calls behind each drop-in."""

from __future__ import annotations

import functools
import inspect
import itertools
import os
import re
import sys
import threading
import weakref
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any, Final

import attrs
from cachetools import LRUCache

from swarm.content.call_text import summarize_arguments
from swarm.content.call_values import InputFile
from swarm.dropin.files.tracking import LOCK, Tracker
from swarm.dropin.files.uploads import MAX_COPIED_BYTES, upload_pickle
from swarm.dropin.guest import runner
from swarm.dropin.lanes.calls import Call, Context, Invocation, Receiver, Series
from swarm.dropin.lanes.fallback import FallbackLane, LocalJob
from swarm.dropin.lanes.fingerprints import list_dependencies
from swarm.dropin.lanes.job import JobLane
from swarm.dropin.lanes.places import OtherMachines, ThisMachine
from swarm.dropin.lanes.recorder import Recorder, open_runs
from swarm.dropin.lanes.shared_files import Sender, Version
from swarm.dropin.notices import NOTICES
from swarm.dropin.options import Options
from swarm.dropin.pickles.parts import MAX_INLINE_PART_BYTES, MIN_PART_BYTES, CallPickler, Part, Parts, are_plain
from swarm.dropin.pickles.restrictions import NeedsThisMachine
from swarm.dropin.pickles.state import Layer, State
from swarm.dropin.replay import Replay
from swarm.dropin.scheduler import Scheduler
from swarm.errors import ConfigurationError
from swarm.functions.definitions import define_plain, name_module
from swarm.functions.source import ARGUMENT_READERS
from swarm.pool.dispatcher import Dispatcher
from swarm.pool.executor import close_in_process
from swarm.pool.swarms import Processes, Session, get_connections, open_session

__all__: list[str] = []

#: Every call repeats its layers, so larger ones are uploaded once.
_MAX_INLINE_LAYER_BYTES: Final = 2048
#: While the pickles of unfinished calls take more memory than this, every large argument is uploaded at once.
_MAX_HELD_BYTES: Final = 128_000_000

#: Whether the program waits for each job when it ends. A job with unfinished calls outlives its core.
_jobs: Final[weakref.WeakKeyDictionary[Scheduler, bool]] = weakref.WeakKeyDictionary()


class Core:
    """A job of pickled calls. It sees the program's globals as they are bound when it is created, like a fork.

    Args:
        is_awaited: The program waits for unfinished calls when it ends.
    """

    def __init__(self, processes: Processes, options: Options, *, is_awaited: bool) -> None:
        if getattr(processes.initializer, "__qualname__", None) == "tqdm.set_lock":  # it only guards the display
            processes = attrs.evolve(processes, initializer=None, initargs=())
        is_local = options.client is None and not get_connections().has_login(dict(os.environ))
        self._processes: Final = processes
        self._recorder: Final = Recorder(open_runs(is_resumed=options.resumes), is_resumed=options.resumes)
        self._replay: Replay | None = None
        self._place: Final = (ThisMachine if is_local else OtherMachines)(processes, options, self._recorder.runs)
        self._tracker: Final = Tracker(self._place.layout) if self._place.layout.shared else None
        self._definition: Final = attrs.evolve(define_plain(runner.run), is_deterministic=options.job.is_spot_checked)
        self._lock: Final = threading.RLock()
        self._chunks: Final = itertools.count()
        self._parts = Parts()
        self._contexts: Final[LRUCache[Part, Context]] = LRUCache(16)
        self._is_metered: Final = bool(options.job.reward_wei) or options.job.is_spot_checked
        self._initializer: Part | None = None
        self._sender: Sender | None = None
        self._files = Version()
        self._state_number = 0
        self._options: Final = options
        self._fallback: Final = FallbackLane()
        self.refresh()
        dispatcher = _start_job(self._place)
        self._lane: Final = JobLane(self._place, dispatcher, self._recorder, self._fallback.missed)
        self.scheduler: Final = Scheduler([self._lane, self._fallback])
        dispatcher.on_poll = self.scheduler.poll
        weakref.finalize(self, close_in_process, os.getpid(), self.scheduler.close_soon).atexit = False
        _jobs[self.scheduler] = is_awaited

    def refresh(self) -> None:
        """Let later calls see the program's globals as they are now."""
        self._state = State(self._place.check, has_options=self._processes.context is not None)  # loky sends none
        self._state_number += 1
        self._layers: list[Part] = []
        self._settings = self._place.read_settings()
        self._unsent = [Layer(self._state.pickle_step(runner.begin, self._settings), [], [])]
        self._fingerprint = b""
        self._measure: tuple[int, ...] = ()
        self._has_arguments = False
        self._is_released = False
        self._initializer = None
        self._error: BaseException | None = None
        if isinstance(self._place, OtherMachines):
            self._prepare_fallback(self._place)

    def release(self) -> None:
        """Let go of the program's globals. There can be no further calls until ``refresh``."""
        self._is_released = True
        if self._lock.acquire(blocking=False):  # a submission may be waiting for a worker, and then does this itself
            try:
                self._state.release()
                self._error = RuntimeError("cannot schedule new futures after shutdown")
            finally:
                self._lock.release()

    def count_processes(self) -> int:
        """Return the number of calls that can run at once. This waits until there is a worker."""
        return self._place.size or self._place.wait_for_processes(self._lane.get_run())

    def accepts_initializer(self) -> bool:
        """Return False if the initializer needs this machine. Some programs do all of their work in that."""
        if self._processes.initializer is None:
            return True
        state = State(lambda _data, _subject: None)
        try:
            self._pickle_initializer(state)
            state.take_layer()
        except NeedsThisMachine as exc:
            self._stay_here(name_function(self._processes.initializer), exc)
            return False
        return True

    def submit(
        self, chunk: Sequence[Invocation], receiver: Receiver, series: Series | None = None, first_index: int = 0
    ) -> None:
        """Schedule the calls that a standard pool would send together. One that cannot be pickled fails by itself.

        Args:
            chunk: The calls.
            receiver: Gets their outcomes, with indexes from ``first_index``.
            series: Their map, which they start if its count is 0. It is None for a lone call.
            first_index: See ``receiver``.

        Raises:
            NeedsThisMachine: These and all later calls must go to a standard pool.
            ConfigurationError: A call has a secret, or no worker can run it.
        """
        series = series or Series(key=None)
        with self._lock:
            if self._error is not None:
                raise self._error.with_traceback(None)
            try:
                calls, failures = self._build_calls(chunk, receiver, series, first_index)
            except NeedsThisMachine as exc:
                self._stay_here(name_function(chunk[0][0]), exc)
                raise
            series.count += len(chunk)
            if series.pickler is not None and not series.is_frozen:
                series.pickler.forget()
            if self._recorder.is_resumed and self._replay is None:
                self._replay = Replay(self._place, self.scheduler, self._recorder, self._lane.get_run())
        if self._is_released:
            self.release()
        (self._replay or self.scheduler).add(calls)
        for index, error in failures.items():
            receiver.finish(index, False, error)

    def close(self, *, wait: bool, cancel: bool = False) -> None:
        """Accept no more calls. With ``cancel``, cancel those that have not started."""
        self.release()
        self.scheduler.close(cancel=cancel)
        if wait:
            self.scheduler.wait()

    def terminate(self) -> None:
        """Stop the unfinished calls. If there are none, the job ends as a success."""
        if isinstance(sys.exception(), KeyboardInterrupt):  # the program may catch it
            self._recorder.runs.is_interrupted = True
        self.scheduler.terminate()
        self.scheduler.wait()
        self.release()

    def _prepare_fallback(self, place: OtherMachines) -> None:
        """Let calls that need a withheld variable run on this machine, unless the job must have particular workers."""
        is_allowed = not (self._is_metered or self._options.job.labels)
        if is_allowed and self._fallback.local is None and place.variables.withheld:
            local = ThisMachine(self._processes, self._options, self._recorder.runs)
            self._fallback.local = LocalJob(local, functools.partial(_start_local_job, self._recorder))
            self._parts = Parts()  # the earlier uploads have no copies
            place.on_stop = self._fallback.local.stop

    def _stay_here(self, function: str, reason: NeedsThisMachine) -> None:
        self._error = reason
        NOTICES.add(f"{function}() runs on this machine, because its pool uses {reason}.")

    def _build_calls(
        self, chunk: Sequence[Invocation], receiver: Receiver, series: Series, first_index: int
    ) -> tuple[list[Call], dict[int, Exception]]:
        pickler = series.pickler or self._create_pickler(chunk[0][0], series)
        if self._recorder.is_resumed and not (series.count and series.is_frozen):
            self._recorder.runs.local_tasks.begin_submission(starts_map=series.key is not None and not series.count)
        number = next(self._chunks)
        is_fixed = series.has_chunksize or self._processes.max_calls_per_child is not None  # workers count tasks
        is_alone = self._is_metered and not series.has_chunksize
        held_bytes = self.scheduler.held_bytes
        calls = []
        failures = {}
        for index, (function, args, kwargs) in enumerate(chunk, first_index):
            if not series.has_chunks:
                number = next(self._chunks)
            try:
                parts, data = pickler.dumps(function, args, kwargs)
            except (NeedsThisMachine, ConfigurationError):
                raise
            except Exception as exc:  # noqa: BLE001 -- a __reduce__ method may raise anything
                failures[index] = exc
                continue
            self._send_inputs(series, (function, args, kwargs))
            context = self._find_context(function, parts[0])
            size_bytes = len(data) + self._share(parts, is_full=held_bytes > _MAX_HELD_BYTES)
            held_bytes += size_bytes
            summary = None if are_plain(args, kwargs) else summarize_arguments(args, kwargs)
            calls.append(
                Call(
                    context,
                    tuple(parts[1:]),
                    data,
                    summary,
                    receiver,
                    index,
                    number,
                    is_fixed,
                    is_alone,
                    size_bytes,
                    series.key,
                )
            )
            self._recorder.identify(calls[-1])
        return calls, failures

    def _create_pickler(self, function: object, series: Series) -> CallPickler:
        check = functools.partial(self._place.check, subject=f"a call of {name_function(function)}()")
        series.pickler = CallPickler(self._state, self._parts, check, series.scope)
        return series.pickler

    def _send_inputs(self, series: Series, invocation: Invocation) -> None:
        try:
            self._update_state(invocation[0])  # the bundle's notices cover the shared files that it has
            self._send_files(series, invocation)
        except ConfigurationError as exc:  # a later call would lack the globals that were refused
            self._error = exc
            raise

    def _send_files(self, series: Series, arguments: object) -> None:
        if self._tracker is None:
            return
        if self._sender is None and isinstance(self._place, OtherMachines):
            self._sender = Sender(self._tracker, self._lane.get_run(), self._place.list_sent_code)
        with LOCK:
            changed = self._tracker.find_changes(series.key, arguments)
            self._recorder.observe_files(self._tracker, changed)
            version = Version() if self._sender is None else self._sender.send(changed)
        if version != self._files:
            self._files = version
            self._contexts.clear()

    def _update_state(self, function: object) -> None:
        """Send the code and the globals that a call needs, which has just been pickled."""
        if self._measure != self._state.measure():
            self._contexts.clear()
            self._send_state(name_function(function))
            self._fingerprint = self._define(name_function(function))
            self._measure = self._state.measure()

    def _find_context(self, function: object, part: Part) -> Context:
        if part not in self._contexts:
            self._contexts[part] = self._create_context(function, part, tuple(sorted(self._state.own_modules)))
        return self._contexts[part]

    def _define(self, name: str) -> bytes:
        state = self._state
        if self._initializer is not None:
            state.add_fingerprint("the initializer", self._initializer.fingerprint)
        elif self._processes.initializer is not None and "the initializer" not in state.fingerprints:
            state.digest_value("the initializer", (self._processes.initializer, self._processes.initargs))
        if self._place.is_fork:
            state.digest_globals()
        self._place.find_route(name, state, self._lane.get_run())  # this completes the bundle
        return self._recorder.define(name, list_dependencies(state, self._place, self._settings), state.generators)

    def _create_context(self, function: object, part: Part, own_modules: tuple[str, ...] | None) -> Context:
        initializer = None
        if self._initializer is not None and own_modules is not None:
            initializer = self._create_context(self._processes.initializer, self._initializer, None)
        return Context(
            definition=self._definition,
            route=self._place.find_route(
                name_function(function), self._state, self._lane.get_run(), self._files.snapshot
            ),
            function=part,
            fingerprint=self._fingerprint + part.fingerprint,
            witness=self._place.witness,
            state=self._state_number,
            layers=tuple(self._layers),
            updates=self._files.updates,
            own_modules=own_modules,
            initializer=initializer,
            max_calls_per_child=self._processes.max_calls_per_child,
        )

    def _send_state(self, name: str) -> None:
        if self._processes.initializer is None or self._initializer is not None or self._place.is_fork:
            self._send_layers(name)
            return
        check = functools.partial(self._place.check, subject="the initializer")
        part = self._parts.find(self._pickle_initializer(self._state), check)
        self._send_layers(name)
        self._upload(part, MIN_PART_BYTES)
        self._initializer = part

    def _pickle_initializer(self, state: State) -> bytes:
        initializer: Any = self._processes.initializer
        try:
            return state.pickle_part((functools.partial(initializer, *self._processes.initargs), None)).data
        except (NeedsThisMachine, ConfigurationError):
            raise
        except Exception as exc:  # a fork would not have to pickle it
            raise NeedsThisMachine(f"an initializer that cannot be pickled ({exc})") from exc

    def _send_layers(self, name: str) -> None:
        if self._place.is_fork:
            return
        try:
            self._unsent += filter(None, [self._state.take_layer()])
        except KeyboardInterrupt:
            self._error = ConfigurationError("the pool was interrupted while it read the globals; create a new one")
            raise
        if not self._has_arguments and not ARGUMENT_READERS.isdisjoint(self._state.names):
            self._has_arguments = True
            step = self._state.pickle_step(runner.set_global, "sys", "argv", sys.argv)
            self._place.check(step, "the command line")
            self._unsent.append(Layer(step, ["sys.argv"], []))
        self.count_processes()  # nothing is sent without both consents
        self._place.find_route(name, self._state, self._lane.get_run())  # nor are the globals of a withheld module
        if variables := self._place.release_variables(self._state):
            self._unsent.insert(0, variables)  # modules read them on import
        for layer in self._unsent:
            self._place.announce(layer, self._state)
        self._upload_layers()

    def _upload_layers(self) -> None:
        """Upload the unsent layers as one part, or separately if joining them would copy a large one."""
        while self._unsent:
            count = len(self._unsent)
            if sum(len(layer.data) for layer in self._unsent) > MAX_COPIED_BYTES:
                count = 1
            part = self._parts.find(b"".join(layer.data for layer in self._unsent[:count]), lambda _: None)
            self._upload(part, _MAX_INLINE_LAYER_BYTES)
            self._layers.append(part)
            del self._unsent[:count]

    def _share(self, parts: Sequence[Part], *, is_full: bool) -> int:
        """Upload those of a call's large parts that should not travel with it, and return the size of the others."""
        size_bytes = 0
        for part in parts:
            if part.inline_bytes >= MIN_PART_BYTES:
                self._upload(part, 0 if part.is_used or is_full else MAX_INLINE_PART_BYTES)
                part.is_used = True
                size_bytes += part.inline_bytes
        return size_bytes

    def _upload(self, part: Part, max_inline_bytes: int) -> None:
        if isinstance(part.source, bytes) and len(part.source) > max_inline_bytes:
            if self._fallback.local is not None:
                self._fallback.local.copies.add(part, part.source)
            run = self._lane.get_run()
            ref = upload_pickle(run.client, run.job, part.source)
            part.source = InputFile(cid=ref.cid, size_bytes=ref.size_bytes, name="pickle")


def _start_job(place: OtherMachines | ThisMachine) -> Dispatcher:
    return Dispatcher(place, functools.partial(_open_session, place))


def _start_local_job(recorder: Recorder, place: ThisMachine) -> JobLane:
    return JobLane(place, _start_job(place), recorder, {})


def _open_session(place: OtherMachines | ThisMachine, resources: ExitStack) -> Session:
    session = open_session(place, place.job_options, (), _name_program(), resources)
    return attrs.evolve(session, router=None)  # each call already has its route


@functools.cache
def _name_program() -> str:
    return name_module(vars(sys.modules["__main__"]))


def name_function(function: Any) -> str:
    """Return the name under which screens show a callable. Libraries often wrap the program's function in an object."""
    while isinstance(function, functools.partial):
        function = function.func
    if not hasattr(function, "__qualname__"):
        attributes = getattr(function, "__dict__", {}).values()
        function = next(filter(inspect.isroutine, attributes), type(function))
    module = getattr(function, "__module__", None) or "builtins"
    name = re.sub(r"<\w+>\.|[<>]", "", function.__qualname__)
    return f"{_name_program() if module == '__main__' else module}.{name}"


def _finish_at_exit() -> None:
    is_interrupted = isinstance(getattr(sys, "last_value", None), KeyboardInterrupt)
    jobs = list(_jobs.items())
    for scheduler, is_awaited in jobs:
        if is_interrupted or not is_awaited:
            scheduler.terminate()
    for scheduler, _ in jobs:
        scheduler.close()
        scheduler.wait()


# This runs before the dispatcher's hook, which knows only the calls that have become tasks.
threading._register_atexit(_finish_at_exit)  # type: ignore[attr-defined]
os.register_at_fork(after_in_child=_jobs.clear)
