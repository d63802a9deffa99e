"""A ``concurrent.futures`` executor that runs ``@swarm.task`` functions on the swarm."""

from __future__ import annotations

import itertools
import os
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, Future
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Any, Final, ParamSpec, TypeVar

from swarm.client import Client
from swarm.content.call_values import InputFile
from swarm.functions.definitions import Definition
from swarm.jobs.job_options import JobOptions
from swarm.jobs.runner import open_run
from swarm.model import JobId, Settle
from swarm.pool.calls import CallBuilder, resolve_function
from swarm.pool.dispatcher import Dispatcher
from swarm.pool.swarms import LocalFunctions, check_not_importing, open_swarm
from swarm.pool.watcher import Watcher, warn_of_gas
from swarm.wire import AcceptedBy, Submission

__all__: list[str] = []

P = ParamSpec("P")
T = TypeVar("T")


class Pool(Executor):
    """An executor that runs ``@swarm.task`` functions on the swarm. Each call is a task in the pool's job.

    The pool uses the swarm that you are logged in to. Otherwise, it starts the local swarm, with one process per core.
    It connects and creates its job when it is first used. It is thread-safe.

    Args:
        client: A client to use instead of the saved login or the local swarm. The pool does not close it.
        name: The job's name. The default is the name of the first function that is submitted.
        labels: Run only on workers that have all of these labels.
        trusted_only: Run only on workers that the operator trusts.
        acceptance: ``trust`` (the default), or ``spot-check`` to repeat a sample of the calls on other workers. The
            functions must then be deterministic.
        reward: The reward per call, such as ``"20gwei"``.
        budget: The maximum total of the job's rewards.
        settle: Pay for each ``task`` on chain (the default), or with vouchers on a payment ``channel``.

    Raises:
        ConfigurationError: An option is invalid.

    Example:
        ::

            with swarm.Pool() as pool:
                print(sum(pool.map(count_words, ["a b", "c"])))
    """

    def __init__(
        self,
        *,
        client: Client | None = None,
        name: str | None = None,
        labels: Iterable[str] = (),
        trusted_only: bool = False,
        acceptance: AcceptedBy | None = None,
        reward: str | None = None,
        budget: str | None = None,
        settle: Settle | str | None = None,
    ) -> None:
        check_not_importing(os.environ)
        self._options: Final = JobOptions.parse(
            name=name,
            labels=[labels] if isinstance(labels, str) else list(labels),
            trusted_only=trusted_only,
            acceptance=acceptance,
            reward=reward,
            budget=budget,
            settle=settle,
        )
        self._client: Final = client
        self._calls: Final = CallBuilder(self._options)
        self._local_functions: LocalFunctions | None = None
        self._dispatcher: Dispatcher | None = None
        self._is_shut_down = False
        self._lock: Final = threading.Lock()

    @property
    def job(self) -> JobId | None:
        """The ID of the pool's job, or None until the pool is first used."""
        return None if self._dispatcher is None else self._dispatcher.job

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Schedule ``fn(*args, **kwargs)``, and return a future for its result.

        If the call fails, the future's exception is a ``TaskError``. Until it has finished, the call can be cancelled.

        Raises:
            ConfigurationError: Workers cannot run the function.
            UnsupportedValue: An argument is too large, or would not arrive unchanged.
            concurrent.futures.BrokenExecutor: The pool has lost its swarm.
            RuntimeError: The pool has been shut down.
        """
        definition, all_args, all_kwargs = resolve_function(fn, args, kwargs)
        self._calls.check(definition)
        dispatcher = self._start(definition)
        return dispatcher.add(self._calls.build(definition, all_args, all_kwargs, upload=dispatcher.upload))

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Call a function for each item of the iterables, and yield the results in the same order.

        If the iteration ends early, for example because a call failed, the remaining calls are cancelled.

        Args:
            fn: The function. It gets one argument from each iterable.
            iterables: The arguments. Without ``buffersize``, they are all submitted immediately.
            timeout: The number of seconds from now after which waiting for a result raises ``TimeoutError``.
            chunksize: Ignored, because the pool sends calls in batches by itself.
            buffersize: The maximum number of submitted calls whose results have not been yielded.
        """
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer or None")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be None or greater than 0")
        deadline = None if timeout is None else time.monotonic() + timeout
        submissions = (self.submit(fn, *args) for args in zip(*iterables, strict=False))
        futures: deque[Future[T]] = deque()
        try:
            futures.extend(itertools.islice(submissions, buffersize))
        except BaseException:
            _cancel_all(futures)
            raise
        return _yield_results(futures, submissions, deadline)

    def put(self, path: str | os.PathLike[str]) -> InputFile:
        """Upload a file, and return a handle that can be passed to any number of this pool's calls.

        A function receives the handle as a read-only ``pathlib.Path``. Each worker downloads the file once.

        Raises:
            OSError: The file cannot be read.
        """
        file = Path(path)
        file.stat()  # report a wrong path before a job is created
        ref = self._start().upload(file)
        return self._calls.add_file(InputFile(ref.cid, ref.size_bytes, file.name))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more calls, and close the job once the submitted ones have finished.

        Args:
            wait: Return only when that has happened. Ctrl-C during the wait cancels the calls.
            cancel_futures: Cancel all unfinished calls, including those that are running.
        """
        with self._lock:
            self._is_shut_down = True
        if self._dispatcher is None:
            return
        if cancel_futures:
            self._dispatcher.abort()
        self._dispatcher.close()
        if wait:
            self._dispatcher.wait()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        is_interrupted = error is not None and not isinstance(error, Exception)
        self.shutdown(cancel_futures=is_interrupted or isinstance(error, TimeoutError))

    def _start(self, definition: Definition | None = None) -> Dispatcher:
        """Return the dispatcher, after connecting and creating the job if this is the first use."""
        with self._lock:
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if self._dispatcher is None:
                self._dispatcher = self._open_job(definition.name if definition else None)
                weakref.finalize(self, self._dispatcher.close).atexit = False
        if definition is not None and self._local_functions is not None:
            self._local_functions.check(definition)
        return self._dispatcher

    def _open_job(self, default_name: str | None) -> Dispatcher:
        with ExitStack() as resources:
            client = self._client
            if client is None:
                client, self._local_functions = open_swarm(self._options, os.environ)
                resources.enter_context(client)
            if self._options.reward_wei:
                warn_of_gas(client, self._options)
            submission = self._options.apply_to(Submission(tasks=(), name=default_name))
            run = resources.enter_context(open_run(client, lambda: submission))
            watcher = Watcher(client, run.job, self._options.labels, is_local=self._local_functions is not None)
            return Dispatcher(run, resources.pop_all(), watcher)


def _yield_results(futures: deque[Future[T]], submissions: Iterator[Future[T]], deadline: float | None) -> Iterator[T]:
    """Yield the results in order, and submit another call for each."""
    try:
        while futures:
            futures[0].result(None if deadline is None else deadline - time.monotonic())
            futures.extend(itertools.islice(submissions, 1))
            yield futures.popleft().result()  # no variable keeps a large result alive
    finally:
        _cancel_all(futures)


def _cancel_all(futures: Iterable[Future[Any]]) -> None:
    for future in futures:
        if not future.cancel():
            future.exception()  # the caller has given up on it, so it is not reported as unread
