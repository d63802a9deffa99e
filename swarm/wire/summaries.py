"""Summaries for people: a job's function calls, and search results."""

from __future__ import annotations

from swarm.wire.base import Response


class RunTimes(Response, frozen=True, kw_only=True):
    """The run times of completed attempts, each from its grant until the root received the result."""

    median_s: float
    p95_s: float
    max_s: float


class WorkerCalls(Response, frozen=True, kw_only=True):
    """One worker's attempts at a job's calls. An attempt that was retried or lost counts as failed."""

    #: ``ADDRESS:INSTANCE``.
    id: str
    #: Its name, or else its short address.
    name: str
    completed: int
    failed: int
    running: int
    run_times: RunTimes | None = None
    #: If the worker is offline, the time until which a call with a checkpoint waits for it.
    away_until: float | None = None


class SlowCall(Response, frozen=True, kw_only=True):
    """A call and the run time of its latest attempt. ``worker`` is a ``WorkerCalls.name``."""

    task: str
    call: str
    status: str
    worker: str
    run_s: float


class CallError(Response, frozen=True, kw_only=True):
    """The attempts that failed with one exception, or for one reason if none was raised."""

    error: str
    attempts: int
    #: The number of calls that ended with this error. The other attempts were retried.
    failed_calls: int
    #: The number of attempts by ``WorkerCalls.name``, most first.
    workers: dict[str, int]
    #: This and the following fields describe one example.
    task: str
    call: str
    message: str


class CallSummary(Response, frozen=True, kw_only=True):
    """The run times, workers and errors of a job's function calls. It is empty for other jobs."""

    #: The number of recent calls that ``run_times`` and ``workers`` cover.
    calls: int = 0
    run_times: RunTimes | None = None
    workers: tuple[WorkerCalls, ...] = ()
    slowest: tuple[SlowCall, ...] = ()
    errors: tuple[CallError, ...] = ()
    #: One sentence for each part of a large job that the summary leaves out.
    omissions: tuple[str, ...] = ()
    #: The CID of each version of the code that the calls bring, newest first.
    bundles: tuple[str, ...] = ()
    #: The reward per core-hour of the recent calls, if they have rewards.
    wage_wei: str | None = None


class SearchMatch(Response, frozen=True, kw_only=True):
    """A search result. ``type`` is job, task or worker."""

    type: str
    id: str
    name: str
    status: str


class SearchResults(Response, frozen=True, kw_only=True):
    """The matching jobs, tasks and workers. ``has_more`` is true if some were left out."""

    matches: tuple[SearchMatch, ...] = ()
    has_more: bool = False
