"""The queue that gives groups of calls to lanes, and their outcomes to the program.

A lane has only a few groups for each process. Other calls wait here, so that their groups follow the latest timings.
"""

from __future__ import annotations

import collections
import functools
import math
import threading
from collections.abc import Callable, Collection, Iterable, Sequence
from concurrent.futures import CancelledError
from concurrent.futures.process import BrokenProcessPool
from typing import Final

from swarm.dropin.groups import Pace, can_join, take_group
from swarm.dropin.lanes.base import Group, Lane, Outcome, Reader
from swarm.dropin.lanes.calls import Call
from swarm.pool.futures import contain_callback_errors

__all__: list[str] = []

#: One group runs, a worker may hold the next, and the others cover the way to the caller and back.
_GROUPS_PER_PROCESS: Final = 4
#: The further groups that a lane may have, if waiting would not make them larger.
_MAX_EXTRA_GROUPS: Final = 1000


class Scheduler:
    """The owner of a pool's unfinished calls. Receivers run the program's callbacks, so they finish outside the lock.

    Attributes:
        held_bytes: The memory that the calls' pickles take.
    """

    def __init__(self, lanes: Iterable[Lane]) -> None:
        self.held_bytes = 0
        self.is_terminated = False
        self._lock: Final = threading.RLock()
        self._waiting: Final[collections.deque[Call]] = collections.deque()
        #: The running groups of each lane, in order.
        self._lanes: Final[dict[Lane, dict[Group, None]]] = {lane: {} for lane in lanes}
        self._paces: Final[dict[tuple[Lane, str], Pace]] = collections.defaultdict(Pace)
        self._thread: Final = threading.local()
        self._reserved = 0
        self._added = 0
        self._finished = 0
        self._is_cancelled = False
        self._is_closed = False

    def reserve(self, count: int) -> None:
        """Keep the lanes open for calls that may be added later. A negative count gives that up."""
        with self._lock:
            if count > 0:
                self._check_open()
            self._reserved += count

    def add(self, calls: Sequence[Call], *, is_reserved: bool = False) -> None:
        if self._is_cancelled:
            _withdraw(calls)
        with self._lock:
            if is_reserved:
                self._reserved -= len(calls)
            else:
                self._check_open()
            self._waiting.extend(calls)
            self._added += len(calls)
            self.held_bytes += sum(call.size_bytes for call in calls)
        self._advance()

    def suggest_chunksize(self, function: str) -> int:
        """Return the size of chunks of which two for each process are enough to fill the first lane's groups."""
        lane = next(iter(self._lanes))
        size = self._paces[lane, function].choose_size(math.inf, 1, lane.round_trip_s)
        return 1 if size == 1 else size * (_GROUPS_PER_PROCESS + 2) // 2

    def cancel_unwanted(self) -> None:
        """Cancel the groups that nobody waits for, unless they count as running."""
        with self._lock:
            running = self._list_running()
            unwanted = [(lane, group) for lane, group in running if not any(call.is_wanted for call in group.calls)]
        for lane, group in reversed(unwanted):
            lane.cancel(group)

    def close(self, *, cancel: bool = False) -> None:
        """Close the lanes after the last call. With ``cancel``, cancel those that do not count as running."""
        if cancel:
            self._is_cancelled = True
            with self._lock:
                calls = [call for _, group in self._list_running() for call in group.calls]
                calls += self._waiting
            _withdraw(reversed(calls))
        self.close_soon()
        self.cancel_unwanted()
        self._advance()

    def close_soon(self) -> None:
        """Leave the closing to ``poll``. The garbage collector calls this, and may do so while any lock is held."""
        self._is_closed = True

    def terminate(self) -> None:
        """Stop the unfinished calls. If there are none, the lanes end as a success."""
        with self._lock:
            self.is_terminated = True
            is_unfinished = bool(self._waiting) or any(self._lanes.values())
        if is_unfinished:
            for lane in self._lanes:
                lane.abort()
        self.close()

    def wait(self) -> None:
        if getattr(self._thread, "is_delivering", False):  # a callback would wait for itself
            return
        for lane in self._lanes:
            lane.wait()

    def poll(self) -> None:
        """Do what is due about once a second."""
        self.cancel_unwanted()
        for lane in self._lanes:
            lane.poll(self._finished, self._added)
        self._advance()
        for lane in self._lanes:
            lane.use_idle()

    def deliver(self, call: Call, read: Reader) -> None:
        """Finish a call with its output and its value, or with any error that arises meanwhile."""
        try:
            is_success, value = read()
        except BaseException as exc:  # noqa: BLE001 -- the program's streams and classes may raise anything
            is_success = False
            value = _as_failure(exc)
        with contain_callback_errors():
            call.receiver.finish(call.index, is_success, value)

    def _check_open(self) -> None:
        for lane in self._lanes:
            lane.check_open()

    def _list_running(self) -> list[tuple[Lane, Group]]:
        return [(lane, group) for lane, groups in self._lanes.items() for group in groups]

    def _advance(self) -> None:
        """Give the lanes as many groups as they should have."""
        endings: list[Callable[[], None]] = []
        with self._lock:
            while self._waiting:
                if self.is_terminated or not self._waiting[0].is_wanted:
                    endings.append(functools.partial(self._abandon, [self._waiting.popleft()], CancelledError()))
                    continue
                lane = next(filter(self._has_room, self._lanes), None)
                if lane is None:
                    break
                group = take_group(self._waiting, self._get_pace(lane, self._waiting[0]), lane)
                try:
                    self._start(lane, group)
                except Exception as exc:  # noqa: BLE001 -- for example, the lane has stopped
                    endings.append(functools.partial(self._abandon, group.calls, exc))
            if self._is_closed and not self._reserved and not any(self._lanes.values()):
                for lane in self._lanes:
                    lane.close()
        for end in endings:
            end()

    def _get_pace(self, lane: Lane, call: Call) -> Pace:
        return self._paces[lane, call.context.route.name]

    def _has_room(self, lane: Lane) -> bool:
        """Return whether a lane should get the first waiting call now."""
        first = self._waiting[0]
        groups = self._lanes[lane]
        if not lane.accepts(first):
            return False
        if lane.size == 1 and groups and len(next(reversed(groups)).calls) > 1:
            return False  # one process runs calls in order, and that group may return some
        limit = _GROUPS_PER_PROCESS * lane.size
        if not self._get_pace(lane, first).call_s:  # until then, each group has one call
            limit //= 2
        if first.is_fixed or first.is_alone or (len(self._waiting) > 1 and not can_join(first, self._waiting[1])):
            limit += _MAX_EXTRA_GROUPS
        return len(groups) < limit

    def _start(self, lane: Lane, group: Group) -> None:
        if len(group.calls) > 1:
            group.start()
        lane.run(group, functools.partial(self._finish, lane, group))
        self._lanes[lane][group] = None

    def _finish(self, lane: Lane, group: Group, outcome: Outcome | BaseException) -> None:
        was_delivering = getattr(self._thread, "is_delivering", False)
        self._thread.is_delivering = True
        try:
            if isinstance(outcome, Outcome):
                self._accept(lane, group, outcome)
            else:
                with self._lock:
                    del self._lanes[lane][group]
                self._abandon(group.calls, _as_failure(outcome))
            self._advance()
        finally:
            self._thread.is_delivering = was_delivering

    def _accept(self, lane: Lane, group: Group, outcome: Outcome) -> None:
        calls = group.calls
        with self._lock:
            del self._lanes[lane][group]
            if outcome.count:
                self._get_pace(lane, calls[0]).record(len(calls), outcome.count, outcome.took_s)
            for index in outcome.suspects:
                calls[index].is_alone = True
            unfinished = [call for index, call in enumerate(calls) if index not in outcome.finished]
            self._waiting.extendleft(reversed(unfinished))
            self._release([calls[index] for index in outcome.finished])
        try:
            if not outcome.has_failed:  # callbacks may be slow
                self._advance()
        finally:
            for index, read in outcome.finished.items():
                self.deliver(calls[index], read)

    def _abandon(self, calls: Sequence[Call], error: Exception) -> None:
        self._release(calls)
        for call in calls:
            with contain_callback_errors():
                if isinstance(error, CancelledError):
                    call.receiver.cancel(call.index)
                else:
                    call.receiver.finish(call.index, False, error)

    def _release(self, calls: Collection[Call]) -> None:
        with self._lock:
            self._finished += len(calls)
            self.held_bytes -= sum(call.size_bytes for call in calls)


def _withdraw(calls: Iterable[Call]) -> None:
    for call in calls:
        with contain_callback_errors():
            call.receiver.withdraw()


def _as_failure(error: BaseException) -> Exception:
    """Return the exception with which a call fails. ``SystemExit`` could end the program as if it had succeeded."""
    if isinstance(error, Exception):
        return error
    failure = BrokenProcessPool(f"delivering the result raised {error!r}")
    failure.__cause__ = error
    return failure
