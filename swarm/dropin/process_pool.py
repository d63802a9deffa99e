"""The replacement for ``multiprocessing.Pool``.

The standard class's methods put tasks on ``_taskqueue``, and wait for the objects in ``_cache``. Only what lies between
those is replaced, so ``map``, ``imap``, ``apply_async`` and the others are the standard ones.
"""

from __future__ import annotations

import functools
import logging
import multiprocessing
import multiprocessing.pool
import threading
import weakref
from collections.abc import Callable, Iterable
from concurrent.futures.process import _RemoteTraceback
from multiprocessing.context import BaseContext
from multiprocessing.pool import CLOSE, RUN, TERMINATE
from types import SimpleNamespace
from typing import Any, Final

from swarm.dropin.core import Core
from swarm.dropin.guest.runner import is_child
from swarm.dropin.lanes.calls import ChunkReceiver, Invocation, Receiver, Series
from swarm.dropin.lanes.counts import MapCount
from swarm.dropin.options import parse_options
from swarm.dropin.pickles.restrictions import NeedsThisMachine
from swarm.pool.swarms import Processes
from swarm.process.platform import count_cores

__all__: list[str] = []

#: ``imap`` reads this many tasks ahead, because its input may be endless.
_MAX_UNFINISHED: Final = 10_000
_standard: Any = multiprocessing.pool

#: The result's key in ``_cache``, an index, and a function with its arguments and keyword arguments.
_Task = tuple[int, int, Callable[..., Any], Any, Any]


class Pool(multiprocessing.pool.Pool):
    """A ``multiprocessing.Pool`` whose calls run on the swarm. It takes the options of ``ProcessPoolExecutor`` too."""

    _state = TERMINATE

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
        self._processes: Final = processes or count_cores()
        self._arguments: Final = Processes(
            max_workers=processes and int(processes),
            context=context or multiprocessing.get_context(),
            initializer=initializer,
            initargs=tuple(initargs or ()),
            max_calls_per_child=maxtasksperchild,
        )
        self._cache: Final[dict[int, Any]] = {}
        self._taskqueue: Final = SimpleNamespace(put=functools.partial(Pool._put, weakref.proxy(self)))
        #: Guards the following attributes.
        self._changed: Final = threading.Condition()
        self._unfinished = 0
        self._feeders = 0
        self._fallback: Any = None
        self._delivering: Final = threading.RLock()
        self._core: Final = None if is_child() else Core(self._arguments, parse_options(**options), is_awaited=False)
        #: The series of the ``map`` that a thread is submitting.
        self._mapping: Final = threading.local()
        self._is_unused = True
        self._state = RUN
        if self._core is None or not self._core.accepts_initializer():
            self._get_fallback()

    def __repr__(self) -> str:
        return f"<swarm.multiprocessing.Pool state={self._state} pool_size={self._processes}>"

    @property
    def _pool(self) -> range:
        """The base class chooses the size of its chunks from the length of this."""
        return range(self._processes if self._core is None or self._fallback else self._core.count_processes())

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
        if self._fallback is not None:
            self._fallback.terminate()
        if self._core is not None:
            self._core.terminate()

    def join(self) -> None:
        """Wait for the calls. ``close`` or ``terminate`` must come first."""
        if self._state == RUN:
            raise ValueError("Pool is still running")
        if self._is_unused and self._state == CLOSE and self._arguments.initializer is not None:
            self._get_fallback()  # workers run an initializer only before a call
        with self._changed:
            self._changed.wait_for(lambda: not self._unfinished or self._state == TERMINATE)
        if self._fallback is not None:
            self._fallback.close()
            self._fallback.join()
        if self._core is not None:
            self._core.close(wait=True)

    def _map_async(self, func: Any, iterable: Any, mapper: Any, chunksize: int | None = None, *callbacks: Any) -> Any:
        if not hasattr(iterable, "__len__"):  # a generator may use this pool too
            iterable = list(iterable)
        is_frozen = type(iterable) in (list, tuple, range)
        count = MapCount()
        series = Series(has_chunksize=(chunksize or 1) > 1, is_frozen=is_frozen, key=count)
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
            for task in tasks:
                self._submit(task, series)
        else:
            self._count(1)
            self._count_feeders(1)
            threading.Thread(target=self._feed, args=(tasks, set_length), name="pool_imap", daemon=True).start()

    def _feed(self, tasks: Iterable[_Task], set_length: Callable[[int], None]) -> None:
        length = 0
        series = Series()
        for task in tasks:
            with self._changed:
                self._changed.wait_for(lambda: self._unfinished < _MAX_UNFINISHED or self._state == TERMINATE)
            if self._state == TERMINATE:
                return
            length += 1
            series.has_chunksize = task[2] is _standard.mapstar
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
        finish = functools.partial(self._finish, key, index)
        self._count(1)
        try:
            if function is _standard._helper_reraises_exception:  # the input's iterator has failed
                finish(False, args[0])
            elif not self._submit_to_swarm((function, args, kwargs), series, finish):
                callbacks = (functools.partial(finish, True), functools.partial(finish, False))
                self._get_fallback().apply_async(function, args, kwargs, *callbacks)
        except BaseException:
            self._count(-1)
            raise

    def _submit_to_swarm(self, task: Invocation, series: Series | None, finish: Callable[[bool, Any], None]) -> bool:
        if self._core is None:
            return False
        try:
            calls = _list_calls(*task)
        except Exception as exc:  # noqa: BLE001 -- the arguments are not iterable, which a standard worker reports
            finish(False, exc)
            return True
        receiver = Receiver(lambda _, is_success, value: finish(is_success, value))
        if _is_chunk(task[0]):
            receiver = ChunkReceiver(len(calls), finish)
        try:
            self._core.submit(calls, receiver, series)
        except NeedsThisMachine:
            return False
        return True

    def _get_fallback(self) -> Any:
        with self._changed:
            if self._fallback is None:
                given = self._arguments
                pool = object.__new__(_standard.Pool)  # swarm python has replaced its constructor
                pool.__init__(
                    given.max_workers, given.initializer, given.initargs, given.max_calls_per_child, given.context
                )
                self._fallback = pool
            return self._fallback

    def _finish(self, key: int, index: int, is_success: bool, value: Any) -> None:
        if not is_success and isinstance(value.__cause__, _RemoteTraceback):
            object.__setattr__(value, "__cause__", _standard.RemoteTraceback(value.__cause__.tb))  # it may be frozen
        try:
            with self._delivering:
                if self._state != TERMINATE and key in self._cache:
                    self._cache[key]._set(index, (is_success, value))
        except BaseException:  # the other calls of its group must still finish
            logging.getLogger("swarm.pool").exception("A callback of the pool failed.")
            result = self._cache.pop(key, None)
            if isinstance(result, _standard.ApplyResult):  # it has its value, but is ready only after its callback
                result._event.set()
        finally:
            self._count(-1)

    def _count_feeders(self, change: int) -> None:
        """Count the threads of ``imap``, and let go of the program's globals once nothing can submit a call."""
        with self._changed:
            self._feeders += change
            is_complete = self._state == CLOSE and not self._feeders
        if is_complete and self._core is not None:
            self._core.release()

    def _count(self, change: int) -> None:
        with self._changed:
            self._unfinished += change
            self._changed.notify_all()


def _is_chunk(function: object) -> bool:
    return function is _standard.mapstar or function is _standard.starmapstar


def _list_calls(function: Callable[..., Any], args: Any, kwargs: Any) -> list[Invocation]:
    """Return the program's own calls in a task of the standard pool."""
    if not _is_chunk(function):
        return [(function, tuple(args), {**kwargs})]
    mapped, items = args[0]
    return [(mapped, (item,) if function is _standard.mapstar else tuple(item), {}) for item in items]
