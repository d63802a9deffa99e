"""The delivery of earlier runs' results to a pool's calls."""

from __future__ import annotations

import collections
import contextlib
import functools
import itertools
import pickle
import threading
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from swarm.apps.programs.calls import Call
from swarm.apps.programs.files.tracking import LOCK
from swarm.apps.programs.lanes.base import Reader
from swarm.apps.programs.recorder import Recorder, announce_changes, count_reused, explain
from swarm.apps.programs.resuming.records import Reused, TaskKey, is_own_task
from swarm.apps.programs.resuming.runs import Attempt
from swarm.apps.programs.scheduler import Scheduler
from swarm.content.dropin_format import split_verdict

if TYPE_CHECKING:
    from swarm.apps.programs.sending.earlier import EarlierResults

_POLL_S: Final = 0.5


class Replay:
    """The finisher of calls that have valid attempts. Its own thread runs the program's callbacks.

    Args:
        scheduler: Gets the other calls.
        recorder: The pool's recorder.
        earlier: Reads the results of earlier jobs.
        open_earlier: Returns that, if the pool has not needed a root so far. It is None without a login.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        recorder: Recorder,
        earlier: EarlierResults | None,
        open_earlier: Callable[[], EarlierResults] | None,
    ) -> None:
        self._scheduler: Final = scheduler
        self._recorder: Final = recorder
        self._earlier = earlier
        self._open_earlier = open_earlier
        #: A result that the program had not seen has had no effect, so the own lane need not wait for it.
        self._needs_delivered: Final = earlier is None
        #: Guards the next two attributes.
        self._changed: Final = threading.Condition()
        self._claims: list[Call] = []
        self._is_running = False
        self._has_new_calls = False
        #: The values of the own lane's last task, or of those of a ``SharedChunk``. Loading may run the program's code.
        self._values: Final[dict[TaskKey, list[Any]]] = {}
        #: The number of each finished task's calls, and its verdict on the objects that they share.
        self._verdicts: Final[dict[TaskKey, tuple[int, bool | None]]] = {}

    def add(self, calls: Sequence[Call]) -> None:
        """Schedule some reserved calls. Those without an earlier result go on to the scheduler, in their order."""
        if self._earlier is not None:
            self._earlier.claim(calls)
        with self._changed:
            self._claims += calls
            self._changed.notify()
            if not self._is_running:
                threading.Thread(target=self._run, name="pool_replay", daemon=True).start()
                self._is_running = True

    def _run(self) -> None:
        adopted: list[Call] = []
        while True:
            with self._changed:
                has_paused = not self._changed.wait_for(lambda: self._claims, _POLL_S)
            if has_paused:
                announce_changes(self._recorder.runs)
            if has_paused and self._has_new_calls and self._earlier is not None:
                # The program has passed the end of the earlier runs.
                with contextlib.suppress(Exception):  # those tasks only waste time, but this thread must survive
                    self._earlier.cancel_unclaimed()
            with self._changed:
                calls = [*adopted, *self._claims]
                self._claims = []
                if not calls:
                    self._is_running = False
                    self._values.clear()
                    return
            adopted = self._settle(collections.deque(calls))

    def _settle(self, calls: collections.deque[Call]) -> list[Call]:
        """Finish or pass on some calls, and return those whose earlier tasks are still running."""
        adopted = []
        unfinished = []
        chunks = {chunk[0]: chunk for chunk in _list_dependent(calls)}
        try:
            running = set() if self._earlier is None else self._earlier.list_running()
            while calls and not self._scheduler.is_terminated:
                call = calls[0]  # after an error, it goes to the scheduler with the others
                if call in chunks:
                    self._keep_whole(chunks.pop(call))
                read = self._find_result(call) if call.is_wanted else None
                if read is not None:
                    self._scheduler.deliver([(call, read)])
                elif call.is_wanted and any(attempt.task in running for attempt in call.attempts):
                    adopted.append(call)
                else:
                    unfinished.append(call)
                calls.popleft()
            self._has_new_calls |= not all(call.attempts for call in unfinished)
        except BaseException as exc:  # noqa: BLE001 -- no call may be left waiting
            if not self._scheduler.is_terminated:
                explain(f"their results cannot be read ({exc})", calls[0].context.name if calls else None)
        finally:
            self._scheduler.add([*unfinished, *calls])
        return adopted

    def _keep_whole(self, chunk: Sequence[Call]) -> None:
        """Reuse calls that share objects only together with all others of their task, and in the same order."""
        shared = chunk[0].shared
        assert shared is not None  # noqa: S101
        self._values.clear()
        # The calls that each task has finished, by the offset that its first call would now have.
        groups: dict[tuple[TaskKey, int], set[Call]] = collections.defaultdict(set)
        for call in chunk:
            for attempt in call.attempts:
                if callable(self._find(call, attempt)):
                    groups[attempt.task, call.offset - attempt.offset].add(call)
        for (task, start), calls in groups.items():
            count, is_unchanged = self._verdicts[task]
            if len(calls) == count and shared.accept(start, count, is_unchanged):
                continue
            for call in calls:
                others = [one for one in call.attempts if one.task != task]
                if not others:
                    self._give_up(call, "they share an object with a call that is not reused")
                call.attempts = others

    def _find_result(self, call: Call) -> Reader | None:
        reason = None
        for attempt in call.attempts:
            found = self._find(call, attempt)
            if callable(found):
                return functools.partial(self._read, attempt, found)
            reason = found or reason
        self._give_up(call, reason)
        return None

    def _give_up(self, call: Call, reason: str | None) -> None:
        """Note that a call runs again. It needs no reason if it had not finished."""
        if reason is not None:
            explain(reason, call.context.name)
            with LOCK:
                self._recorder.runs.history.set_repeated(call.id, is_repeated=False)
        self._recorder.warn_of_appends(call.attempts)

    def _find(self, call: Call, attempt: Attempt) -> Reader | str | None:
        return self._find_own(call, attempt) if is_own_task(attempt.task) else self._find_sent(call, attempt)

    def _find_own(self, call: Call, attempt: Attempt) -> Reader | str | None:
        """Return the reader of a result of the own lane, or else the reason why there is none, if it had finished."""
        runs = self._recorder.runs
        if attempt.task not in runs.delivered:
            return None
        if not runs.local_tasks.is_complete(attempt.task):
            return runs.local_tasks.explain_gap(attempt.task)
        if attempt.task not in self._values:
            if call.shared is None:
                self._values.clear()
            data = runs.journal.read_values(attempt.task)
            if data is None:
                return "they failed or were interrupted, or their results were too large"
            try:
                values, is_unchanged = split_verdict(pickle.loads(data))  # noqa: S301 -- the user's own journal
            except Exception as exc:  # noqa: BLE001 -- unpickling may raise anything
                return f"their results cannot be read ({exc})"
            self._values[attempt.task] = values
            self._verdicts[attempt.task] = len(values), is_unchanged
        values = self._values[attempt.task]
        if attempt.offset >= len(values):  # its group has ended before it
            return None
        return lambda: (True, values[attempt.offset])

    def _find_sent(self, call: Call, attempt: Attempt) -> Reader | str | None:
        if self._needs_delivered and attempt.task not in self._recorder.runs.delivered:
            return None
        if self._earlier is None and self._open_earlier is not None:
            open_earlier = self._open_earlier
            self._open_earlier = None
            with contextlib.suppress(Exception):  # the lane has said why
                self._earlier = open_earlier()
        if self._earlier is not None:
            return self._earlier.find(call, attempt, self._verdicts)
        return "their results are on the root, which this run does not reach"

    def _read(self, attempt: Attempt, read: Reader) -> tuple[bool, Any]:
        local_tasks = self._recorder.runs.local_tasks
        if local_tasks.is_complete(attempt.task):
            local_tasks.print_output(attempt.task, attempt.offset)
        outcome = read()
        if local_tasks.has_databases(attempt.task):
            self._recorder.runs.journal.add(Reused(attempt.task, attempt.offset))
        count_reused()
        return outcome


def _list_dependent(calls: Iterable[Call]) -> list[list[Call]]:
    """Return the chunks in which each call may build on those before it."""
    chunks = itertools.groupby((call for call in calls if call.shared), lambda call: call.chunk)
    return [list(chunk) for _, chunk in chunks]
