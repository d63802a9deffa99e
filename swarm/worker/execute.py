"""Execution of granted tasks within their limits.

Each execution runs in a cancel scope that is cancelled when its lease is lost, whatever the executor is doing. This
step is independent of polling and uploads.
"""

from __future__ import annotations

import math
import os
import re
from collections.abc import Callable, Mapping

import msgspec
import structlog

from swarm.content.capture import NO_ROUTE, KindLost, MissingAddressFamily, TaskDeclined, clamp_retry_after
from swarm.content.manifest import Manifest, UrlOutcome
from swarm.errors import StoreFull
from swarm.executors.base import Execution, Executor, TaskDeferred, TaskFailed, Tools
from swarm.executors.details import clean
from swarm.executors.families import get_family, run_executor
from swarm.executors.tracebacks import describe_exception, find_hint
from swarm.model import Address, Reason
from swarm.protocol.poll import Grant
from swarm.wire import REASON_PATTERN, TaskBody
from swarm.wire.codec import fit_report
from swarm.worker.leasing.executions import Executions
from swarm.worker.results import Deferred, Executed, Failure, Result

log = structlog.get_logger()


async def run_grant(
    grant: Grant,
    executors: Mapping[str, Executor],
    tools: Callable[[Grant], Tools],
    *,
    versions: Mapping[str, str],
    executions: Executions,
    clock: Callable[[], float],
) -> Result | None:
    """Execute a grant and return its result, or None if it was stopped. Exceptions are converted to results."""
    task = grant.task
    started_at = clock()

    def failure(reason: str, detail: str, **fields: object) -> Failure:
        if re.fullmatch(REASON_PATTERN, reason) is None:  # an invalid code would make the root reject the poll
            reason, detail = Reason.EXECUTOR_ERROR, f"invalid failure reason {reason!r}: {detail}"
        return Failure(grant=grant, reason=reason, detail=clean(detail), ran_s=clock() - started_at, **fields)  # type: ignore[arg-type]

    executor = executors.get(task.kind)
    if executor is None:
        return failure(Reason.BAD_SPEC, f"this worker has no executor for {task.kind}")
    try:
        grant_tools = tools(grant)
        with executions.scope(grant.fence, limit_s=_choose_limit_s(executor, task)) as running:
            execution = await run_executor(executor, task, grant_tools)
    except TaskFailed as exc:
        wait_s = None if exc.retry_after_s is None else clamp_retry_after(exc.retry_after_s)
        report = fit_report(exc.report)
        return failure(_choose_reason(exc), exc.detail, retryable=exc.retryable, retry_after_s=wait_s, report=report)
    except TaskDeferred as deferred:
        if isinstance(deferred, TaskDeclined) and not deferred.is_temporary:
            return failure(Reason.WORKER_DECLINED, deferred.detail)
        return Deferred(
            grant=grant,
            detail=clean(deferred.detail),
            retry_after_s=deferred.retry_after_s,
            site_held=deferred.site_held,
            is_kind_lost=isinstance(deferred, KindLost),
        )
    except StoreFull as full:
        return Deferred.for_full_disk(grant, full)
    except Exception as exc:  # supervision boundary: a bug in a plugin fails only one task
        if hint := find_hint(exc):
            exc.add_note(hint)
        log.exception("executor_broke", kind=task.kind)
        return failure(Reason.EXECUTOR_ERROR, describe_exception(exc, task, os.environ))
    if running.scope.cancelled_caught:
        if running.stopped is None:
            return failure(Reason.RUN_TOO_LONG, f"the task did not finish within {task.max_run_s:g} s")
        log.info("execution_stopped", why=running.stopped, ran_s=round(clock() - started_at, 3))
        return None
    if not hasattr(execution, "outcomes"):
        return failure(Reason.EXECUTOR_ERROR, f"run() must return an Execution, not {type(execution).__name__}")
    if not any(outcome.reason is None for outcome in execution.outcomes):
        first = next(iter(execution.outcomes), None)
        return failure(
            first.reason if first is not None and first.reason is not None else Reason.EXECUTOR_ERROR,
            first.detail if first is not None else "the executor returned no outcome",
        )
    manifest = manifest_of(
        grant, execution, worker=grant_tools.worker, versions={**versions, task.kind: executor.version}
    )
    return Executed(grant=grant, manifest=manifest, ran_s=clock() - started_at)


def manifest_of(grant: Grant, execution: Execution, *, worker: Address, versions: Mapping[str, str]) -> Manifest:
    return Manifest(
        task=grant.task.id,
        worker=worker,
        kind=grant.task.kind,
        meta=grant.task.meta,
        outcomes=tuple(_sanitize_outcome(outcome) for outcome in execution.outcomes),
        versions=dict(versions),
    )


def _choose_limit_s(executor: Executor, task: TaskBody) -> float:
    return math.inf if get_family(executor).applies_time_limit else task.max_run_s


def _sanitize_outcome(outcome: UrlOutcome) -> UrlOutcome:
    return msgspec.structs.replace(outcome, detail=clean(outcome.detail)) if outcome.detail else outcome


def _choose_reason(error: TaskFailed) -> str:
    """Return the reason to report. With ``no_route``, the root passes the task to another worker."""
    return NO_ROUTE if isinstance(error, MissingAddressFamily) else error.reason
