"""The threads behind a pool. One sends calls and cancellations, one receives results, and one watches the job.

The sender takes whatever has accumulated during its previous request, so calls are batched without being delayed.
"""

from __future__ import annotations

import concurrent.futures.thread  # noqa: F401 -- see the end of this module
import logging
import os
import threading
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import BrokenExecutor, Future, InvalidStateError
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from swarm.client import Result
from swarm.content.calls import NUMBER_KEY
from swarm.content.manifest import ContentRef
from swarm.errors import ApiError, SwarmError, TaskError
from swarm.jobs.runner import Run
from swarm.model import Status
from swarm.net.interruption import ThreadGroup
from swarm.pool.calls import PendingCall, read_result
from swarm.pool.watcher import Watcher
from swarm.wire import MAX_SUBMISSION_BYTES, MAX_TASKS_PER_SUBMISSION

__all__: list[str] = []

#: A batch fits in one request, so the root accepts or rejects it as a whole.
MAX_BATCH_BYTES: Final = MAX_SUBMISSION_BYTES // 2
CHECK_INTERVAL_S: Final = 1.0
#: The longest that a program which has all of its results waits for the root to close the job.
CLOSE_TIMEOUT_S: Final = 5.0
#: The future was cancelled, or its callback called ``sys.exit()``, which would end only the pool's thread.
_IGNORED_ERRORS: Final = (InvalidStateError, SystemExit)

_log = logging.getLogger("swarm.pool")
_running: Final[set[Dispatcher]] = set()


class Dispatcher:
    """The owner of a pool's job and its unfinished calls.

    Args:
        run: The open job.
        resources: Closed at the end, which cancels the job unless it has finished.
        watcher: Explains why the job's calls do not run.
    """

    def __init__(self, run: Run, resources: ExitStack, watcher: Watcher) -> None:
        self.job: Final = run.job
        self._run: Final = run
        self._client: Final = run.client
        self._resources: Final = resources
        self._watcher: Final = watcher
        #: Guards the following attributes, and wakes their waiters. Only the sender removes calls from the queues.
        self._changed: Final = threading.Condition()
        self._pending: Final[dict[int, PendingCall]] = {}
        self._unsent: Final[deque[PendingCall]] = deque()
        self._cancelled: Final[deque[PendingCall]] = deque()
        self._is_closed = False
        self._is_stopping = False
        self._error: BaseException | None = None
        self._stopped: Final = threading.Event()
        #: The threads that run the futures' callbacks before the dispatcher can stop.
        self._callback_threads: Final[set[threading.Thread]] = set()
        self._threads: Final = ThreadGroup()
        _running.add(self)
        for loop in (self._send, self._receive, self._watch):
            self._threads.start(partial(self._supervise, loop), f"pool{loop.__name__}")

    def add(self, call: PendingCall) -> Future[Any]:
        """Queue a call, and return its future."""
        call.future.add_done_callback(partial(self._on_done, call.number))
        with self._changed:
            self._check_open()
            self._pending[call.number] = call
            self._unsent.append(call)
            self._changed.notify_all()
        return call.future

    def upload(self, source: Path | bytes) -> ContentRef:
        """Upload an input of the job."""
        self._check_open()
        return self._client.upload_input(self.job, source)

    def close(self) -> None:
        """Accept no more calls, and stop when the last one has finished."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def wait(self) -> None:
        """Wait until the dispatcher has stopped. If the wait is interrupted, cancel the calls."""
        if threading.current_thread() in self._callback_threads:  # a callback would wait for itself
            return
        try:
            with self._changed:
                self._changed.wait_for(lambda: self._is_stopping or self._is_finished())
            if not self._stopped.wait(CLOSE_TIMEOUT_S):
                self._abandon_job()
            self._stopped.wait()
        except BaseException:
            self.abort()
            raise
        self._threads.stop()  # one of them may have stopped the others

    def abort(self) -> None:
        """Cancel the unfinished calls, and stop."""
        self._stop(None)

    def _abandon_job(self) -> None:
        """Stop without the root's confirmation that the job is closed."""
        with self._changed:
            if self._is_stopping or self._run.is_finished:
                return
            self._run.is_finished = True  # an attempt to cancel the job would wait for the root again
        _log.warning(
            "All calls have finished, but the root is not responding, so the pool's job may stay open. "
            "To end it, run: swarm cancel %s",
            self.job,
        )
        self._stop(None)

    def _check_open(self) -> None:
        if self._error is not None:
            raise _describe_break(self._error)
        if self._is_closed:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def _supervise(self, loop: Callable[[], None]) -> None:
        self._callback_threads.add(threading.current_thread())
        try:
            loop()
        except BaseException as exc:  # noqa: BLE001 -- no future may be left waiting
            self._stop(exc)

    def _stop(self, error: BaseException | None) -> None:
        """End the unfinished calls, with an error or as cancelled, and release the job and the swarm."""
        with self._changed:
            if self._is_stopping:
                return
            self._callback_threads.add(threading.current_thread())
            self._is_stopping = True
            self._is_closed = True
            self._error = error
            calls = list(self._pending.values())
            self._changed.notify_all()
        try:
            for call in calls:
                if error is None:
                    call.future.cancel()
                else:
                    _set_exception(call, _describe_break(error))
        finally:
            try:
                self._resources.close()
            finally:
                self._threads.stop()
                _running.discard(self)
                self._stopped.set()

    def _on_done(self, number: int, future: Future[Any]) -> None:
        if not future.cancelled():
            return
        future.set_running_or_notify_cancel()  # wakes wait() and as_completed()
        with self._changed:
            if number in self._pending:
                self._cancelled.append(self._pending[number])
                self._changed.notify_all()

    def _forget(self, call: PendingCall) -> None:
        with self._changed:
            self._pending.pop(call.number, None)
            if not self._pending:
                self._changed.notify_all()

    def _send(self) -> None:
        while self._wait_for_work():
            self._cancel(self._take_cancelled())
            self._submit(self._take_batch())
        if not self._is_stopping:
            self._client.close_job(self.job)
            self._run.is_finished = True
            self._stop(None)

    def _wait_for_work(self) -> bool:
        """Wait until there is something to send. Return False if there never will be."""
        with self._changed:
            self._changed.wait_for(lambda: self._unsent or self._cancelled or self._is_stopping or self._is_finished())
            return not (self._is_stopping or self._is_finished())

    def _is_finished(self) -> bool:
        return self._is_closed and not self._pending

    def _list_pending(self) -> list[PendingCall]:
        with self._changed:
            return list(self._pending.values())

    def _take_cancelled(self) -> list[PendingCall]:
        return [self._cancelled.popleft() for _ in range(len(self._cancelled))]

    def _take_batch(self) -> list[PendingCall]:
        batch: list[PendingCall] = []
        size_bytes = 0
        while self._unsent and len(batch) < MAX_TASKS_PER_SUBMISSION and size_bytes < MAX_BATCH_BYTES:
            call = self._unsent.popleft()
            if not call.future.cancelled():
                batch.append(call)
                size_bytes += call.size_bytes
        return batch

    def _submit(self, batch: Sequence[PendingCall]) -> None:
        if not batch:
            return
        try:
            receipt = self._client.submit([call.task for call in batch if call.task], job=self.job)
        except ApiError as exc:
            if exc.status >= 500:  # the calls may have been stored
                raise
            for call in batch:
                _set_exception(call, exc)
                self._forget(call)
            return
        for call, task_id in zip(batch, receipt.tasks, strict=True):
            call.task_id = task_id
            call.task = None

    def _cancel(self, calls: Sequence[PendingCall]) -> None:
        self._client.cancel_tasks([call.task_id for call in calls if call.task_id is not None])
        for call in calls:
            self._forget(call)

    def _receive(self) -> None:
        for result in self._client.as_completed(self.job):
            self._deliver(result)
        if not self._is_finished():
            raise SwarmError(f"job {self.job} was cancelled")

    def _deliver(self, result: Result) -> None:
        call = self._pending.get(result.meta.get(NUMBER_KEY, -1))
        if call is None:
            return
        self._watcher.check_result(result)
        if result.status is Status.CANCELLED:
            call.future.cancel()
            return
        try:
            value = read_result(result, call.definition.name)
        except TaskError as exc:
            _set_exception(call, exc.with_traceback(None))
        else:
            with suppress(*_IGNORED_ERRORS):
                call.future.set_result(value)
        if not call.future.cancelled():
            self._forget(call)

    def _watch(self) -> None:
        while True:
            self._threads.stopped.sleep(CHECK_INTERVAL_S)
            if self._watcher.check(self._list_pending()):
                for result in self._client.results(self.job):
                    self._deliver(result)


def _set_exception(call: PendingCall, error: Exception) -> None:
    with suppress(*_IGNORED_ERRORS):
        call.future.set_exception(error)


def _describe_break(cause: BaseException) -> BrokenExecutor:
    error = BrokenExecutor(f"the pool cannot continue: {cause}")
    error.__cause__ = cause
    return error


def _finish_at_exit() -> None:
    for dispatcher in list(_running):
        dispatcher.close()
        dispatcher.wait()


# As with the standard executors, a program waits for its calls. The local worker lives only as long as a thread of a
# ThreadPoolExecutor, which is stopped before atexit handlers run. This hook runs before that one.
threading._register_atexit(_finish_at_exit)  # type: ignore[attr-defined]
os.register_at_fork(after_in_child=_running.clear)  # a fork has none of their threads
