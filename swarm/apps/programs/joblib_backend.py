"""The backends for joblib. The processes that joblib would have started are their own lane."""

from __future__ import annotations

import functools
import multiprocessing
import os
import pickle
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from multiprocessing.pool import MaybeEncodingError  # type: ignore[attr-defined]
from typing import Any, Final

import attrs
import joblib
from joblib.executor import get_memmapping_executor
from joblib.externals.loky.process_executor import TerminatedWorkerError
from joblib.parallel import BatchedCalls, FallbackToBackend, LokyBackend, MultiprocessingBackend, SequentialBackend

from swarm.apps.functions.pool.futures import CallFuture
from swarm.apps.functions.pool.processes import Processes
from swarm.apps.programs.calls import ChunkReceiver, Series, add_cause, finish_future
from swarm.apps.programs.core import Core
from swarm.apps.programs.guest import own
from swarm.apps.programs.guest.hooks import search_libraries
from swarm.apps.programs.guest.layers import is_child
from swarm.apps.programs.loading import Reference
from swarm.apps.programs.names import name_function
from swarm.apps.programs.options import Options, parse_options
from swarm.apps.programs.pickles.reducers import REPEATERS
from swarm.apps.programs.placement import Placement, choose_placement, needs_standard_pool
from swarm.apps.programs.preparing import MAX_HELD_BYTES
from swarm.errors import TaskError
from swarm.model import Reason

#: Like loky, the backend keeps its processes for the next ``Parallel``.
_idle: Final[dict[object, Core]] = {}
_JOBLIB_ARGUMENTS: Final = ("nesting_level", "inner_max_num_threads", "idle_worker_timeout", "initializer", "initargs")
_RUN: Final = Reference(own.__name__, "run")
_RUN_IN_POOL: Final = Reference(own.__name__, "run_in_pool")
#: Once a ``Parallel`` has run for this long, it reads ahead for the workers, and for at least this many processes.
_READ_AHEAD_S: Final = 0.3
_MIN_HELPERS: Final = 4
_BATCHES_PER_PROCESS: Final = 3
_JOBLIB_BATCHES_PER_PROCESS: Final = 2
_IDLE_TIMEOUT_S: Final = 300


class TerminatedProcess(TaskError, TerminatedWorkerError):  # type: ignore[misc]
    """The process of a call has died. Programs catch loky's class for that."""


class SwarmBackend(LokyBackend):  # type: ignore[misc]
    """A joblib backend whose calls run on the swarm. It takes the options of ``swarm.ProcessPoolExecutor``."""

    #: It is None if the processes are loky's. A fork of a process that has used OpenMP can hang.
    _context: Any = None

    def __new__(cls, *_args: Any, **options: Any) -> Any:
        """Create joblib's own backend if a library needs that."""
        arguments = {name: options.pop(name) for name in _JOBLIB_ARGUMENTS if name in options}
        options.pop("maxtasksperchild", None)
        if not is_child() and needs_standard_pool(options):
            return LokyBackend(**arguments)
        return object.__new__(cls)

    def __init__(self, **options: Any) -> None:
        self._arguments: Final = {name: options.pop(name) for name in _JOBLIB_ARGUMENTS if name in options}
        super().__init__(**self._arguments)
        self._max_tasks: int | None = options.pop("maxtasksperchild", None)
        self._options: Final = parse_options(**options)
        self._core: Core | None = None
        self._workers: Any = None
        self._series: Series | None = None
        self._function = ""
        self._loky_lock: Final = threading.Lock()
        self._is_starting_loky = False
        #: The time at which the calls began, and the number of batches that were read beyond joblib's own window.
        self._started_at = 0.0
        self._extra_batches = 0

    def configure(self, n_jobs: int = 1, parallel: Any = None, **arguments: Any) -> int:
        count = self._count_own(n_jobs)
        max_tasks = arguments.pop("maxtasksperchild", self._max_tasks)
        if count == 1 and (n_jobs != -1 or _runs_alone(self._options)):
            raise FallbackToBackend(SequentialBackend(nesting_level=self.nesting_level))
        if is_child():
            return int(super().configure(n_jobs, parallel, **arguments))
        self._loky_arguments = arguments
        self.parallel = parallel
        self._reconfigure = functools.partial(self.configure, n_jobs, parallel, maxtasksperchild=max_tasks, **arguments)
        given = self._arguments | arguments
        processes = Processes(
            max_workers=None if n_jobs == -1 else count,
            context=self._context,
            initializer=given.get("initializer"),
            initargs=given.get("initargs", ()),
            max_calls_per_child=max_tasks,
        )
        self._core = self._open_core(processes, count)
        self._core.own.run_in_loky = self._run_in_loky
        self._core.scheduler.on_tick = self._read_ahead
        return self.effective_n_jobs(n_jobs)

    def effective_n_jobs(self, n_jobs: int) -> int:
        if self._is_starting_loky and self._core is not None:
            return self._core.own.size
        if self._core is None or n_jobs != self.parallel.n_jobs:
            return self._count_own(n_jobs)
        return max(2, self._core.count_processes())  # with 1, joblib would run the calls itself

    def start_call(self) -> None:
        self._series = None
        self._function = ""
        self._started_at = time.monotonic()
        self._extra_batches = 0
        # After an error, joblib keeps the batches that it has not submitted, and would add their results to these.
        self.parallel._ready_batches.queue.clear()
        if self._core is not None and self._key is not None:  # otherwise, it would undo the initializer's work
            self._core.refresh()

    def stop_call(self) -> None:
        self._series = None  # it holds the last arguments
        if self._core is not None and self._key is not None:
            self._core.release()

    def compute_batch_size(self) -> int:
        if self._core is None or self._core.starts_here:
            return int(super().compute_batch_size())
        return self._core.scheduler.suggest_chunksize(self._function)

    def batch_completed(self, batch_size: int, duration: float) -> None:
        """Discount the time behind the batches that were read ahead. joblib would otherwise choose tiny ones."""
        if (core := self._core) is not None and self._extra_batches:
            processes = core.own.size + (core.helping_processes or 0)
            batches_per_process = (_JOBLIB_BATCHES_PER_PROCESS * core.own.size + self._extra_batches) / processes
            if batches_per_process > _JOBLIB_BATCHES_PER_PROCESS:  # large arguments can end the reading early
                duration *= _JOBLIB_BATCHES_PER_PROCESS / batches_per_process
        super().batch_completed(batch_size, duration)

    def submit(self, func: Any, callback: Callable[[Future[Any]], None] | None = None) -> Future[Any]:
        future: Future[Any] = Future()
        try:
            future = self._submit(func)
        except Exception as exc:  # noqa: BLE001 -- joblib also submits from callbacks, where it would be lost
            future.set_exception(exc)
        if hasattr(self, "wrap_future_result"):  # before joblib 1.3
            vars(future)["get"] = functools.partial(self.wrap_future_result, future)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    #: The name before joblib 1.5.
    apply_async = submit

    def terminate(self) -> None:
        core, self._core = self._core, None
        if core is not None:
            core.own.run_in_loky = None
            core.scheduler.on_tick = lambda: None
            if self._key is None or _idle.setdefault(self._key, core) is not core:
                core.terminate()
        super().terminate()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        core, self._core = self._core, None
        if core is not None:
            core.terminate()
        if self._workers is not None:
            super().abort_everything(ensure_ready and core is None)
        if core is not None and ensure_ready:
            self._reconfigure()

    def _count_own(self, n_jobs: int) -> int:
        return int(super().effective_n_jobs(n_jobs))

    def _open_core(self, processes: Processes, count: int) -> Core:
        names = self.MAX_NUM_THREADS_VARS
        limits = dict.fromkeys(names, str(self.inner_max_num_threads)) if self.inner_max_num_threads else {}
        # A variable that the program has inherited is sent only if it is named.
        options = attrs.evolve(self._options, variables=(*self._options.variables, *sorted(limits.keys() & os.environ)))
        # Libraries read their limits once, so other limits need other processes.
        self._key: object = (count, options, *(limits.get(name, os.environ.get(name)) for name in names))
        if processes.initializer or processes.max_calls_per_child:
            self._key = None
        core = _idle.pop(self._key, None) or Core(processes, options, count, is_awaited=False, variables=limits)
        if processes.max_calls_per_child:  # loky never replaces a process
            core.own.uses_loky = False
        return core

    def _build_scope(self) -> Any:
        backend, n_jobs = self.get_nested_backend()
        configure = getattr(joblib, "parallel_config", None) or joblib.parallel_backend  # before joblib 1.3
        return functools.partial(configure, backend, n_jobs=n_jobs)

    def _submit(self, batch: Any) -> Any:
        if self._core is None:
            return self._workers.submit(batch)
        if self._series is None:
            self._series = Series(has_chunksize=self.parallel.batch_size not in ("auto", 1))
            self._scope = self._build_scope()
        self._function = name_function(batch.items[0][0])
        future: CallFuture[Any] = CallFuture()
        receiver = ChunkReceiver(len(batch), functools.partial(_finish, future))
        self._core.submit(own.Chunk(batch.items, scope=self._scope), receiver, self._series)
        return future

    def _run_in_loky(self, task: own.Task) -> Any:
        with self._loky_lock:
            if self._workers is None:
                self._start_loky()
        # The callback tells loky which temporary folder gets the large arrays.
        batch = BatchedCalls([(_RUN, (task,), {})], self.get_nested_backend(), self.parallel._reducer_callback)
        return self._workers.submit(batch)

    def _start_loky(self) -> None:
        assert self._core is not None  # noqa: S101
        if self._core.own.size > 1:
            self._is_starting_loky = True
            try:
                super().configure(self.parallel.n_jobs, self.parallel, **self._loky_arguments)
            finally:
                self._is_starting_loky = False
            return
        # For one process, loky's backend would make joblib run all calls itself.
        arguments = self._arguments | self._loky_arguments
        for name in ("prefer", "require", "nesting_level", "inner_max_num_threads", "idle_worker_timeout"):
            arguments.pop(name, None)
        environment = self._prepare_worker_env(n_jobs=1)
        self._workers = get_memmapping_executor(
            1, timeout=_IDLE_TIMEOUT_S, env=environment, context_id=self.parallel._id, **arguments
        )

    def _read_ahead(self) -> None:
        """Submit further batches. joblib submits two for each local process, which leaves none for workers."""
        core = self._core
        if core is None or core.helping_processes is None or self._series is None:
            return
        if time.monotonic() - self._started_at < _READ_AHEAD_S or "n_jobs" not in str(self.parallel.pre_dispatch):
            return
        wanted = _BATCHES_PER_PROCESS * max(_MIN_HELPERS, core.helping_processes)
        with self.parallel._lock:
            while self._extra_batches < wanted and core.scheduler.held_bytes < MAX_HELD_BYTES and core.is_preparing:
                if self.parallel._original_iterator is None or self._series is None:
                    return
                self._extra_batches += 1
                self.parallel.dispatch_next()


class ForkingBackend(SwarmBackend):
    """The replacement for the backend named ``multiprocessing``. Workers follow the rules of its start method."""

    supports_inner_max_num_threads = False

    def __new__(cls, **options: Any) -> Any:
        """Create joblib's own backend, unless calls may be sent or reused."""
        if is_child() or needs_standard_pool({}) or _runs_alone(parse_options()):
            return MultiprocessingBackend(**options)
        return object.__new__(cls)

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._standard: Final = MultiprocessingBackend()
        self._own_tasks: Final[set[Future[Any]]] = set()

    def configure(self, n_jobs: int = 1, parallel: Any = None, **arguments: Any) -> int:
        self._context = arguments.get("context") or multiprocessing.get_context()
        return super().configure(n_jobs, parallel, **arguments)

    def terminate(self) -> None:
        super().terminate()
        self._standard.terminate()
        for future in list(self._own_tasks):  # a terminated pool never finishes them
            future.cancel()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        super().abort_everything(ensure_ready=False)
        self.terminate()
        if ensure_ready:
            self._reconfigure()

    def _count_own(self, n_jobs: int) -> int:
        self._standard.nesting_level = self.nesting_level
        return int(self._standard.effective_n_jobs(n_jobs))

    def _open_core(self, processes: Processes, count: int) -> Core:
        """Start joblib's own pool, which maps arrays into its processes. It forks before the core starts a thread."""
        self._key = None
        arguments = self._arguments | self._loky_arguments | {"maxtasksperchild": processes.max_calls_per_child}
        arguments.pop("nesting_level", None)
        search_libraries()
        self._standard.configure(max(2, count), self.parallel, **arguments)
        return Core(processes, self._options, count, is_awaited=False, has_own_pool=True)

    def _build_scope(self) -> Any:
        scope = super()._build_scope()
        scope.is_daemon = True
        return scope

    def _run_in_loky(self, task: own.Task) -> Any:
        future: CallFuture[Any] = CallFuture()
        self._own_tasks.add(future)
        future.add_done_callback(self._own_tasks.discard)
        batch = BatchedCalls([(_RUN_IN_POOL, (task,), {})], self.get_nested_backend())
        finish = functools.partial(_finish_in_pool, future)
        queue = self._standard._pool._inqueue
        queue._reducers = REPEATERS | queue._reducers
        self._standard._pool.apply_async(batch, callback=finish, error_callback=finish)
        return future


def _runs_alone(options: Options) -> bool:
    return choose_placement(options) is Placement.HERE and not options.resumes


def _finish_in_pool(future: CallFuture[Any], outcome: Any) -> None:
    """Finish a future as loky would. A call's exception is in a list, and any other comes from pickling."""
    if isinstance(outcome, list):
        has_failed = isinstance(outcome[0], BaseException)
        finish_future(future, 0, not has_failed, outcome[0] if has_failed else outcome)
        return
    if not isinstance(outcome, MaybeEncodingError):
        outcome = add_cause(
            pickle.PicklingError(f"Could not pickle the task to send it to the workers: {outcome}"), outcome
        )
    finish_future(future, 0, False, outcome)


def _finish(future: CallFuture[Any], is_success: bool, value: Any) -> None:
    if not is_success and isinstance(value, TaskError) and value.reason == Reason.CRASHED:
        value = add_cause(TerminatedProcess(value.function, value.task, value.reason, value.message), value.__cause__)
    finish_future(future, 0, is_success, value)
