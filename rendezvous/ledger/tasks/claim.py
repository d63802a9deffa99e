"""The second half of a poll: granting tasks.

Workers first get the offers that they claimed, and then the best tasks that they are eligible for. ``scheduler``
selects the tasks. This module issues the fence and the lease, and records the event.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

import attrs
from msgspec.structs import replace

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.hooks import LedgerHooks
from rendezvous.ledger.models.ops import Assign, Assigned, Granted, PollResult, ProcessPoll, TaskOutcome
from rendezvous.ledger.models.rows import TaskRow, task_body
from rendezvous.ledger.policy.leases import MIN_LEASE_S
from rendezvous.ledger.policy.pauses import check_paused
from rendezvous.ledger.policy.rate_limit import effective_rate
from rendezvous.ledger.state.rules import IN_GRACE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.assignee import check_claim, is_live, not_found
from rendezvous.ledger.tasks.failures import expire, fail_if_denied
from rendezvous.ledger.tasks.faults import list_own_faults
from rendezvous.ledger.tasks.quarantine import list_own_exclusions
from rendezvous.ledger.tasks.renewals import may_resume, postpone_expiry, regrant_with_same_fence, renew_lease
from rendezvous.ledger.tasks.report import PollState
from rendezvous.ledger.tasks.scheduler import HELD_COUNTS, ReadyTasks
from rendezvous.ledger.tasks.worker_shares import is_divided
from swarm.content.calls import CODE_KIND, LOCAL_KIND, is_call
from swarm.model import TERMINAL, Actor, Refusal, Status, TaskId, Transition, Via
from swarm.protocol.poll import HostTerms
from swarm.wire import TaskBody
from swarm.wire.workers import Stall

#: Request bodies grow by a third in JSON, and a worker accepts 4 MiB per response.
_MAX_BODY_BYTES_PER_POLL: Final = 2 * 1024 * 1024
_VIA: Final = {via.value: via for via in Via}

BODIES: Final = Sql("SELECT seq, body FROM json_each(:seqs) AS j JOIN task_bodies ON task_bodies.seq = j.value")


@attrs.frozen
class _Pick:
    poll: PollState
    seq: int
    via: Via


def grant(tx: Transaction, polls: Sequence[PollState]) -> None:
    """Grant tasks to a batch of polls in order, and resend grants that were lost in transit."""
    for poll in polls:
        if poll.again:  # except those that a quarantine withdrew in this batch
            _resend_grants(tx, poll, [row for row in poll.again if is_live(row, now=tx.now)])
    eligible = [poll for poll in polls if not poll.outdated and not _is_revoked(tx, poll)]
    paused = check_paused(tx.rule_cache.rules.pauses)
    if paused is not None:  # also sent to workers that request nothing because they know about the pause
        for poll in eligible:
            poll.paused = paused.message
            poll.refused.update((task, paused) for task in poll.op.offers)
        return
    claimants = [poll for poll in eligible if poll.op.want or poll.op.offers]
    if claimants:
        _issue_leases(tx, _pick_tasks(tx, claimants))


def _pick_tasks(tx: Transaction, claimants: Sequence[PollState]) -> list[_Pick]:
    withheld: set[TaskId] = set()
    reserved: set[TaskId] = set()
    for poll in claimants:
        if poll.op.want:
            withheld.update(poll.op.withheld)
            reserved.update(poll.op.reserved, poll.op.withheld)
    wanted = sum(poll.op.want + len(poll.op.offers) for poll in claimants)
    ready = ReadyTasks(tx, claimants, wanted=wanted, reserved=len(reserved))
    tasks = tx.tasks_by_id([*reserved, *(task for poll in claimants for task in poll.op.offers)])
    reserved -= _replace_contested_offers(ready, claimants, tasks)
    _record_finishing(tx, claimants, tasks)
    # Claimed offers go first, so that a worker that would accept any task cannot take one offered to another worker.
    offered = [_claim_offers(tx, ready, poll, tasks, _free_capacity(poll)) for poll in claimants]
    picks = [_Pick(poll, seq, Via.OFFER) for poll, seqs in zip(claimants, offered, strict=True) for seq in seqs]
    ready.withhold(tasks[task] for task in withheld & tasks.keys())
    ready.taken.update(row.seq for task in reserved if (row := tasks.get(task)) is not None)
    for poll, seqs in zip(claimants, offered, strict=True):
        for _ in range(min(_free_capacity(poll) - len(seqs), poll.op.want)):
            best = ready.best(poll)
            if best is None:
                poll.retry_after_s = ready.retry_after_s
                break
            picks.append(_Pick(poll, best, Via.WANT))
    ready.release_tokens()
    return picks


def _record_finishing(tx: Transaction, polls: Sequence[PollState], tasks: Mapping[TaskId, TaskRow]) -> None:
    """Note the stalled workers that claim the tasks of their held results, and tell them which have ended."""
    for poll in polls:
        if poll.op.facts.is_stalled and poll.op.offers:
            tx.fleet.record_finishing(poll.worker.ref, now=tx.now)
            poll.cancelled += [task for task in poll.op.offers if task not in tasks or tasks[task].status in TERMINAL]


def _replace_contested_offers(
    ready: ReadyTasks, polls: Sequence[PollState], tasks: Mapping[TaskId, TaskRow]
) -> set[TaskId]:
    """Change the claims that could take another job's share into requests for any task, and return their offers.

    Those of a local pool are changed too, because its calls start in order.
    """
    replaced: set[TaskId] = set()
    for poll in polls:
        op = poll.op
        jobs = {task: row.queue_job for task in op.offers if (row := tasks.get(task)) and row.queue_job}
        if not op.want or not jobs:
            continue
        contested_jobs = {job for job in set(jobs.values()) if ready.has_rivals(poll, job)}
        contested = {
            task for task, job in jobs.items() if job in contested_jobs or tasks[task].requirements.kind == LOCAL_KIND
        }
        offers = tuple(task for task in op.offers if task not in contested)
        poll.op = replace(op, offers=offers, want=op.want + len(contested))
        replaced |= contested
    return replaced


def _free_capacity(poll: PollState) -> int:
    requested = len(poll.op.offers) + poll.op.want
    return (requested if poll.op.room is None else min(requested, poll.op.room)) - len(poll.granted)


def _is_revoked(tx: Transaction, poll: PollState) -> bool:
    """Reject a poll's claims if the worker was revoked after the API server authenticated it."""
    refusal = tx.rule_cache.refuse_revoked(poll.worker.ref.address)
    if refusal is not None:
        poll.refused.update((task, refusal) for task in poll.op.offers)
    return refusal is not None


def _resend_grants(tx: Transaction, poll: PollState, rows: Sequence[TaskRow]) -> None:
    rows = [row for row in rows if not fail_if_denied(tx, row)]
    bodies = _load_bodies(tx, rows)
    poll.granted += [(row, bodies[row.seq], renew_lease(tx, row), True) for row in rows]


def _load_bodies(tx: Transaction, rows: Sequence[TaskRow]) -> dict[int, str]:
    return dict(map(tuple, tx.db.rows(BODIES, seqs=[row.seq for row in rows]))) if rows else {}


def _claim_offers(
    tx: Transaction, ready: ReadyTasks, poll: PollState, tasks: Mapping[TaskId, TaskRow], free: int
) -> list[int]:
    """Return the numbers of the claimed offers that the worker gets."""
    claimed: list[int] = []
    for task in dict.fromkeys(poll.op.offers):
        row = tasks.get(task)
        refusal = _check_offer(ready, poll, row, task)
        if refusal is None and row is not None and len(claimed) < free:
            ready.take(poll, row.seq, tx.hosts.host(row.host), row.requirements, job=tx.job_queues.find(row))
            claimed.append(row.seq)
        elif refusal is not None and poll.op.explain:
            if row is not None and row.worker == poll.worker.n and is_live(row, now=tx.now):
                _resend_grants(tx, poll, [row])  # the worker claims a task that it holds, so the response was lost
            else:
                poll.refused[task] = refusal
    return claimed


def _check_offer(ready: ReadyTasks, poll: PollState, row: TaskRow | None, task: TaskId) -> Refusal | None:
    if row is None:
        return not_found(task)
    return check_claim(row, is_taken=row.seq in ready.taken) or ready.refusal(poll, row)


def _issue_leases(tx: Transaction, picks: Sequence[_Pick]) -> None:
    """Give each picked task a fence and a lease, and debit its host's token bucket."""
    tx.hosts.spend_tokens()
    if not picks:
        return
    seqs = [pick.seq for pick in picks]
    fetch_bodies = tx.db.send_query(BODIES, seqs=seqs)
    rows = tx.tasks(seqs)
    bodies = dict(map(tuple, fetch_bodies()))
    fence = tx.next("fence", by=len(picks))
    for pick, row in zip(picks, rows, strict=True):
        if _fail_if_ungrantable(tx, row):
            if row.queue_job:
                tx.job_queues.undo_start(row, pick.poll.worker.n)
            continue
        poll, worker = pick.poll, pick.poll.worker
        lease_s = tx.lease_s(row.requirements.kind)
        if pick.via is Via.ASSIGN:  # the worker has not asked for it, and may have vanished
            lease_s = min(lease_s, MIN_LEASE_S)
        if poll.op.partial and row.boot == poll.op.boot and may_resume(tx, row, worker.n, row.fence):
            # Only a full poll shows whether the worker still runs the call. A new fence would make it start again.
            regrant_with_same_fence(tx, row, lease_s=lease_s)
            poll.granted.append((row, bodies[row.seq], min(lease_s, row.expires_at - tx.now), True))
            continue
        row.worker, row.address, row.instance = worker.n, worker.ref.address, worker.ref.instance
        row.boot, row.via, row.fence = poll.op.boot, pick.via.value, fence
        row.granted_at = tx.now
        postpone_expiry(tx, row)
        row.lease_until = min(tx.now + lease_s, row.expires_at)
        fence += 1
        detail = None
        if row.requirements.preferred is not None:
            detail = "the worker was chosen for a comparison"
            tx.hosts.place_now(row, preferred=None)
        tx.transition(row, Transition.GRANT, Status.ACTIVE, Actor.WORKER, detail=detail)
        poll.granted.append((row, bodies[row.seq], row.lease_until - tx.now, False))


def _fail_if_ungrantable(tx: Transaction, row: TaskRow) -> bool:
    """Fail a task that must no longer run, and that the sweep has not caught. Return True if it was failed."""
    if row.expires_at <= tx.now:
        expire(tx, row)
        return True
    return fail_if_denied(tx, row)


def build_poll_result(tx: Transaction, poll: PollState, hooks: Sequence[LedgerHooks]) -> PollResult:
    """Build the result of a poll, after its whole transaction has been written."""
    return PollResult(
        ended=_attach_ious(tx, poll),
        granted=_build_grants(tx, poll, hooks),
        renewed=tuple(poll.renewed),
        lost=tuple(poll.lost),
        cancelled=tuple(poll.cancelled),
        refused=poll.refused,
        paused=poll.paused,
        earned=poll.earned,
        retry_after_s=poll.retry_after_s,
        outdated=poll.outdated,
        at_limit=poll.at_limit,
        faults=_list_faults(tx, poll.worker.n) if poll.op.want or poll.op.offers else (),
    )


def _list_faults(tx: Transaction, worker: int) -> tuple[Stall, ...]:
    return (*list_own_faults(tx, worker), *list_own_exclusions(tx, worker))


def _attach_ious(tx: Transaction, poll: PollState) -> tuple[TaskOutcome, ...]:
    """Return a poll's outcomes, which start with those of its results, and add an IOU to each that earned a reward."""
    if not poll.rewarded:
        return tuple(poll.ended)
    ious = tx.money.issue_ious(poll.rewarded)
    results = zip(poll.op.done, poll.ended, strict=False)
    return (
        *(replace(outcome, iou=ious.get((done.task, done.cid))) for done, outcome in results),
        *poll.ended[len(poll.op.done) :],
    )


def _build_grants(tx: Transaction, poll: PollState, hooks: Sequence[LedgerHooks]) -> tuple[Granted, ...]:
    """Build as many grants as fit in a response. The others are resent like grants that were lost in transit."""
    grants: list[Granted] = []
    body_bytes = 0
    for row, body, lease_s, again in poll.granted:
        task = _build_task_body(tx, row, body)
        for application in hooks:
            task = application.extend_grant(tx, row, task)
        if is_divided(row.requirements, poll.op.facts):
            holding = tx.job_queues.get_holdings(poll.worker.n).get((row.job, True))
            task = replace(task, job_cores=max(1, holding.cores) if holding else None)
        body_bytes += 0 if task.request is None else len(task.request.body)
        if body_bytes > _MAX_BODY_BYTES_PER_POLL:
            break
        grants.append(
            Granted(
                task=task,
                host=row.host_name,
                fence=row.fence,
                lease_s=lease_s,
                via=_VIA[row.via or Via.WANT.value],
                again=again,
                terms=_build_terms(tx, row),
                queued_s=tx.now - row.created_at,
            )
        )
    return tuple(grants)


def _build_terms(tx: Transaction, row: TaskRow) -> HostTerms:
    bucket = tx.hosts.host(row.host).bucket
    if bucket.unlimited:
        return HostTerms(row.host_name)
    rate_per_s = effective_rate(bucket, now=tx.now)
    return HostTerms(row.host_name, rate_per_s, max(1.0, bucket.burst), exclusive=bucket.unfinished is not None)


def _build_task_body(tx: Transaction, row: TaskRow, body: str) -> TaskBody:
    # A task with a reward needs the worker's signature for its receipt.
    task = task_body(row, body, signed=tx.settings.signs_all or row.reward_wei != "0")
    if task.kind == CODE_KIND and tx.rule_cache.check_code_sender(task.kind, row.owner) is None:
        task = replace(task, code_sender=row.owner)
    elif is_call(task.kind, has_urls=bool(task.urls)):
        task = replace(task, requester=row.owner)
    if row.requirements.requires.trusted:
        task = replace(task, is_private=True)
    return task


def assign(tx: Transaction, op: Assign, hooks: Sequence[LedgerHooks]) -> tuple[Assigned, ...]:
    """Push ready tasks to workers, each task to the worker with the lowest load relative to its slots.

    Held tasks are counted in the ledger, because the API server's numbers may be out of date.
    """
    if tx.rule_cache.rules.pauses.swarm is not None or tx.counter(IN_GRACE):
        return ()
    tx.write()
    polls = [
        PollState(ProcessPoll(worker=target.worker, boot=target.boot, facts=target.facts, partial=True), worker)
        for target, worker in zip(op.workers, tx.workers([target.worker for target in op.workers]), strict=True)
    ]
    held = Counter(dict(map(tuple, tx.db.rows(HELD_COUNTS, workers=[poll.worker.n for poll in polls]))))
    free_slots = [
        min(target.free, target.slots - held[poll.worker.n])
        if poll.worker.boots[:1] == [target.boot] and not _is_revoked(tx, poll)
        else 0
        for target, poll in zip(op.workers, polls, strict=True)
    ]
    wanted = sum(free for free in free_slots if free > 0)
    if not wanted:
        return ()
    ready = ReadyTasks(tx, polls, wanted=wanted)
    picks: list[_Pick] = []
    by_load = [
        (held[poll.worker.n] / op.workers[index].slots, index)
        for index, poll in enumerate(polls)
        if free_slots[index] > 0
    ]
    heapq.heapify(by_load)
    while by_load:
        load, index = heapq.heappop(by_load)
        best = ready.best(polls[index])
        if best is None:
            continue
        picks.append(_Pick(polls[index], best, Via.ASSIGN))
        free_slots[index] -= 1
        if free_slots[index] > 0:
            heapq.heappush(by_load, (load + 1 / op.workers[index].slots, index))
    _issue_leases(tx, picks)
    return tuple(
        Assigned(worker=poll.op.worker, granted=_build_grants(tx, poll, hooks)) for poll in polls if poll.granted
    )
