"""The replacement for ``multiprocessing.Pool``.

The standard class's methods put tasks on ``_taskqueue``, and wait for the objects in ``_cache``. Only what lies between
those is replaced, so ``map``, ``imap``, ``apply_async`` and the others are the standard ones.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import itertools
import math
import multiprocessing
import multiprocessing.pool
import os
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures.process import BrokenProcessPool, _RemoteTraceback
from multiprocessing.context import BaseContext
from multiprocessing.pool import CLOSE, RUN, TERMINATE
from types import FunctionType, SimpleNamespace
from typing import Any, Final

from swarm.dropin.calls import ChunkReceiver, Receiver, Series
from swarm.dropin.core import Core
from swarm.dropin.counts import MapCount
from swarm.dropin.guest.layers import is_child
from swarm.dropin.guest.own import Chunk
from swarm.dropin.options import parse_options
from swarm.dropin.preparing import SAMPLE_CALLS
from swarm.pool.log import POOL_LOG
from swarm.pool.processes import Processes

__all__: list[str] = []

#: ``imap`` reads this many tasks ahead, because its input may be endless.
_MAX_UNFINISHED: Final = 10_000
#: The standard class divides a ``map`` in this way.
_CHUNKS_PER_PROCESS: Final = 4
_STANDARD_ARGUMENTS: Final = ("processes", "initializer", "initargs", "maxtasksperchild", "context")

#: The result's key in ``_cache``, an index, and a function with its arguments and keyword arguments.
_Task = tuple[int, int, Callable[..., Any], Any, Any]


class _RemoteProcess:
    """The entry of ``Pool._pool`` for a worker's process. It lives as long as its pool, and has no PID here."""

    pid = None
    daemon = True

    def __init__(self, pool: Pool, index: int) -> None:
        self.name: Final = f"SwarmWorker-{index + 1}"
        self._pool: Final = pool

    @property
    def exitcode(self) -> int | None:
        return None if self.is_alive() else 0

    def is_alive(self) -> bool:
        return bool(self._pool._state == RUN or (self._pool._state == CLOSE and self._pool._unfinished))


class _Previewed:
    """The input of a ``map``, whose first items have been read."""

    def __init__(self, iterable: Any, count: int) -> None:
        self._size: Final = len(iterable)
        self._rest: Final = iter(iterable)
        self.first: Final = list(itertools.islice(self._rest, count))

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[Any]:
        return itertools.chain(self.first, self._rest)


class Pool(multiprocessing.pool.Pool):
    """A ``multiprocessing.Pool`` whose calls run on the swarm. It takes the options of ``ProcessPoolExecutor`` too."""

    _state = TERMINATE
    # The module of the pool that is replaced. See also ``Processes.dill_pickler``.
    _module: Any = multiprocessing.pool
    _pickler: Any = None

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        """Create a standard pool in a process that runs calls, so that it stays on that machine."""
        if not is_child():
            return object.__new__(cls)
        pool = object.__new__(cls._module.Pool)
        pool.__init__(*args, **{name: value for name, value in kwargs.items() if name in _STANDARD_ARGUMENTS})
        return pool

    def __init__(
        self,
        processes: int | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        maxtasksperchild: int | None = None,
        context: BaseContext | None = None,
        **options: Any,
    ) -> None:
        if processes is not None and processes < 1:
            raise ValueError("Number of processes must be at least 1")
        if maxtasksperchild is not None and (not isinstance(maxtasksperchild, int) or maxtasksperchild <= 0):
            raise ValueError("maxtasksperchild must be a positive int or None")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        self._processes: Final = processes or getattr(os, "process_cpu_count", os.cpu_count)() or 1
        self._arguments: Final = Processes(
            max_workers=processes and int(processes),
            context=context or self._module.get_context(),
            initializer=initializer,
            initargs=tuple(initargs or ()),
            max_calls_per_child=maxtasksperchild,
            dill_pickler=self._pickler,
        )
        self._cache: Final[dict[int, Any]] = {}
        self._taskqueue: Final = SimpleNamespace(put=functools.partial(Pool._put, weakref.proxy(self)))
        #: Guards the following attributes.
        self._counting: Final = threading.RLock()
        self._changed: Final = threading.Condition(self._counting)
        self._unfinished = 0
        self._feeders = 0
        self._delivering: Final = threading.RLock()
        self._core: Final = Core(
            self._arguments, parse_options(**options), int(self._processes), is_awaited=False, is_pool=True
        )
        #: The series of the ``map`` that a thread is submitting.
        self._mapping: Final = threading.local()
        self._is_unused = True
        self._state = RUN
        self._core.check_initializer()

    __new__.__signature__ = inspect.signature(__init__)  # type: ignore[attr-defined]

    def __repr__(self) -> str:
        return f"<swarm.multiprocessing.Pool state={self._state} pool_size={self._processes}>"

    @property
    def _pool(self) -> Sequence[Any]:
        """The base class chooses the size of its chunks from the length of this."""
        count = self._core.count_processes()
        own = list(self._core.own.by_pid.values())
        return own if self._core.starts_here and len(own) == count else [_RemoteProcess(self, n) for n in range(count)]

    def close(self) -> None:
        """Accept no more calls."""
        if self._state == RUN:
            self._state = CLOSE
        self._count_feeders(0)

    def terminate(self) -> None:
        """Stop the unfinished calls."""
        with self._changed:
            self._state = TERMINATE
            self._changed.notify_all()
        self._core.terminate()

    def join(self) -> None:
        """Wait for the calls. ``close`` or ``terminate`` must come first."""
        if self._state == RUN:
            raise ValueError("Pool is still running")
        if self._is_unused and self._state == CLOSE and self._arguments.initializer is not None:
            self._core.own.wake()  # workers run an initializer only before a call
        with self._changed:
            self._changed.wait_for(lambda: not self._unfinished or self._state == TERMINATE)
        self._core.close(wait=True)

    def map(self, func: Any, iterable: Any, chunksize: int | None = None) -> list[Any]:
        """Return ``[func(item) for item in iterable]``."""
        return self._map(func, iterable, self._module.mapstar, chunksize, may_wait=True).get()  # type: ignore[no-any-return]

    def starmap(self, func: Any, iterable: Any, chunksize: int | None = None) -> list[Any]:
        """Return ``[func(*args) for args in iterable]``."""
        return self._map(func, iterable, self._module.starmapstar, chunksize, may_wait=True).get()  # type: ignore[no-any-return]

    def _map_async(self, func: Any, iterable: Any, mapper: Any, chunksize: int | None = None, *callbacks: Any) -> Any:
        return self._map(func, iterable, mapper, chunksize, *callbacks, may_wait=False)

    def _map(
        self, func: Any, iterable: Any, mapper: Any, chunksize: int | None, *callbacks: Any, may_wait: bool
    ) -> Any:
        if not hasattr(iterable, "__len__"):  # a generator may use this pool too
            iterable = list(iterable)
        is_frozen = type(iterable) in (list, tuple, range)
        count = MapCount()
        series = Series(has_chunksize=(chunksize or 1) > 1, is_frozen=is_frozen, may_wait=may_wait, key=count)
        if chunksize is None and not self._core.starts_here and self._state == RUN:
            # Chunks follow the number of the workers' processes, unless the results depend on their size.
            standard_size = math.ceil(len(iterable) / (_CHUNKS_PER_PROCESS * self._processes))
            iterable = _Previewed(iterable, min(max(standard_size, 2), SAMPLE_CALLS))
            if self._core.changes_shared(Chunk(iterable.first, func, is_starred=mapper is self._module.starmapstar)):
                chunksize = standard_size
        self._mapping.series = series
        try:
            return super()._map_async(func, iterable, mapper, chunksize, *callbacks)  # type: ignore[misc]
        finally:
            count.size = series.count
            vars(self._mapping).clear()

    def _put(self, item: tuple[Iterable[_Task], Callable[[int], None] | None]) -> None:
        tasks, set_length = item
        self._is_unused = False
        if set_length is None:
            series = vars(self._mapping).pop("series", None)
            with contextlib.nullcontext() if series is None else self._core.scheduler.hold():
                for task in tasks:
                    self._submit(task, series)
        else:
            self._count(1)
            self._count_feeders(1)
            threading.Thread(target=self._feed, args=(tasks, set_length), name="pool_imap", daemon=True).start()

    def _feed(self, tasks: Iterable[_Task], set_length: Callable[[int], None]) -> None:
        length = 0
        series = Series(may_wait=True)
        for task in tasks:
            if self._unfinished >= _MAX_UNFINISHED:
                with self._changed:
                    self._changed.wait_for(lambda: self._unfinished < _MAX_UNFINISHED or self._state == TERMINATE)
            if self._state == TERMINATE:
                return
            length += 1
            series.has_chunksize = task[2] is self._module.mapstar
            try:
                self._submit(task, series)
            except Exception as exc:  # noqa: BLE001 -- the iterator raises it
                self._count(1)
                self._finish(task[0], task[1], False, exc)
                break
        self._count_feeders(-1)
        set_length(length)
        self._count(-1)

    def _submit(self, task: _Task, series: Series | None) -> None:
        key, index, function, args, kwargs = task
        if (starred := _unwrap_pathos(function)) is not None:
            function, args = starred, args[0]
        finish = functools.partial(self._finish, key, index)
        self._count(1)
        try:
            if function is self._module._helper_reraises_exception:  # the input's iterator has failed
                finish(False, args[0])
            elif function is self._module.mapstar or function is self._module.starmapstar:
                mapped, items = args[0]
                chunk = Chunk(items, mapped, is_starred=function is self._module.starmapstar)
                if not chunk.is_starred and (starred := _unwrap_pathos(mapped)) is not None:
                    chunk = Chunk(items, starred, is_starred=True)
                self._core.submit(chunk, ChunkReceiver(len(items), finish), series)
            elif not self._core.shortcut.submit((function, args, kwargs), finish):
                self._core.submit(
                    Chunk([(function, args, kwargs)]), Receiver(lambda _, *outcome: finish(*outcome)), series
                )
        except BaseException:
            self._count(-1)
            raise

    def _finish(self, key: int, index: int, is_success: bool, value: Any) -> None:
        if not is_success and isinstance(value, SystemExit):  # it would end the program as if that had succeeded
            error = BrokenProcessPool(f"a call raised {value!r}")
            error.__cause__ = value
            value = error
        if not is_success and isinstance(value.__cause__, _RemoteTraceback):
            object.__setattr__(value, "__cause__", self._module.RemoteTraceback(value.__cause__.tb))  # it may be frozen
        try:
            with self._delivering:
                if self._state != TERMINATE and key in self._cache:
                    self._cache[key]._set(index, (is_success, value))
        except BaseException:  # noqa: BLE001 -- the other calls of its group must still finish
            POOL_LOG.exception("A callback of the pool failed.")
            result = self._cache.pop(key, None)
            if isinstance(result, self._module.ApplyResult):  # it has its value, but is ready only after its callback
                result._event.set()
        finally:
            self._count(-1)

    def _count_feeders(self, change: int) -> None:
        """Count the threads of ``imap``, and let go of the program's globals once nothing can submit a call."""
        with self._changed:
            self._feeders += change
            is_complete = self._state == CLOSE and not self._feeders
        if is_complete:
            self._core.release()

    def _count(self, change: int) -> None:
        with self._counting:
            self._unfinished += change
            if change < 0 and (not self._unfinished or self._unfinished >= _MAX_UNFINISHED - 1):
                self._changed.notify_all()


def _unwrap_pathos(function: Any) -> Any:
    """Return the function within a wrapper with which pathos unpacks arguments, or None. Messages should name that."""
    if type(function) is not FunctionType or function.__module__ != "pathos.helpers.mp_helper":
        return None
    return function.__closure__[0].cell_contents if function.__closure__ else None
