"""The backend for joblib. It is loky's, with another executor."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final

import joblib
from joblib.parallel import LokyBackend

from swarm.dropin.core import Core, name_function
from swarm.dropin.guest.runner import is_child
from swarm.dropin.lanes.calls import ChunkReceiver, Series, finish_future
from swarm.dropin.options import Options, parse_options
from swarm.dropin.pickles.restrictions import NeedsThisMachine
from swarm.pool.futures import CallFuture
from swarm.pool.swarms import Processes

__all__: list[str] = []

#: Like loky, the backend keeps its processes for the next ``Parallel``.
_idle: Final[dict[tuple[int, Options], Core]] = {}
_JOBLIB_ARGUMENTS: Final = ("nesting_level", "inner_max_num_threads", "idle_worker_timeout", "initializer", "initargs")


class SwarmBackend(LokyBackend):  # type: ignore[misc]
    """A joblib backend whose calls run on the swarm. It takes the options of ``swarm.ProcessPoolExecutor``."""

    def __init__(self, **options: Any) -> None:
        self._arguments: Final = {name: options.pop(name) for name in _JOBLIB_ARGUMENTS if name in options}
        super().__init__(**self._arguments)
        self._options: Final = parse_options(**options)
        self._core: Core | None = None
        self._workers: Any = None
        self._series: Series | None = None
        self._function = ""

    def configure(self, n_jobs: int = 1, parallel: Any = None, **arguments: Any) -> int:
        count: int = super().effective_n_jobs(n_jobs)
        self._start_loky = functools.partial(super().configure, n_jobs, parallel, **arguments)
        if is_child() or (count == 1 and n_jobs != -1):
            return int(self._start_loky())
        self.parallel = parallel
        self._reconfigure = functools.partial(self.configure, n_jobs, parallel, **arguments)
        given = self._arguments | arguments
        processes = Processes(
            max_workers=None if n_jobs == -1 else count,
            context=None,  # a fork of a process that has used OpenMP can hang
            initializer=given.get("initializer"),
            initargs=given.get("initargs", ()),
        )
        self._key = None if processes.initializer else (count, self._options)
        self._core = _idle.pop(self._key, None) if self._key else None
        if self._core is None:
            self._core = Core(processes, self._options, is_awaited=False)
        return self.effective_n_jobs(n_jobs)

    def effective_n_jobs(self, n_jobs: int) -> int:
        if self._core is None or n_jobs != self.parallel.n_jobs:
            return int(super().effective_n_jobs(n_jobs))
        return max(2, self._core.count_processes())  # with 1, joblib would run the calls itself

    def start_call(self) -> None:
        self._series = None
        self._function = ""
        if self._core is not None and self._key is not None:  # otherwise, it would undo the initializer's work
            self._core.refresh()

    def stop_call(self) -> None:
        self._series = None  # it holds the last arguments
        if self._core is not None and self._key is not None:
            self._core.release()

    def compute_batch_size(self) -> int:
        if self._core is None or self._workers is not None:
            return int(super().compute_batch_size())
        return self._core.scheduler.suggest_chunksize(self._function)

    def submit(self, func: Any, callback: Callable[[Future[Any]], None] | None = None) -> Future[Any]:
        future: Future[Any] = Future()
        try:
            future = self._submit(func)
        except Exception as exc:  # noqa: BLE001 -- joblib also submits from callbacks, where it would be lost
            future.set_exception(exc)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    #: The name before joblib 1.5.
    apply_async = submit

    def terminate(self) -> None:
        core, self._core = self._core, None
        if core is not None and (self._key is None or _idle.setdefault(self._key, core) is not core):
            core.terminate()
        super().terminate()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        core, self._core = self._core, None
        if self._workers is not None:
            super().abort_everything(ensure_ready and core is None)
        if core is not None:
            core.terminate()
            if ensure_ready:
                self._reconfigure()

    def _create_series(self) -> Series:
        backend, n_jobs = self.get_nested_backend()
        configure = getattr(joblib, "parallel_config", None) or joblib.parallel_backend  # its name before joblib 1.3
        scope = functools.partial(configure, backend, n_jobs=n_jobs)
        return Series(has_chunksize=self.parallel.batch_size not in ("auto", 1), scope=scope)

    def _submit(self, batch: Any) -> Any:
        if self._core is not None:
            self._series = self._series or self._create_series()
            self._function = name_function(batch.items[0][0])
            future: CallFuture[Any] = CallFuture()
            receiver = ChunkReceiver(len(batch), functools.partial(finish_future, future, 0))
            with contextlib.suppress(NeedsThisMachine):
                self._core.submit(batch.items, receiver, self._series)
                return future
        if self._workers is None:
            self._start_loky()
        return self._workers.submit(batch)
