"""The threads behind a pool. One connects and sends, one receives results, and one watches the job.

The sender takes whatever has accumulated during its previous request, so calls are batched without being delayed.
"""

from __future__ import annotations

import concurrent.futures.thread  # noqa: F401 -- see the end of this module
import contextlib
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from concurrent.futures.process import BrokenProcessPool
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

from swarm.apps.functions.pool.calls import Draft, PendingCall
from swarm.apps.functions.pool.futures import CallFuture, assign_id, fail, force_cancel, mark_running
from swarm.apps.functions.pool.log import POOL_LOG
from swarm.apps.functions.pool.routes import Route
from swarm.apps.functions.pool.swarms import Session, SharedSwarm
from swarm.apps.functions.pool.trials import Trials
from swarm.apps.functions.pool.uploads import Blocks
from swarm.client.results import Result
from swarm.content.call_values import InputFile
from swarm.content.calls import NUMBER_KEY
from swarm.errors import ApiError, ConfigurationError, SwarmError, UnsupportedValue
from swarm.ipfs.cid import LEAF_BYTES
from swarm.model import Status
from swarm.system.net.interruption import ThreadGroup
from swarm.system.process.idle import close_idle
from swarm.wire import MAX_INT, MAX_SUBMISSION_BYTES, MAX_TASK_BYTES, MAX_TASKS_PER_SUBMISSION, NewTask

#: A batch fits in one request, so the root accepts or rejects it as a whole.
MAX_BATCH_BYTES: Final = MAX_SUBMISSION_BYTES // 2
#: A batch ends with this many calls whose arguments are large. Those above one block each get a thread.
MAX_UPLOADS: Final = 8
LARGE_BYTES: Final = LEAF_BYTES // MAX_UPLOADS
#: While the unsent arguments take more memory than this, ``add`` waits.
MAX_UNSENT_BYTES: Final = 64_000_000
CHECK_INTERVAL_S: Final = 1.0
#: The longest that a program which has all of its results waits for the root to close the job.
CLOSE_TIMEOUT_S: Final = 5.0

_running: Final[set[Dispatcher]] = set()
#: The parent's dispatchers in a fork. Finalising one would release the parent's resources.
_inherited: Final[list[Dispatcher]] = []


class Backlog(Protocol):
    """Calls that do not have their final tasks yet. ``swarm.apps.functions.pool.feed`` describes the members."""

    @property
    def future(self) -> CallFuture[None]: ...

    def poll(self) -> None: ...

    def detach(self) -> None: ...


class Dispatcher:
    """The owner of a pool's job and its unfinished calls.

    Args:
        swarm: The swarm on which the job runs.
        open_session: Creates the job. Closing the stack that it gets cancels the job, unless it has finished.

    Attributes:
        connected: The outcome of ``open_session``.
        on_poll: Called about once a second while the job runs.
        lock: Its backlogs share it.
    """

    def __init__(self, swarm: SharedSwarm, open_session: Callable[[ExitStack], Session]) -> None:
        self.connected: Final[Future[Session]] = Future()
        self.on_poll: Callable[[], None] = lambda: None
        self.lock: Final = threading.RLock()
        self._swarm: Final = swarm
        #: Guards the following attributes, and wakes their waiters. Only the sender removes calls from the queues.
        self._changed: Final = threading.Condition(self.lock)
        self._resources = ExitStack()
        self._session: Session | None = None
        self._pending: Final[dict[int, PendingCall]] = {}
        self._unsent: Final[deque[PendingCall]] = deque()
        self._cancelled: Final[deque[PendingCall]] = deque()
        self._backlogs: Final[set[Backlog]] = set()
        #: The unsent calls that no worker could run, and the time at which they are next tried.
        self._postponed: Final[list[PendingCall]] = []
        self._retry_at = 0.0
        self._trials: Final = Trials(is_ordered=swarm.max_processes == 1)
        #: The size of the arguments that the root has not received, including those that are being sent.
        self._unsent_bytes = 0
        #: The calls that count as running, and those that will (see ``SharedSwarm.protected_calls``).
        self._protected: Final[set[int]] = set()
        self._unprotected: Final[deque[int]] = deque()
        self._is_closed = False
        self._is_detaching = False
        self._is_stopping = False
        self._is_graceful = False
        self._error: BaseException | None = None
        self._rejection: Exception | None = None
        self._stopped: Final = threading.Event()
        #: The threads that run the futures' callbacks before the dispatcher can stop.
        self._callback_threads: Final[set[threading.Thread]] = set()
        self._threads: Final = ThreadGroup()
        _running.add(self)
        self._start(partial(self._connect_and_send, open_session), "pool_send")

    def check_allowed(self, draft: Draft) -> None:
        """Raise ``ConfigurationError`` if it is known already that a call cannot be sent."""
        if self._session is not None and self._session.router is not None:
            self._session.router.check_allowed(draft)

    def add(self, call: PendingCall, *, wait_s: float | None) -> None:
        """Queue a call, after waiting for earlier uploads if necessary.

        Args:
            call: The call.
            wait_s: The time after which ``TimeoutError`` is raised. With 0, the call is queued in any case.
        """
        with self._changed:
            if wait_s != 0 and not self._changed.wait_for(self._has_room, wait_s):
                raise TimeoutError
            self.check_open()
            self._queue(call)

    def hold(self, backlog: Backlog) -> None:
        """Keep the job open for a backlog, until it is released."""
        with self._changed:
            self.check_open()
            self._backlogs.add(backlog)

    def release(self, backlog: Backlog) -> None:
        with self._changed:
            self._backlogs.discard(backlog)
            if self._is_finished():
                self._changed.notify_all()

    def add_held(self, call: PendingCall) -> None:
        """Queue a call of a backlog, even if the pool has been closed."""
        with self._changed:
            if not self._is_stopping:
                self._queue(call)
                return
        self._end(call.future)

    def count_processes(self, route: Route) -> int:
        """Return the number of processes that could run a route's calls at once."""
        session = self.connected.result()
        support = session.run.client.kind_support(route.kind, labels=session.tasks.list_labels(route))
        return min(sum(support.cores), self._swarm.max_processes or MAX_INT)

    def _queue(self, call: PendingCall) -> None:
        call.future.add_done_callback(partial(self._on_done, call.number))
        self._pending[call.number] = call
        self._unsent.append(call)
        self._unsent_bytes += _measure(call)
        if self._swarm.protected_calls:
            self._unprotected.append(call.number)
            self._protect_oldest()
        self._changed.notify_all()

    def upload(self, source: Path, deadline: float | None) -> InputFile:
        """Upload an input of the job, or raise ``TimeoutError``."""

        def get_remaining_s() -> float | None:
            return None if deadline is None else max(0.0, deadline - time.monotonic())

        self.check_open()
        run = self.connected.result(get_remaining_s()).run
        with ThreadGroup() as threads:
            return threads.submit(partial(self._swarm.upload, run, source), "pool_upload").result(get_remaining_s())

    def close(self) -> None:
        """Accept no more calls, and stop when the last one has finished."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def detach(self) -> None:
        """Accept no more calls, and stop as soon as the root has them all.

        Raises:
            BrokenExecutor: Some calls may not have been sent.
            SwarmError: The root has rejected some.
        """
        with self._changed:
            self._is_detaching = True
            self._trials.disable()
        self.close()
        for backlog in self._list_backlogs():
            backlog.detach()
        self.wait()
        if self._error is not None:
            raise _describe_break(self._error)
        if self._rejection is not None:
            job = self.connected.result().run.job
            hint = f"the other calls continue; to stop them, run: swarm cancel {job}"
            raise SwarmError(f"the root rejected some of the calls: {self._rejection}", hint=hint) from self._rejection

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
            self._swarm.interrupt_exit()
            raise
        self._threads.stop()  # one of them may have stopped the others

    def cancel_waiting(self) -> None:
        """Cancel the calls that do not count as running. If that is all of them, stop."""
        if not self._swarm.protected_calls:
            self.terminate()
        for backlog in self._list_backlogs():
            backlog.future.cancel()
        for call in reversed(self._list_pending()):
            call.future.cancel()

    def cancel(self, call: PendingCall) -> None:
        """Cancel a call, even if it counts as running."""
        force_cancel(call.future)
        with self._changed:
            self._cancelled.append(call)
            self._changed.notify_all()

    def terminate(self) -> None:
        """Cancel the unfinished calls, and stop. If there are none, the job is closed as usual, and so is complete."""
        with self._changed:
            futures = [call.future for call in self._pending.values()]
            is_complete = not self._backlogs and all(one.done() and not one.cancelled() for one in futures)
        if is_complete:
            self.close()
        else:
            self.abort()

    def abort(self) -> None:
        """Cancel the unfinished calls and the job, and stop."""
        self._stop(None)

    def ignore_at_exit(self) -> None:
        """Keep the program from waiting for the job when it ends."""
        _running.discard(self)

    def disown(self) -> None:
        """Leave the job to the parent of this forked process."""
        _inherited.append(self)
        if self._session is not None:
            self._session.run.is_finished = True

    def _abandon_job(self) -> None:
        """Stop without the root's confirmation that the job is closed."""
        with self._changed:
            run = None if self._session is None else self._session.run
            if self._is_stopping or (run is not None and run.is_finished):
                return
            if run is not None:
                run.is_finished = True  # an attempt to cancel the job would wait for the root again
        if run is not None:
            POOL_LOG.warning(
                "The root has all calls, but is not responding, so the pool's job may stay open. "
                "To end it, run: swarm cancel %s",
                run.job,
            )
        self._stop(None)

    def _has_room(self) -> bool:
        return self._unsent_bytes < MAX_UNSENT_BYTES or self._is_closed

    def check_open(self) -> None:
        if self._error is not None:
            raise _describe_break(self._error)
        if self._is_closed:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def _start(self, loop: Callable[[], None], name: str) -> None:
        def supervise() -> None:
            self._callback_threads.add(threading.current_thread())
            try:
                loop()
            except BaseException as exc:  # noqa: BLE001 -- no future may be left waiting
                self._stop(exc)

        with self._changed:
            self._threads.start(supervise, name)

    def _stop(self, error: BaseException | None) -> None:
        """End the unfinished calls, with an error or as cancelled, and release the job and the swarm."""
        with self._changed:
            if self._is_stopping:
                return
            self._callback_threads.add(threading.current_thread())
            self._is_graceful = error is None and self._is_finished()
            self._is_stopping = True
            self._is_closed = True
            self._error = error
            futures: list[CallFuture[Any]] = [backlog.future for backlog in self._backlogs]
            futures += (call.future for call in self._pending.values())
            self._changed.notify_all()
        with ExitStack() as cleanup:
            cleanup.callback(self._stopped.set)
            cleanup.callback(_running.discard, self)
            cleanup.callback(self._threads.stop)
            steps: list[Callable[[], object]] = [
                partial(self._swarm.stop_processes, is_graceful=self._is_graceful),
                self._resources.close,
            ]
            # Cancelling the job kills its running calls, but plain functions get to run their finally blocks first.
            for step in reversed(steps) if self._swarm.protected_calls else steps:
                cleanup.callback(step)
            for future in futures:
                self._end(future)

    def _end(self, future: CallFuture[Any]) -> None:
        """Finish a future of a dispatcher that has stopped."""
        if self._error is not None:
            fail(future, _describe_break(self._error))
        elif self._is_graceful and self._session is not None:
            hint = f"use pool.get_future(future.id) or pool.attach({self._session.run.job!r})"
            fail(future, SwarmError("the pool has detached from this call", hint=hint), is_reported=False)
        else:
            force_cancel(future)

    def _on_done(self, number: int, future: Future[Any]) -> None:
        if not future.cancelled():
            return
        future.set_running_or_notify_cancel()  # wakes wait() and as_completed()
        with self._changed:
            if number in self._pending:
                self._cancelled.append(self._pending[number])
                self._changed.notify_all()

    def _forget(self, call: PendingCall, result: Result | None = None) -> None:
        with self._changed:
            self._trials.finish(call, result)
            if self._pending.get(call.number) is call:  # a group's first call may have another task by now
                del self._pending[call.number]
                self._protected.discard(call.number)
            self._protect_oldest()
            if self._trials.has_changed or self._is_finished():
                self._changed.notify_all()

    def _protect_oldest(self) -> None:
        while self._unprotected and len(self._protected) < self._swarm.protected_calls:
            if (call := self._pending.get(self._unprotected.popleft())) is not None and not call.future.cancelled():
                mark_running(call.future)
                self._protected.add(call.number)

    def _connect_and_send(self, open_session: Callable[[ExitStack], Session]) -> None:
        with ExitStack() as resources:
            try:
                session = open_session(resources)
            except BaseException as exc:
                self.connected.set_exception(exc)
                raise
            with self._changed:
                if not self._is_stopping:
                    self._session, self._resources = session, resources.pop_all()
            self.connected.set_result(session)
        if self._session is not None:
            self._start(partial(self._receive, session), "pool_receive")
            self._start(partial(self._watch, session), "pool_watch")
            self._send(session)

    def _send(self, session: Session) -> None:
        run = session.run
        while self._wait_for_work():
            self._send_cancellations(session)
            self._send_batch(session)
        if not self._is_stopping:
            run.client.close_job(run.job)
            run.is_finished = True
            self._stop(None)

    def _send_cancellations(self, session: Session) -> None:
        calls = [self._cancelled.popleft() for _ in range(len(self._cancelled))]
        if tasks := [call.task_id for call in calls if call.task_id is not None]:
            session.run.client.cancel_tasks(tasks)  # even an empty list would cost a round trip to the broker
        for call in calls:
            self._forget(call)

    def _send_batch(self, session: Session) -> None:
        batch = [call for call in self._take_batch() if self._route(session, call) and self._admit(call)]
        size_bytes = sum(map(_measure, batch))
        for call in batch:
            if call.route.is_stopped and not call.future.done():
                call.route.refuse(call.future)
                self._forget(call)
        self._submit(session, [call for call in batch if not call.future.done()])
        for call in batch:
            call.draft = None
        with self._changed:
            self._unsent_bytes -= size_bytes
            self._changed.notify_all()

    def _route(self, session: Session, call: PendingCall) -> bool:
        """Choose how a call's function reaches workers. If there are none, set the call aside and return False."""
        if session.router is None or call.draft is None or call.future.cancelled():
            return True
        try:
            if not session.router.prepare(call, call.draft):
                self._postponed.append(call)
                return False
        except (ApiError, ConfigurationError, UnsupportedValue) as exc:
            self._reject([call], exc)
        return True

    def _admit(self, call: PendingCall) -> bool:
        """Return whether a call may be sent now, or must wait for the trial of a paid function."""
        if not call.route.is_paid or call.draft is None or call.future.done():
            return True
        with self._changed:
            if not self._trials.admit(call):
                return False
        if call.route.is_outdated:  # a drop-in has chosen it before the trial added a package
            call.route = call.draft.route = call.route.refresh()
        return True

    def _wait_for_work(self) -> bool:
        """Wait until there is something to send. Return False if there never will be."""
        with self._changed:
            self._changed.wait_for(self._has_work, CHECK_INTERVAL_S if self._postponed else None)
            if self._postponed and time.monotonic() >= self._retry_at:
                self._retry_at = time.monotonic() + CHECK_INTERVAL_S
                self._unsent.extendleft(reversed(self._postponed))
                self._postponed.clear()
            if self._trials.has_changed:
                self._unsent.extendleft(reversed(self._trials.take_held()))
            return not (self._is_stopping or self._is_finished())

    def _has_work(self) -> bool:
        has_calls = bool(self._unsent or self._cancelled or self._trials.has_changed)
        return has_calls or self._is_stopping or self._is_finished()

    def _is_finished(self) -> bool:
        if self._backlogs:
            return False
        if self._is_detaching and not (self._unsent or self._unsent_bytes or self._cancelled):
            return True
        return self._is_closed and not self._pending

    def _list_pending(self) -> list[PendingCall]:
        with self._changed:
            return list(self._pending.values())

    def _list_backlogs(self) -> list[Backlog]:
        with self._changed:
            return list(self._backlogs)

    def _take_batch(self) -> list[PendingCall]:
        batch: list[PendingCall] = []
        size_bytes = uploads = 0
        while self._unsent and len(batch) < MAX_TASKS_PER_SUBMISSION:
            call = self._unsent.popleft()
            batch.append(call)
            size_bytes += call.draft.estimate_task_bytes() if call.draft else MAX_TASK_BYTES
            uploads += _measure(call) > LARGE_BYTES
            if size_bytes >= MAX_BATCH_BYTES or uploads == MAX_UPLOADS:
                break
        return batch

    def _submit(self, session: Session, batch: Sequence[PendingCall]) -> None:
        tasks = self._build_tasks(session, batch)
        if not tasks:
            return
        try:
            receipt = session.run.client.submit(list(tasks.values()), job=session.run.job)
        except ApiError as exc:
            if exc.status >= 500:  # the calls may have been stored
                raise
            self._reject(list(tasks), exc)
            return
        for call, task_id in zip(tasks, receipt.tasks, strict=True):
            call.task_id = task_id
            assign_id(call.future, task_id)
            if call.on_stored is not None:
                call.on_stored(task_id)

    def _build_tasks(self, session: Session, batch: Sequence[PendingCall]) -> dict[PendingCall, NewTask]:
        """Return the tasks of the calls whose arguments the root has accepted, in order."""
        builds: dict[PendingCall, Callable[[], NewTask]] = {}
        blocks: dict[int, Blocks] = {}
        for call in batch:
            if call.draft is not None:
                builds[call] = partial(session.tasks.build, call.draft, call.number, blocks)
            else:
                call.route = call.route.refresh()
                builds[call] = partial(session.tasks.rebuild, call)
            if _measure(call) > LEAF_BYTES and len(batch) > 1:
                with self._changed:
                    builds[call] = self._threads.submit(builds[call], "pool_upload").result
        tasks = {}
        for call, build in builds.items():
            try:
                tasks[call] = build()
            except (ApiError, UnsupportedValue) as exc:
                self._reject([call], exc)
        errors = session.tasks.uploader.upload_batch(blocks)
        for call in list(tasks):
            if call.number in errors:
                del tasks[call]
                self._reject([call], errors[call.number])
        return tasks

    def _reject(self, calls: Sequence[PendingCall], error: Exception) -> None:
        for call in calls:
            self._rejection = error
            fail(call.future, error)
            self._forget(call)

    def _receive(self, session: Session) -> None:
        for result in session.run.client.as_completed(session.run.job, raw=True):
            self._deliver(session, result)
            del result  # it may be large, and the next one may take long
        if not self._is_finished():
            raise SwarmError(f"job {session.run.job} was cancelled")

    def _deliver(self, session: Session, result: Result) -> None:
        call = self._pending.get(result.meta.get(NUMBER_KEY, -1))
        if call is None or result.task in call.replaced:
            return
        route = call.route  # the sender replaces that of a repeated call
        is_withdrawn = result.task == call.withdrawn and result.status is Status.CANCELLED
        if is_withdrawn or route.review(result):
            with self._changed:
                if result.task not in call.replaced:  # the watcher delivers results too
                    call.replaced += (result.task,)
                    self._unsent.append(call)
                    self._changed.notify_all()
        elif result.reason in route.fatal_reasons:
            raise route.read_failure(result)
        else:
            session.watcher.check_result(result)
            if call.deliver is None:
                route.deliver(result, call.future, self._swarm.stream)
            else:
                call.deliver(call, result)
            if not call.future.cancelled():
                self._forget(call, result)
        if result.task != call.withdrawn and route.is_paid and (route.is_stopped or route.is_outdated):
            self._withdraw_useless(session)  # short calls could cost much until the next check

    def _withdraw_useless(self, session: Session) -> None:
        """Cancel the waiting tasks whose results would not count, so that their calls are replaced or refused."""
        tasks = []
        for call in self._list_pending():
            task = call.task_id
            if task is not None and task != call.withdrawn and (call.route.is_stopped or call.route.is_outdated):
                call.withdrawn = task
                tasks.append(task)
        if tasks:
            session.run.client._cancel_waiting_tasks(tasks)

    def _check_trials(self, session: Session) -> None:
        with self._changed:
            tasks = self._trials.list_tasks()
        running = {task for task in tasks if session.run.client.task(task).status == Status.ACTIVE}
        with self._changed:
            self._trials.check(running)
            if self._trials.has_changed:
                self._changed.notify_all()

    def _watch(self, session: Session) -> None:
        while True:
            self._threads.stopped.sleep(CHECK_INTERVAL_S)
            self._swarm.poll()
            self.on_poll()
            for backlog in self._list_backlogs():
                backlog.poll()
            if session.router is not None:
                session.router.withdraw_stranded(self._list_pending())
            self._withdraw_useless(session)
            self._check_trials(session)
            if session.watcher.check(self._list_pending()):
                for result in session.run.client.results(session.run.job):
                    self._deliver(session, result)


def _measure(call: PendingCall) -> int:
    return 0 if call.draft is None else len(call.draft.arguments.data)


def _describe_break(cause: BaseException) -> BrokenProcessPool:
    error = BrokenProcessPool(f"the pool cannot continue: {cause}")
    error.__cause__ = cause
    return error


def _finish_at_exit() -> None:
    try:
        for dispatcher in list(_running):
            dispatcher.close()
            dispatcher.wait()
    finally:
        close_idle()


def _disown_all() -> None:
    while _running:
        _running.pop().disown()


# As with the standard executors, a program waits for its calls. The local worker lives only as long as a thread of a
# ThreadPoolExecutor, which is stopped before atexit handlers run. This hook runs before that one.
with contextlib.suppress(RuntimeError):  # a drop-in may first need workers while its own hook waits for the calls
    threading._register_atexit(_finish_at_exit)  # type: ignore[attr-defined]
os.register_at_fork(after_in_child=_disown_all)  # a fork has none of their threads
