"""The backend for joblib. It is loky's, whose processes are the own lane."""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final

import joblib
from joblib.executor import get_memmapping_executor
from joblib.externals.loky.process_executor import TerminatedWorkerError
from joblib.parallel import BatchedCalls, LokyBackend, MultiprocessingBackend

from swarm.dropin.core import Core
from swarm.dropin.guest import own
from swarm.dropin.guest.layers import is_child
from swarm.dropin.lanes.calls import ChunkReceiver, Series, finish_future
from swarm.dropin.lanes.names import name_function
from swarm.dropin.loading import Reference
from swarm.dropin.notices import NOTICES, wrap_notice
from swarm.dropin.options import Options, parse_options
from swarm.dropin.placement import Placement, choose_placement
from swarm.dropin.preparing import MAX_HELD_BYTES
from swarm.errors import TaskError
from swarm.model import Reason
from swarm.pool.futures import CallFuture
from swarm.pool.processes import Processes

__all__: list[str] = []

#: Like loky, the backend keeps its processes for the next ``Parallel``.
_idle: Final[dict[tuple[int, Options], Core]] = {}
_JOBLIB_ARGUMENTS: Final = ("nesting_level", "inner_max_num_threads", "idle_worker_timeout", "initializer", "initargs")
_RUN: Final = Reference(own.__name__, "run")
#: Once a ``Parallel`` has run for this long, it reads ahead for the workers, and for at least this many processes.
_READ_AHEAD_S: Final = 0.3
_MIN_HELPERS: Final = 4
_BATCHES_PER_PROCESS: Final = 3
_IDLE_TIMEOUT_S: Final = 300


class TerminatedProcess(TaskError, TerminatedWorkerError):  # type: ignore[misc]
    """The process of a call has died. Programs catch loky's class for that."""


class SwarmBackend(LokyBackend):  # type: ignore[misc]
    """A joblib backend whose calls run on the swarm. It takes the options of ``swarm.ProcessPoolExecutor``."""

    def __init__(self, **options: Any) -> None:
        self._arguments: Final = {name: options.pop(name) for name in _JOBLIB_ARGUMENTS if name in options}
        super().__init__(**self._arguments)
        #: An option of joblib's ``multiprocessing`` backend, which this one replaces on workers.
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
        count: int = super().effective_n_jobs(n_jobs)
        max_tasks = arguments.pop("maxtasksperchild", self._max_tasks)
        is_alone = choose_placement(self._options) is Placement.HERE and not self._options.resumes
        if is_child() or (count == 1 and (n_jobs != -1 or is_alone)):
            return int(super().configure(n_jobs, parallel, **arguments))
        self._loky_arguments = arguments
        self.parallel = parallel
        self._reconfigure = functools.partial(self.configure, n_jobs, parallel, maxtasksperchild=max_tasks, **arguments)
        given = self._arguments | arguments
        processes = Processes(
            max_workers=None if n_jobs == -1 else count,
            context=None,  # a fork of a process that has used OpenMP can hang
            initializer=given.get("initializer"),
            initargs=given.get("initargs", ()),
            max_calls_per_child=max_tasks,
        )
        self._key = None if processes.initializer or max_tasks else (count, self._options)
        self._core = _idle.pop(self._key, None) if self._key else None
        if self._core is None:
            self._core = Core(processes, self._options, count, is_awaited=False)
        if max_tasks:  # loky never replaces a process
            self._core.own.uses_loky = False
        self._core.own.run_in_loky = self._run_in_loky
        self._core.scheduler.on_tick = self._read_ahead
        return self.effective_n_jobs(n_jobs)

    def effective_n_jobs(self, n_jobs: int) -> int:
        if self._is_starting_loky and self._core is not None:
            return self._core.own.size
        if self._core is None or n_jobs != self.parallel.n_jobs:
            return int(super().effective_n_jobs(n_jobs))
        return max(2, self._core.count_processes())  # with 1, joblib would run the calls itself

    def start_call(self) -> None:
        self._series = None
        self._function = ""
        self._started_at = time.monotonic()
        self._extra_batches = 0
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

    def _submit(self, batch: Any) -> Any:
        if self._core is None:
            return self._workers.submit(batch)
        if self._series is None:
            self._series = Series(has_chunksize=self.parallel.batch_size not in ("auto", 1))
            backend, n_jobs = self.get_nested_backend()
            configure = getattr(joblib, "parallel_config", None) or joblib.parallel_backend  # before joblib 1.3
            self._scope = functools.partial(configure, backend, n_jobs=n_jobs)
        self._function = name_function(batch.items[0][0])
        if (self.inner_max_num_threads or 1) > 1 and (not self._core.starts_here or self._core.helping_processes):
            NOTICES.add(
                wrap_notice("inner_max_num_threads applies only here. Each worker sets its own number of threads.")
            )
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


def create_forking_backend(**options: Any) -> Any:
    """Return the backend named ``multiprocessing``. Its forks inherit state that the processes of loky lack."""
    defaults = parse_options()
    placement = choose_placement(defaults)
    if not placement.starts_here or defaults.resumes:
        return SwarmBackend(**options)
    if placement is Placement.BOTH:
        NOTICES.add(
            wrap_notice('joblib\'s backend "multiprocessing" runs on this machine. To let workers help, use "loky".')
        )
    return MultiprocessingBackend(**options)


def _finish(future: CallFuture[Any], is_success: bool, value: Any) -> None:
    if not is_success and isinstance(value, TaskError) and value.reason == Reason.CRASHED:
        cause = value.__cause__
        value = TerminatedProcess(value.function, value.task, value.reason, value.message)
        value.__cause__ = cause
    finish_future(future, 0, is_success, value)
