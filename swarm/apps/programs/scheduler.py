"""The queue that gives groups of calls to lanes, and their outcomes to the program.

A lane has only a few groups for each process. Other calls wait here, so that their groups follow the latest timings.
"""

from __future__ import annotations

import _thread
import collections
import contextlib
import functools
import math
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import CancelledError
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Final

from swarm.apps.functions.pace import Pace
from swarm.apps.functions.pool.futures import contain_callback_errors
from swarm.apps.programs import sharing
from swarm.apps.programs.calls import Call, add_cause
from swarm.apps.programs.counts import MapCount, Work
from swarm.apps.programs.groups import can_join, can_start_elsewhere, take_group, take_last_group, take_own_group
from swarm.apps.programs.lanes.base import Finish, Group, Lane, Outcome, Reader
from swarm.apps.programs.reasons import NeedsThisMachine

#: One group runs, a worker may hold the next, and the others cover the way to the caller and back.
_GROUPS_PER_PROCESS: Final = 4
#: The further groups that workers may have, if waiting would not make them larger.
_MAX_EXTRA_GROUPS: Final = 1000
#: Workers continue while their outcomes are held, but those take memory, and may all be repeated.
_MAX_HELD_PER_PROCESS: Final = 16
#: While lanes share calls, a process always has a second group if calls are shorter than this.
_SHORT_CALL_S: Final = 0.25
#: Until a group has finished, its age stands for its duration. If others have finished, that takes longer, because
#: a busy program also delays results.
_OLD_GROUP_S: Final = 0.1
_OVERDUE_GROUP_S: Final = 0.5
#: The first calls of a map wait this long for the others, so that a small one becomes one task for each process.
_MAX_HOLD_S: Final = 0.02
_SHARING_TICK_S: Final = 0.05
#: The time between searches for late groups while the own lane is busy. Each search visits all of the workers' groups.
_LATE_CHECK_S: Final = 0.2

#: Calls that must fail with an exception once the lock has been released.
_Endings = list[tuple[Sequence[Call], BaseException]]


class Scheduler:
    """The owner of a pool's unfinished calls. Receivers run the program's callbacks, so they finish outside the lock.

    Args:
        own: The lane of this machine.
        workers: The lane of a job, if there is one.
        is_sharing: The own lane takes any call, and workers help. Otherwise, it takes only those that they do not.

    Attributes:
        held_bytes: The memory that the calls' pickles take.
        unfinished: The number of calls that may still have to run.
        on_idle: Called when that has become 0, before the last calls finish.
        on_tick: Called by ``run_clock``.
        on_load: Gets the number of running groups and waiting calls at each tick, and the tick's length.
    """

    def __init__(self, own: Lane, workers: Lane | None = None, *, is_sharing: bool = False) -> None:
        self.held_bytes = 0
        self.unfinished = 0
        self.is_terminated = False
        self.on_tick: Callable[[], None] = lambda: None
        self.on_load: Callable[[int, float], None] | None = None
        self.on_idle: Callable[[], None] = lambda: None
        self._own: Final = own
        self._workers: Final = workers
        self._is_sharing: Final = is_sharing
        self._lock: Final = threading.RLock()
        self._changed: Final = threading.Condition(self._lock)
        self._waiting: Final[collections.deque[Call]] = collections.deque()
        #: The calls that the workers do not accept.
        self._staying: Final[collections.deque[Call]] = collections.deque()
        #: The running groups of each lane, in order.
        self._lanes: Final[dict[Lane, dict[Group, None]]] = {lane: {} for lane in (workers, own) if lane is not None}
        self._paces: Final[dict[tuple[Lane, str], Pace]] = collections.defaultdict(Pace)
        self._patience: Final = sharing.Patience()
        self._thread: Final = threading.local()
        self._ended: Final = threading.Event()
        self._held_until = 0.0
        self._late_check_at = 0.0
        self._finished = 0
        self._skipped: Final[list[Call]] = []
        #: The groups that have ended, and whose calls are being delivered.
        self._deliveries: Final[set[Group]] = set()
        self._is_cancelled = False
        self._is_closed = False

    def reserve(self, calls: Sequence[Call]) -> None:
        """Keep the lanes open for calls that will be added or delivered."""
        with self._lock:
            for lane in self._lanes:
                lane.check_open()
            if self._ended.is_set():
                raise RuntimeError("cannot schedule new futures after shutdown")
            self.unfinished += len(calls)
            self.held_bytes += sum(call.size_bytes for call in calls)

    def add(self, calls: Sequence[Call]) -> None:
        """Schedule some calls that have been reserved."""
        if self._is_cancelled:
            _withdraw(calls)
        with self._lock:
            self._waiting.extend(calls)
            is_own_full = len(self._lanes[self._own]) > 2 * self._own.size
        if not (is_own_full and self._workers is None) and time.monotonic() > self._held_until:
            self._advance()

    @contextlib.contextmanager
    def hold(self) -> Iterator[None]:
        """Let the calls that are added meanwhile be divided among workers together."""
        if self._workers is not None and not self._is_sharing:
            self._held_until = time.monotonic() + _MAX_HOLD_S
        try:
            yield
        finally:
            self._held_until = 0.0
            self._advance()

    def wait_for_room(self) -> bool:
        """Wait briefly until every call has been given to a lane, and return whether that is so."""
        with self._lock:
            return self._changed.wait_for(lambda: not (self._waiting or self._staying), _OLD_GROUP_S)

    def begin_bypass(self) -> bool:
        """Count a call that goes straight to the own lane, unless it would overtake others."""
        with self._lock:
            if self._waiting or self._staying or self._is_closed:
                return False
            self.unfinished += 1
            return True

    def end_bypass(self) -> None:
        with self._lock:
            self.unfinished -= 1
            is_idle = not self.unfinished
        if is_idle:
            self.on_idle()
            self._advance()

    def forget_pace(self, function: str) -> None:
        with self._lock:
            self._paces.pop((self._own, function), None)

    def estimate_call_s(self, function: str) -> float:
        """Return the duration of a function's calls on the own lane, or 0 if there is no evidence yet."""
        with self._lock:
            pace = self._paces[self._own, function]
            oldest = next(iter(self._lanes[self._own]), None)
        if oldest is None or oldest.name != function:
            return pace.call_s
        age_s = time.monotonic() - oldest.sent_at - (0.0 if pace.call_s else self._own.start_s)
        if age_s > (_OVERDUE_GROUP_S if pace.call_s else _OLD_GROUP_S):
            return max(pace.call_s, age_s / oldest.count)
        return pace.call_s

    def suggest_chunksize(self, function: str) -> int:
        """Return the size of chunks of which two for each process are enough to fill the workers' groups."""
        lane = self._workers or self._own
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
                calls += (*self._staying, *self._waiting)
            _withdraw(reversed(calls))
        self._is_closed = True
        self.cancel_unwanted()
        self._advance()

    def close_soon(self) -> None:
        """Leave the closing to another thread. The garbage collector calls this, perhaps while a lock is held."""
        if not self._is_closed:
            with contextlib.suppress(RuntimeError):  # Python is exiting
                _thread.start_new_thread(self.close, ())  # a Thread would need locks

    @property
    def awaits_workers(self) -> bool:
        if self._workers is None:
            return False
        if self._is_sharing or self._lanes[self._own]:
            return bool(self._lanes[self._workers])
        return self.unfinished > 0  # they may be running the tasks of an earlier run

    def terminate(self, *, spares_own: bool = False) -> None:
        """Stop the unfinished calls. If there are none, the job ends as a success."""
        with self._lock:
            self.is_terminated = True
            is_unfinished = self.unfinished > 0
        if spares_own:
            self._own.close()
        else:
            self._own.abort()
        if is_unfinished and self._workers is not None:
            self._workers.abort()
        self.close()

    def wait(self) -> None:
        if getattr(self._thread, "is_delivering", False):  # a callback would wait for itself
            return
        if self._workers is not None:
            self._workers.wait()
        if not self.is_terminated:
            self._ended.wait()
        self._own.wait()

    def run_clock(self) -> None:
        """Do what is due without a job, until the lanes have closed."""
        while not self._ended.wait(_SHARING_TICK_S if self._is_sharing else 1.0):
            with contain_callback_errors():  # it may read the program's input
                self.on_tick()
            self._advance()
            if self.on_load is not None:
                scheduled = sum(map(len, (*self._lanes.values(), self._waiting, self._staying)))
                self.on_load(scheduled or self.unfinished, _SHARING_TICK_S)  # calls may bypass the queues
        self.on_idle()  # a pool that was never closed still has its globals

    def poll(self) -> None:
        """Do what is due about once a second while there is a job."""
        self.cancel_unwanted()
        with self._lock:
            waiting = len(self._waiting) if any(map(can_start_elsewhere, self._waiting)) else 0
        for lane in self._lanes:
            lane.poll(self._finished, self._finished + self.unfinished, waiting)
        self._advance()
        for lane in self._lanes:
            lane.use_idle()

    def deliver(self, readers: Sequence[tuple[Call, Reader]], work: Work | None = None, call_s: float = 0.0) -> None:
        """Finish calls with their output and values, or with any errors that arise meanwhile.

        They are all of one ``SharedChunk``, whose earlier calls they then wait for, or of none.
        """
        if readers and (shared := readers[0][0].shared):
            for call, read in reversed(readers):
                shared.held[call] = functools.partial(self._read, [(call, read)], work, call_s)
            shared.release()
        else:
            self._read(readers, work, call_s)
        if self._workers is not None or len(self._lanes[self._own]) <= self._own.size:
            self._advance()

    def _read(self, readers: Iterable[tuple[Call, Reader]], work: Work | None, call_s: float) -> None:
        outcomes: list[tuple[Call, bool, Any]] = []
        for call, read in readers:
            try:
                if call.shared is None or call.is_wanted:
                    outcomes.append((call, *read()))
                else:  # an earlier call of its chunk has failed, or has changed what they share
                    outcomes.append((call, False, CancelledError()))
            except NeedsThisMachine:
                self._keep_here(call)
            except BaseException as exc:  # noqa: BLE001 -- the program's streams and classes may raise anything
                outcomes.append((call, False, _as_failure(exc)))
        self._retire([call for call, _, _ in outcomes], work, call_s)
        for call, is_success, value in outcomes:
            with contain_callback_errors():
                call.finish(is_success, value)
            if call.shared is not None:
                call.shared.remove(call, is_success=is_success)

    def _keep_here(self, call: Call) -> None:
        """Queue a call for the own lane. The rest of a fixed chunk follows it, and must not run if it fails."""
        with self._lock:
            calls = [call]
            while call.is_fixed and self._waiting and self._waiting[0].chunk == call.chunk:
                calls.append(self._waiting.popleft())
            for one in calls:
                one.is_staying = True
            self._staying.extend(calls)

    def _list_running(self) -> list[tuple[Lane, Group]]:
        return [(lane, group) for lane, groups in self._lanes.items() for group in groups]

    def _advance(self) -> None:
        """Give the lanes as many groups as they should have."""
        if not (self._waiting or self._staying or self._is_closed or (self._is_sharing and self.unfinished)):
            return
        endings: _Endings = []
        with self._lock:
            self._feed(endings)
            if self._is_closed and not self.unfinished and not self._ended.is_set():
                for lane in self._lanes:
                    lane.close()
                self._ended.set()
            if not (self._waiting or self._staying):
                self._changed.notify_all()
        for calls, error in endings:
            self._abandon(calls, error)

    def _feed(self, endings: _Endings) -> None:
        if self._workers is not None and not self._is_sharing:
            self._feed_workers(self._workers, endings)
            self._restore(self._waiting)
        self._feed_own(endings)
        if self._workers is not None and self._is_sharing:
            while self._take_back(self._workers):
                self._feed_own(endings)
            self._offer(self._workers, endings)
            self._restore(self._waiting)

    def _peek(self, queue: collections.deque[Call], endings: _Endings) -> Call | None:
        """Return the first call of a queue that is still wanted."""
        unwanted = []
        while queue and (self.is_terminated or not queue[0].is_wanted):
            unwanted.append(queue.popleft())
        if unwanted:
            endings.append((unwanted, CancelledError()))
        return queue[0] if queue else None

    def _skip(self, queue: collections.deque[Call]) -> None:
        """Set the first call of a queue aside, with the later ones of its chunk, until ``_restore`` is called."""
        first = queue[0]
        while queue and queue[0].shared is first.shared and queue[0].offset >= first.offset:
            self._skipped.append(queue.popleft())

    def _restore(self, queue: collections.deque[Call]) -> None:
        queue.extendleft(reversed(self._skipped))
        self._skipped.clear()

    def _peek_for_workers(self, workers: Lane, endings: _Endings) -> Call | None:
        while (first := self._peek(self._waiting, endings)) is not None:
            if not workers.accepts(first):
                self._staying.append(self._waiting.popleft())
            elif workers.size and not can_start_elsewhere(first):
                self._skip(self._waiting)
            else:
                break
        return first

    def _feed_own(self, endings: _Endings) -> None:
        processes = self._own.size + self._workers.size if self._workers is not None and self._is_sharing else None
        takes_any = self._workers is None or self._is_sharing
        for queue in filter(None, (self._staying, self._waiting) if takes_any else (self._staying,)):
            while (first := self._peek(queue, endings)) is not None and self._has_own_room(first):
                if not first.is_next:
                    self._skip(queue)
                    continue
                pace = self._paces[self._own, first.context.name]
                group = take_own_group(queue, pace, processes)
                group.start()
                self._start(self._own, group, endings)
            self._restore(queue)

    def _has_own_room(self, first: Call) -> bool:
        """Return whether the own lane should get a call. Its queue is as long as that of ``ProcessPoolExecutor``."""
        groups = self._lanes[self._own]
        size = self._own.size
        if size == 1 and self._deliveries and not first.is_next:
            return False  # one process runs calls in order, and this one is about to be next
        if len(groups) < size:
            return True
        if size == 1 and next(reversed(groups)).limit_s is not None:
            return False  # one process runs calls in order, and that group may return some
        count = 1 if first.shared is None else first.shared.size - first.offset  # such calls form longer groups
        if self._is_sharing and not 0 < count * self._paces[self._own, first.context.name].call_s < _SHORT_CALL_S:
            return False  # a worker could start it sooner
        return len(groups) < 2 * size + 1

    def _feed_workers(self, workers: Lane, endings: _Endings) -> None:
        groups = self._lanes[workers]
        wanted = _count_batch(workers)
        while (first := self._peek_for_workers(workers, endings)) and self._count_room(workers, first) >= wanted:
            wanted = 1
            pace = self._paces[workers, first.context.name]
            size = pace.choose_size(len(self._waiting), workers.size, workers.round_trip_s, workers.size - len(groups))
            group = take_group(self._waiting, pace, size)
            if len(group.calls) > 1:
                group.start()
            self._start(workers, group, endings)

    def _count_room(self, workers: Lane, first: Call) -> int:
        """Return the number of further groups that the workers may have, beginning with the first waiting call."""
        groups = self._lanes[workers]
        is_ordered = workers.size == self._own.size == 1  # a pool of one process runs its calls in order
        if is_ordered and self._skipped and (groups or self._deliveries):
            return 0
        if is_ordered and groups and len(next(reversed(groups)).calls) > 1:
            return 0  # that group may return some
        limit = _GROUPS_PER_PROCESS * workers.size
        if not self._paces[workers, first.context.name].call_s:  # until then, each group has one call
            limit //= 2
        if first.is_fixed or first.is_alone or (len(self._waiting) > 1 and not can_join(first, self._waiting[1])):
            limit += _MAX_EXTRA_GROUPS
        return limit - len(groups)

    def _offer(self, workers: Lane, endings: _Endings) -> None:
        """Give workers the calls that they would start sooner than the own lane."""
        wanted = _count_batch(workers)
        while (first := self._peek_for_workers(workers, endings)) is not None:
            call_s = self.estimate_call_s(first.context.name)
            backlog_s = (len(self._waiting) + len(self._staying)) * call_s / self._own.size
            if not workers.size:
                if sharing.is_worth_connecting(backlog_s, workers.start_s):
                    workers.connect()
                return
            depth = self._choose_depth(workers, first, call_s)
            limit = depth * (workers.size - workers.abandoned)
            limit += min(len(workers.held), _MAX_HELD_PER_PROCESS * workers.size)
            if depth == 1 or not self._covers_round_trip(workers):  # a process would idle
                wanted = 1
            room = limit - len(self._lanes[workers])
            if room < wanted or not sharing.is_worth_offering(backlog_s, workers.round_trip_s):
                return
            wanted = 1
            self._start(workers, self._take_offer(workers, first), endings)

    def _covers_round_trip(self, workers: Lane) -> bool:
        """Return whether half of a round of groups keeps the workers busy until a submission has reached them."""
        last = next(reversed(self._lanes[workers]), None)
        return last is not None and len(last.calls) * self._paces[workers, last.name].call_s >= 2 * workers.round_trip_s

    def _choose_depth(self, workers: Lane, first: Call, call_s: float) -> int:
        """Return the number of groups for each worker's process. With only one, it idles for a round trip after each.

        A second long call waits there only while so many remain that no other process will be idle meanwhile.
        """
        if call_s < _SHORT_CALL_S + 10 * workers.round_trip_s:
            return 2
        worker_s = self._paces[workers, first.context.name].call_s
        last = next(reversed(self._lanes[workers]), None)
        if last is None or not worker_s:
            return 1
        calls_per_round = last.count * (workers.size + self._own.size * worker_s / call_s)
        return 2 if len(self._waiting) > calls_per_round else 1

    def _take_offer(self, workers: Lane, first: Call) -> Group:
        pace = self._paces[workers, first.context.name]
        last = self._waiting[-1]
        if not pace.call_s and last.shared is None and last.is_wanted and workers.accepts(last):
            return take_last_group(self._waiting)  # workers may first have to install packages
        processes = 2 * workers.size + self._own.size  # a worker may have a second group for each of its processes
        size = pace.choose_size(len(self._waiting), processes, workers.round_trip_s)
        return take_group(self._waiting, pace, size)

    def _take_back(self, workers: Lane) -> bool:
        """Move a group from the workers to the own lane, if that is idle or has reached calls that are late."""
        is_idle = len(self._lanes[self._own]) < self._own.size
        if not is_idle:
            self._patience.stop()
            if time.monotonic() < self._late_check_at:
                return False
        groups = self._lanes[workers]
        for group in list(reversed(groups)):
            if group.calls[0].is_wanted and not group.calls[0].is_next:  # the own lane could not start it
                continue
            own_s = self.estimate_call_s(group.name)
            worker_s = self._paces[workers, group.name].call_s or own_s
            if is_idle and group in workers.held:
                is_due = True
            elif is_idle:
                count = len(group.calls)
                is_due = not self._patience.may_wait(group, count * own_s, count * worker_s + workers.round_trip_s)
            else:
                is_passed = bool(self._waiting) and group.calls[0].chunk < self._waiting[0].chunk
                is_due = is_passed and sharing.is_late(group, worker_s, workers.round_trip_s, queued=2)
            if is_due and workers.take_back(group):
                del groups[group]
                for call in group.calls:
                    call.is_staying = True
                self._waiting.extendleft(reversed(group.calls))
                return True
        self._late_check_at = time.monotonic() + _LATE_CHECK_S
        return False

    def _start(self, lane: Lane, group: Group, endings: _Endings) -> None:
        self._lanes[lane][group] = None
        finish: Finish = functools.partial(self._finish, lane, group)
        if lane is self._own and self._workers is not None:
            finish = self._workers.watch(group, finish)
        try:
            lane.run(group, finish)
        except Exception as exc:  # noqa: BLE001 -- for example, the lane has stopped
            del self._lanes[lane][group]
            endings.append((group.calls, exc))

    def _finish(self, lane: Lane, group: Group, outcome: Outcome | BaseException) -> None:
        was_delivering = getattr(self._thread, "is_delivering", False)
        self._thread.is_delivering = True
        try:
            with self._lock:
                self._deliveries.add(group)
                del self._lanes[lane][group]
                if isinstance(outcome, Outcome):
                    self._accept(lane, group, outcome)
            if not isinstance(outcome, Outcome):
                self._abandon(group.calls, outcome if lane is self._own else _as_failure(outcome))
                return
            if not outcome.has_failed:  # callbacks may be slow
                self._advance()
            readers = [(group.calls[index], read) for index, read in outcome.finished.items()]
            self.deliver(readers, outcome.work, (outcome.took_s or 0.0) / max(1, outcome.count))
        finally:
            self._thread.is_delivering = was_delivering
            self._deliveries.discard(group)

    def _accept(self, lane: Lane, group: Group, outcome: Outcome) -> None:
        """Note a group's timing, and put its unfinished calls back."""
        calls = group.calls
        if outcome.count:
            self._paces[lane, group.name].record(group.count, outcome.count, outcome.took_s)
        if self._is_sharing:
            own_s = len(outcome.finished) * self._paces[self._own, group.name].call_s / self._own.size
            self._patience.add_work(own_s, is_elsewhere=lane is not self._own)
        for index in outcome.suspects:
            calls[index].is_alone = True
        for index in outcome.staying:
            calls[index].is_staying = True
        if len(outcome.finished) < len(calls):
            unfinished = [call for index, call in enumerate(calls) if index not in outcome.finished]
            is_staying = lane is self._own and self._workers is not None and not self._is_sharing
            (self._staying if is_staying else self._waiting).extendleft(reversed(unfinished))

    def _abandon(self, calls: Sequence[Call], error: BaseException) -> None:
        self._retire([call for call in calls if call.shared is None], None, 0.0)
        for call in calls:
            if call.shared is not None:  # an earlier group may yet deliver its value
                call.shared.held[call] = functools.partial(self._read, [(call, lambda: (False, error))], None, 0.0)
                call.shared.release()
                continue
            with contain_callback_errors():
                if isinstance(error, CancelledError):
                    call.cancel()
                else:
                    call.finish(False, error)
        if self._is_closed or self._waiting or self._staying:
            self._advance()

    def _retire(self, calls: Sequence[Call], work: Work | None, call_s: float) -> None:
        with self._lock:
            self.unfinished -= len(calls)
            self._finished += len(calls)
            count = 0
            for call in calls:
                count += call.count
                self.held_bytes -= call.size_bytes
                if isinstance(call.map_key, MapCount):
                    call.map_key.finished += call.count
            if work is not None:
                work.calls += count
                work.took_s += count * call_s
                work.longest_s = max(work.longest_s, call_s)
            is_idle = not self.unfinished
            if is_idle:
                self._patience.stop()
        if is_idle:
            self.on_idle()


def _count_batch(workers: Lane) -> int:
    """Return the number of groups that busy workers get together. A submission costs much more than each task in it."""
    return max(1, (workers.size - workers.abandoned) // 2)


def _withdraw(calls: Iterable[Call]) -> None:
    for call in calls:
        with contain_callback_errors():
            call.receiver.withdraw()


def _as_failure(error: BaseException) -> Exception:
    """Return the exception with which a call fails. ``SystemExit`` could end the program as if it had succeeded."""
    if isinstance(error, Exception):
        return error
    return add_cause(BrokenProcessPool(f"delivering the result raised {error!r}"), error)
