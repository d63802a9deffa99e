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
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import ExitStack
from typing import Any, Final

import attrs

from swarm.code.packing import ARGUMENT_READERS
from swarm.content.call_values import MAX_VALUE_BYTES, InputFile
from swarm.dropin import runner
from swarm.dropin.options import Options
from swarm.dropin.places import OtherMachines, ThisMachine
from swarm.dropin.restrictions import NeedsThisMachine
from swarm.dropin.routes import NOTICES
from swarm.dropin.state import Layer, State
from swarm.errors import ConfigurationError
from swarm.functions.definitions import define_plain, name_module
from swarm.jobs.runner import Run
from swarm.pool.calls import Draft, PendingCall
from swarm.pool.dispatcher import Dispatcher
from swarm.pool.executor import close_in_process
from swarm.pool.futures import CallFuture
from swarm.pool.swarms import Processes, Session, get_connections, open_session
from swarm.pool.waiting import limit_wait

__all__: list[str] = []

#: Every call repeats its layers, so larger ones are uploaded once.
_MAX_INLINE_LAYER_BYTES: Final = 2048

_cores: Final[weakref.WeakSet[Core]] = weakref.WeakSet()


class Core:
    """A job of pickled calls. It sees the program's globals as they are bound when it is created, like a fork.

    Args:
        is_awaited: The program waits for unfinished calls when it ends.
    """

    def __init__(self, processes: Processes, options: Options, *, is_awaited: bool) -> None:
        if getattr(processes.initializer, "__qualname__", None) == "tqdm.set_lock":  # it only guards the display
            processes = attrs.evolve(processes, initializer=None, initargs=())
        is_local = options.client is None and not get_connections().has_login(dict(os.environ))
        self.is_awaited: Final = is_awaited
        self._processes: Final = processes
        self._place: Final = (ThisMachine if is_local else OtherMachines)(processes, options)
        self._definition: Final = attrs.evolve(define_plain(runner.run), is_deterministic=options.job.is_spot_checked)
        self._lock: Final = threading.RLock()
        self._numbers: Final = itertools.count()
        self._unfinished: Final[set[Future[Any]]] = set()
        self._size = 0
        self._initializer: Draft | None = None
        self._state_number = 0
        self.refresh()
        self._dispatcher: Final = Dispatcher(self._place, functools.partial(_open_session, self._place))
        weakref.finalize(self, close_in_process, os.getpid(), self._dispatcher.close).atexit = False
        _cores.add(self)

    def refresh(self) -> None:
        """Let later calls see the program's globals as they are now."""
        self._state = State(self._place.check, has_options=self._processes.context is not None)  # loky sends none
        self._state_number += 1
        self._layers: list[bytes | InputFile] = []
        self._unsent = [Layer(self._state.pickle_step(runner.begin, self._place.read_settings()), [], [])]
        self._has_arguments = False
        self._error: BaseException | None = None

    def count_processes(self) -> int:
        """Return the number of calls that can run at once. This waits until there is a worker."""
        if not self._size:
            self._size = self._place.wait_for_processes(self._get_run())
        return self._size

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
        self, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any], shown: object, summary: str
    ) -> Future[Any]:
        """Schedule a call. ``shown`` is the program's own function, if ``function`` only wraps that.

        ``summary`` describes its arguments, and comes from ``summarize_arguments``.

        Raises:
            NeedsThisMachine: This and all later calls must go to a standard pool.
            ConfigurationError: The call has a secret, or no worker can run it.
        """
        name = name_function(shown)
        future: CallFuture[Any] = CallFuture()
        with self._lock:
            if self._error is not None:
                raise self._error.with_traceback(None)
            try:
                draft = self._draft_call(name, (function, args, kwargs), future)
            except NeedsThisMachine as exc:
                self._stay_here(name, exc)
                raise
            except ConfigurationError as exc:
                self._error = exc
                raise
            number = next(self._numbers)
        if draft is not None:
            draft.summary = summary
            self._unfinished.add(future)
            future.add_done_callback(self._forget)  # this keeps the core alive, so that Ctrl-C finds it
            call = PendingCall(number, self._definition, draft.route, draft, future)
            self._dispatcher.add(call, wait_s=limit_wait(None))
        return future

    def close(self, *, wait: bool, cancel: bool = False) -> None:
        """Accept no more calls. With ``cancel``, cancel those that have not started."""
        self._dispatcher.close()
        if cancel and self._unfinished:
            self._dispatcher.cancel_waiting()
        if wait:
            self._dispatcher.wait()

    def terminate(self) -> None:
        """Stop the unfinished calls. If there are none, the job ends as a success."""
        if not all(future.done() for future in list(self._unfinished)):
            self._dispatcher.abort()
        self.close(wait=True)

    def _stay_here(self, function: str, reason: NeedsThisMachine) -> None:
        self._error = reason
        NOTICES.add(f"{function}() runs on this machine, because its pool uses {reason}.")

    def _forget(self, future: Future[Any]) -> None:
        self._unfinished.discard(future)

    def _get_run(self) -> Run:
        return self._dispatcher.connected.result().run

    def _draft_call(self, name: str, call: object, future: Future[Any]) -> Draft | None:
        """Return a call's draft. If it cannot be pickled, only its future fails, as in the standard pools."""
        initializer = None
        if self._processes.initializer is not None and self._initializer is None and not self._place.is_fork:
            initializer = self._pickle_initializer(self._state)
            self._place.check(initializer, "the initializer")
        try:
            data = self._state.pickle_call(call)
        except NeedsThisMachine:
            raise
        except Exception as exc:  # noqa: BLE001 -- a __reduce__ method may raise anything
            future.set_exception(exc)
            return None
        self._place.check(data, f"a call of {name}()")
        self._send_layers(name)
        draft = self._draft(name, data, sorted(self._state.own_modules))
        if initializer is not None:
            self._initializer = self._draft(name_function(self._processes.initializer), initializer, None)
        draft.initializer = self._initializer
        draft.max_calls_per_child = self._processes.max_calls_per_child
        return draft

    def _pickle_initializer(self, state: State) -> bytes:
        try:
            return state.pickle_call((self._processes.initializer, self._processes.initargs, {}))
        except NeedsThisMachine:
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
        if self._unsent:
            self.count_processes()  # nothing is sent without both consents
            self._place.find_route(name, self._state, self._get_run())  # nor are the globals of a withheld module
            for layer in self._unsent:
                self._place.announce(layer, self._state)
            self._layers.append(self._attach(b"".join(layer.data for layer in self._unsent), _MAX_INLINE_LAYER_BYTES))
            self._unsent = []

    def _draft(self, name: str, call: bytes, own_modules: Sequence[str] | None) -> Draft:
        route = self._place.find_route(name, self._state, self._get_run())
        source = self._attach(call, MAX_VALUE_BYTES // 2)
        args = (source, self._state_number, self._layers, own_modules, self._place.may_pickle)
        return Draft(definition=self._definition, route=route, arguments=route.encode_arguments(args, {}))

    def _attach(self, data: bytes, max_inline_bytes: int) -> bytes | InputFile:
        if len(data) <= max_inline_bytes:
            return data
        run = self._get_run()
        ref = run.client.upload_input(run.job, data)
        return InputFile(cid=ref.cid, size_bytes=ref.size_bytes, name="pickle")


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


def _terminate_at_exit() -> None:
    is_interrupted = isinstance(getattr(sys, "last_value", None), KeyboardInterrupt)
    for core in list(_cores):
        if is_interrupted or not core.is_awaited:
            core.terminate()


# This runs before the dispatcher's hook, which waits for the remaining calls.
threading._register_atexit(_terminate_at_exit)  # type: ignore[attr-defined]
os.register_at_fork(after_in_child=_cores.clear)
