"""The two swarms on which a pool can open its job: a shared one, or the local one."""

from __future__ import annotations

import functools
import importlib
import logging
import math
import multiprocessing
import os
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import attrs

from swarm.apps.functions.definitions import Definition
from swarm.apps.functions.launchers import EXIT_TIMEOUT_S
from swarm.apps.functions.modules import IMPORTING_VARIABLE
from swarm.apps.functions.pool.calls import CallBuilder, Draft
from swarm.apps.functions.pool.gaps import build_gap_error
from swarm.apps.functions.pool.log import POOL_LOG
from swarm.apps.functions.pool.processes import BROKER, PROCESSES_VARIABLE, Processes
from swarm.apps.functions.pool.routes import InstalledRoute, LocalRoute, Route
from swarm.apps.functions.pool.sent_code import Router
from swarm.apps.functions.pool.starter import Ending, Starter
from swarm.apps.functions.pool.tasks import TaskBuilder
from swarm.apps.functions.pool.waiting import FIRST_RESPONSE_S
from swarm.apps.functions.pool.watcher import Watcher, warn_of_gas
from swarm.apps.functions.privacy.directories import SentDirectory
from swarm.apps.functions.source import list_guarded_globals
from swarm.client.jobs.job_options import JobOptions
from swarm.client.jobs.runner import CANCEL_TIMEOUT_S, Run, open_run
from swarm.content.call_values import InputFile
from swarm.content.calls import LocalCall
from swarm.content.locations import MAIN_NAMES
from swarm.errors import ConfigurationError, SwarmError
from swarm.model import Cid
from swarm.system.net.interruption import ThreadGroup
from swarm.system.platform.resources import count_cores
from swarm.system.process.idle import Idle, keep_idle, take_idle
from swarm.wire import MAX_SLOTS, Submission
from swarm.wire.jobs import HEARTBEAT_INTERVAL_S

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.client.local import LocalClient


def get_connections() -> Any:
    """Return ``swarm.apps.functions.pool.connections``, or the proxy that replaces it under ``swarm python``."""
    if BROKER:
        return BROKER[0]()
    importlib.import_module("swarm.client.local")  # a pool's thread must not import it while the program forks or exits
    return importlib.import_module("swarm.apps.functions.pool.connections")


@attrs.frozen
class Session:
    """An open job, and the objects that build its tasks and explain why they wait."""

    run: Run
    tasks: TaskBuilder
    watcher: Watcher
    #: None on the local swarm, which has only one route, and for a drop-in, whose calls already have theirs.
    router: Router | None


class SharedSwarm:
    """The swarm of a client, or else the one that the user is logged in to.

    Attributes:
        max_running: The limit that the root applies to the job's running calls.
        max_processes: The limit on the job's running calls, whoever applies it.
        protected_calls: The number of a job's oldest calls that count as running, and cannot be cancelled.
    """

    route_class: type[Route] = InstalledRoute
    first_response_s: float | None = FIRST_RESPONSE_S
    ends_with_program = False
    is_drop_in = False
    #: The program runs the calls itself while they would wait.
    is_sharing = False
    reports_waits = True
    accepts_gaps = False
    protected_calls = 0

    def __init__(self, processes: Processes, client: Client | None, environment: Mapping[str, str]) -> None:
        self.max_running = processes.max_workers
        self.max_processes = processes.max_workers
        self._processes = processes
        self._given_client = client
        self._environment = dict(environment)
        self._client: Client | None = None
        self._initializer: Draft | None = None
        self._has_reported_path = False

    def open_route(self, definition: Definition) -> Route:
        """Return the route on which a function starts, or raise ``ConfigurationError`` if there is none."""
        if definition.location.module in MAIN_NAMES:
            raise ConfigurationError(
                f"workers cannot import {definition.location.name}(), because it was not defined in a file",
                hint="move it to a module and import it; in a notebook, start its cell with: %%writefile tasks.py\n"
                "or use swarm.ProcessPoolExecutor, which runs a notebook's functions",
            )
        self._check_globals(definition)
        return InstalledRoute.for_function(definition)

    def prepare(self, draft: Draft, calls: CallBuilder) -> None:
        """Add what this swarm's workers need to run a call."""
        self._report_own_path(draft)
        if self._processes.initializer is not None and self._initializer is None:
            self._initializer = calls.draft(self._processes.initializer, self._processes.initargs, {})
            self._report_own_path(self._initializer)
        draft.initializer = self._initializer
        draft.max_calls_per_child = self._processes.max_calls_per_child

    def upload(self, run: Run, path: Path) -> InputFile:
        """Upload a file, or the part of a directory that may leave this machine."""
        if not path.is_dir():
            return InputFile.for_path(run.client.upload_input(run.job, path), path)
        directory = SentDirectory(path)
        directory.check_visible(
            link_hint="put a directory that also has the links' targets, or a copy that is made with: cp -rL",
            file_hint="move them out of it; to send one, name it by itself: pool.put(FILE)",
        )
        ref = run.client._upload_directory(run.job, path, directory.members)
        if self.accepts_gaps:
            return InputFile.for_path(ref, path)
        return InputFile.for_path(ref, path, directory.list_hidden(), directory.list_incomplete())

    def connect(self, resources: ExitStack) -> Client:
        """Return the client for a job. Closing ``resources`` releases it."""
        self._client = self._given_client or resources.enter_context(get_connections().PatientClient(self._environment))
        return self._client

    @contextmanager
    def open_reader(self) -> Iterator[Client]:
        """Yield a client that reads results."""
        if self._given_client is not None:
            yield self._given_client
        else:
            with get_connections().PatientClient(self._environment) as client:
                yield client

    def stream(self, cid: Cid) -> Iterator[bytes]:
        """Download a returned file, even after the pool has closed."""
        if self._client is not None and not self._client.is_closed:
            yield from self._client.stream_content(cid)
        else:
            with self.open_reader() as client:
                yield from client.stream_content(cid)

    def stop_processes(self, *, is_graceful: bool) -> None:
        """End the processes that this program has started for the job."""

    def poll(self) -> None:
        """Do what is due about once a second while the job runs."""

    def interrupt_exit(self) -> None:
        """Keep ``stop_processes`` from waiting for the threads of those processes."""

    def _check_globals(self, definition: Definition) -> None:
        """Raise ``GapError`` if a script's main block sets globals that one of its functions reads."""
        if self.accepts_gaps or not definition.location.main_file:
            return
        if names := list_guarded_globals(definition.function, self._processes.initializer):
            cause = f"Workers do not run the main block, which sets globals that {definition.name}() uses:"
            raise build_gap_error("Pass the values of these globals as arguments.", cause, names)

    def _report_own_path(self, draft: Draft) -> None:
        if not self._has_reported_path and (path := next(filter(os.path.exists, draft.arguments.paths), None)):
            self._has_reported_path = True
            POOL_LOG.warning(
                "%s() gets the path %r, but its content stays on this machine.\n"
                "A worker looks for it on its own disk. To send it, pass pool.put(path).",
                draft.definition.name,
                str(path),
            )


class LocalSwarm(SharedSwarm):
    """The local swarm, with a worker that runs only this program's calls."""

    route_class = LocalRoute
    first_response_s = None
    ends_with_program = True

    def __init__(self, processes: Processes, labels: tuple[str, ...], environment: Mapping[str, str]) -> None:
        super().__init__(processes, None, environment)
        self.max_running = None
        self._size = count_processes(processes.max_workers, environment)
        self.max_processes = self._size
        self._settings = (self._size, labels)
        self._starter: Starter | None = None

    def open_route(self, definition: Definition) -> Route:
        is_first_plain = self._starter is None and not definition.is_task
        if self._processes.context is None and not (is_first_plain or self.protected_calls):  # see _open_starter
            self._check_globals(definition)
        return LocalRoute.for_function(definition, accepts_gaps=self.accepts_gaps)

    def prepare(self, draft: Draft, calls: CallBuilder) -> None:
        if self._starter is None:
            self._starter = self._open_starter(draft, calls)
        draft.initializer = self._initializer
        draft.max_calls_per_child = self._processes.max_calls_per_child
        for one in filter(None, (draft, draft.initializer)):
            definition = one.definition
            local = LocalCall(starter=self._starter.address, location=definition.location, version=definition.version)
            one.route = attrs.evolve(one.route, local=local)

    def upload(self, run: Run, path: Path) -> InputFile:
        """Upload all of a directory, because nothing leaves this machine."""
        return InputFile.for_path(run.client._upload_directory(run.job, path, None), path)

    def connect(self, resources: ExitStack) -> Client:
        client = self._reuse_or_open()
        resources.callback(keep_idle, Idle(client, self._settings, self._environment))
        self._client = client
        return client

    @contextmanager
    def open_reader(self) -> Iterator[Client]:
        with get_connections().open_local_client(self._environment) as client:
            yield client

    def stop_processes(self, *, is_graceful: bool) -> None:
        if self._starter is not None:
            unfinished = Ending.INTERRUPT if self.protected_calls else Ending.KILL
            self._starter.close(Ending.EXIT if is_graceful else unfinished)

    def interrupt_exit(self) -> None:
        if self._starter is not None:
            self._starter.signal_ending(Ending.INTERRUPT)

    def _open_starter(self, first: Draft, calls: CallBuilder) -> Starter:
        """Start processes in the way that suits the pool's first function."""
        processes = self._processes
        definition = first.definition
        exit_timeout_s = EXIT_TIMEOUT_S
        if not definition.is_task:  # as in ProcessPoolExecutor
            self.protected_calls = self._size + 1
            exit_timeout_s = math.inf
        if definition.is_task and processes.context is None and definition.location.module not in MAIN_NAMES:
            if processes.initializer is not None:
                self._initializer = calls.draft(processes.initializer, processes.initargs, {})
            return Starter(None, None, self._size, exit_timeout_s)
        context = processes.context or multiprocessing.get_context("spawn" if processes.max_calls_per_child else None)
        initializer = None
        if processes.initializer is not None:
            initializer = functools.partial(run_initializer, processes.initializer, processes.initargs)
        return Starter(context, initializer, self._size, exit_timeout_s)

    def _reuse_or_open(self) -> LocalClient:
        idle = take_idle()
        with ExitStack() as cleanup:
            if idle is not None:
                cleanup.callback(idle.client.close)  # until then, it keeps the root running
                if idle.environment != self._environment or not _is_running(idle.client):
                    cleanup.close()
                elif idle.settings == self._settings:
                    cleanup.pop_all()
                    return cast("LocalClient", idle.client)
            client: LocalClient = get_connections().open_local_client(self._environment, *self._settings)
        if idle is None and (notice := get_connections().describe_large_directory(self._environment)):
            POOL_LOG.warning("%s", notice)
        return client


def open_session(
    swarm: SharedSwarm, options: JobOptions, included: Sequence[Path], default_name: str | None, resources: ExitStack
) -> Session:
    """Connect, and create a job. Closing ``resources`` cancels it unless it has finished."""
    client = swarm.connect(resources)
    if options.reward_wei:
        warn_of_gas(client, options)
    submission = options.apply_to(Submission(tasks=(), name=default_name))
    run = resources.enter_context(open_run(client, lambda: submission, max_running=swarm.max_running))
    threads = resources.enter_context(ThreadGroup())
    has_heartbeat = threading.Event()

    def send_heartbeats() -> None:
        while True:
            client._send_heartbeat(run.job, is_drop_in=swarm.is_drop_in)
            has_heartbeat.set()
            threads.stopped.sleep(HEARTBEAT_INTERVAL_S)

    threads.start(send_heartbeats, "pool_heartbeat")
    resources.callback(has_heartbeat.wait, CANCEL_TIMEOUT_S)  # the first one tells the root when to delete the job
    has_router = swarm.route_class.is_offered and not swarm.is_drop_in
    router = Router(client, run.job, options, included, accepts_gaps=swarm.accepts_gaps) if has_router else None
    reports_waits = swarm.reports_waits and not swarm.is_sharing
    watcher = Watcher(client, run.job, options.labels, get_connections().shows_progress, reports_waits=reports_waits)
    return Session(run, TaskBuilder(client, run.job, options), watcher, router)


def check_not_importing() -> None:
    """Raise ``ConfigurationError`` if a child process is importing the module that uses a pool."""
    if os.environ.get(IMPORTING_VARIABLE) or getattr(multiprocessing.current_process(), "_inheriting", False):
        raise ConfigurationError(
            "a module uses a pool when a worker imports it",
            hint='move that code under: if __name__ == "__main__":\n'
            "or use swarm.ProcessPoolExecutor, which needs no guard",
        )


def run_initializer(initializer: Callable[..., object], initargs: Sequence[Any]) -> None:
    try:
        initializer(*initargs)
    except BaseException:
        logging.getLogger("concurrent.futures").critical("Exception in initializer:", exc_info=True)
        raise SystemExit(1) from None


def _is_running(client: LocalClient) -> bool:
    try:
        client.check_running()
    except SwarmError:
        return False
    return True


def count_processes(max_workers: int | None, environment: Mapping[str, str]) -> int:
    """Return the number of processes that a local pool has."""
    if max_workers is not None:
        if max_workers > MAX_SLOTS:
            POOL_LOG.warning("The local swarm runs at most %d calls at once, not %d.", MAX_SLOTS, max_workers)
        return min(max_workers, MAX_SLOTS)
    text = environment.get(PROCESSES_VARIABLE, "").strip()
    if not text:
        return min(count_cores(), MAX_SLOTS)
    if not text.isdecimal() or not 1 <= int(text) <= MAX_SLOTS:
        raise ConfigurationError(f"{PROCESSES_VARIABLE} must be a number from 1 to {MAX_SLOTS}, not {text!r}")
    return int(text)
