"""Send very short calls directly to local processes, because scheduling would cost more than they do.

These calls are marked as running at once, and wait only in the processes' own queue.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from typing import Any, Final

from swarm.apps.programs.counts import OWN_WORK, count_own_failure
from swarm.apps.programs.guest.own import Chunk, Invocation, Reply
from swarm.apps.programs.lanes.own import OwnLane
from swarm.apps.programs.scheduler import Scheduler

#: Calls go through the scheduler again if half of the pending ones do not finish within this time,
_MAX_WAIT_S: Final = 0.1
#: or if the average call takes longer than this.
_MAX_CALL_S: Final = 0.005
_SMOOTHING: Final = 0.1


class Shortcut:
    """A shortcut for one function at a time.

    At most ``max_pending`` calls wait here. If calls become slow, the others can still be cancelled or sent to workers.
    """

    def __init__(self, scheduler: Scheduler, own: OwnLane, max_pending: int) -> None:
        self._max_pending: Final = max_pending
        self._scheduler: Final = scheduler
        self._own: Final = own
        self._function: object = None
        self._name = ""
        self._call_s = 0.0
        #: Guards the count, and is notified when that has fallen to half of its limit.
        self._changed: Final = threading.Condition(threading.Lock())
        self._pending = 0

    def open(self, function: object, name: str) -> None:
        """Send this function's further calls directly, without pickling them for workers or the journal."""
        self._function = function
        self._name = name
        self._call_s = 0.0

    def close(self) -> None:
        self._function = None

    def submit(self, invocation: Invocation, finish: Callable[[bool, Any], None]) -> bool:
        """Start a call, or return False if it must go through the scheduler. Wait briefly if the queue is full."""
        if invocation[0] is not self._function or (self._pending >= self._max_pending and not self._wait()):
            return False
        if not self._scheduler.begin_bypass():  # a call that is scheduled instead must not have been pickled
            return False
        try:
            data = self._own.pickle_chunk(Chunk([invocation]))
        except Exception:  # noqa: BLE001 -- the call is scheduled instead, and fails there
            self._scheduler.end_bypass()
            return False
        with self._changed:
            self._pending += 1
        done = functools.partial(self._finish, finish)
        try:
            self._own.run_directly(self._name, data, done)
        except Exception as exc:  # noqa: BLE001 -- the pool is broken
            done(exc)
        return True

    def _wait(self) -> bool:
        with self._changed:
            if self._changed.wait_for(lambda: self._pending <= self._max_pending // 2, _MAX_WAIT_S):
                return True
        self._give_up()
        return False

    def _give_up(self) -> None:
        self.close()
        self._scheduler.forget_pace(self._name)

    def _finish(self, finish: Callable[[bool, Any], None], reply: Reply | BaseException) -> None:
        with self._changed:
            self._pending -= 1
            if self._pending == self._max_pending // 2:
                self._changed.notify_all()
        self._scheduler.end_bypass()
        if isinstance(reply, BaseException):
            count_own_failure(reply)
            finish(False, reply)
            return
        values, took_s, has_appended, *_ = reply
        OWN_WORK.calls += 1
        OWN_WORK.took_s += took_s
        self._own.has_appended |= has_appended
        self._call_s += _SMOOTHING * (took_s - self._call_s)
        if self._function is not None and (has_appended or self._call_s > _MAX_CALL_S):
            self._give_up()
        finish(True, values[0])
