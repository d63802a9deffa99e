"""Futures for calls that another pool has submitted."""

from __future__ import annotations

import os
import pickle
import sys
import tempfile
import threading
import time
import weakref
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import partial
from typing import IO, TYPE_CHECKING, Any, Final, TypeVar

import attrs
import msgspec

from swarm.apps.functions.definitions import define_plain, get_definition
from swarm.apps.functions.pool.futures import CallFuture, assign_id, fail, mark_running, succeed
from swarm.apps.functions.pool.log import POOL_LOG
from swarm.apps.functions.pool.routes import Route
from swarm.apps.functions.pool.sent_code import SentRoute
from swarm.apps.functions.pool.swarms import SharedSwarm
from swarm.client.references import match_job
from swarm.content.calls import Call, Group, is_call
from swarm.content.locations import name_module
from swarm.content.manifest import ContentRef
from swarm.errors import ClosedError, ConfigurationError, SwarmError
from swarm.model import Cid, JobId, Status, TaskId
from swarm.system.net.backoff import backoff
from swarm.system.net.interruption import ThreadGroup
from swarm.wire import JobView, TaskView

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.client.results import Result

F = TypeVar("F", bound=CallFuture[Any])

MIN_POLL_INTERVAL_S: Final = 0.05
MAX_POLL_INTERVAL_S: Final = 1.0
_ABANDONED: Final = "the program that ran this call on the local swarm has ended; run that program again"
_LEFT: Final = "the call's group ended before this call, and its program had not sent it again"
#: The results of an attached job beyond this size wait in a temporary file.
MAX_ATTACHED_BYTES: Final = 128_000_000
_IMMUTABLE_TYPES: Final = (bytes, str, int, float)


class _Spool:
    """Values in an unnamed file. They were decoded safely, and only this process has pickled them."""

    def __init__(self) -> None:
        self._file: IO[bytes] | None = None
        self._last: tuple[int, object] = (-1, None)

    def save(self, value: object) -> Callable[[], object]:
        """Write a value, and return a function that reads it."""
        if self._file is None:
            self._file = tempfile.TemporaryFile()  # noqa: SIM115 -- it lives as long as the futures
            weakref.finalize(self, self._file.close).atexit = False
        start = self._file.tell()
        pickle.dump(value, self._file, pickle.HIGHEST_PROTOCOL)
        self._file.flush()
        return partial(self._load, self._file.fileno(), start, self._file.tell() - start)

    def _load(self, descriptor: int, start: int, size_bytes: int) -> object:
        last = self._last
        if last[0] != start:
            last = self._last = (start, pickle.loads(os.pread(descriptor, size_bytes, start)))  # noqa: S301
        return last[1]


class _AttachedFuture(CallFuture[Any]):
    """A future that keeps its value in ``spool``, if it has one. A mutable value stays in memory once it is read."""

    spool: _Spool | None = None
    _load: Callable[[], object] | None = None

    def set_result(self, result: Any) -> None:
        if self.spool is not None:
            with suppress(OSError, pickle.PicklingError, TypeError, AttributeError):  # it then stays in memory
                self._load = self.spool.save(result)
                result = None
        super().set_result(result)

    def result(self, timeout: float | None = None) -> Any:
        super().result(timeout)
        with self._condition:
            if self._load is None:
                return self._result
            value = self._load()
            if type(value) not in _IMMUTABLE_TYPES:
                self._result = value
                self._load = None
            return value


@attrs.define
class _AttachedTask:
    """The futures of a task's calls, by their position in it."""

    route: Route
    group: Group | None
    futures: dict[int, _AttachedFuture] = attrs.field(factory=dict)

    def deliver(self, result: Result, stream: Callable[[Cid], Iterator[bytes]]) -> None:
        outcomes: list[object]
        if self.group is not None and result.group is not None:
            outcomes = self.route.read_group(result, CallFuture, stream)
        elif self.group is not None and self.group.limit_s is not None and result.status is Status.FAILED:
            outcomes = [first := CallFuture[Any]()]  # only its first call has run
            self.route.deliver(result, first, stream)
        else:
            for future in self.futures.values():
                self.route.deliver(attrs.evolve(result, raw_record=None) if self.group else result, future, stream)
            return
        for position, future in self.futures.items():
            if position >= len(outcomes):
                fail(future, SwarmError(_LEFT))
            elif not isinstance(outcome := outcomes[position], CallFuture):
                succeed(future, outcome)
            elif (error := outcome.exception()) is None:
                succeed(future, outcome.result())
            else:
                fail(future, error)


class _PolledFuture(CallFuture[Any]):
    """A future whose callbacks get a thread when it finishes, so that they can wait for other futures."""

    _done_callbacks: list[object]

    def __init__(self, start_thread: Callable[[Callable[[], object], str], None]) -> None:
        super().__init__()
        self._start_thread = start_thread

    def _invoke_callbacks(self) -> None:
        if self._done_callbacks:
            invoke = super()._invoke_callbacks  # type: ignore[misc]
            try:
                self._start_thread(invoke, "pool_callbacks")
            except RuntimeError:  # the interpreter is exiting, or has too many threads
                invoke()


@attrs.define
class _Followed:
    future: CallFuture[Any]
    looked_up: Future[None] = attrs.field(factory=Future)
    delays: Iterator[float] = attrs.field(factory=lambda: backoff(MIN_POLL_INTERVAL_S, MAX_POLL_INTERVAL_S))
    due_at: float = 0.0


class Collector:
    """A follower of calls in other jobs. Closing it does not affect them."""

    def __init__(self, swarm: SharedSwarm) -> None:
        self._swarm: Final = swarm
        self._lock: Final = threading.RLock()
        self._resources: Final = ExitStack()
        self._client: Client | None = None
        self._threads: Final = ThreadGroup()
        #: One thread polls for as long as this is not empty.
        self._followed: dict[TaskId, _Followed] = {}

    def follow_call(self, task: TaskId) -> tuple[CallFuture[Any], Future[None]]:
        """Return a call's future, and another that finishes once the call has been looked up."""
        with self._lock:
            if not self._followed:
                self._threads.start(self._poll, "pool_collect")
            call = self._followed.get(task)
            if call is None or call.future.done():
                call = self._followed[task] = _Followed(_bind(_PolledFuture(self._start_thread), task))
                self._threads.start(partial(self._look_up, task, call.future, call.looked_up), "pool_look_up")
            return call.future, call.looked_up

    def follow_job(self, job: JobId, *, accepts_partial: bool) -> list[CallFuture[Any]]:
        """Return the futures of a job's calls, in the order of their submission."""
        client = self._connect()
        job = match_job(client.jobs(), job, is_change=False) or job
        status = client.job(job)  # read first, because the job may get its last calls during the listing
        if not accepts_partial and (status.is_open or status.abandoned_at is not None):
            raise SwarmError(
                f"job {job} is incomplete: its program {_describe_program(status)}, so some calls may be missing",
                hint=f"to collect the calls that it has submitted, use: pool.attach({job!r}, partial=True)",
            )
        waiting: dict[TaskId, _AttachedTask] = {}
        routes: dict[str, Route] = {}
        futures: list[CallFuture[Any]] = []
        for number, task, call in _list_calls(client.tasks(job=job)):
            if call.function not in routes:
                routes[call.function] = _find_route(call, job, self._swarm)
            attached = waiting.setdefault(task, _AttachedTask(routes[call.function], call.group))
            future = attached.futures[number - call.number] = _bind(_AttachedFuture(), task)
            futures.append(future)
        _warn_if_partial(status, len(futures))
        if waiting:
            results = self._iter_results(client, job, waiting)
            self._start_thread(partial(self._receive, results, waiting), "pool_collect")
        return futures

    def close(self) -> None:
        self._threads.stopped.set()
        _fail_all([call.future for call in list(self._followed.values())], None)
        self._threads.stop()
        self._resources.close()

    def _start_thread(self, target: Callable[[], object], name: str) -> None:
        with self._lock:
            self._threads.start(target, name)

    def _connect(self) -> Client:
        with self._lock:
            if self._client is None:
                self._client = self._resources.enter_context(self._swarm.open_reader())
            return self._client

    def _is_abandoned(self, client: Client, job: JobId) -> bool:
        """Return whether no process can run a job's unfinished calls any more."""
        return self._swarm.ends_with_program and client._has_program_left(job)

    def _look_up(self, task: TaskId, future: CallFuture[Any], looked_up: Future[None]) -> None:
        """Finish a future if its call has finished."""
        try:
            client = self._connect()
            view = client.task(task)
            call = _read_call(view)
            if call.group is not None:
                hint = f"to collect them, use pool.attach({view.job!r})"
                raise ConfigurationError(f"task {task} is a group of {call.group.size:,} calls", hint=hint)
            if (result := client.result(view, raw=True)) is not None:
                _find_route(call, view.job, self._swarm).deliver(result, future, self._swarm.stream)
            elif self._is_abandoned(client, view.job) and client.task(task).status == view.status:
                fail(future, SwarmError(_ABANDONED))
        except BaseException as exc:  # noqa: BLE001 -- no future may be left waiting
            _fail_all([future], exc)
            looked_up.set_exception(exc)
        else:
            looked_up.set_result(None)

    def _poll(self) -> None:
        """Poll for the followed calls until there are none."""
        while True:
            with self._lock:
                self._followed = {task: call for task, call in self._followed.items() if not call.future.done()}
                if not (calls := list(self._followed.items())):
                    return
            self._threads.stopped.sleep(MIN_POLL_INTERVAL_S)
            for task, call in calls:
                if call.looked_up.done() and not call.future.done() and time.monotonic() >= call.due_at:
                    self._look_up(task, call.future, Future())
                    call.due_at = time.monotonic() + next(call.delays)

    def _iter_results(self, client: Client, job: JobId, waiting: Container[TaskId]) -> Iterator[Result]:
        """Yield a job's results. If its program ends first, yield those that exist, and then raise an error."""
        yield from client._follow_results(job, raw=True, should_stop=partial(self._is_abandoned, client, job))
        if self._is_abandoned(client, job):
            views = (view for view in client.tasks(job=job) if view.id in waiting)
            yield from filter(None, (client.result(view, raw=True) for view in views))
            raise SwarmError(_ABANDONED)

    def _receive(self, results: Iterator[Result], waiting: dict[TaskId, _AttachedTask]) -> None:
        spool = _Spool()
        total_bytes = 0
        try:
            for result in results:
                if result.task in waiting:
                    attached = waiting[result.task]
                    total_bytes += len(result.raw_record or b"")
                    has_files = result.manifest and any(outcome.attachments for outcome in result.manifest.outcomes)
                    if total_bytes > MAX_ATTACHED_BYTES and not has_files:
                        for future in attached.futures.values():
                            future.spool = spool
                    attached.deliver(result, self._swarm.stream)
                    del waiting[result.task]
                if not waiting:
                    return
            raise SwarmError("the call's job has ended without its result")
        except BaseException as exc:  # noqa: BLE001 -- no future may be left waiting
            _fail_all([future for attached in waiting.values() for future in attached.futures.values()], exc)


def _fail_all(futures: Sequence[CallFuture[Any]], error: BaseException | None) -> None:
    if error is None or isinstance(error, ClosedError):
        error = SwarmError("the pool was shut down before the call finished")
    for future in futures:
        fail(future, error)


def _warn_if_partial(job: JobView, calls: int) -> None:
    if job.is_open or job.is_interrupted:
        state = _describe_program(job)
        POOL_LOG.warning("Job %s may be incomplete: its program %s. Calls submitted: %d.", job.id, state, calls)


def _describe_program(job: JobView) -> str:
    return "is still running or was killed" if job.is_open else "was interrupted"


def _bind(future: F, task: TaskId) -> F:
    assign_id(future, task)
    mark_running(future)  # several readers may share it, so none of them can cancel it
    return future


def _list_calls(views: Iterable[TaskView]) -> list[tuple[int, TaskId, Call]]:
    """Return the number, the latest task and the spec of each call, in order. A repeated call has several tasks."""
    singles: dict[tuple[int, str, str | ContentRef], tuple[TaskId, Call]] = {}
    grouped: dict[int, tuple[TaskId, Call]] = {}
    for view in sorted(views, key=lambda view: view.id):
        call = _read_call(view)
        if call.group is None:
            singles[call.number, call.function, call.arguments] = view.id, call
            grouped.pop(call.number, None)
        else:
            grouped |= dict.fromkeys(range(call.number, call.number + call.group.size), (view.id, call))
    calls = [(call.number, task, call) for task, call in singles.values()]
    calls += ((number, task, call) for number, (task, call) in grouped.items())
    return sorted(calls, key=lambda entry: entry[0])


def _read_call(view: TaskView) -> Call:
    if is_call(view.kind, has_urls=bool(view.urls)):
        with suppress(msgspec.ValidationError):
            return msgspec.convert(view.spec, Call)
    raise ConfigurationError(f"task {view.id} is not a function call", hint=f"to see it, run: swarm show {view.id}")


def _find_route(call: Call, job: JobId, swarm: SharedSwarm) -> Route:
    """Return a call's route. Its function's annotations are known only if this process has imported it."""
    module_name, _, name = call.function.rpartition(".")
    main = sys.modules["__main__"]
    module = main if module_name == name_module(vars(main)) else sys.modules.get(module_name)
    function = getattr(module, "__dict__", {}).get(name)
    route_class = swarm.route_class
    fields: dict[str, Any] = {"accepts_gaps": swarm.accepts_gaps}
    if call.code is not None:
        route_class = SentRoute
        fields["job"] = job
    if callable(function) and hasattr(function, "__qualname__"):
        return route_class.for_function(get_definition(function) or define_plain(function), **fields)
    return route_class(name=call.function, is_task=call.is_task, **fields)
