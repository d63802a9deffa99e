"""The summary of a job's function calls (``/v1/jobs/{id}/calls``), which the dashboard shows too."""

from __future__ import annotations

import math
import statistics
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from rendezvous.api.http.request import Call
from rendezvous.api.operator.workers import id_of
from rendezvous.api.resources import ApiServer
from rendezvous.apps.functions.ledger.calls import (
    RECENT_CALLS,
    TIMED_CALLS,
    CallAttempt,
    CallReader,
    JobAttempts,
    Outcome,
)
from rendezvous.errors import job_not_found
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.reader import LedgerReader
from swarm.content.calls import read_away_s
from swarm.content.task_names import name_task, read_error
from swarm.model import Refusal, Status
from swarm.system.text.counts import number_of
from swarm.system.text.ids import shorten_address, shorten_id
from swarm.wire import JobView
from swarm.wire.summaries import CallError, CallSummary, RunTimes, SlowCall, WorkerCalls

MAX_ERRORS: Final = 20
MAX_BUNDLES: Final = 10


async def call_summary(server: ApiServer, call: Call) -> CallSummary | Refusal:
    """Summarise a job's function calls: run times, each worker's attempts, the slowest calls, and errors.

    The summary of a large job covers only its latest calls, as `omissions` explains.
    """
    job_id, owner, now = call.path("id"), call.identity.owner_filter, server.wall()
    names = list_worker_names(server)
    live = {worker.ref for worker in server.fleet.live()}

    def read(reader: LedgerReader) -> CallSummary | Refusal:
        job = reader.job(job_id, owner)
        if job is None:
            return job_not_found(job_id)
        attempts = CallReader(reader).job_attempts(job, now=now)
        summary = summarize_calls(reader, job, attempts, names)
        absences = _find_absences(reader, attempts.recent, live, now=now)
        return replace(summary, workers=tuple(replace(one, away_until=absences.get(one.id)) for one in summary.workers))

    return await server.ledger.read(read)


def _find_absences(
    reader: LedgerReader, attempts: Iterable[CallAttempt], live: Container[WorkerRef], *, now: float
) -> dict[str, float]:
    """Return the time until which a call with a checkpoint waits for each offline worker, by the worker's ID."""
    absences: dict[str, float] = {}
    for attempt in attempts:
        if attempt.outcome is not Outcome.RUNNING or attempt.worker is None or attempt.worker in live:
            continue
        view = None if id_of(attempt.worker) in absences else reader.task(attempt.task, now=now)
        if view is not None and view.lease_s is not None and read_away_s(view.spec):
            absences[id_of(attempt.worker)] = now + view.lease_s
    return absences


def list_worker_names(server: ApiServer) -> dict[WorkerRef, str]:
    """Return the names of the listed workers that have one. A name that several share is made unique."""
    named = {worker.ref: worker.facts.name for worker in server.fleet.all() if worker.facts.name}
    uses = Counter(named.values())
    return {
        ref: name if uses[name] == 1 else f"{name} ({ref.address[-4:]}:{ref.instance[-4:]})"
        for ref, name in named.items()
    }


def summarize_calls(
    reader: LedgerReader, job: JobView, attempts: JobAttempts, names: Mapping[WorkerRef, str]
) -> CallSummary:
    by_worker: dict[WorkerRef, list[CallAttempt]] = {}
    for attempt in attempts.recent:
        if attempt.worker is not None:
            by_worker.setdefault(attempt.worker, []).append(attempt)
    workers = [_summarize_worker(ref, _name_worker(ref, names), own) for ref, own in by_worker.items()]
    errors = group_errors(reader, [*attempts.older_failures, *attempts.recent], names)
    calls = len({attempt.task for attempt in attempts.recent})
    omissions = list(_list_omissions(job, attempts, calls, errors))
    bundles = CallReader(reader).list_bundles(job.id, limit=MAX_BUNDLES + 1)
    if len(bundles) > MAX_BUNDLES:
        omissions.append(f"Only the latest {MAX_BUNDLES} versions of the code are listed.")
    return CallSummary(
        calls=calls,
        run_times=_measure_run_times(attempts.recent),
        workers=tuple(sorted(workers, key=lambda worker: (worker.name.casefold(), worker.id))),
        slowest=tuple(
            SlowCall(
                task=attempt.task,
                call=_name_call(reader, attempt),
                status=attempt.outcome.value,
                worker=_name_worker(attempt.worker, names),
                run_s=round(attempt.run_s, 3),
            )
            for attempt in attempts.slowest
        ),
        errors=errors,
        omissions=tuple(omissions),
        bundles=tuple(bundles[:MAX_BUNDLES]),
        wage_wei=None if attempts.wage_wei is None else str(attempts.wage_wei),
    )


def group_errors(
    reader: LedgerReader, attempts: Iterable[CallAttempt], names: Mapping[WorkerRef, str]
) -> tuple[CallError, ...]:
    """Group failed attempts by their exception, and return the ``MAX_ERRORS`` groups that failed the most calls."""
    groups: dict[str, list[CallAttempt]] = {}
    for attempt in attempts:
        if attempt.outcome is Outcome.FAILED:
            error, _ = read_error(attempt.reason, attempt.detail)
            groups.setdefault(error, []).append(attempt)
    failed_calls = {error: sum(attempt.is_dead_letter for attempt in group) for error, group in groups.items()}
    errors = []
    for error in sorted(groups, key=lambda error: (-failed_calls[error], -len(groups[error]), error))[:MAX_ERRORS]:
        group = groups[error]
        example = max(group, key=lambda attempt: attempt.is_dead_letter)  # only a dead letter keeps its output
        workers = Counter(_name_worker(attempt.worker, names) for attempt in group if attempt.worker is not None)
        errors.append(
            CallError(
                error=error,
                attempts=len(group),
                failed_calls=failed_calls[error],
                workers=dict(workers.most_common()),
                task=example.task,
                call=_name_call(reader, example),
                message=read_error(example.reason, example.detail)[1],
            )
        )
    return tuple(errors)


def _summarize_worker(ref: WorkerRef, name: str, attempts: Sequence[CallAttempt]) -> WorkerCalls:
    outcomes = Counter(attempt.outcome for attempt in attempts)
    return WorkerCalls(
        id=id_of(ref),
        name=name,
        completed=outcomes[Outcome.COMPLETED],
        failed=outcomes[Outcome.FAILED],
        running=outcomes[Outcome.RUNNING],
        run_times=_measure_run_times(attempts),
    )


def _measure_run_times(attempts: Iterable[CallAttempt]) -> RunTimes | None:
    times_s = sorted(round(attempt.run_s, 3) for attempt in attempts if attempt.outcome is Outcome.COMPLETED)
    if not times_s:
        return None
    p95_s = times_s[math.ceil(0.95 * len(times_s)) - 1]
    return RunTimes(median_s=round(statistics.median(times_s), 3), p95_s=p95_s, max_s=times_s[-1])


def _name_worker(ref: WorkerRef | None, names: Mapping[WorkerRef, str]) -> str:
    return "" if ref is None else names.get(ref) or shorten_address(ref.address)


def _name_call(reader: LedgerReader, attempt: CallAttempt) -> str:
    if attempt.call is not None:
        return attempt.call
    task = reader.task(attempt.task)
    return f"task {shorten_id(attempt.task)}" if task is None else name_task(task)


def _list_omissions(job: JobView, attempts: JobAttempts, calls: int, errors: Sequence[CallError]) -> Iterator[str]:
    if not attempts.recent and not errors and not attempts.archived:
        return
    # In a smaller job, a difference only means that calls started between the queries.
    if job.total > RECENT_CALLS and calls < attempts.started:
        yield (
            f"Run times, workers and retried errors cover only the latest {calls:,} of the {attempts.started:,} calls "
            "that have started."
        )
    if attempts.started > TIMED_CALLS:
        yield f"Only the latest {TIMED_CALLS:,} calls were searched for the slowest."
    listed, failed = sum(error.failed_calls for error in errors), job.counts.get(Status.FAILED, 0)
    if listed < failed:
        yield f"The errors account for {listed:,} of the {failed:,} failed calls."
    elif len(errors) == MAX_ERRORS:
        yield f"At most {MAX_ERRORS} errors are listed."
    if attempts.abridged:
        yield f"Only the last attempt is included for {number_of(attempts.abridged, 'long call', grouped=True)}."
    if attempts.archived:
        yield f"The summary excludes {number_of(attempts.archived, 'archived task', grouped=True)}."
