"""The futures that a pool returns."""

from __future__ import annotations

import contextlib
import os
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import BrokenExecutor, CancelledError, Future, InvalidStateError
from typing import TYPE_CHECKING, Any, Final, TypeVar

from swarm.apps.functions.pool.log import POOL_LOG
from swarm.apps.functions.pool.unread import note_read

if TYPE_CHECKING:
    from swarm.model import TaskId

T = TypeVar("T")

#: The future was cancelled, or its callback called ``sys.exit()``, which would end only the pool's thread.
_IGNORED_ERRORS: Final = (InvalidStateError, SystemExit)

_futures: Final[weakref.WeakSet[CallFuture[Any]]] = weakref.WeakSet()


class CallFuture(Future[T]):
    """The ``concurrent.futures.Future`` of a call. Like asyncio's futures, it reports a failure that nobody reads."""

    def __init__(self, report: Callable[[BaseException], None] | None = None) -> None:
        self._report = report
        self.submitted_ns: Final = 0 if report is None else time.monotonic_ns()  # 0 for another pool's call
        self._error: BaseException | None = None
        self._is_unread = False
        super().__init__()
        self._id: TaskId | None = None
        self._id_waiters: list[threading.Event] = []
        _futures.add(self)

    @property
    def id(self) -> TaskId:
        """The ID of the call's task, for ``Pool.get_future``. Reading it waits until the root has stored the call.

        If the root never does, for example because it rejects the call, this raises the future's exception.
        """
        if self._id is None:
            known = threading.Event()
            self._id_waiters.append(known)
            self.add_done_callback(lambda _: known.set())
            if self._id is None:
                known.wait()
        if self._id is None:
            raise self.exception() or CancelledError()
        return self._id

    @property
    def _exception(self) -> BaseException | None:
        """The base class's attribute. Overriding ``result`` instead would add a frame to every traceback."""
        self._is_unread = False
        note_read(self._error)
        return self._error

    @_exception.setter
    def _exception(self, error: BaseException | None) -> None:
        self._error = error
        self._is_unread = error is not None

    def __del__(self) -> None:
        if self._is_unread and self._error is not None and self._report is not None:
            self._report(self._error)


def assign_id(future: CallFuture[T], task: TaskId) -> None:
    """Record that the root has stored a future's call."""
    future._id = task
    for known in future._id_waiters:
        known.set()


def mark_running(future: CallFuture[T]) -> None:
    """Keep a future from being cancelled, unless it has finished."""
    with future._condition:
        if not (future.done() or future.running()):
            future.set_running_or_notify_cancel()


@contextlib.contextmanager
def contain_callback_errors() -> Iterator[None]:
    """Log whatever the program's callbacks raise, because other futures may still have to be finished."""
    try:
        yield
    except _IGNORED_ERRORS:
        pass
    except BaseException as exc:
        if isinstance(exc, KeyboardInterrupt) and threading.current_thread() is threading.main_thread():
            raise
        POOL_LOG.exception("A callback of the pool failed.")


def succeed(future: CallFuture[T], value: T) -> None:
    with contain_callback_errors():
        future.set_result(value)


def fail(future: CallFuture[T], error: BaseException, *, is_reported: bool = True) -> None:
    """Set a future's exception. With ``is_reported``, it is logged if nobody reads it."""
    with contain_callback_errors():
        future.set_exception(error)
    if not is_reported:
        future._is_unread = False


def force_cancel(future: CallFuture[T]) -> None:
    """Cancel a future. One that is running cannot be, so it gets ``CancelledError`` as its exception."""
    with contain_callback_errors():
        if not future.cancel():
            fail(future, CancelledError(), is_reported=False)


def _fail_inherited_futures() -> None:
    """Finish the parent's futures in a forked process, without running the parent's callbacks."""
    error = BrokenExecutor("this future belongs to the process that forked this one; use pool.get_future(ID)")
    for future in _futures:
        future._condition = threading.Condition()  # another thread may have held it
        future._report = None
        if not future.done():
            future._exception = error
            future._state = "FINISHED"


os.register_at_fork(after_in_child=_fail_inherited_futures)
