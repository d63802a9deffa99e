"""The replacement for ``multiprocessing.Pool``.

Like ``ThreadPool``, it replaces only the standard class's processes and the queues to them. The methods, the threads
and the life cycle are the standard ones.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import itertools
import math
import multiprocessing.pool
import queue
import threading
import weakref
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures.process import BrokenProcessPool, _RemoteTraceback
from multiprocessing.context import BaseContext
from multiprocessing.pool import CLOSE, INIT, RUN, TERMINATE
from types import FunctionType, SimpleNamespace
from typing import Any, Final

from swarm.apps.functions.pool.log import POOL_LOG
from swarm.apps.functions.pool.processes import Processes
from swarm.apps.functions.pool.unread import note_read
from swarm.apps.programs.calls import ChunkReceiver, Receiver, Series, add_cause
from swarm.apps.programs.core import Core
from swarm.apps.programs.counts import MapCount
from swarm.apps.programs.guest.layers import is_child
from swarm.apps.programs.guest.own import FROM_VALUES, Chunk
from swarm.apps.programs.options import parse_options
from swarm.apps.programs.placement import needs_standard_pool

#: ``imap`` reads this many calls ahead, because its input may be endless.
_MAX_UNFINISHED: Final = 10_000
#: The standard class divides a ``map`` in this way.
_CHUNKS_PER_PROCESS: Final = 4
#: A map waits this long for the submission of an earlier ``imap``, whose input may be endless.
_MAX_TURN_S: Final = 1.0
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
        return bool(self._pool._state == RUN or (self._pool._state == CLOSE and self._pool._cache))


class Pool(multiprocessing.pool.Pool):
    """A ``multiprocessing.Pool`` whose calls run on the swarm. It takes the options of ``ProcessPoolExecutor`` too."""

    _state = INIT
    _cache: Any
    _processes: int
    # The module of the pool that is replaced. See also ``Processes.dill_pickler``.
    _module: Any = multiprocessing.pool
    _pickler: Any = None

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        """Create a standard pool if a library needs one, or in a process that runs calls."""
        options = {name: value for name, value in kwargs.items() if name not in _STANDARD_ARGUMENTS}
        if not (is_child() or needs_standard_pool(options)):
            return object.__new__(cls)
        pool = object.__new__(cls._module.Pool)
        pool.__init__(*args, **{name: value for name, value in kwargs.items() if name not in options})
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
        self._arguments: Final = Processes(
            max_workers=processes and int(processes),
            context=context or self._module.get_context(),
            initializer=initializer,
            initargs=tuple(initargs or ()),
            max_calls_per_child=maxtasksperchild,
            dill_pickler=self._pickler,
        )
        self._options: Final = parse_options(**options)
        self._delivering: Final = threading.RLock()
        #: The series of the ``map`` that a thread is submitting.
        self._mapping: Final = threading.local()
        #: An event for each map that a thread has yet to submit.
        self._feeds: Final[list[threading.Event]] = []
        self._is_unused = True
        super().__init__(processes, initializer, initargs, maxtasksperchild, context)
        self._handler_queue: Final = vars(self)["_taskqueue"]
        self._taskqueue: Final = _TaskQueue(self)
        # Waking the worker handler after each result would slow short calls down. Only ``close`` needs that.
        self._cache.notifier = SimpleNamespace(put=lambda _: None)
        self._core.check_initializer()

    __new__.__signature__ = inspect.signature(__init__)  # type: ignore[attr-defined]

    def __repr__(self) -> str:
        return f"<swarm.multiprocessing.Pool state={self._state} pool_size={self._processes}>"

    @property
    def _pool(self) -> Sequence[Any]:
        if self._state == INIT:  # its threads must leave the processes to the lanes
            return []
        count = self._core.count_processes()
        own = list(self._core.own.by_pid.values())
        return own if self._core.starts_here and len(own) == count else [_RemoteProcess(self, n) for n in range(count)]

    @_pool.setter
    def _pool(self, _empty: Sequence[Any]) -> None:
        """Ignore the base class's list."""

    def close(self) -> None:
        """Accept no more calls. The processes exit after the last one."""
        if self._is_unused and self._state == RUN and self._arguments.initializer is not None:
            self._core.own.wake()  # workers run an initializer only before a call
        self._cache.notifier = vars(self)["_change_notifier"]
        super().close()
        self._close_core()

    def terminate(self) -> None:
        """Stop the unfinished calls."""
        was_terminated = self._state == TERMINATE
        super().terminate()
        if not was_terminated:  # a __del__ method may repeat this while Python exits, when our modules are gone
            self._core.terminate()

    def join(self) -> None:
        """Wait for the calls. ``close`` or ``terminate`` must come first."""
        if self._state == RUN:
            raise ValueError("Pool is still running")
        vars(self)["_worker_handler"].join()  # it ends after the last callback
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
        count = MapCount(len(iterable))
        series = Series(has_chunksize=(chunksize or 1) > 1, is_frozen=is_frozen, may_wait=may_wait, key=count)
        if chunksize is None:  # the base class would count the workers' processes
            chunksize = math.ceil(len(iterable) / (_CHUNKS_PER_PROCESS * self._core.own.size))
        self._mapping.series = series
        try:
            return super()._map_async(func, iterable, mapper, chunksize, *callbacks)  # type: ignore[misc]
        finally:
            vars(self._mapping).clear()

    def _setup_queues(self) -> None:
        self._inqueue = None
        self._outqueue: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._quick_get = self._outqueue.get
        self._quick_put = lambda task: task[-1]()

    _get_sentinels = vars(multiprocessing.pool.ThreadPool)["_get_sentinels"]

    def _repopulate_pool(self) -> None:
        self._core = Core(self._arguments, self._options, int(self._processes), is_awaited=False, is_pool=True)

    @staticmethod
    def _terminate_pool(*state: Any) -> None:
        """End the base class's threads. Nothing waits for the task handler, which the input of ``imap`` may block."""
        *_, notifier, worker_handler, task_handler, result_handler, _cache = state
        for thread in (worker_handler, task_handler, result_handler):
            thread._state = TERMINATE
        notifier.put(None)
        if worker_handler is not threading.current_thread():
            worker_handler.join()

    def _put(self, tasks: Iterable[_Task], set_length: Callable[[int], None] | None) -> None:
        self._is_unused = False
        series = vars(self._mapping).pop("series", None) if set_length is None else Series(may_wait=True)
        if set_length is not None or self._may_defer(series):
            self._defer(tasks, series, set_length)
            return
        with contextlib.nullcontext() if series is None else self._core.scheduler.hold():
            for task in tasks:
                try:
                    self._submit(task, series)
                except BaseException:
                    self._cache.pop(task[0], None)  # ``join`` would wait for it
                    raise

    def _may_defer(self, series: Series | None) -> bool:
        """Return whether the task handler submits a map, so that a signal cannot interrupt that."""
        if series is None or not series.may_wait:  # the program could change the arguments meanwhile
            return False
        return self._core.starts_here

    def _defer(self, tasks: Iterable[_Task], series: Series | None, set_length: Callable[[int], None] | None) -> None:
        submit = self._submit if set_length is None else self._submit_lazy
        wanted = itertools.takewhile(lambda _: self._state != TERMINATE, tasks)
        steps = ((*task[:2], functools.partial(submit, task, series)) for task in wanted)
        earlier = self._feeds[-1:]
        self._feeds.append(submitted := threading.Event())
        item = steps, functools.partial(_end_feed, weakref.ref(self), submitted, set_length)
        if earlier:
            threading.Thread(target=self._feed_after, args=(*earlier, item), name="pool_imap", daemon=True).start()
        else:
            self._handler_queue.put(item)

    def _feed_after(self, earlier: threading.Event, item: object) -> None:
        """Run a second task handler for one map."""
        earlier.wait(_MAX_TURN_S)
        earlier.set()  # later maps need not wait for it again
        vars(threading.current_thread())["_state"] = RUN
        source = SimpleNamespace(get=[None, item].pop)
        self._module.Pool._handle_tasks(source, self._quick_put, queue.SimpleQueue(), [], self._cache)

    def _submit_lazy(self, task: _Task, series: Any) -> None:
        while self._core.scheduler.unfinished >= _MAX_UNFINISHED and not self._core.scheduler.wait_for_room():
            pass
        series.has_chunksize = task[2] is self._module.mapstar
        self._submit(task, series)

    def _submit(self, task: _Task, series: Series | None) -> None:
        key, index, function, args, kwargs = task
        if (starred := _unwrap_pathos(function)) is not None:
            function, args = starred, args[0]
        finish = functools.partial(self._finish, key, index, function)
        if function is self._module._helper_reraises_exception:  # the input's iterator has failed
            finish(False, args[0])
        elif function is self._module.mapstar or function is self._module.starmapstar:
            mapped, items = args[0]
            chunk = Chunk(items, mapped, is_starred=function is self._module.starmapstar)
            if not chunk.is_starred and (starred := _unwrap_pathos(mapped)) is not None:
                chunk = Chunk(items, starred, is_starred=True)
            self._core.submit(chunk, ChunkReceiver(len(items), finish), series)
        elif not self._core.shortcut.submit((function, args, kwargs), finish):
            self._core.submit(Chunk([(function, args, kwargs)]), Receiver(lambda _, *outcome: finish(*outcome)), series)

    def _finish(self, key: int, index: int, function: object, is_success: bool, value: Any) -> None:
        is_unpicklable = not is_success and vars(value).pop(FROM_VALUES, False)
        if is_unpicklable and function not in (self._module.mapstar, self._module.starmapstar):
            value.value = value.value[1:-1]  # the result of a single call is not in a list
        if not is_success and isinstance(value, SystemExit):  # it would end the program as if that had succeeded
            value = add_cause(BrokenProcessPool(f"a call raised {value!r}"), value)
        if not is_success and isinstance(value.__cause__, _RemoteTraceback):
            object.__setattr__(value, "__cause__", self._module.RemoteTraceback(value.__cause__.tb))  # it may be frozen
        try:
            with self._delivering:
                if self._state != TERMINATE and key in self._cache:
                    if not is_success and getattr(self._cache[key], "_error_callback", None):
                        note_read(value)
                    self._cache[key]._set(index, (is_success, value))
        except BaseException:  # noqa: BLE001 -- the other calls of its group must still finish
            POOL_LOG.exception("A callback of the pool failed.")
            self._cache[key]._event.set()  # it has its value, but is ready only after its callback
            del self._cache[key]

    def _close_core(self) -> None:
        if self._state == CLOSE and not self._feeds:
            self._core.close(wait=False)


class _TaskQueue:
    """The queue on which a pool's methods put their tasks. Programs read its size to limit their submissions."""

    def __init__(self, pool: Pool) -> None:
        self._pool: Final = weakref.proxy(pool)

    def put(self, item: tuple[Iterable[_Task], Callable[[int], None] | None]) -> None:
        self._pool._put(*item)

    def qsize(self) -> int:
        return max(0, len(self._pool._cache) - int(self._pool._processes))

    def empty(self) -> bool:
        return not self.qsize()


def _end_feed(
    reference: weakref.ref[Pool], submitted: threading.Event, set_length: Callable[[int], None] | None, length: int
) -> None:
    """Note that a map has been submitted. The task handler keeps this function, which must not keep the pool."""
    submitted.set()
    if (pool := reference()) is not None and pool._state != TERMINATE:
        pool._feeds.remove(submitted)
        pool._close_core()
        if set_length is not None:
            set_length(length)


def _unwrap_pathos(function: Any) -> Any:
    """Return the function within a wrapper with which pathos unpacks arguments, or None. Messages should name that."""
    if type(function) is not FunctionType or function.__module__ != "pathos.helpers.mp_helper":
        return None
    return function.__closure__[0].cell_contents if function.__closure__ else None
