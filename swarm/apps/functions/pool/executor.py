"""A ``concurrent.futures`` executor that runs functions on the swarm."""

from __future__ import annotations

import operator
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, wait
from functools import partial, wraps
from multiprocessing.context import BaseContext
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar

from swarm.apps.functions.definitions import define_plain, get_definition
from swarm.apps.functions.pool.calls import CallBuilder, Draft, unwrap_call
from swarm.apps.functions.pool.collector import Collector
from swarm.apps.functions.pool.dispatcher import Dispatcher
from swarm.apps.functions.pool.feed import Feed
from swarm.apps.functions.pool.futures import CallFuture
from swarm.apps.functions.pool.mapping import Grouping, Mapping
from swarm.apps.functions.pool.notices import Notices
from swarm.apps.functions.pool.processes import Processes, close_in_process
from swarm.apps.functions.pool.swarms import (
    LocalSwarm,
    SharedSwarm,
    check_not_importing,
    count_processes,
    get_connections,
    open_session,
)
from swarm.apps.functions.pool.waiting import FIRST_RESPONSE_S, limit_wait
from swarm.client.jobs.job_options import JobOptions
from swarm.content.call_values import InputFile
from swarm.content.calls import MAX_GROUP_SIZE
from swarm.content.locations import name_module
from swarm.errors import ConfigurationError, TaskError
from swarm.model import JobId, Settle, TaskId
from swarm.wire import AcceptedBy

if TYPE_CHECKING:
    from swarm.client.client import Client

P = ParamSpec("P")
T = TypeVar("T")

#: The parts of ``multiprocessing.Pool`` that an executor lacks.
_OTHER_METHODS: Final = frozenset(
    {"apply", "apply_async", "imap", "imap_unordered", "map_async", "starmap", "starmap_async"}
    | {"close", "join", "terminate"}
)
_OTHER_PARAMETERS: Final = frozenset({"processes", "maxtasksperchild", "context", "on"})
_OTHER_POOL_HINT: Final = (
    "swarm.Pool is a concurrent.futures executor; to replace multiprocessing.Pool, use swarm.multiprocessing.Pool"
)

_pools: Final[weakref.WeakSet[Pool]] = weakref.WeakSet()


def _explain_other_parameters(init: Callable[P, None]) -> Callable[P, None]:
    @wraps(init)
    def check_and_init(*args: P.args, **kwargs: P.kwargs) -> None:
        if names := _OTHER_PARAMETERS.intersection(kwargs):
            raise TypeError(f"Pool() got an unexpected keyword argument {min(names)!r}. {_OTHER_POOL_HINT}")
        init(*args, **kwargs)

    return check_and_init


class Pool(Executor):
    """A replacement for ``ProcessPoolExecutor`` that runs functions on the swarm. Its calls form one job.

    It runs any function at the top level of a module. It uses the swarm that you are logged in to, or else starts the
    local swarm. Other machines either accept the function's code, or must have it as a ``@swarm.task`` function. The
    pool connects and creates its job when it is first used, and again in a forked process. It is thread-safe.

    As with other executors, ``map`` returns an iterator, which can be read only once. To replace
    ``multiprocessing.Pool``, use ``swarm.multiprocessing.Pool``.

    Args:
        max_workers: The maximum number of calls that run at once. The local swarm's default is one per core.
        mp_context: The ``multiprocessing`` context that starts the local swarm's processes.
        initializer: A function to call in each process, before its first call.
        initargs: The initializer's arguments.
        client: A client to use instead of the saved login or the local swarm. The pool does not close it.
        name: The job's name. The default is the name of the first function that is submitted, or of the
            program if a file is uploaded first.
        labels: Run only on workers that have all of these labels.
        trusted_only: Run only on workers that the operator trusts.
        acceptance: ``trust`` (the default), or ``spot-check`` to repeat a sample of the calls on other workers. The
            functions must then be deterministic.
        reward: The reward per call, such as ``"20gwei"``.
        budget: The maximum total of the job's rewards.
        settle: Pay for each ``task`` on chain (the default), or with vouchers on a payment ``channel``.
        max_tasks_per_child: The number of calls after which a process is replaced.
        include: Data files and directories to send with the code, if that is sent.
        accept_gaps: Return a result even if its call has missed a file, a variable or a package, or has had other
            modules or globals than this program. By default, such a call raises ``swarm.errors.GapError``.

    Raises:
        ConfigurationError: An option is invalid.
        ValueError: ``max_workers`` or ``max_tasks_per_child`` is not positive.

    Example:
        ::

            with swarm.Pool() as pool:
                print(sum(pool.map(count_words, ["a b", "c"])))
    """

    if not TYPE_CHECKING:  # type checkers must still report unknown names

        def __getattr__(self, name):
            if name in _OTHER_METHODS:
                raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}. {_OTHER_POOL_HINT}")
            return object.__getattribute__(self, name)

    @_explain_other_parameters
    def __init__(
        self,
        max_workers: int | None = None,
        mp_context: BaseContext | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        *,
        client: Client | None = None,
        name: str | None = None,
        labels: Iterable[str] = (),
        trusted_only: bool = False,
        acceptance: AcceptedBy | None = None,
        reward: str | None = None,
        budget: str | None = None,
        settle: Settle | str | None = None,
        max_tasks_per_child: int | None = None,
        include: Iterable[str | os.PathLike[str]] = (),
        accept_gaps: bool = False,
    ) -> None:
        if max_workers is not None and operator.index(max_workers) <= 0:
            raise ValueError("max_workers must be greater than 0")
        if max_tasks_per_child is not None and operator.index(max_tasks_per_child) <= 0:
            raise ValueError("max_tasks_per_child must be >= 1")
        if callable(mp_context) and not hasattr(mp_context, "get_start_method"):
            raise TypeError(f"the second argument is mp_context, not the initializer. {_OTHER_POOL_HINT}")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        self._processes: Final = Processes(
            max_workers=max_workers and int(max_workers),
            context=mp_context,
            initializer=initializer,
            initargs=tuple(initargs),
            max_calls_per_child=max_tasks_per_child and int(max_tasks_per_child),
        )
        self._options: Final = JobOptions.parse(
            name=name,
            labels=[labels] if isinstance(labels, str) else list(labels),
            trusted_only=trusted_only,
            acceptance=acceptance,
            reward=reward,
            budget=budget,
            settle=settle,
        )
        paths = [include] if isinstance(include, str | os.PathLike) else include
        self._included: Final = [Path(os.path.abspath(path)) for path in paths]
        self._client: Final = client
        self._accepts_gaps: Final = accept_gaps
        self._is_shut_down = False
        self._reset()
        _pools.add(self)

    def _reset(self) -> None:
        self._lock = threading.RLock()
        self._chosen: tuple[SharedSwarm, CallBuilder] | None = None
        self._dispatcher: Dispatcher | None = None
        self._collector: Collector | None = None

    @property
    def _max_workers(self) -> int:
        """The standard executors' private attribute, from which programs and libraries choose their chunk sizes."""
        return self._processes.max_workers or count_processes(None, os.environ)

    @property
    def job(self) -> JobId | None:
        """The ID of the pool's job, or None until the pool is first used. Reading it waits for the connection."""
        if self._dispatcher is None or self._dispatcher.connected.exception() is not None:
            return None
        return self._dispatcher.connected.result().run.job

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> CallFuture[T]:
        """Schedule ``fn(*args, **kwargs)``, and return a future for its result.

        If the call fails, the future's exception is a ``TaskError``. If its worker has lacked something that this
        program has, the exception is a ``GapError``.

        Raises:
            ConfigurationError: Workers cannot run the function.
            UnsupportedValue: An argument is too large, or would not arrive unchanged.
            concurrent.futures.BrokenExecutor: The pool has lost its swarm.
            RuntimeError: The pool has been shut down.
        """
        _, calls = self._choose_swarm()
        draft = calls.draft(fn, args, kwargs)
        dispatcher = self._prepare(draft)
        call = calls.build(draft)
        dispatcher.add(call, wait_s=limit_wait(None))
        return call.future

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        progress: bool = False,
    ) -> Iterator[T]:
        """Call a function for each item of the iterables, and yield the results in the same order.

        If the iteration ends early, for example because a call failed, the remaining calls are cancelled.

        Args:
            fn: The function. It gets one argument from each iterable.
            iterables: The arguments. Without ``buffersize``, they are all submitted immediately.
            timeout: The number of seconds from now after which waiting for a result raises ``TimeoutError``.
            chunksize: The number of calls in each task, which earns one reward. By default, short calls share tasks,
                unless they are paid or spot-checked.
            buffersize: The maximum number of submitted calls whose results have not been yielded.
            progress: Show a progress bar on standard error.
        """
        if any(isinstance(iterable, int) and not isinstance(iterable, Iterable) for iterable in iterables):
            raise TypeError(f"'int' object is not iterable, and chunksize must be given by name. {_OTHER_POOL_HINT}")
        _check_buffersize(buffersize)
        function, _, _ = unwrap_call(fn, (), {})
        if operator.index(chunksize) < 1 and get_definition(function) is None:  # a task function accepts any
            raise ValueError("chunksize must be >= 1.")
        if chunksize > MAX_GROUP_SIZE and self._options.reward_wei:
            raise ValueError(f"chunksize can be at most {MAX_GROUP_SIZE:,} for paid calls")
        title = getattr(function, "__name__", "calls") if progress else None
        deadline = None if timeout is None else time.monotonic() + timeout
        drafts = self._draft_all(fn, zip(*iterables, strict=False))
        chunksize = min(max(chunksize, 1), buffersize or MAX_GROUP_SIZE, MAX_GROUP_SIZE)
        mapping = Mapping(drafts, partial(self._open_feed, chunksize), deadline=deadline, title=title)
        return mapping.start(buffersize and buffersize - buffersize % chunksize)

    def put(self, path: str | os.PathLike[str], *, timeout: float | None = None) -> InputFile:
        """Upload a file or a directory, and return a handle that can be passed to any number of this pool's calls.

        A function receives the handle as a read-only ``pathlib.Path``. Each worker downloads the content once. A
        directory's hidden files stay on this machine, and a call that looks for such a file raises ``GapError``.

        Args:
            path: The file or directory.
            timeout: The number of seconds after which the upload stops, and ``TimeoutError`` is raised.

        Raises:
            ConfigurationError: A directory has a secret, or a link that leads out. A file is sent whatever it has.
            OSError: The file cannot be read.
        """
        file = Path(path)
        file.stat()  # report a wrong path before a job is created
        swarm, calls = self._choose_swarm()
        deadline = None if timeout is None else time.monotonic() + timeout
        with self._lock:
            self._check_open()
            dispatcher, _ = self._start(swarm, name_module(vars(sys.modules["__main__"])))
        self._wait_for_connection(dispatcher, timeout)
        return calls.add_file(dispatcher.upload(file, deadline))

    def list_code(self, fn: Callable[..., object]) -> list[Path]:
        """Return the files that would be sent with a function's calls, and log the same warnings. Nothing is sent.

        Raises:
            ConfigurationError: The code cannot be sent.
        """
        from swarm.apps.functions.code.packing import collect_project  # other pools need none of its imports

        if not callable(fn):
            raise TypeError(f"list_code() takes a function, not {fn!r}")
        functions = [unwrap_call(one, (), {})[0] for one in (fn, self._processes.initializer) if one is not None]
        definitions = [get_definition(function) or define_plain(function) for function in functions]
        project = collect_project([definition.location for definition in definitions], self._included)
        for warning in (*project.warnings, *project.dependencies.warnings):
            Notices().add(warning)
        return sorted(project.files.values())

    def get_future(self, id: TaskId) -> CallFuture[Any]:  # noqa: A002 -- named after the future's attribute
        """Return a future for a call that any pool of the same requester has submitted, given its ``future.id``.

        The future is already done if the call has finished. It cannot cancel the call; ``swarm cancel ID`` does.

        Raises:
            ApiError: There is no such call.
        """
        future, looked_up = self._get_collector().follow_call(id)
        if wait([looked_up], limit_wait(FIRST_RESPONSE_S)).done:
            looked_up.result()
        return future

    def detach(self) -> JobId | None:
        """Wait until the root has all calls, and shut down without waiting for their results. Return the job's ID.

        Raises:
            ConfigurationError: The swarm is local, so its processes end with this program.
            SwarmError: The root has rejected calls, so the job lacks them.
        """
        swarm, _ = self._choose_swarm()
        if swarm.ends_with_program:
            raise ConfigurationError(
                "a pool cannot detach from the local swarm, whose processes end with this program",
                hint="start a root and a worker, or log in to a swarm with: swarm login URL",
            )
        if (dispatcher := self._close()) is not None:
            dispatcher.detach()
        if self.job is not None:
            from swarm.apps.functions.code.differences import (
                remember_directories,  # other pools need none of its imports
            )

            remember_directories(self.job)
        return self.job

    def attach(self, job: JobId, *, partial: bool = False) -> list[CallFuture[Any]]:
        """Return futures for the calls of another pool's job, in the order of their submission.

        The job may also be given by its name or short ID. As with ``get_future``, shutting down neither waits for
        those calls nor cancels them.

        Args:
            job: The job.
            partial: Return the calls that were submitted, even if the job's program has not closed it.

        Raises:
            ApiError: There is no such job.
            SwarmError: The job's program is still running or was interrupted, so some calls may be missing.
        """
        return self._get_collector().follow_job(job, accepts_partial=partial)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more calls, and close the job once the submitted ones have finished.

        Args:
            wait: Return only when that has happened. Ctrl-C during the wait cancels the calls.
            cancel_futures: Cancel the unfinished calls. Those of task functions are stopped even if they are running.
        """
        if (dispatcher := self._close()) is None:
            return
        dispatcher.close()
        if cancel_futures:
            dispatcher.cancel_waiting()
        if wait:
            dispatcher.wait()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        runs_tasks = self._chosen is not None and not self._chosen[0].protected_calls
        has_given_up = runs_tasks and isinstance(error, TimeoutError) and not isinstance(error, TaskError)
        is_exiting = runs_tasks and not isinstance(error, Exception | None)
        if (dispatcher := self._close()) is not None:
            if has_given_up or isinstance(error, KeyboardInterrupt):
                dispatcher.abort()
            elif is_exiting:
                dispatcher.terminate()
        self.shutdown()

    def _prepare(self, draft: Draft) -> Dispatcher:
        """Complete a call's draft, and return the dispatcher that accepts it."""
        swarm, calls = self._choose_swarm()
        calls.check_comparable(draft.definition)
        with self._lock:
            self._check_open()
            swarm.prepare(draft, calls)
            dispatcher, is_new = self._start(swarm, draft.definition.name)
        if is_new:
            self._wait_for_connection(dispatcher, limit_wait(swarm.first_response_s))
        dispatcher.check_allowed(draft)
        return dispatcher

    def _draft_all(self, fn: Callable[..., object], arguments: Iterable[tuple[Any, ...]]) -> Iterator[Draft]:
        calls = None
        for args in arguments:
            calls = calls or self._choose_swarm()[1]
            draft = calls.draft(fn, args, {})
            if draft.arguments.paths:  # the swarm may have to warn of them
                self._prepare(draft)
            yield draft

    def _open_feed(self, chunksize: int, draft: Draft, on_finished: Callable[[int], object]) -> tuple[Feed, Grouping]:
        dispatcher = self._prepare(draft)
        swarm, calls = self._choose_swarm()
        is_paid = self._options.reward_wei > 0
        is_alone = draft.definition.checkpoint  # a checkpoint belongs to one task
        # Automatic groups overtake each other, and do not count the calls of a process.
        is_free = swarm.max_processes != 1 and self._processes.max_calls_per_child is None
        is_automatic = chunksize == 1 and is_free and not (is_alone or is_paid or self._options.is_spot_checked)
        grouping = Grouping(chunksize=1 if is_alone else chunksize, is_automatic=is_automatic, is_paid=is_paid)
        return Feed(dispatcher, calls, draft, swarm.stream, on_finished), grouping

    def _check_open(self) -> None:
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def _close(self) -> Dispatcher | None:
        with self._lock:
            self._is_shut_down = True
        if self._collector is not None:
            self._collector.close()
        return self._dispatcher

    def _choose_swarm(self) -> tuple[SharedSwarm, CallBuilder]:
        with self._lock:
            if self._chosen is None:
                check_not_importing()
                swarm = SharedSwarm(self._processes, self._client, os.environ)
                if self._client is None and not get_connections().has_login(dict(os.environ)):
                    if self._options.reward_wei:
                        hint = "omit reward, or run: swarm login URL"
                        raise ConfigurationError("the local swarm cannot pay rewards", hint=hint)
                    swarm = LocalSwarm(self._processes, self._options.labels, os.environ)
                swarm.accepts_gaps = self._accepts_gaps
                self._chosen = swarm, CallBuilder(swarm.open_route, is_spot_checked=self._options.is_spot_checked)
            return self._chosen

    def _start(self, swarm: SharedSwarm, default_name: str | None) -> tuple[Dispatcher, bool]:
        """Return the dispatcher, and whether this is the first use."""
        if self._dispatcher is not None:
            return self._dispatcher, False
        self._dispatcher = Dispatcher(swarm, partial(open_session, swarm, self._options, self._included, default_name))
        weakref.finalize(self, close_in_process, os.getpid(), self._dispatcher.close).atexit = False
        return self._dispatcher, True

    def _wait_for_connection(self, dispatcher: Dispatcher, timeout_s: float | None) -> None:
        """Raise the error of a connection that fails in time. The next use of the pool then tries again."""
        if not wait([dispatcher.connected], timeout_s).done or (error := dispatcher.connected.exception()) is None:
            return
        dispatcher.wait()
        with self._lock:
            if self._dispatcher is dispatcher:
                self._dispatcher = self._chosen = None
        raise error

    def _get_collector(self) -> Collector:
        swarm, _ = self._choose_swarm()
        with self._lock:
            self._check_open()
            if self._collector is None:
                self._collector = Collector(swarm)
            return self._collector


def _check_buffersize(buffersize: object) -> None:
    if buffersize is not None and not isinstance(buffersize, int):
        raise TypeError("buffersize must be an integer or None")
    if buffersize is not None and buffersize < 1:
        raise ValueError("buffersize must be None or greater than 0")


def _reset_pools() -> None:
    for pool in _pools:
        pool._reset()


os.register_at_fork(after_in_child=_reset_pools)
