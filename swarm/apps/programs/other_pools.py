"""The adapters for the pools of ``multiprocess``, which pathos and p_tqdm use, and for loky's executors."""

from __future__ import annotations

import functools
import multiprocessing.pool
import os
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from types import ModuleType
from typing import Any, Final

from swarm.apps.functions.pool.processes import Processes
from swarm.apps.programs import reasons
from swarm.apps.programs.calls import FutureReceiver
from swarm.apps.programs.core import Core, finish_first_at_exit
from swarm.apps.programs.counts import POOLS
from swarm.apps.programs.executor import map_calls
from swarm.apps.programs.guest import own
from swarm.apps.programs.guest.layers import is_child
from swarm.apps.programs.loading import Reference
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.options import parse_options
from swarm.apps.programs.placement import LAUNCH, Placement, choose_placement, needs_standard_pool
from swarm.apps.programs.process_pool import Pool
from swarm.apps.programs.reasons import Obstacle

_RUN: Final = Reference(own.__name__, "run")
#: loky pickles calls in a thread, so it too may give a call the globals of a moment later.
_MOMENT_S: Final = 0.05
#: The attribute of a loky executor that has its ``_LokyCalls``, or None if it stays on this machine.
_CALLS: Final = "_swarm_calls"


def replace_multiprocess(module: Any) -> None:
    """Make the class in ``multiprocess.pool`` create our pools."""
    standard = module.Pool

    class Base(standard, multiprocessing.pool.Pool):  # type: ignore[misc, valid-type]
        """It puts the library's methods before the standard ones, because they raise its own ``TimeoutError``."""

    class DillPool(Pool, Base):
        _module = module
        _pickler = module.get_context().reducer.ForkingPickler

    def create(kind: type, *args: Any, **kwargs: Any) -> object:
        if is_child() or issubclass(kind, module.ThreadPool) or needs_standard_pool({}):
            return object.__new__(kind)
        context = kwargs.get("context") or (*args[4:], None)[0] or module.get_context()
        obstacle = _describe_subclass(kind, [standard]) or _find_dill_obstacle(context)
        return object.__new__(DillPool if _may_use_workers("A pool of multiprocess or pathos", obstacle) else kind)

    standard.__new__ = staticmethod(create)


def _find_dill_obstacle(context: Any) -> Obstacle | None:
    if (method := context.get_start_method()) != "fork":
        return reasons.START_METHOD.about(method)
    settings = getattr(sys.modules.get("dill"), "settings", {})
    return next((reasons.DILL_SETTING.about(name) for name in ("recurse", "byref") if settings.get(name)), None)


def replace_loky(module: ModuleType) -> None:
    """Make the executors of loky's module ``process_executor`` pass their calls to us.

    They remain the library's own objects, so it still decides when to reuse, resize or replace one.
    """
    standard = module.ProcessPoolExecutor
    methods = dict(vars(standard))

    def find_calls(executor: Any) -> _LokyCalls | None:
        is_usable = not (executor._flags.shutdown or executor._flags.broken or module._global_shutdown or is_child())
        return vars(executor).get(_CALLS) if is_usable else None

    @functools.wraps(methods["__init__"])
    def initialize(self: Any, *args: Any, **kwargs: Any) -> None:
        methods["__init__"](self, *args, **kwargs)
        if is_child() or type(self).__module__ == "joblib.executor":  # see SwarmBackend
            return
        if not needs_standard_pool({}) and _may_use_workers("An executor of loky", _find_loky_obstacle(self, module)):
            vars(self)[_CALLS] = _LokyCalls(self, functools.partial(create_plain, self._timeout, self._env))

    def create_plain(timeout_s: float | None, variables: dict[str, str] | None, size: int) -> Any:
        executor = object.__new__(standard)
        methods["__init__"](executor, size, timeout=timeout_s, env=variables)
        return executor

    @functools.wraps(methods["submit"])
    def submit(self: Any, fn: Any, *args: Any, **kwargs: Any) -> Any:
        if (calls := find_calls(self)) is None:
            return methods["submit"](self, fn, *args, **kwargs)
        return calls.submit((fn, args, kwargs), self._max_workers)

    @functools.wraps(methods["map"])
    def map_all(self: Any, fn: Any, *iterables: Any, **kwargs: Any) -> Any:
        chunksize = kwargs.get("chunksize", 1)
        if (calls := find_calls(self)) is None or chunksize < 1 or "submit" in vars(self):
            return methods["map"](self, fn, *iterables, **kwargs)
        return calls.map(fn, iterables, self._max_workers, timeout_s=kwargs.get("timeout"), chunksize=chunksize)

    @functools.wraps(methods["shutdown"])
    def shutdown(self: Any, wait: bool = True, kill_workers: bool = False) -> None:
        methods["shutdown"](self, wait, kill_workers)
        if calls := vars(self).get(_CALLS):
            calls.close(wait=wait, kill=kill_workers)

    standard.__init__ = initialize
    standard.submit = submit
    standard.map = map_all
    standard.shutdown = shutdown


def _find_loky_obstacle(executor: Any, module: ModuleType) -> Obstacle | None:
    reusable = sys.modules[f"{module.__package__}.reusable_executor"]._ReusablePoolExecutor
    if reason := _describe_subclass(type(executor), [module.ProcessPoolExecutor, reusable]):
        return reason
    if (method := executor._context.get_start_method()) != "loky":
        return reasons.START_METHOD.about(method)
    if executor._call_queue._reducers or executor._result_queue._reducers:
        return reasons.LOKY_REDUCERS
    # Workers load the globals again for each map, which would undo its work.
    return None if executor._initializer is None else reasons.LOKY_INITIALIZER


class _LokyCalls:
    """The calls of one of loky's executors. Its own lane is a second one, which can outlive a shutdown of the first."""

    def __init__(self, executor: Any, create_plain: Callable[[int], Any]) -> None:
        self._flags: Final = executor._flags
        self._by_pid: Final = executor._processes
        self._variables: Final = dict(executor._env or {})
        self._create_plain: Final = create_plain
        self._lock: Final = threading.RLock()
        self._core: Core | None = None
        self._plain: Any = None
        #: The function of the last lone call, and the time at which that was submitted.
        self._function: object = None
        self._submitted_at = 0.0
        self._has_result = False

    def submit(self, invocation: own.Invocation, size: int) -> Future[Any]:
        with self._lock:
            core = self._open(size)
            has_paused = time.monotonic() - self._submitted_at > _MOMENT_S
            if invocation[0] is not self._function or has_paused or self._has_result:
                core.is_outdated = True
            self._function = invocation[0]
            self._has_result = False
        receiver = FutureReceiver(core.scheduler.cancel_unwanted, self._note_result)
        core.submit(own.Chunk([invocation]), receiver)
        self._submitted_at = time.monotonic()
        return receiver.future

    def map(
        self, function: Any, iterables: Iterable[Any], size: int, *, timeout_s: float | None, chunksize: int
    ) -> Iterator[Any]:
        with self._lock:
            core = self._open(size)
            core.is_outdated = True
            self._function = None
        return map_calls(core, function, tuple(iterables), {}, timeout_s=timeout_s, chunksize=chunksize)

    def close(self, *, wait: bool, kill: bool = False) -> None:
        if self._core is None:
            return
        if kill:
            self._plain.shutdown(kill_workers=True)
            self._core.terminate()
        self._core.close(wait=wait, error=sys.exception())
        if wait:
            self._plain.shutdown()

    def _note_result(self) -> None:
        """Let the next call have new globals, because the program may react to a result by changing them."""
        self._has_result = True

    def _open(self, size: int) -> Core:
        if self._core is None or self._core.own.size != size:
            self.close(wait=True)
            self._plain = self._create_plain(size)
            self._plain._processes = self._by_pid
            processes = Processes(max_workers=size, context=None, initializer=None, initargs=())
            # A variable that the program has inherited is sent only if it is named.
            options = parse_options(env=(*parse_options().variables, *sorted(self._variables.keys() & os.environ)))
            self._core = Core(processes, options, size, is_awaited=True, variables=self._variables)
            self._core.own.run_in_loky = functools.partial(_run_in_loky, self._plain, self._flags)
            if self._core.starts_here:
                self._plain._ensure_executor_running()  # it registers the hook that ends loky's processes
                finish_first_at_exit()
        return self._core


def _run_in_loky(executor: Any, flags: Any, task: own.Task) -> Any:
    """Start a task. If a process dies, set the flags of the program's executor, so that loky replaces that."""

    def copy_state(_future: object) -> None:
        if executor._flags.broken:
            flags.flag_as_broken(executor._flags.broken)

    future = executor.submit(functools.partial(list, map(_RUN, [task])))
    future.add_done_callback(copy_state)
    return future


def _describe_subclass(kind: type, known: list[type]) -> Obstacle | None:
    return None if kind in known else reasons.POOL_SUBCLASS.about(kind.__qualname__, known[0].__name__)


def _may_use_workers(subject: str, obstacle: Obstacle | None) -> bool:
    """Return whether a new pool may use workers. If only an obstacle prevents that, name it."""
    POOLS.count += 1
    if LAUNCH.is_local or choose_placement(parse_options()) in (Placement.HERE, Placement.LOCAL_SWARM):
        return False
    if obstacle is not None:
        NOTICES.add(obstacle.explain(subject))
    return obstacle is None
