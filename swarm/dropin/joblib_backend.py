"""The backend for joblib. It is loky's, with another executor."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final

from joblib.parallel import BatchedCalls, LokyBackend

from swarm.content.call_text import summarize_arguments
from swarm.dropin.core import Core
from swarm.dropin.options import Options, parse_options
from swarm.dropin.restrictions import NeedsThisMachine
from swarm.dropin.runner import is_child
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
        if self._core is not None and self._key is not None:  # otherwise, it would undo the initializer's work
            self._core.refresh()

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

    def _submit(self, batch: Any) -> Any:
        if self._core is not None:
            with contextlib.suppress(NeedsThisMachine):
                plain = BatchedCalls(batch.items, self.get_nested_backend())  # pickling the original needs loky
                function, args, kwargs = batch.items[0]
                return self._core.submit(plain, (), {}, function, summarize_arguments(args, kwargs, len(batch)))
        if self._workers is None:
            self._start_loky()
        return self._workers.submit(batch)
