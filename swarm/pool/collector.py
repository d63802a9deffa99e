"""Futures for calls that another pool has submitted."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from swarm.api.references import match_job
from swarm.content.calls import Call, is_call
from swarm.content.manifest import ContentRef
from swarm.errors import ClosedError, ConfigurationError, SwarmError
from swarm.functions.definitions import define_plain, get_definition, name_module
from swarm.model import JobId, TaskId
from swarm.net.backoff import backoff
from swarm.net.interruption import ThreadGroup
from swarm.pool.futures import CallFuture, assign_id, fail, mark_running
from swarm.pool.routes import Route
from swarm.pool.sent_code import SentRoute
from swarm.pool.swarms import SharedSwarm
from swarm.wire import TaskView

if TYPE_CHECKING:
    from swarm.client import Client

__all__: list[str] = []

MIN_POLL_INTERVAL_S: Final = 0.05
MAX_POLL_INTERVAL_S: Final = 1.0


class Collector:
    """A follower of calls in other jobs. Closing it does not affect them."""

    def __init__(self, swarm: SharedSwarm) -> None:
        self._swarm: Final = swarm
        self._lock: Final = threading.RLock()
        self._resources: Final = ExitStack()
        self._client: Client | None = None
        self._threads: Final = ThreadGroup()
        #: For each call that is being followed, its future and the outcome of its first lookup.
        self._followed: Final[dict[TaskId, tuple[CallFuture[Any], Future[None]]]] = {}

    def follow_call(self, task: TaskId) -> tuple[CallFuture[Any], Future[None]]:
        """Return a call's future, and another that finishes once the call has been looked up."""
        with self._lock:
            if task not in self._followed or self._followed[task][0].done():
                future, looked_up = self._followed[task] = _create_future(task), Future()
                self._start(partial(self._poll, task, future, looked_up), [future])
            return self._followed[task]

    def follow_job(self, job: JobId) -> list[CallFuture[Any]]:
        """Return the futures of a job's calls, in the order of their submission."""
        client = self._connect()
        job = match_job(client.jobs(), job, is_change=False) or job
        client.job(job)  # the list of an unknown job is empty
        routes: dict[str, Route] = {}
        calls: dict[tuple[int, str, str | ContentRef], tuple[TaskId, Route]] = {}
        for view in client.tasks(job=job):
            call = _read_call(view)
            if call.function not in routes:
                routes[call.function] = _find_route(call, self._swarm)
            key = (call.number, call.function, call.arguments)
            if key not in calls or calls[key][0] < view.id:  # a call that was repeated has several tasks
                calls[key] = (view.id, routes[call.function])
        ordered = (calls[key] for key in sorted(calls, key=lambda key: key[0]))
        waiting = {task: (_create_future(task), route) for task, route in ordered}
        futures = [future for future, _ in waiting.values()]
        if waiting:
            self._start(partial(self._receive, client, job, waiting), futures)
        return futures

    def close(self) -> None:
        self._threads.stop()
        self._resources.close()

    def _connect(self) -> Client:
        with self._lock:
            if self._client is None:
                self._client = self._resources.enter_context(self._swarm.open_reader())
            return self._client

    def _start(self, follow: Callable[[], None], futures: Sequence[CallFuture[Any]]) -> None:
        def supervise() -> None:
            try:
                follow()
                error: BaseException = SwarmError("the call's job has ended without its result")
            except ClosedError:
                error = SwarmError("the pool was shut down before the call finished")
            except BaseException as exc:  # noqa: BLE001 -- no future may be left waiting
                error = exc
            for future in futures:
                fail(future, error)

        with self._lock:
            self._threads.start(supervise, "pool_collect")

    def _poll(self, task: TaskId, future: CallFuture[Any], looked_up: Future[None]) -> None:
        delays = backoff(MIN_POLL_INTERVAL_S, MAX_POLL_INTERVAL_S)
        try:
            client = self._connect()
            view = client.task(task)
            route = _find_route(_read_call(view), self._swarm)
            while (result := client.result(view, raw=True)) is None:
                if self._swarm.ends_with_program and client.job(view.job).is_paused:
                    raise SwarmError("the program that ran this call on the local swarm has ended")
                if not looked_up.done():
                    looked_up.set_result(None)
                self._threads.stopped.sleep(next(delays))
                view = client.task(task)
            route.deliver(result, future, self._swarm.stream)
        except BaseException as exc:
            if not looked_up.done():
                looked_up.set_exception(exc)
            raise
        finally:
            if not looked_up.done():
                looked_up.set_result(None)
            with self._lock:
                if self._followed.get(task, (None,))[0] is future:
                    del self._followed[task]

    def _receive(self, client: Client, job: JobId, waiting: dict[TaskId, tuple[CallFuture[Any], Route]]) -> None:
        for result in client.as_completed(job, raw=True):
            if result.task in waiting:
                future, route = waiting.pop(result.task)
                route.deliver(result, future, self._swarm.stream)
            if not waiting:
                return


def _create_future(task: TaskId) -> CallFuture[Any]:
    future: CallFuture[Any] = CallFuture()
    assign_id(future, task)
    mark_running(future)  # several readers may share it, so none of them can cancel it
    return future


def _read_call(view: TaskView) -> Call:
    if is_call(view.kind, has_urls=bool(view.urls)):
        with suppress(msgspec.ValidationError):
            return msgspec.convert(view.spec, Call)
    raise ConfigurationError(f"task {view.id} is not a function call", hint=f"to see it, run: swarm show {view.id}")


def _find_route(call: Call, swarm: SharedSwarm) -> Route:
    """Return a call's route. Its function's annotations are known only if this process has imported it."""
    module_name, _, name = call.function.rpartition(".")
    main = sys.modules["__main__"]
    module = main if module_name == name_module(vars(main)) else sys.modules.get(module_name)
    function = getattr(module, "__dict__", {}).get(name)
    route_class = swarm.route_class if call.code is None else SentRoute
    if callable(function) and hasattr(function, "__qualname__"):
        return route_class.for_function(get_definition(function) or define_plain(function))
    return route_class(name=call.function, is_task=call.is_task)
