"""The moves of tasks by which workers are compared. ``policy.comparison`` has the rule.

A completed task is final, so a doubtful page is *held*: its task waits, and its worker keeps the result. Once the page
is confirmed, that worker is granted the task again, and reports the same result without a request. Checks are ordinary
grants too, so the site's rate applies to them. Each fetch is stored with its task, for other roots and after a restart.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import Any, Final

import attrs
import msgspec
import orjson
from cachetools import LRUCache

from rendezvous.apps.crawler.policy.comparison import Comparison
from rendezvous.apps.crawler.policy.kinds import PAGE, Fetch, is_contradicted
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import UNFOLLOWED, DoneItem, FailedItem
from rendezvous.ledger.models.rows import Loss, TaskRow
from rendezvous.ledger.policy.quarantine import MAX_QUARANTINE_S
from rendezvous.ledger.policy.rate_limit import take_tokens
from rendezvous.ledger.policy.retry import PASSED_OVER_S
from rendezvous.ledger.state.request_options import request_of
from rendezvous.ledger.state.rules import QUARANTINE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import restore_rank
from rendezvous.ledger.tasks.other_workers import awaits_workers, iter_other_workers
from rendezvous.ledger.tasks.quarantine import POLICY, quarantine_worker
from rendezvous.ledger.tasks.replay import replay_task
from rendezvous.ledger.tasks.report import PollState
from rendezvous.ledger.tasks.spot_checks import fail_disputed
from swarm.content.manifest import Look
from swarm.model import (
    NETWORK_REASONS,
    PURPOSE_KINDS,
    TERMINAL,
    Actor,
    Cid,
    Reason,
    Refusal,
    RefusalCode,
    Status,
    Transition,
    is_retryable,
)
from swarm.stored_text import describe_differing_pages, describe_excluded_worker
from swarm.system.net.backoff import backoff_delay

#: The size of the sample of workers that are compared.
MAX_WORKERS: Final = 12
#: A held task returns to its worker after this long, in case the root has forgotten it.
HOLD_S: Final = 60.0
#: A task waits this long for the worker that it prefers, and longer if other tasks wait too.
PREFERRED_S: Final = 10.0
#: The number of refuted fetches in a row after which a worker is excluded from a site.
MAX_STREAK: Final = 4
#: Shorter than the quarantine after a block, because another try does not burden the site.
FIRST_QUARANTINE_S: Final = 300.0

#: These failures happen before a request is sent. A connection can also break or time out after that.
_UNSENT_REASONS: Final = frozenset({Reason.DNS, Reason.TLS})
#: These are the wishes of the site, the requester or the worker's owner, which no other worker may overrule.
_BINDING_REASONS: Final = frozenset(
    {Reason.BLOCKED, Reason.ROBOTS, Reason.OPTED_OUT, Reason.BAD_SPEC, Reason.ADDRESS_REFUSED, Reason.WORKER_DECLINED}
)
#: Stands for any of those, if one ends the check of a page.
_BINDING: Final = "refusal"
#: Stands for a result without a look, such as a file.
_CERTAIN: Final = Look(is_certain=True, size=1, words=(0,), words_digest=1)
_COMPARED: Final = "the page is being compared with other workers' pages"
_NO_WORKER: Final = "the workers that got the site's own pages have left"
_HELD: Final = "the page is being compared; keep the result for a new grant"
_REFUTED: Final = Refusal(RefusalCode.RESULT_DOUBTED, "other workers got a different page; discard the result")

_BODY: Final = Sql("SELECT body FROM task_bodies WHERE seq = :seq")
_FAILED: Final = Sql("""
    SELECT seq FROM tasks WHERE job = :job AND status IN ('failed', 'waiting') AND reason IN (:reason, 'blocked')
    AND seq > :after ORDER BY seq LIMIT 500
""")
_COUNTS: Final = Sql("SELECT status, tasks FROM job_counts WHERE job = :job")


@attrs.define(eq=False)
class _Job:
    """What a root remembers of one job."""

    comparison: Comparison = attrs.field(factory=Comparison)
    #: The worker that each task was sent to, and when.
    asked: LRUCache[int, tuple[int, float]] = attrs.field(factory=lambda: LRUCache(1_000))
    #: The time of each worker's latest report, and the workers that have reported nothing since they were asked.
    reported_at: dict[int, float] = attrs.field(factory=dict)
    absent: set[int] = attrs.field(factory=set)
    #: By worker, its name, and the hosts and tasks of its refuted fetches since its last accepted page.
    names: dict[int, str] = attrs.field(factory=dict)
    streaks: dict[int, set[tuple[int, int]]] = attrs.field(factory=dict)
    sampled_at: float = 0.0
    has_reports: bool = False
    was_idle: bool = False


def is_movable(row: TaskRow) -> bool:
    """Return False if a task must not be repeated, is bound to its worker, or was paid before a restore."""
    return row.max_attempts > 1 and not (row.requirements.has_context or row.requirements.prepaid)


def review_page(tx: Transaction, poll: PollState, row: TaskRow, item: DoneItem) -> str | Refusal:
    """Return the note for the job's report if a result may be accepted. The note is usually empty."""
    if row.status is not Status.ACTIVE or not (row.lost or item.look or tx.fleet.size > 1):
        return ""
    if awaits_workers(tx, row) and poll.worker.ref.address not in tx.rule_cache.trusted:
        return Refusal(RefusalCode.RATE_LIMITED, "the root is waiting for other workers; report this result again", 1.0)
    _return_unused_token(tx, row, item)
    return _route_page(tx, poll, row, item)


def _route_page(tx: Transaction, poll: PollState, row: TaskRow, item: DoneItem) -> str | Refusal:
    job, fetches, page = _record(tx, poll, row, item.look or _CERTAIN, item.cid)
    worker, is_held = page.worker, False
    if is_movable(row) and not item.agreed:
        worker, is_held = job.comparison.route(row.seq, fetches, page.worker)
    if (worker, is_held) != (page.worker, False) or item.same_as == UNFOLLOWED:
        _store(tx, row, page.worker, page.look, item.cid)
        _move(tx, job, row, worker, is_held=is_held)
        if page.kind.is_refuted:
            return _REFUTED
        return Refusal(RefusalCode.RESULT_HELD, _HELD, HOLD_S if worker == page.worker else None)
    if page.kind.is_refuted:
        if page.kind.losers >= {fetch.worker for fetch in fetches}:
            return fail_disputed(tx, poll.worker, row, _NO_WORKER)
        # A worker that has never lost gets it too. That confirms a removed page, and leaves any other in doubt.
        return "" if item.is_gone else _describe_gap(tx, 1, page.kind.refutation)
    return "; ".join(_accept(tx, job, row, fetches, page))


def _return_unused_token(tx: Transaction, row: TaskRow, item: DoneItem) -> None:
    """Undo the grant's effect on the site's rate if the result was kept, unless another grant has followed."""
    if any(loss.result == item.cid for loss in row.failures()):
        bucket = tx.hosts.host(row.host).bucket
        if bucket.refilled_at == row.granted_at:
            tx.hosts.write({row.host: take_tokens(bucket, taken=-1, now=tx.now)})


def _accept(tx: Transaction, job: _Job, row: TaskRow, fetches: list[Fetch], page: Fetch) -> list[str]:
    notes = []
    if dispute := job.comparison.accept(row.seq, fetches, page):
        notes.append(_describe_gap(tx, 1, dispute))
    job.streaks.pop(page.worker, None)
    for other in (fetch for fetch in fetches if fetch.kind.is_refuted):
        if other.kind.accepted and other.kind.noted_on in (None, row.seq):
            other.kind.noted_on = row.seq
            notes.append(_describe_gap(tx, len(other.kind.accepted), other.kind.refutation))
        notes += _exclude(tx, job, row, other, page)
    return notes


def review_failure(tx: Transaction, poll: PollState, row: TaskRow, item: FailedItem) -> bool:
    """Record a failure. Return True if the task has moved to another worker, or has failed as disputed."""
    if not is_movable(row) or not (row.lost or tx.fleet.size > 1):
        return False
    reason = _read_reason(row, item)
    has_page = any(loss.result for loss in row.failures()) and item.reason != Reason.OPTED_OUT
    if has_page or (reason is not None and (reason in _UNSENT_REASONS or _is_get(tx, row))):
        if _route_failure(tx, poll, row, item, reason):
            return True
    else:
        row.remove_failure(poll.worker.n)  # so that no repair overrides this one
    if reason is not None and tx.fleet.size < MAX_WORKERS:  # each set of avoided workers needs a queue
        row.passed_until = tx.now + PASSED_OVER_S
        tx.hosts.place(row, passed_over=row.requirements.passed_over | {poll.worker.n})
    return False


def _route_failure(tx: Transaction, poll: PollState, row: TaskRow, item: FailedItem, reason: str | None) -> bool:
    job, fetches, failure = _record(tx, poll, row, reason or _BINDING)
    job.comparison.size, job.comparison.unfinished = _count_tasks(tx, row.job)
    if reason is None and all(fetch.rank != PAGE for fetch in fetches):
        return False
    worker, is_held = job.comparison.route(row.seq, fetches, failure.worker)
    if is_held or worker != failure.worker:
        _move(tx, job, row, worker, is_held=is_held, failure=item)
    elif reason and is_contradicted(failure, fetches, is_retried=is_retryable(reason, item.retryable)):
        fail_disputed(tx, poll.worker, row, f"{item.detail}; {_NO_WORKER}")
    return row.status is not Status.ACTIVE


def _read_reason(row: TaskRow, item: FailedItem) -> str | None:
    """Return the reason by which a failure is compared, or None if it must stand."""
    is_ban = item.reason == Reason.BLOCKED and item.retryable is False  # a plain HTTP 403, without a challenge
    if item.retry_after_s is not None or (item.reason in _BINDING_REASONS and not is_ban):
        return None
    if row.requirements.kind not in PURPOSE_KINDS and item.reason not in NETWORK_REASONS | _UNSENT_REASONS:
        return None  # the site may have acted on a plugin's request
    return Reason.FORBIDDEN if is_ban else item.reason


def move_tasks(tx: Transaction) -> None:
    """Start the checks and repairs that are due, and return the held pages that are settled."""
    finishing = {worker.n for worker in tx.workers(tx.fleet.list_finishing(now=tx.now))}
    job: _Job
    for number, job in list(tx.fleet.job_states.items()):
        comparison = job.comparison
        comparison.finishing = finishing
        # Without a report, the job may have ended.
        may_repair = job.has_reports and any(kind.is_refuted for kind in comparison.failures.values())
        job.has_reports = False
        if not (comparison.held or may_repair):
            continue
        del tx.fleet.job_states[number]  # after an error, the plans no longer match the ledger
        _, unfinished = _count_tasks(tx, number)
        is_idle = unfinished <= sum(len(kind.tasks) for kind in comparison.held)
        moves = dict(comparison.plan(now=tx.now, is_idle=is_idle))
        for row in tx.tasks(sorted(moves)):
            if row.status is Status.WAITING:
                _wake(tx, job, row, moves[row.seq])
        if may_repair:
            _repair(tx, number, job, is_idle=is_idle)
        tx.fleet.job_states[number] = job


def _repair(tx: Transaction, number: int, job: _Job, *, is_idle: bool) -> None:
    """Send a batch of the tasks whose failures have since been refuted to other workers."""
    comparison = job.comparison
    if is_idle and not job.was_idle:  # look once more, in case a batch was rolled back
        comparison.repairs = {reason: 0 for reason, kind in comparison.failures.items() if kind.is_refuted}
        job.was_idle = True
    has_moved = False
    while comparison.repairs and not has_moved:
        reason, after = comparison.repairs.popitem()
        tx.write()
        for row in tx.select(_FAILED, job=number, reason=reason, after=after):
            comparison.repairs[reason] = row.seq
            has_moved |= row.requirements.preferred is None and _retry(tx, job, row, reason)


def _retry(tx: Transaction, job: _Job, row: TaskRow, reason: str) -> bool:
    """Give a failed task to a worker that may do better, and give its attempt back. Return whether that was done."""
    fetches = _load_fetches(job.comparison, row)
    failure = next((fetch for fetch in fetches if (fetch.worker, fetch.reason) == (row.worker, reason)), None)
    worker = None if failure is None else job.comparison.choose_repairer(failure, fetches)
    attempts, lost = row.attempts, row.lost
    if (
        worker is None
        or reason == _BINDING
        or (row.status is Status.FAILED and replay_task(tx, row, Actor.LEDGER) is not None)
    ):
        return False
    row.attempts = max(attempts - 1, 0)  # the transition has not been written yet
    row.lost = lost
    restore_rank(tx, row)
    _wake(tx, job, row, worker)
    return True


def _record(
    tx: Transaction, poll: PollState, row: TaskRow, outcome: Look | str, result: Cid = ""
) -> tuple[_Job, list[Fetch], Fetch]:
    """Store a report. Return the job, all fetches of the task, and the reporter's own."""
    job: _Job = tx.fleet.job_states.get(row.job) or tx.fleet.job_states.setdefault(row.job, _Job())
    comparison, worker = job.comparison, poll.worker.n
    job.has_reports = True
    job.reported_at[worker] = tx.now
    job.absent.discard(worker)
    asked, asked_at = job.asked.pop(row.seq, (worker, 0.0))
    if asked != worker and job.reported_at.get(asked, 0.0) <= asked_at:
        job.absent.add(asked)
    if row.lost or worker not in job.names or abs(tx.now - job.sampled_at) > 1:
        _sample_workers(tx, job, row)
    job.names[worker] = poll.worker_name
    if not row.lost and isinstance(outcome, Look):  # most pages are accepted, and need not be stored
        fetch = comparison.record(row.seq, worker, outcome, at=tx.now)
        return job, [fetch], fetch
    _store(tx, row, worker, outcome, result)
    fetches = _load_fetches(comparison, row)
    return job, fetches, next(fetch for fetch in fetches if fetch.worker == worker)


def _store(tx: Transaction, row: TaskRow, worker: int, outcome: Look | str, result: Cid) -> None:
    text = outcome if isinstance(outcome, str) else msgspec.json.encode(outcome).decode()
    if all((loss.worker, loss.outcome) != (worker, text) for loss in row.failures()):
        row.add_loss(Loss(worker, tx.now, is_failure=True, outcome=text, result=result))


def _sample_workers(tx: Transaction, job: _Job, row: TaskRow) -> None:
    priced = attrs.evolve(row.requirements, pays_below_wei=int(row.reward_wei) + 1)
    iter_workers = partial(iter_other_workers, tx, priced, row.host, tried=job.absent)
    parties = [tx.worker_by_number(loss.worker).ref for loss in row.failures()]
    workers = tx.workers([*islice(iter_workers(), MAX_WORKERS), *iter_workers(among=parties)])
    job.comparison.workers = {worker.n for worker in workers}
    job.comparison.trusted = {worker.n for worker in workers if worker.ref.address in tx.rule_cache.trusted}
    job.sampled_at = tx.now


def _load_fetches(comparison: Comparison, row: TaskRow) -> list[Fetch]:
    stored = (loss for loss in row.failures() if loss.outcome)  # releases before 0.8.0 stored no outcomes
    return [comparison.record(row.seq, loss.worker, _decode(loss.outcome), at=loss.at) for loss in stored]


def _decode(outcome: str) -> Look | str:
    return msgspec.json.decode(outcome, type=Look) if outcome.startswith("{") else outcome


def _count_tasks(tx: Transaction, job: int) -> tuple[int, int]:
    """Return the numbers of all of a job's tasks and of its unfinished ones."""
    counts = tx.db.rows(_COUNTS, job=job)
    unfinished = sum(tasks for status, tasks in counts if status not in TERMINAL)
    return sum(tasks for _, tasks in counts), unfinished + tx.unfinished_delta(job)


def _read_body(tx: Transaction, task: int) -> dict[str, Any]:
    return next((orjson.loads(body) for (body,) in tx.db.rows(_BODY, seq=task)), {"urls": [""]})


def _is_get(tx: Transaction, row: TaskRow) -> bool:
    request = request_of(tx, row.job, _read_body(tx, row.seq).get("spec", {}))
    return request is None or request.method == "GET"


def _describe_gap(tx: Transaction, count: int, versions: Sequence[Fetch]) -> str:
    url = _read_body(tx, versions[0].task)["urls"][0]
    return describe_differing_pages(count, url, (fetch.reason or fetch.look.excerpt for fetch in versions))


def _move(
    tx: Transaction, job: _Job, row: TaskRow, worker: int, *, is_held: bool, failure: FailedItem | None = None
) -> None:
    """End a grant without counting the attempt. The task goes to a worker, at once or when it is no longer held."""
    row.lease_until = None
    row.wake_at = tx.now + HOLD_S if is_held else None
    _prefer(tx, job, row, worker)
    if row.attempts:
        restore_rank(tx, row)
    status = Status.WAITING if is_held else Status.PENDING
    detail = failure.detail if failure else _COMPARED
    row.detail = row.detail or _COMPARED
    tx.transition(
        row, Transition.RELEASE, status, Actor.LEDGER, reason=failure.reason if failure else None, detail=detail
    )


def _prefer(tx: Transaction, job: _Job, row: TaskRow, worker: int) -> None:
    if row.wake_at is None:
        job.asked[row.seq] = (worker, tx.now)
    interval_s = 1 / min(tx.hosts.host(row.host).bucket.rate_per_s or 1.0, 1.0)
    row.passed_until = (row.wake_at or tx.now) + min(PREFERRED_S + len(job.asked) * interval_s, PASSED_OVER_S)
    tx.hosts.place(row, preferred=worker)


def _wake(tx: Transaction, job: _Job, row: TaskRow, worker: int) -> None:
    if row.status is Status.WAITING:
        row.wake_at = None
        tx.transition(row, Transition.WAKE, Status.PENDING, Actor.LEDGER)
    _prefer(tx, job, row, worker)


def _exclude(tx: Transaction, job: _Job, row: TaskRow, refuted: Fetch, page: Fetch) -> list[str]:
    """Exclude a worker from the site if it keeps being refuted, and return the notes for the report."""
    streak = job.streaks.setdefault(refuted.worker, set())
    streak.add((row.host, row.seq))
    own, other = (job.comparison.measure_rate(refuted.kind, fetch.worker) for fetch in (refuted, page))
    if own <= 2 * other or sum(host == row.host for host, _ in streak) < MAX_STREAK:  # a flaky site fails for everyone
        return []
    name = job.names.get(refuted.worker) or tx.worker_by_number(refuted.worker).ref.address
    outcome = f"the error {refuted.reason}" if refuted.reason else "the same page"
    finding = f"got {outcome} for URLs that other workers could fetch"
    quarantines = tx.rule_cache.record(refuted.worker, row.host).quarantines
    for_s = backoff_delay(FIRST_QUARANTINE_S, MAX_QUARANTINE_S, retries=quarantines)
    if not quarantine_worker(tx, refuted.worker, row.host, for_s=for_s, by=POLICY, why=f"{name} {finding}"):
        return []
    tx.next(QUARANTINE)
    return [describe_excluded_worker(name, f"it {finding}")]
