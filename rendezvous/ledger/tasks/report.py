"""The first half of a poll: recording results, failures, releases and lease renewals.

A batch of polls is processed in order, with its tasks read together and its changes written together. ``claim``
implements the second half.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import Any, Final

import msgspec
import orjson

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.hooks import Judges
from rendezvous.ledger.models.ops import (
    DoneItem,
    FailedItem,
    LeaseRef,
    ProcessPoll,
    RenewedLease,
    SignedCompletion,
    TaskOutcome,
)
from rendezvous.ledger.models.rows import TaskRow, WorkerRow
from rendezvous.ledger.policy.slow_hosts import SLOW_S
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.assignee import (
    check_lease,
    is_assignee,
    is_live,
    not_found,
    repeated_failure,
    repeated_release,
    repeated_result,
)
from rendezvous.ledger.tasks.failures import (
    fail,
    fail_if_denied,
    hand_over,
    handle_worker_restart,
    release_task,
    set_report,
)
from rendezvous.ledger.tasks.quarantine import Report, clear_strikes, handle_block_report, record_accepted_result
from rendezvous.ledger.tasks.renewals import compute_usual_end, renew_lease, resume_for_report, resume_running_call
from rendezvous.ledger.tasks.reservations import use_reservation
from rendezvous.ledger.tasks.slow_hosts import record_duration, record_slow_leases
from rendezvous.ledger.tasks.spot_checks import (
    record_passed_check,
)
from rendezvous.ledger.tasks.unstarted import UNSTARTED
from swarm.content.capture import NO_ROUTE
from swarm.content.manifest import RENDER_LABEL
from swarm.model import (
    REPLACED,
    Actor,
    Reason,
    Refusal,
    RefusalCode,
    Status,
    TaskId,
    Transition,
)
from swarm.wire.codec import fit_report

#: The number of boot IDs stored per worker. A late poll from an earlier boot must not take the current boot's leases.
MAX_BOOTS: Final = 8

#: Only the columns needed to verify a lease, which cost a quarter as much as the full row.
LEASES: Final = Sql("""
    SELECT tasks.worker, tasks.seq, tasks.id, tasks.fence, tasks.boot, tasks.lease_until, tasks.granted_at
    FROM json_each(:workers) AS j JOIN tasks ON tasks.worker = j.value AND tasks.status = 'active'
""")
UPDATE_BOOTS: Final = Sql("UPDATE workers SET boots = :boots WHERE n = :n")
UPDATE_PREFIX: Final = Sql("UPDATE workers SET prefix = :prefix WHERE n = :n")
INSERT_MANIFEST: Final = Sql("""
    INSERT INTO manifests (cid, body, record_cid, record) VALUES (:cid, :body, :record_cid, :record)
    ON CONFLICT DO NOTHING
""")
PUT_RECEIPT: Final = Sql("""
    INSERT INTO receipts (task, generation, fence, worker, payout, result, reward_wei, signature, accepted_at)
    VALUES (:task, :generation, :fence, :worker, :payout, :result, :reward_wei, :signature, :accepted_at)
    ON CONFLICT (task, generation) DO UPDATE SET fence = excluded.fence, worker = excluded.worker,
        payout = excluded.payout, result = excluded.result, reward_wei = excluded.reward_wei,
        signature = excluded.signature, accepted_at = excluded.accepted_at, acceptance = NULL
""")


class PollState(msgspec.Struct, eq=False):
    """The state of one poll while its batch is processed.

    Args:
        op: the worker's request.
        worker: the worker's row.
        outdated: the poll comes from an earlier boot. It may report its tasks, but gets no new ones.
        leases: the tasks that the worker held before this poll, excluding ``kept``. Not loaded for partial polls.
        kept: the tasks whose leases match the poll and need no processing.
        again: the live leases whose grants were lost in transit and must be resent.
        earned: the poll reported a result that is paid with a voucher.
        rewarded: the reported results of tasks with rewards that were last granted to this worker.
        manifests: the inline manifests to insert.
        granted: (task, body, lease duration in seconds, is resent) for each grant.
    """

    op: ProcessPoll
    worker: WorkerRow
    outdated: bool = False
    leases: Sequence[TaskRow] = ()
    kept: frozenset[TaskId] = frozenset()
    again: Sequence[TaskRow] = ()
    ended: list[TaskOutcome] = []
    manifests: list[dict[str, Any]] = []
    renewed: list[RenewedLease] = []
    lost: list[int] = []
    cancelled: list[TaskId] = []
    granted: list[tuple[TaskRow, str, float, bool]] = []
    refused: dict[TaskId, Refusal] = {}
    earned: bool = False
    paused: str | None = None
    retry_after_s: float | None = None
    at_limit: bool = False
    rewarded: list[tuple[TaskRow, str]] = []

    @property
    def worker_name(self) -> str:
        return self.op.facts.name or self.worker.ref.address


def process_reports(tx: Transaction, ops: Sequence[ProcessPoll], judges: Judges) -> list[PollState]:
    """Process everything in a batch of polls except the granting of new tasks."""
    fetch_tasks = tx.prefetch_tasks(task for op in ops for task in _referenced_tasks(op))
    polls = [PollState(op, worker) for op, worker in zip(ops, tx.workers([op.worker for op in ops]), strict=True)]
    tasks = fetch_tasks()
    for poll in polls:
        _register_worker(tx, poll)
    _read_leases(tx, [poll for poll in polls if not poll.op.partial and not poll.outdated], tasks)
    tasks |= {row.id: row for poll in polls for row in poll.leases}
    tasks |= tx.tasks_by_id(
        ref.task for poll in polls for ref in poll.op.held if ref.task not in poll.kept and ref.task not in tasks
    )
    reports: list[Report] = []
    for poll in polls:
        reports += _process_poll(tx, poll, tasks, judges)
    tx.db.write(INSERT_MANIFEST, [manifest for poll in polls for manifest in poll.manifests])
    tx.write()
    for report in reports:  # only after all of the batch's outcomes are recorded
        handle_block_report(tx, report)
    return polls


def _referenced_tasks(op: ProcessPoll) -> Iterator[TaskId]:
    """Yield the tasks whose full rows a poll needs. For tasks that are merely held, the lease may be enough."""
    for items in (op.done, op.failed, op.released, op.renew):
        if items:
            yield from [item.task for item in items]
    yield from op.offers
    yield from (lease.task for lease, _ in op.charges)


def _register_worker(tx: Transaction, poll: PollState) -> None:
    """Mark the worker as live. A boot ID that has not been seen before becomes its current boot."""
    op, worker = poll.op, poll.worker
    if op.facts.kinds:  # single-task API calls carry no worker facts
        tx.fleet.record_poll(op.worker, op.facts, now=tx.now)
    if op.facts.prefix is not None and op.facts.prefix != worker.prefix:
        worker.prefix = op.facts.prefix
        tx.db.write(UPDATE_PREFIX, [{"prefix": worker.prefix, "n": worker.n}])
    if op.boot in worker.boots:
        poll.outdated = op.boot != worker.boots[0]
    elif not op.partial:
        worker.boots = [op.boot, *worker.boots][:MAX_BOOTS]
        tx.db.write(UPDATE_BOOTS, [{"boots": orjson.dumps(worker.boots).decode(), "n": worker.n}])


def _read_leases(tx: Transaction, polls: Sequence[PollState], tasks: Container[TaskId]) -> None:
    """Load the workers' leased tasks, except for those that match the poll and are not in ``tasks``."""
    if not polls:
        return
    held: dict[int, list[Any]] = {}
    for worker, *lease in tx.db.rows(LEASES, workers=list({poll.worker.n for poll in polls})):
        held.setdefault(worker, []).append(lease)
    for poll in polls:
        op, leases = poll.op, held.get(poll.worker.n, ())
        if op.held:
            reported, since = set(op.held), tx.now - SLOW_S
            poll.kept = frozenset(
                task
                for _, task, fence, boot, until, granted_at in leases
                if boot == op.boot and (until or 0.0) > tx.now and (granted_at or 0.0) >= since
                if task not in tasks and LeaseRef(task, fence) in reported
            )
        poll.leases = tx.tasks([lease[0] for lease in leases if lease[1] not in poll.kept])
        record_slow_leases(tx, poll.worker.ref, poll.leases)


def _process_poll(tx: Transaction, poll: PollState, tasks: dict[TaskId, TaskRow], judges: Judges) -> Iterator[Report]:
    op, worker = poll.op, poll.worker
    for lease, requests in op.charges:
        row = tasks.get(lease.task)
        if row is None or row.status is not Status.ACTIVE or (row.worker, row.fence) != (worker.n, lease.fence):
            continue
        if RENDER_LABEL in row.requirements.requires.labels:  # otherwise any worker could pause the whole swarm
            tx.hosts.charge(row.host, requests)
    for done in op.done:
        outcome = _handle_result(tx, poll, tasks.get(done.task), done, judges)
        poll.ended.append(TaskOutcome(task=done.task, fence=done.fence, outcome=outcome))
    for failed in op.failed:
        row = tasks.get(failed.task)
        is_retry = row is not None and row.reason == Reason.BLOCKED
        outcome, is_new = _handle_failure(tx, poll, row, failed, judges)
        poll.ended.append(TaskOutcome(task=failed.task, fence=failed.fence, outcome=outcome))
        if row is not None and is_new and (failed.reason == Reason.BLOCKED or failed.retry_after_s is not None):
            reason = f"{failed.reason}: {failed.detail}" if failed.detail else failed.reason
            yield Report(row=row, worker=worker, why=reason, retry_after_s=failed.retry_after_s, is_retry=is_retry)
    for released in op.released:
        outcome = _handle_release(
            tx, worker, tasks.get(released.task), released, is_unstarted=released.task in op.unstarted
        )
        poll.ended.append(TaskOutcome(task=released.task, fence=released.fence, outcome=outcome))
    interrupted = [row for row in poll.leases if _is_interrupted(row, op)]
    for row in interrupted:
        handle_worker_restart(tx, row, interrupted=len(interrupted))
    renewing = set(op.renew)
    for ref in dict.fromkeys((*op.held, *op.renew)):
        if ref.task not in poll.kept:
            _handle_held_lease(tx, tasks.get(ref.task), poll, ref, renew=ref in renewing)
    if poll.leases:
        mentioned = {ref.task for items in (op.done, op.failed, op.released, op.held, op.renew) for ref in items}
        poll.again = [row for row in poll.leases if row.id not in mentioned and is_live(row, now=tx.now)]


def _is_interrupted(row: TaskRow, op: ProcessPoll) -> bool:
    """Return whether a restart has lost a lease. The root may have asked for a result to be reported again."""
    if row.status is not Status.ACTIVE or row.boot == op.boot:
        return False
    return not any((item.task, item.fence) == (row.id, row.fence) for items in (op.held, op.done) for item in items)


def _handle_result(
    tx: Transaction, poll: PollState, row: TaskRow | None, item: DoneItem, judges: Judges
) -> Status | Refusal:
    worker = poll.worker
    if row is None:
        return not_found(item.task)
    if row.reward_wei != "0" and (row.worker, row.fence) == (worker.n, item.fence):
        poll.rewarded.append((row, item.cid))
    stored = repeated_result(row, worker.n, item)
    if stored is not None:
        return stored
    if refusal := _check_reporter(tx, row, worker.n, item.fence):
        return refusal
    if not item.verified:  # granted after the API server's check, so an honest worker cannot have a result yet
        return Refusal(RefusalCode.RESULT_UNREADABLE, "the result has not been verified yet; report it again")
    if item.signed is not None and item.signed.generation != row.funding_generation:
        return Refusal(
            RefusalCode.SIGNATURE_INVALID,
            f"the completion is signed for generation {item.signed.generation}, but the task is at "
            f"generation {row.funding_generation}; sign the generation in the grant",
        )
    use_reservation(tx, row)
    row.ran_s = item.ran_s or None
    reviewed = judges[row.requirements.rules].review_result(tx, poll, row, item)
    return _accept(tx, poll, row, reviewed) if isinstance(reviewed, DoneItem) else reviewed


def _check_reporter(tx: Transaction, row: TaskRow, worker: int, fence: int) -> Refusal | None:
    """Reject a result unless this worker may still complete the task."""
    if fail_if_denied(tx, row):
        return check_lease(row, worker, fence, now=tx.now)
    resume_for_report(tx, row, worker, fence)
    refusal = check_lease(row, worker, fence, now=tx.now)
    if refusal is None or _is_honoured_after_cancel(tx, row, worker, fence):
        return None
    return refusal


def _accept(tx: Transaction, poll: PollState, row: TaskRow, item: DoneItem) -> Status:
    _record_statistics(tx, row, poll, done=True)
    if item.is_right:
        record_passed_check(tx, poll.worker, row, item)
    _complete(tx, poll, row, item)
    return Status.COMPLETED


def _complete(tx: Transaction, poll: PollState, row: TaskRow, item: DoneItem) -> None:
    worker = poll.worker
    if item.signed is not None:
        _save_receipt(tx, row, worker, item, item.signed)
    row.attempts += 1
    row.is_unpaid = not item.has_news or (item.accepted and row.on_channels)
    if row.is_unpaid and item.has_news and row.reward_wei != "0":
        tx.money.keep_charge(row)
    row.result = item.cid
    row.result_bytes = item.size_bytes
    row.lease_until = None
    row.detail = item.detail
    if row.reason != REPLACED:  # or else the result was in flight when its task was cancelled
        row.reason = item.reason
    row.accepted = tx.now  # any spot check has already passed
    if item.manifest is not None:
        poll.manifests.append(_build_manifest_row(item))
    tx.add_credit(worker.n, row)
    tx.transition(row, Transition.COMPLETE, Status.COMPLETED, Actor.ASSIGNEE)
    poll.earned = poll.earned or (row.on_channels and row.reward_wei != "0" and not row.is_unpaid)
    record_accepted_result(tx, worker)
    clear_strikes(tx, worker, row)
    if row.requirements.has_context:
        tx.rule_cache.record_profile_outcome(row.requirements, accepted=True)


def _build_manifest_row(item: DoneItem) -> dict[str, Any]:
    row = {"cid": item.cid, "body": item.manifest, "record_cid": None, "record": None}
    if item.call_record is not None and item.inline_record is not None:
        row |= {"record_cid": item.call_record.cid, "record": item.inline_record}
    return row


def _is_honoured_after_cancel(tx: Transaction, row: TaskRow, worker: int, fence: int) -> bool:
    """Return whether a cancelled task may still complete: it has a funded reward and its lease would still be live."""
    return (
        row.status is Status.CANCELLED
        and (row.worker, row.fence) == (worker, fence)
        and row.lease_until is not None
        and row.lease_until > tx.now
        and row.reward_wei != "0"
        and tx.money.may_still_complete(row)
    )


def _save_receipt(tx: Transaction, row: TaskRow, worker: WorkerRow, item: DoneItem, signed: SignedCompletion) -> None:
    receipt = {
        "task": row.id,
        "generation": row.funding_generation,
        "fence": item.fence,
        "worker": worker.ref.address,
        "payout": signed.payout,
        "result": item.cid,
        "reward_wei": row.reward_wei,
        "signature": signed.signature,
        "accepted_at": tx.now,
    }
    tx.db.write(PUT_RECEIPT, [receipt])


def _handle_failure(
    tx: Transaction, poll: PollState, row: TaskRow | None, item: FailedItem, judges: Judges
) -> tuple[Status | Refusal, bool]:
    """Return the response to a failure report, and whether it is a new failure."""
    worker = poll.worker
    if row is None:
        return not_found(item.task), False
    resume_for_report(tx, row, worker.n, item.fence)
    outcome = repeated_failure(row, worker.n, item) or check_lease(row, worker.n, item.fence, now=tx.now)
    if outcome is not None:
        return outcome, False
    use_reservation(tx, row)
    detail = item.detail
    if item.reason in (Reason.ADDRESS_REFUSED, Reason.WORKER_DECLINED, NO_ROUTE):
        detail = f"{detail} (worker {poll.worker_name})"
        if hand_over(tx, row, worker.n, detail=detail, is_declined=item.reason == Reason.WORKER_DECLINED):
            return row.status, False
    if judges[row.requirements.rules].review_failure(tx, poll, row, item):
        return row.status, True  # a block or a rate limit still counts
    _record_statistics(tx, row, poll, done=False)
    row.ran_s = item.ran_s or None
    is_rate_limit = item.retry_after_s is not None
    fail(
        tx,
        row,
        Actor.ASSIGNEE,
        reason=item.reason,
        detail=detail,
        retry_hint=item.retryable,
        is_rate_limit=is_rate_limit,
    )
    if item.report and row.status is Status.FAILED:
        set_report(tx, row, fit_report(item.report))
    if row.requirements.has_context and item.reason == Reason.BLOCKED and not is_rate_limit:
        tx.rule_cache.record_profile_outcome(row.requirements, accepted=False)
    return row.status, True


def _handle_release(
    tx: Transaction, worker: WorkerRow, row: TaskRow | None, ref: LeaseRef, *, is_unstarted: bool
) -> Status | Refusal:
    if row is None:
        return not_found(ref.task)
    resume_for_report(tx, row, worker.n, ref.fence)
    outcome = repeated_release(row, worker.n, ref.fence) or check_lease(row, worker.n, ref.fence, now=tx.now)
    if outcome is not None:
        return outcome
    release_task(tx, row, Actor.ASSIGNEE, detail=UNSTARTED if is_unstarted else None)
    return row.status


def _handle_held_lease(tx: Transaction, row: TaskRow | None, poll: PollState, ref: LeaseRef, *, renew: bool) -> None:
    """Verify a lease that the worker claims to hold. Renew it if requested, or report it as lost or cancelled."""
    if row is None or not is_assignee(row, poll.worker.n, ref.fence):
        poll.lost.append(ref.fence)
    elif is_live(row, now=tx.now):
        if renew:
            poll.renewed.append(RenewedLease(task=row.id, fence=row.fence, lease_s=renew_lease(tx, row)))
    elif not poll.outdated and resume_running_call(tx, row, poll.worker.n, ref.fence):
        poll.renewed.append(RenewedLease(task=row.id, fence=row.fence, lease_s=compute_usual_end(tx, row) - tx.now))
    elif row.status is Status.CANCELLED:
        poll.cancelled.append(row.id)
    elif row.status is not Status.COMPLETED:
        poll.lost.append(ref.fence)


def _record_statistics(tx: Transaction, row: TaskRow, poll: PollState, *, done: bool) -> None:
    """Record an attempt's duration, and its outcome per worker version."""
    kind = row.requirements.kind
    if row.granted_at is not None:
        tx.sample(kind, tx.now - row.granted_at)
        record_duration(tx, row, tx.now - row.granted_at)
    if poll.op.facts.versions:
        tx.outcomes.append((kind, poll.op.facts.versions, done))
