"""The replacement for ``concurrent.futures.ProcessPoolExecutor``."""

from __future__ import annotations

import contextlib
import functools
import itertools
import queue
import threading
import time
from collections.abc import Callable, Iterable, Iterator, MutableMapping, Sequence
from concurrent.futures import Executor, Future, process
from multiprocessing.context import BaseContext
from typing import Any, Final, ParamSpec, TypeVar

from swarm.apps.functions.pool.processes import Processes
from swarm.apps.programs.calls import FutureReceiver, Receiver, Series
from swarm.apps.programs.core import Core
from swarm.apps.programs.counts import MapCount
from swarm.apps.programs.guest.layers import is_child
from swarm.apps.programs.guest.own import Chunk
from swarm.apps.programs.options import parse_options
from swarm.apps.programs.placement import needs_standard_pool

P = ParamSpec("P")
T = TypeVar("T")
#: Iterating over these runs none of the program's code.
_PLAIN_ITERABLES: Final = (list, tuple, range, itertools.repeat)
#: Their items are submitted in slices, which grow to this size.
_MAX_SLICE: Final = 500


class ProcessPoolExecutor(process.ProcessPoolExecutor):
    """A ``ProcessPoolExecutor`` whose calls run on the swarm. They may be closures, lambdas and methods too.

    It takes the arguments of the standard class, and these of ``Pool``: ``client``, ``name``, ``labels``,
    ``trusted_only``, ``acceptance``, ``reward``, ``budget`` and ``settle``. It also takes ``env``, the names of
    environment variables to send, ``read``, the paths that calls may only read, ``files``, those that they may also
    write, ``resume``, which reuses the previous run's results, ``trust_results``, which unpickles results and uses
    only trusted workers, ``with_local``, which is True for ``--with-local`` and False for ``--no-local``, ``on``, the
    hosts or commands on which to start workers, ``grant``, what their sandboxes may use, and ``accept_gaps``, which
    uses a worker's result even if the call has missed a file, a variable or the network.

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
        # The base class starts no process until it gets a call, which happens only in a process that runs calls.
        initargs = tuple(initargs)
        super().__init__(max_workers, mp_context, initializer, initargs, max_tasks_per_child=max_tasks_per_child)
        processes = Processes(
            max_workers=max_workers and int(max_workers),
            context=self._mp_context,
            initializer=initializer,
            initargs=initargs,
            max_calls_per_child=max_tasks_per_child,
        )
        size: int = vars(self)["_max_workers"]
        self._options: Final = options
        self._open_core: Final = functools.partial(Core, processes, parse_options(**options), size, is_awaited=True)
        self._core_lock: Final = threading.Lock()
        self._core: Core | None = None

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Schedule ``fn(*args, **kwargs)``, and return a future for its result."""
        if (core := self._get_core()) is None:
            return super().submit(fn, *args, **kwargs)
        receiver = FutureReceiver(core.scheduler.cancel_unwanted)
        if core.shortcut.submit((fn, args, kwargs), functools.partial(receiver.finish, 0)):
            receiver.start()
        else:
            core.submit(Chunk([(fn, args, kwargs)]), receiver)
        pending = vars(self)["_pending_work_items"]
        pending[id(receiver.future)] = process._WorkItem(receiver.future, fn, (), {})
        receiver.future.add_done_callback(functools.partial(pending.pop, id(receiver.future)))
        return receiver.future

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Return an iterator like ``map(fn, *iterables)``. Short calls are grouped, unless ``chunksize`` exceeds 1."""
        if (core := self._get_core()) is None:
            return super().map(fn, *iterables, timeout=timeout, chunksize=chunksize)
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        if buffersize is None and getattr(self.submit, "__func__", None) is not ProcessPoolExecutor.submit:
            # The standard method calls ``submit``, so tqdm and others replace that to watch the calls.
            standard = Executor.map if chunksize == 1 else process.ProcessPoolExecutor.map
            return standard(self, fn, *iterables, timeout=timeout, chunksize=chunksize)
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer or None")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be None or > 0")
        return map_calls(
            core, fn, iterables, self._pending_work_items, timeout_s=timeout, chunksize=chunksize, buffersize=buffersize
        )

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more calls, and close the job once the submitted ones have finished."""
        super().shutdown(wait, cancel_futures=cancel_futures)
        if self._core is not None:
            self._core.close(wait=wait, cancel=cancel_futures)

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if self._core is not None:
            self._core.close(wait=False, error=error)
        self.shutdown()

    def __getattr__(self, name: str) -> Any:
        """Return the private attributes with which programs watch the processes."""
        if name == "_processes" and self._core is not None:
            return self._core.own.by_pid.copy()  # a program may end processes while it iterates
        if name == "_broken" and self._core is not None:
            return self._core.own.breakage or False
        return super().__getattribute__(name)

    def _get_core(self) -> Core | None:
        if is_child() or self._shutdown_thread or process._global_shutdown:
            return None
        with self._core_lock:
            if self._core is None and not needs_standard_pool(self._options):
                self._core = self._open_core()
                del self._processes, self._broken
            return self._core

    def _force_shutdown(self, operation: str) -> None:
        """Serve ``terminate_workers`` and ``kill_workers`` of Python 3.14."""
        if self._core is not None:
            self._core.terminate()
        super()._force_shutdown(operation)  # type: ignore[misc]


def map_calls(
    core: Core,
    function: Any,
    iterables: Sequence[Iterable[Any]],
    pending: MutableMapping[Any, Any],
    *,
    timeout_s: float | None,
    chunksize: int,
    buffersize: int | None = None,
) -> Iterator[Any]:
    """Submit the calls of an executor's ``map``, and return the iterator of their results.

    ``pending`` has an entry for each unfinished chunk.
    """
    is_frozen = buffersize is None and all(type(one) in _PLAIN_ITERABLES for one in iterables)
    count = MapCount()
    series = Series(
        has_chunksize=chunksize > 1,
        has_chunks=chunksize > 1,
        is_frozen=is_frozen,
        key=count,
    )
    mapping = _Map(core, function, series, pending, timeout_s)
    rows = zip(*iterables, strict=False)
    chunks = iter(lambda: tuple(itertools.islice(rows, mapping.choose_slice(chunksize))), ())
    with core.scheduler.hold() if is_frozen else contextlib.nullcontext():
        for chunk in itertools.islice(chunks, buffersize):
            mapping.submit(chunk)
    if buffersize is None:
        count.size = series.count
    mapping.series.pickler = None  # it holds the last arguments
    return mapping.iterate(chunks, chunksize)


class _Map:
    """The calls of one ``map``. A future for each would take more time and memory than a short call."""

    def __init__(
        self, core: Core, function: Any, series: Series, pending: MutableMapping[Any, Any], timeout_s: float | None
    ) -> None:
        arrivals: queue.SimpleQueue[tuple[int, bool, Any]] = queue.SimpleQueue()

        def finish(index: int, is_success: bool, value: Any) -> None:
            pending.pop((arrivals, index), None)
            arrivals.put((index, is_success, value))

        self.series: Final = series
        self._core: Final = core
        self._function: Final = function
        self._deadline: Final = None if timeout_s is None else time.monotonic() + timeout_s
        self._arrivals: Final = arrivals
        self._receiver: Final = Receiver(finish)
        self._pending: Final = pending
        self._entry: Final[object] = process._WorkItem(Future(), function, (), {})
        self._early: Final[dict[int, tuple[bool, Any]]] = {}

    def choose_slice(self, chunksize: int) -> int:
        if self.series.has_chunks or not self.series.is_frozen:
            return chunksize
        return min(_MAX_SLICE, 1 + self.series.count // 8)

    def submit(self, chunk: Any) -> None:
        series = self.series
        indexes = range(series.count, series.count + len(chunk))
        for index in indexes[-1:] if series.has_chunks else indexes:
            self._pending[self._arrivals, index] = self._entry
        for offset, args in enumerate(chunk):
            finish = functools.partial(self._receiver.finish, series.count)
            if series.has_chunks or not self._core.shortcut.submit((self._function, args, {}), finish):
                self._core.submit(
                    Chunk(chunk[offset:], self._function, is_starred=True), self._receiver, series, series.count
                )
                return
            series.count += 1

    def iterate(self, chunks: Iterator[Any], chunksize: int) -> Iterator[Any]:
        """Yield the results, and submit one of the remaining chunks for each one that is read."""
        index = 0
        try:
            while index < self.series.count:
                if index % chunksize == 0 and (chunk := next(chunks, None)):
                    self.submit(chunk)
                yield self._take(index)
                index += 1
        finally:
            self._receiver.withdraw()

    def _take(self, index: int) -> Any:
        while index not in self._early:
            try:
                arrived, is_success, value = self._arrivals.get(timeout=self._get_remaining_s())
            except queue.Empty:
                raise TimeoutError from None
            self._early[arrived] = is_success, value
        is_success, value = self._early.pop(index)
        if not is_success:
            raise value
        return value

    def _get_remaining_s(self) -> float | None:
        return None if self._deadline is None else max(0.0, self._deadline - time.monotonic())
