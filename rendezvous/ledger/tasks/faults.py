"""The routing of calls around the workers that fail them. ``rendezvous.ledger.policy.faults`` has the rules."""

from __future__ import annotations

from collections.abc import Iterator, Set
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import FailedItem
from rendezvous.ledger.models.rows import Loss, TaskRow, WorkerRow, decode_requirements, task_body
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.policy.faults import MAX_PROBE_INTERVAL_S, MAX_UNPROVEN_WAIT_S, Event, FaultRecord
from rendezvous.ledger.policy.quarantine import QUARANTINE_S, WINDOW_S
from rendezvous.ledger.policy.retry import MAX_HANDOVERS
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.rules import QUARANTINE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import release_task
from rendezvous.ledger.tasks.other_workers import iter_other_workers
from rendezvous.ledger.tasks.quarantine import POLICY
from swarm.content.call_reports import INPUT_TOO_LARGE, WORKER_FAULT
from swarm.model import Actor, Reason, Refusal, RefusalCode
from swarm.wire.workers import FUNCTION_FAILS, Stall, to_line

#: A worker has a record only if it has failed a call. The record also changes with its next result.
_OTHER_FAILURES: Final = Sql("""
    SELECT held_until FROM records WHERE host = :host AND worker <> :worker AND changed_at > :since
""")
_LATEST_GRANTS: Final = Sql("""
    SELECT demands.key, max(granted_at) FROM tasks
    JOIN lanes ON lanes.n = tasks.lane JOIN demands ON demands.n = lanes.demand
    WHERE tasks.worker = :worker AND tasks.status = 'active' GROUP BY demands.n
""")
_AWAITS_PROVEN: Final = Refusal(RefusalCode.PASSED_OVER, "the call waits for a worker that has completed its function")
_BODY: Final = Sql("SELECT body FROM task_bodies WHERE seq = :seq")
_MAX_NAME_LENGTH: Final = 200
_OWNER_HINT: Final = "fix the error on this machine; the worker is given an occasional call until one succeeds"


def has_other_worker(tx: Transaction, requirements: Requirements) -> bool:
    """Return whether a worker that is not passed over could run a call, now or after its current work."""
    return any(_iter_other_workers(tx, requirements))


def _iter_other_workers(
    tx: Transaction, requirements: Requirements, *, only_healthy: bool = False
) -> Iterator[WorkerRef]:
    suspected = tx.rule_cache.list_suspected(requirements) if only_healthy else {}
    others = iter_other_workers(tx, requirements, None, tried=requirements.passed_over)
    return (ref for ref in others if ref not in suspected)


def has_better_worker(tx: Transaction, worker: int, requirements: Requirements) -> bool:
    """Return whether a call that passes over this worker has another one to wait for."""
    return _should_wait(tx, _get_record(tx, worker, requirements), requirements, only_healthy=False)


def _should_wait(tx: Transaction, record: FaultRecord, requirements: Requirements, *, only_healthy: bool) -> bool:
    others = _iter_other_workers(tx, requirements, only_healthy=only_healthy)
    if record.is_blamed or (record.failures and tx.now - record.failures[0] < MAX_UNPROVEN_WAIT_S):
        return any(others)
    return any(_has_completed(tx, ref, requirements) or not _is_occupied(tx, ref, requirements) for ref in others)


def _has_completed(tx: Transaction, ref: WorkerRef, requirements: Requirements) -> bool:
    return (None, requirements.fault_scope, ref) in tx.fleet.proven


def _is_occupied(tx: Transaction, ref: WorkerRef, requirements: Requirements) -> bool:
    """Return whether a worker has calls, all of which are long calls of other functions."""
    (worker,) = tx.workers([ref])
    has_calls = False
    for key, granted_at in tx.db.rows(_LATEST_GRANTS, worker=worker.n):
        held = decode_requirements(key)
        if held.rules.uses_process:
            if held.fault_scope == requirements.fault_scope or tx.now - granted_at < MAX_UNPROVEN_WAIT_S:
                return False
            has_calls = True
    return has_calls


def awaits_proven_worker(tx: Transaction, worker: int, requirements: Requirements) -> bool:
    """Return whether a drop-in's failed call is kept from a worker that may have the same defect."""
    if not requirements.confirms_errors or requirements.disputed or requirements.reserved_for is not None:
        return False
    if not any(_get_record(tx, other, requirements).failures for other in requirements.passed_over):
        return False
    if _has_completed(tx, tx.worker_by_number(worker).ref, requirements):
        return False
    others = _iter_other_workers(tx, requirements, only_healthy=True)
    return any(_has_completed(tx, ref, requirements) for ref in others)


def _get_record(tx: Transaction, worker: int, requirements: Requirements) -> FaultRecord:
    return FaultRecord.decode(tx.rule_cache.fault_record(worker, requirements), now=tx.now)


def is_suspected(tx: Transaction, worker: int, requirements: Requirements) -> bool:
    """Return whether a worker is suspected or blamed for calls with these requirements."""
    return _get_record(tx, worker, requirements).is_probed


def check_faults(tx: Transaction, worker: int, requirements: Requirements, *, held_scopes: Set[str]) -> Refusal | None:
    """Reject an unproven or suspected worker, unless a probe is due or the call has no better worker."""
    record = _get_record(tx, worker, requirements)
    if not record.is_probed:
        return _AWAITS_PROVEN if awaits_proven_worker(tx, worker, requirements) else None
    is_due = record.probe_at <= tx.now and requirements.fault_scope not in held_scopes
    if _should_wait(tx, record, requirements, only_healthy=True):
        is_allowed = is_due and not requirements.passed_over  # a probe could use up a retry's last attempt
    else:
        is_allowed = is_due or not record.is_blamed
    return None if is_allowed else record.refuse(now=tx.now)


def record_failure(tx: Transaction, worker: WorkerRow, row: TaskRow, item: FailedItem) -> bool:
    """Count a call's failure against its worker. If that is in doubt, requeue the call and return True."""
    scope = row.requirements.fault_scope
    earlier = {failure.worker for failure in row.failures()}
    row.add_loss(Loss(worker.n, tx.now, is_failure=True))
    if scope is None:
        return False
    tx.hosts.place(row, passed_over=row.requirements.passed_over | {worker.n})
    is_proven = (row.job, scope, worker.ref) in tx.fleet.proven
    record = _get_record(tx, worker.n, row.requirements)
    is_call_at_fault = worker.n in earlier or not all(is_suspected(tx, other, row.requirements) for other in earlier)
    is_probe = _count_failure(tx, record, row, item, is_proven=is_proven, is_call_at_fault=is_call_at_fault)
    if record.failures:
        _save(tx, worker.n, scope, record)
    is_free = record.is_blamed or (worker.n not in earlier and _move_to_room(tx, worker, row, item))
    if not is_free:
        if row.attempts + 1 >= row.max_attempts or not (is_probe or _needs_confirmation(tx, row, item, is_proven)):
            return False
        row.attempts += 1
        row.reason, row.detail = item.reason, item.detail
    release_task(tx, row, Actor.LEDGER, reason=item.reason, detail=item.detail)
    return True


def _count_failure(
    tx: Transaction, record: FaultRecord, row: TaskRow, item: FailedItem, *, is_proven: bool, is_call_at_fault: bool
) -> bool:
    """Update a worker's record, and return whether the call was a probe."""
    lacks_room = item.reason == INPUT_TOO_LARGE and not is_proven  # a job's calls usually share their large inputs
    if is_call_at_fault and not (record.is_blamed or lacks_room):
        return False
    is_probe = record.is_blamed or (record.is_probed and _should_wait(tx, record, row.requirements, only_healthy=True))
    error = item.detail if item.reason == Reason.EXECUTOR_ERROR else f"{item.reason}: {item.detail}"
    record.add_failure(error, granted_at=row.granted_at or tx.now, is_probe=is_probe, is_proven=is_proven, now=tx.now)
    if lacks_room:
        record.apply(Event.STREAK)
        # Only a drop-in's scope ends with its job. The next job of a pool may have smaller inputs.
        record.probe_at = tx.now + (QUARANTINE_S if row.requirements.confirms_errors else MAX_PROBE_INTERVAL_S)
    return is_probe


def _move_to_room(tx: Transaction, worker: WorkerRow, row: TaskRow, item: FailedItem) -> bool:
    """Route a call that did not fit to another worker, and return whether there is one. This costs no attempt."""
    if item.reason == WORKER_FAULT or (item.reason == Reason.TOO_LARGE and item.retryable):
        return len(row.requirements.passed_over) <= MAX_HANDOVERS and has_other_worker(tx, row.requirements)
    if not row.requirements.confirms_errors or item.reason != INPUT_TOO_LARGE:
        return False
    if row.reason == Reason.EXECUTOR_ERROR and not has_other_worker(tx, row.requirements):
        tx.hosts.place(row, passed_over=frozenset({worker.n}))  # the caller must get that exception, not this error
    return has_other_worker(tx, row.requirements)


def _needs_confirmation(tx: Transaction, row: TaskRow, item: FailedItem, is_proven: bool) -> bool:
    if is_proven or not row.requirements.confirms_errors or item.reason != Reason.EXECUTOR_ERROR:
        return False
    return item.detail != row.detail and has_other_worker(tx, row.requirements)


def record_result(tx: Transaction, worker: WorkerRow, row: TaskRow) -> None:
    """Clear the record of a worker that has returned a result."""
    scope = row.requirements.fault_scope
    if scope is None:
        return
    tx.fleet.proven[row.job, scope, worker.ref] = True
    tx.fleet.proven[None, scope, worker.ref] = True
    record = _get_record(tx, worker.n, row.requirements)
    if record.is_blamed:
        _log(tx, "quarantine_lifted", worker.ref, scope, why="it returned a result")
    if record.failures:
        record.apply(Event.RESULT)
        _save(tx, worker.n, scope, FaultRecord(state=record.state))


def blame_failed_workers(tx: Transaction, row: TaskRow) -> None:
    """Judge the suspected workers that failed a call which has now been completed."""
    scope = row.requirements.fault_scope
    for failure in row.failures():
        record = _get_record(tx, failure.worker, row.requirements)
        if scope is None or not record.is_probed:
            continue
        was_blamed = record.is_blamed
        host = tx.hosts.named(scope).n
        others = tx.db.rows(_OTHER_FAILURES, host=host, worker=failure.worker, since=tx.now - WINDOW_S)
        if not record.is_in_streak(failure.at, is_flaky=any(probe_at is None for (probe_at,) in others)):
            continue
        record.contradict(_read_function(tx, row), have_others_failed=bool(others), now=tx.now)
        _save(tx, failure.worker, scope, record)
        if record.is_blamed and not was_blamed:
            tx.next(QUARANTINE)
            _log(tx, "quarantined", tx.worker_by_number(failure.worker).ref, scope, why=record.blame or "")


def _read_function(tx: Transaction, row: TaskRow) -> str:
    """Return the name of a call's function, which its kind may have shortened."""
    ((body,),) = tx.db.rows(_BODY, seq=row.seq)
    return str(task_body(row, body, signed=False).spec.get("function", row.requirements.kind))[:_MAX_NAME_LENGTH]


def list_own_faults(tx: Transaction, worker: int) -> tuple[Stall, ...]:
    """Describe the functions that a worker is blamed for, to its owner."""
    blamed = (record for record in tx.rule_cache.fault_records(worker) if record.is_quarantined(tx.now))
    messages = {to_line(f"this worker {record.quarantined_why}") for record in blamed}
    return tuple(Stall(code=FUNCTION_FAILS, message=message, hint=_OWNER_HINT) for message in sorted(messages))


def _save(tx: Transaction, worker: int, scope: str, record: FaultRecord) -> None:
    tx.rule_cache.save_fault_record(worker, tx.hosts.named(scope).n, scope, record.encode())


def _log(tx: Transaction, action: str, worker: WorkerRef, scope: str, *, why: str) -> None:
    log_action(tx, who=POLICY, action=action, subject=f"{worker.address}:{worker.instance} from {scope}", why=why)
