"""The process that holds a program's clients. It cancels the jobs of a program that is killed."""

from __future__ import annotations

import collections
import contextlib
import itertools
import pickle
import select
import socket
import threading
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import psutil

from swarm.apps.functions.pool import connections
from swarm.apps.programs.launcher.progress import Progress
from swarm.apps.programs.launcher.proxy import Reply, send
from swarm.apps.programs.launcher.summary import JobTotals
from swarm.client.client import Client, Receipt
from swarm.client.jobs.runner import CANCEL_TIMEOUT_S, cancel_job
from swarm.errors import ApiError, SwarmError
from swarm.eth.amounts import show_wei
from swarm.model import JobId, RefusalCode, Status
from swarm.system.net.interruption import ThreadGroup
from swarm.wire import NewTask

_CHECK_INTERVAL_S: Final = 0.2
#: The methods that the broker intercepts. Their names come from the class, so a renamed one cannot skip the budget.
_SUBMIT: Final = Client.submit.__name__
_JOB: Final = Client.job.__name__
_OPEN_JOB: Final = Client.open_job.__name__
_AS_COMPLETED: Final = Client.as_completed.__name__
_JOB_ENDINGS: Final = (Client.close_job.__name__, Client.cancel_job.__name__)


class Broker:
    """The server of one program. It is its own first object, with the functions of ``pool.connections``."""

    def __init__(self, *, is_local: bool, budget_wei: int | None) -> None:
        self._budget: Final = Budget(budget_wei)
        self._is_local: Final = is_local
        self._objects: Final[dict[int, Any]] = {0: self}
        self._numbers: Final = itertools.count(1)
        self._open_jobs: Final[dict[JobId, Client]] = {}
        self._has_finished = False
        self._progress: Final = Progress()
        self._spare_threads: Final = threading.Semaphore(0)

    def __getattr__(self, name: str) -> Any:
        return getattr(connections, name)

    def has_login(self, environment: Mapping[str, str]) -> bool:
        self._progress.is_local = self._is_local or not connections.has_login(environment)
        return not self._progress.is_local

    def shows_progress(self) -> bool:
        return self._progress.is_terminal

    def report_calls(self, job: JobId, finished: int, total: int | None, *, unfinished: int, processes: int) -> None:
        self._progress.set_calls(job, finished, total, unfinished=unfinished, processes=processes)

    def finish(self) -> JobTotals:
        """Note that the program is exiting by itself, and return the totals of its jobs."""
        self._has_finished = True
        return self._progress.finish()

    def run(self, listener: socket.socket, pid: int, endings: Sequence[int]) -> None:
        """Serve requests until the program has ended. ``endings`` are descriptors that then become readable."""
        threading.Thread(target=self._accept, args=(listener,), daemon=True).start()
        with contextlib.suppress(psutil.NoSuchProcess):
            program = psutil.Process(pid)
            while program.is_running() and (status := program.status()) != psutil.STATUS_ZOMBIE:
                self._progress.draw(is_visible=status != psutil.STATUS_STOPPED)
                select.select(endings, [], [], _CHECK_INTERVAL_S)
        self._progress.draw(is_visible=False)
        for job, client in list(self._open_jobs.items()):
            if self._has_finished:  # a program that shares its calls with workers does not wait for its job to close
                _close_job(client, job)
            cancel_job(client, job)
        for client in list(self._objects.values())[1:]:
            client.close()

    def _accept(self, listener: socket.socket) -> None:
        """Serve one connection after another. A request may take long, so another thread must be accepting."""
        while True:
            connection, _ = listener.accept()
            if not self._spare_threads.acquire(blocking=False):
                threading.Thread(target=self._accept, args=(listener,), daemon=True).start()
            self._serve(connection)
            self._spare_threads.release()

    def _serve(self, connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as file, contextlib.suppress(OSError):  # the program has hung up
            try:
                for message in self._respond(*pickle.load(file)):  # noqa: S301 -- see swarm.apps.programs.launcher.proxy
                    send(connection, message)
            except Exception as exc:  # noqa: BLE001 -- the program raises it
                send(connection, (Reply.ERROR, exc))

    def _respond(self, number: int, name: str, args: Any, kwargs: Any) -> Iterator[tuple[Reply, object]]:
        target = self._objects[number]
        value: Any
        if name == _SUBMIT:
            value = self._budget.submit(target, args[0], kwargs["job"])
        else:
            value = getattr(target, name)(*args, **kwargs)
        self._record(target, name, args, value)
        if isinstance(value, Client):
            number = next(self._numbers)
            self._objects[number] = value
            yield Reply.OBJECT, number
        elif isinstance(value, Iterator):
            yield Reply.ITERATOR, None
            for item in value:
                if name == _AS_COMPLETED:
                    self._progress.add_result(args[0], item)
                yield Reply.VALUE, item
            yield Reply.END, None
        else:
            yield Reply.VALUE, value

    def _record(self, client: Client, method: str, args: Any, value: Any) -> None:
        if method == _OPEN_JOB:
            self._open_jobs[value] = client
        elif method == _SUBMIT:
            self._progress.add_tasks(value.job, len(value.tasks), str(args[0][0].spec.get("function")))
        elif method == _JOB:  # each pool's watcher calls it regularly
            self._progress.set_preparations(value.id, value.preparations)
        elif method in _JOB_ENDINGS:
            self._open_jobs.pop(args[0], None)
            self._budget.end_job(client, args[0])
            self._progress.end_job(args[0])


def _close_job(client: Client, job: JobId) -> None:
    """Close a job, unless the root takes too long. The client alone would keep retrying."""
    with ThreadGroup() as threads, contextlib.suppress(SwarmError, TimeoutError):
        threads.submit(lambda: client.close_job(job), "close-job").result(CANCEL_TIMEOUT_S)


class Budget:
    """The budget of a whole program. The root applies a budget to each job, but each of the program's pools has one.

    Failed and cancelled tasks count until their job ends.
    """

    def __init__(self, limit_wei: int | None) -> None:
        self._limit_wei: Final = limit_wei
        self._rewards_wei: Final[collections.Counter[JobId]] = collections.Counter()
        self._lock: Final = threading.Lock()

    def submit(self, client: Client, tasks: Sequence[NewTask], job: JobId) -> Receipt:
        """Submit tasks, or raise ``ApiError`` if they exceed the budget."""
        added_wei = sum(int(task.reward_wei) for task in tasks)
        with self._lock:
            if self._limit_wei is not None and self._rewards_wei.total() + added_wei > self._limit_wei:
                message = f"the program's tasks exceed its --budget of {show_wei(self._limit_wei)}"
                raise ApiError(code=RefusalCode.BUDGET_EXCEEDED, message=message)
            self._rewards_wei[job] += added_wei
        return client.submit(tasks, job=job)

    def end_job(self, client: Client, job: JobId) -> None:
        if self._limit_wei is not None:
            payable = (task for task in client.tasks(job=job) if task.status not in (Status.FAILED, Status.CANCELLED))
            rewards_wei = sum(int(task.reward_wei) for task in payable)
            with self._lock:
                self._rewards_wei[job] = rewards_wei
