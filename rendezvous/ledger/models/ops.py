"""What can be asked of the ledger, and what it answers: values only.

``ledger.py`` gathers them in groups, and ``core.py`` does a group in one transaction. The door, the announcer and the
tests build these; none of them sees SQL. An ``Operation[Answer]`` is answered with an ``Answer``; a refusal is a
``swarm.model.Refusal`` in it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec import field

from rendezvous.ledger.models.base import Operation, Value, WorkerFacts, WorkerRef
from swarm.content.manifest import ContentRef
from swarm.content.outlinks import Fingerprint
from swarm.model import Actor, Address, Cid, JobId, Move, Refusal, Settle, Status, TaskId, Via, Wei
from swarm.wire import CrawlRules, Requires, SigningKey, TaskBody

# ── submit ────────────────────────────────────────────────────────────────────────────────────────────────────────


class PreparedTask(Value, frozen=True, kw_only=True):
    """A task that the door has checked: URLs canonical and of one host, caps held, an id chosen."""

    id: TaskId
    kind: str
    urls: tuple[str, ...]
    host: str
    spec: dict[str, Any]
    meta: dict[str, Any]
    priority: int
    tier: str
    requires: Requires
    reward_wei: int
    max_attempts: int
    max_run_s: float
    not_before_s: float
    expires_in_s: float
    #: Already scoped: the requester's own key, or ``job:<job>:<digest>`` by default.
    dedupe_key: str
    dedupe_ttl_s: float
    #: Of a task that comes from another ledger: its key as it was kept there (``submit.dedupe_digest``), instead.
    kept_digest: str | None = None


class Submit(Operation["SubmitResult | Refusal"], frozen=True, kw_only=True):
    """New tasks of one job. Answer: ``SubmitResult`` or ``Refusal``.

    It is refused as a whole: ``idempotency_mismatch``, ``not_found`` (the job), ``budget_exceeded``,
    ``allowance_exceeded``.
    """

    owner: str
    job: JobId
    #: True where the requester named the job itself: it must exist already and be the owner's.
    job_named: bool
    name: str | None
    tasks: tuple[PreparedTask, ...]
    #: Rewards are charged to the owner's allowance; an operator's aren't.
    charged: bool = False
    #: The cap of a job that is made by this.
    budget_wei: Wei | None = None
    #: How a job that is made by this is settled.
    settle: Settle = Settle.TASK
    #: Makes the new job a crawl.
    crawl: CrawlRules | None = None
    #: What the requests of its tasks carry, by the digest that their ``spec`` has; JSON.
    request: tuple[str, str] | None = None
    #: ``pause``: a warning of a field pauses the job that is made by this.
    on_drop: str | None = None
    #: ``spot-check``: some results of the job that is made by this are looked at before they count.
    acceptance: str | None = None
    idempotency_key: str | None = None
    #: sha256 of the request; the same key with another body is refused.
    body_digest: bytes = b""


class SubmitResult(Value, frozen=True, kw_only=True):
    """``(id, created)`` in the order of the tasks; where created is False the id is of the task that has the key."""

    job: JobId
    tasks: tuple[tuple[TaskId, bool], ...]


class Follow(Operation[TaskId | None], frozen=True, kw_only=True):
    """Add a crawled page's links to the frontier, before its task is completed.

    Returns the task that already has the same page, the task itself if it was redirected out of scope, or None. The
    fields are those of ``swarm.content.outlinks.Found``.
    """

    worker: WorkerRef
    task: TaskId
    fence: int
    links: tuple[str, ...] = ()
    #: Of each of the links, where a sitemap says it: when it changed last, Unix seconds.
    modified: tuple[int, ...] = ()
    sitemaps: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    text: str = ""
    rows: str = ""
    fingerprint: Fingerprint = Fingerprint()
    nofollow: tuple[str, ...] = ()
    originals: tuple[str, ...] = ()
    feeds: tuple[str, ...] = ()
    actions: tuple[str, ...] = ()
    problems: dict[str, str] = msgspec.field(default_factory=dict)


class ChangeRules(Operation[tuple[int, str | None] | Refusal], frozen=True, kw_only=True):
    """Change what a crawl follows, and let in addresses that were left out.

    Answer: how many came in, and where to go on (None: that was all); or ``Refusal``.
    """

    owner: str | None
    job: JobId
    rules: CrawlRules
    #: The place that the call before ended at.
    after: str = ""


# ── turns ─────────────────────────────────────────────────────────────────────────────────────────────────────────


class SignedCompletion(Value, frozen=True, kw_only=True):
    """What a worker signed at completion; the door has checked the signature."""

    generation: int
    payout: Address
    signature: str


class DoneItem(Value, frozen=True, kw_only=True):
    """A result that the door has verified: the manifest and all that it names are readable.

    One that wasn't ``verified``, since the door saw no lease that it could end, is answered and ends nothing.
    """

    task: TaskId
    fence: int
    cid: Cid
    size_bytes: int
    #: The inline manifest, to be stored with the completion; None where it is already in the block store.
    manifest: bytes | None = None
    #: It was taken before, after the backup that this ledger was restored from: no voucher pays for it again.
    accepted: bool = False
    ran_s: float = 0.0
    signed: SignedCompletion | None = None
    verified: bool = True
    #: Of a crawl's page: where it leads.
    links: ContentRef | None = None
    #: The result of ``Follow``.
    same_as: TaskId | None = None
    #: The page isn't there any more that an earlier crawl had.
    is_gone: bool = False
    #: It took something to be fetched; else its reward goes back.
    has_news: bool = True
    #: Its rows were looked for on the page that was stored with them, and found.
    is_right: bool = False
    #: They weren't, and how they differ: the result doesn't count, and another worker runs the task.
    refuted: str | None = None
    #: What they say is on the page, though elsewhere: its worker may have another version of the parser.
    may_be_misread: bool = False
    #: What each of its fields gave (``rendezvous.policy.spot_checks.View``), where another worker has to fetch the page
    #: before a result counts.
    waits: dict[str, str] | None = None
    #: The grants (their fences) whose results said the same of the page, and those that were alone with theirs.
    agreed: tuple[int, ...] = ()
    alone: tuple[int, ...] = ()


class FailedItem(Value, frozen=True, kw_only=True):
    """An execution that failed."""

    task: TaskId
    fence: int
    reason: str
    detail: str = ""
    retryable: bool | None = None
    retry_after_s: float | None = None
    ran_s: float = 0.0


class LeaseRef(Value, frozen=True):
    """One lease: the task and the fence of the grant."""

    task: TaskId
    fence: int


class TakeTurn(Operation["TurnResult"], frozen=True, kw_only=True):
    """One worker's turn. Answer: ``TurnResult``.

    Order within a turn: done, failed, released; leases of this worker that an earlier ``boot`` was granted, and that
    this one doesn't hold (it may have their results), are taken back (``endings.lose_by_restart``); renewals; then
    grants: offers first, then ``want`` others, and every live lease of this boot that is in none of ``held``, ``done``,
    ``failed``, ``released`` is granted again, same fence, uncounted (its grant was lost).
    """

    worker: WorkerRef
    boot: str
    facts: WorkerFacts
    done: tuple[DoneItem, ...] = ()
    failed: tuple[FailedItem, ...] = ()
    released: tuple[LeaseRef, ...] = ()
    held: tuple[LeaseRef, ...] = ()
    renew: tuple[LeaseRef, ...] = ()
    offers: tuple[TaskId, ...] = ()
    want: int = 0
    #: Tasks that idle workers were told of just now: nobody gets them who doesn't ask for these very tasks.
    reserved: tuple[TaskId, ...] = ()
    #: No more new grants than this, whatever is asked: the free slots. None: as many as are asked for.
    room: int | None = None
    #: Fill ``TurnResult.refused`` for each offer that isn't granted (the seed's single claim); costs a query each.
    explain: bool = False
    #: The single calls (claim, complete, …) are turns that say nothing of other leases: nothing is sent again for
    #: them, and nothing given back.
    partial: bool = False


class Ended(Value, frozen=True, kw_only=True):
    """What became of one done, failed or released entry: the status the task has now, or the refusal."""

    task: TaskId
    fence: int
    outcome: Status | Refusal


class Granted(Value, frozen=True, kw_only=True):
    """A grant. ``again`` says it is one whose answer was lost."""

    task: TaskBody
    host: str
    fence: int
    lease_s: float
    via: Via
    again: bool = False


class RenewedLease(Value, frozen=True, kw_only=True):
    """A lease extended by ``lease_s`` from now."""

    task: TaskId
    fence: int
    lease_s: float


class TurnResult(Value, frozen=True, kw_only=True):
    """What a turn brought."""

    ended: tuple[Ended, ...] = ()
    granted: tuple[Granted, ...] = ()
    renewed: tuple[RenewedLease, ...] = ()
    #: Fences in ``held`` or ``renew`` that this worker doesn't hold any more.
    lost: tuple[int, ...] = ()
    #: Tasks in ``held`` or ``renew`` that were cancelled.
    cancelled: tuple[TaskId, ...] = ()
    refused: dict[TaskId, Refusal] = field(default_factory=dict)
    #: Why nothing is granted at all: the swarm is paused.
    paused: str | None = None
    #: Whether something was accepted that is paid for by a voucher.
    earned: bool = False
    #: When asking again can help, seconds: the swarm's own pace is used up.
    retry_after_s: float | None = None
    #: Another boot of this worker has spoken since: leases are that one's.
    outdated: bool = False


# ── assigning ─────────────────────────────────────────────────────────────────────────────────────────────────────


class Assignable(Value, frozen=True, kw_only=True):
    """A worker that tasks can be pushed to: its present boot, and how many slots it says are free."""

    worker: WorkerRef
    boot: str
    facts: WorkerFacts
    free: int
    slots: int


class Assign(Operation["tuple[Assigned, ...]"], frozen=True, kw_only=True):
    """Give ready tasks to workers that didn't ask, the least loaded first. Answer: ``tuple[Assigned, ...]``."""

    workers: tuple[Assignable, ...]


class Assigned(Value, frozen=True, kw_only=True):
    """What a worker got."""

    worker: WorkerRef
    granted: tuple[Granted, ...]


# ── by the requester, the operator and the clock ──────────────────────────────────────────────────────────────────


class KeepAcceptance(Operation[None], frozen=True, kw_only=True):
    """Keep the root's signature of a receipt, once it was made. Answer: None."""

    task: TaskId
    generation: int
    #: Of the completion that it accepts: another one's isn't kept.
    signature: str
    #: JSON.
    acceptance: str


class SignedReceipt(Value, frozen=True, kw_only=True):
    """What a worker signed for, as the ledger has it."""

    task: TaskId
    generation: int
    fence: int
    worker: Address
    payout: Address
    result: Cid
    reward_wei: Wei
    signature: str
    accepted_at: float
    #: The root's signature (JSON), where it was asked for before.
    acceptance: str | None


class Cancel(Operation["tuple[Ended, ...]"], frozen=True, kw_only=True):
    """Call tasks off: those named, or all of a job. ``owner`` None is the operator. Answer: ``tuple[Ended, ...]``.

    A task that isn't there or isn't the owner's is ``not_found``; one that has ended is ``wrong_status``.
    """

    owner: str | None
    who: str
    tasks: tuple[TaskId, ...] = ()
    job: JobId | None = None
    #: A job is done in batches, in order: go on after this task.
    after: TaskId | None = None


class Replay(Operation["tuple[Ended, ...]"], frozen=True, kw_only=True):
    """Queue dead letters again: those named, or all failed ones of a job. Answer: ``tuple[Ended, ...]``."""

    owner: str | None
    who: str
    tasks: tuple[TaskId, ...] = ()
    job: JobId | None = None
    #: A job is done in batches, in order: go on after this task.
    after: TaskId | None = None


class Sweep(Operation[float], frozen=True, kw_only=True):
    """What the clock does: wake waiting tasks, reap leases, expire tasks. Answer: ``float``, seconds to the next.

    Args:
        reaps: False where no worker can be heard, so that none could renew its leases.
    """

    reaps: bool = True


class Rearm(Operation[int], frozen=True, kw_only=True):
    """After a stall of the root or the database: every lease runs for another while. Answer: int, how many.

    Without it a sweep would reap leases whose holders could not renew them through no fault of their own.
    """


class NoteElsewhere(Operation[None], frozen=True, kw_only=True):
    """Know of workers that took a turn at another root: whether a task has another to go to. Answer: None.

    Each is who it is, what it is, and when it spoke (ledger seconds).
    """

    workers: tuple[tuple[WorkerRef, WorkerFacts, float], ...]


#: Its former name.
HearOf = NoteElsewhere


class Probe(Operation[None], frozen=True, kw_only=True):
    """Write a number that nobody reads: whether the ledger can write at all. Answer: None."""


class Forget(Operation[int], frozen=True, kw_only=True):
    """Take finished tasks and their histories out of the tables. Answer: int, how many.

    Only tasks that ended before ``ended_before`` (ledger seconds) go; the others of the list stay.
    """

    tasks: tuple[TaskId, ...]
    ended_before: float
    #: What the archive keeps of each of them (``views.pack``).
    records: tuple[bytes, ...] = ()


class ClearLanes(Operation[None], frozen=True, kw_only=True):
    """Delete lanes (their numbers) that nothing was in at an event, unless something is by now. Answer: None."""

    lanes: tuple[int, ...]
    last_event: int


class HoldHost(Operation[None], frozen=True, kw_only=True):
    """Grant nothing of this host for a while (its robots.txt can't be read). Answer: None."""

    host: str
    for_s: float
    why: str


class ReturnTokens(Operation[None], frozen=True, kw_only=True):
    """Grants of hosts cost these no request after all: their pace has room for as many others. Answer: None."""

    grants: Mapping[str, int]


class SetHostPace(Operation[None], frozen=True, kw_only=True):
    """Change a host's pace: its crawl-delay says so, or the operator. Answer: None."""

    host: str
    rate_per_s: float
    burst: float
    #: It asks for a delay between requests: one unfinished grant at a time, the next ``1 / rate_per_s`` after it.
    one_at_a_time: bool = False


class SeeWorkers(Operation[None], frozen=True, kw_only=True):
    """What workers reported to the door since it last wrote it; written for restarts. Answer: None."""

    seen: tuple[SeenWorker, ...]


class SeenWorker(Value, frozen=True, kw_only=True):
    """A worker as the door knows it. ``hello`` and ``stats`` are JSON."""

    worker: WorkerRef
    payout: Address
    peer_id: str | None
    boot: str
    hello: str
    stats: str
    at: float


class KeepSigningKey(Operation[None], frozen=True, kw_only=True):
    """Keep the key that a worker signs its requests to sites with, in place of its earlier one. Answer: None."""

    worker: WorkerRef
    key: SigningKey


class RemoveWorker(Operation[int], frozen=True, kw_only=True):
    """Take a worker off the list; its leases go back uncounted. Answer: int, how many leases it held."""

    worker: WorkerRef
    who: str
    why: str = ""


#: Whatever is asked.
Op = Operation[Any]


# ── what the ledger tells its listeners after each commit ─────────────────────────────────────────────────────────


class LedgerEvent(Value, frozen=True, kw_only=True):
    """One row of the history, with what the announcer and the event stream need to know of the task."""

    id: int
    task: TaskId
    #: The task's own count of events, from 1.
    seq: int
    move: Move
    source: Status | None
    to: Status
    by: Actor
    #: The worker's address, the requester, or the operator's name.
    who: str | None
    #: The assignee concerned, where there is one (also of a lease that was just taken away).
    worker: WorkerRef | None
    fence: int | None
    reason: str | None
    detail: str | None
    #: Ledger time, Unix seconds.
    at: float
    #: When its task was submitted.
    submitted_at: float = 0.0
    job: JobId
    owner: str
    kind: str
    host: str
    priority: int
    tier: str
    reward_wei: int
    requires: Requires
