"""The replacement for ``concurrent.futures.ProcessPoolExecutor``."""

from __future__ import annotations

import contextlib
import functools
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future, process
from multiprocessing.context import BaseContext
from typing import Any, Final, ParamSpec, TypeVar

from swarm.content.call_text import summarize_arguments
from swarm.dropin.core import Core
from swarm.dropin.options import parse_options
from swarm.dropin.restrictions import NeedsThisMachine
from swarm.dropin.runner import is_child
from swarm.pool.swarms import Processes

__all__: list[str] = []

P = ParamSpec("P")
T = TypeVar("T")


class ProcessPoolExecutor(process.ProcessPoolExecutor):
    """A ``ProcessPoolExecutor`` whose calls run on the swarm. They may be closures, lambdas and methods too.

    It takes the arguments of the standard class, and these of ``Pool``: ``client``, ``name``, ``labels``,
    ``trusted_only``, ``acceptance``, ``reward``, ``budget`` and ``settle``. It also takes ``env``, the names of
    environment variables to send, and ``trust_results``, which unpickles results and uses only trusted workers.

    Example:
        ::

            with swarm.ProcessPoolExecutor() as pool:
                print(list(pool.map(lambda x: x * x, range(10))))
    """

    def __init__(
        self,
        max_workers: int | None = None,
        mp_context: BaseContext | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        *,
        max_tasks_per_child: int | None = None,
        **options: Any,
    ) -> None:
        # The base class starts no process until it gets a call, which happens only if that needs this machine.
        initargs = tuple(initargs)
        super().__init__(max_workers, mp_context, initializer, initargs, max_tasks_per_child=max_tasks_per_child)
        processes = Processes(
            max_workers=max_workers and int(max_workers),
            context=self._mp_context,
            initializer=initializer,
            initargs=initargs,
            max_calls_per_child=max_tasks_per_child,
        )
        self._open_core: Final = functools.partial(Core, processes, parse_options(**options), is_awaited=True)
        self._core_lock: Final = threading.Lock()
        self._core: Core | None = None

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Schedule ``fn(*args, **kwargs)``, and return a future for its result."""
        if not (is_child() or self._shutdown_thread or process._global_shutdown):
            with self._core_lock:
                if self._core is None:
                    self._core = self._open_core()
            with contextlib.suppress(NeedsThisMachine):
                return self._core.submit(fn, args, kwargs, *_describe_task(fn, args, kwargs))
        return super().submit(fn, *args, **kwargs)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more calls, and close the job once the submitted ones have finished."""
        super().shutdown(wait, cancel_futures=cancel_futures)
        if self._core is not None:
            self._core.close(wait=wait, cancel=cancel_futures)

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if isinstance(error, KeyboardInterrupt) and self._core is not None:  # Ctrl-C does not reach other machines
            self._core.terminate()
        self.shutdown()

    def _force_shutdown(self, operation: str) -> None:
        """Serve ``terminate_workers`` and ``kill_workers`` of Python 3.14."""
        if self._core is not None:
            self._core.terminate()
        super()._force_shutdown(operation)  # type: ignore[misc]


def _describe_task(function: object, args: Any, kwargs: Any) -> tuple[object, str]:
    """Return the program's function, and a summary of its arguments."""
    if isinstance(function, functools.partial) and function.func is process._process_chunk:
        (chunk,) = args
        return function.args[0], summarize_arguments(chunk[0], {}, len(chunk))
    return function, summarize_arguments(args, kwargs)
