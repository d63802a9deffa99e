"""Ledger operations and their results.

Callers build these values instead of writing SQL. ``ledger.py`` collects them into groups, and ``core.py`` applies each
group in one transaction. An ``Operation[T]`` returns a ``T``. Expected rejections are returned as
``swarm.model.Refusal`` values.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
from msgspec import field

from rendezvous.ledger.models.base import Operation, Value, WorkerRef
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.policy.families import PLUGIN, FamilyRules
from swarm.content.calls import CODE_KIND
from swarm.content.manifest import ContentRef, Look
from swarm.content.outlinks import Fingerprint
from swarm.content.steps import Progress, Step
from swarm.model import Actor, Address, Cid, JobId, Refusal, Settle, Status, TaskId, Transition, Via, Wei
from swarm.protocol.poll import HostTerms
from swarm.wire import CrawlRules, Requires, SigningKey, TaskBody
from swarm.wire.workers import Stall

# ── submit ────────────────────────────────────────────────────────────────────────────────────────────────────────


class PreparedTask(Value, frozen=True, kw_only=True):
    """A task validated by the API server: it has an ID, is within limits, and has canonical URLs on one host."""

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
    #: For an imported task, the digest of its key in the source ledger. Takes the place of ``dedupe_key``.
    kept_digest: str | None = None
    #: The task's own request options, in the same form as ``Submit.request``.
    request: tuple[str, str] | None = None
    #: See ``TaskBody.trusts_rows``.
    trusts_rows: bool = False
    #: See ``TaskBody.is_isolated``.
    is_isolated: bool = False
    #: The key that releases up to 0.5.0 stored for this task, if it differs. It omits the profile, session and region.
    former_key: str | None = None
    #: For an imported task, its last funding generation on the exporting root.
    last_generation: int = 0
    #: The name of a parameter that holds a key, in a URL that the requester submitted. Discovered links have none.
    url_key: str | None = None


class Submit(Operation["SubmitResult | Refusal"], frozen=True, kw_only=True):
    """Add tasks to a job.

    Rejections apply to the whole submission: ``idempotency_mismatch``, ``not_found`` (unknown job),
    ``budget_exceeded``, ``allowance_exceeded`` or ``storage_limit_exceeded``.
    """

    owner: str
    job: JobId
    #: True if the requester specified the job, which must then exist and belong to the owner.
    job_named: bool
    name: str | None
    tasks: tuple[PreparedTask, ...]
    #: Ignored, because the ledger derives a job's limits from its owner.
    charged: bool = False
    #: The spending cap of a new job.
    budget_wei: Wei | None = None
    #: The settlement mode of a new job.
    settle: Settle = Settle.TASK
    #: Makes the new job a crawl.
    crawl: CrawlRules | None = None
    #: The request options: the digest that the tasks' ``spec`` refers to, and the options as JSON.
    request: tuple[str, str] | None = None
    #: The new job's response to a field warning: ``warn``, ``pause`` or ``repair``.
    on_drop: str | None = None
    #: For ``repair``: the key that all runs of the new job share, and the repairs that it inherits as JSON.
    repairs: tuple[str, str] | None = None
    #: ``spot-check`` to verify some of the new job's results before accepting them.
    acceptance: str | None = None
    #: Keep the new job open for more tasks until it is closed.
    is_open: bool = False
    #: Restrict the new job to trusted workers. An existing job must already be restricted.
    trusted_only: bool = False
    #: Do not restrict the job because of this submission's credentials.
    trust_all_workers: bool = False
    #: Accept credentials even if no worker is trusted yet.
    may_wait: bool = False
    idempotency_key: str | None = None
    #: The SHA-256 of the request. Reusing an idempotency key with a different body is rejected.
    body_digest: bytes = b""
    #: The new job's limit on active tasks.
    max_running: int | None = None
    #: The root adds these tasks to finish a running job, so the owner's storage limit does not apply.
    is_follow_up: bool = False
    #: The ID of a submission in batches: as ``continues`` if another batch follows, and as ``ends`` in the last one.
    continues: str | None = None
    ends: str | None = None


class SubmitResult(Value, frozen=True, kw_only=True):
    """An ``(id, created)`` pair per submitted task. For a duplicate, the ID is that of the existing task."""

    job: JobId
    tasks: tuple[tuple[TaskId, bool], ...]


#: The links were ignored, because another worker must first confirm that the start URL leads to another site.
UNFOLLOWED: Final = "unfollowed"


class Follow(Operation[TaskId | None], frozen=True, kw_only=True):
    """Add a crawled page's links to the frontier, before its task is completed.

    Returns the task that already has the same page, the task itself if it was redirected out of scope, ``UNFOLLOWED``
    or None. The fields are those of ``swarm.content.outlinks.Outlinks``. Links that are not canonical URLs are ignored.
    """

    worker: WorkerRef
    task: TaskId
    fence: int
    links: tuple[str, ...] = ()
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
    steps: tuple[Step, ...] = ()
    progress: Progress | None = None
    translations: tuple[str, ...] = ()
    scripted: tuple[str, ...] = ()
    #: See ``UrlOutcome.look``.
    look: Look | None = None


class ChangeRules(Operation[tuple[int, str | None] | Refusal], frozen=True, kw_only=True):
    """Change a crawl's rules, and queue the skipped URLs that they now allow.

    Returns the number of queued URLs and the cursor for the next batch, which is None after the last one.
    """

    owner: str | None
    job: JobId
    rules: CrawlRules
    #: The cursor returned by the previous call.
    after: str = ""


# ── polls ─────────────────────────────────────────────────────────────────────────────────────────────────────────


class SignedCompletion(Value, frozen=True, kw_only=True):
    """A worker's signature on a completion, already verified by the API server."""

    generation: int
    payout: Address
    signature: str


class DoneItem(Value, frozen=True, kw_only=True):
    """A reported result.

    If ``verified`` is set, the API server has checked that the manifest and all its blocks are readable. Otherwise the
    server found no matching lease: the item gets an outcome but can't complete the task.
    """

    task: TaskId
    fence: int
    cid: Cid
    size_bytes: int
    #: The inline manifest to store with the completion, or None if it is already in the block store.
    manifest: bytes | None = None
    #: The result was already accepted, but a restore lost that record. It earns no second voucher.
    accepted: bool = False
    ran_s: float = 0.0
    signed: SignedCompletion | None = None
    verified: bool = True
    #: The outgoing links of a crawled page.
    links: ContentRef | None = None
    #: The result of ``Follow``.
    same_as: TaskId | None = None
    #: The page was in the previous crawl but no longer exists.
    is_gone: bool = False
    #: The statement by which a start page opts out of the job's purpose. The result has only its sitemaps.
    opt_out: str | None = None
    #: False if nothing new had to be fetched, in which case the reward is refunded.
    has_news: bool = True
    #: The worker says that it has looked for rows in a page.
    is_extracted: bool = False
    #: The spot check passed: the rows match the stored page.
    is_right: bool = False
    #: The mismatch found by a failed spot check. The result is discarded and another worker runs the task.
    refuted: str | None = None
    #: The mismatched values appear elsewhere on the page, so the worker may have a different parser version.
    may_be_misread: bool = False
    #: The mismatch casts doubt on the worker's earlier pages in the job, if there are more than this number.
    checked_pages: int | None = None
    #: The extracted fields (``rendezvous.ledger.policy.spot_checks.View``), if a second worker must confirm the result.
    waits: dict[str, str] | None = None
    #: The fences of the grants whose results agreed, and of those that were outvoted.
    agreed: tuple[int, ...] = ()
    alone: tuple[int, ...] = ()
    #: The page's links, to be queued in the same transaction. The result replaces ``same_as``.
    follow: Follow | None = None
    #: The next fetch may be made by a worker that has fetched the page before.
    may_repeat: bool = False
    #: The reason why a disagreement about the page stays undecided. The task fails.
    disputed: str | None = None
    #: The version of the executor, according to the manifest.
    executor_version: str | None = None
    #: The record of a function call's result. None if the result does not have the format of one.
    call_record: ContentRef | None = None
    #: The digest of that record, if the call was selected for a spot check.
    call_digest: str | None = None
    #: The reason why no other worker has confirmed a result that was selected for that.
    unchecked: str | None = None
    #: The URL redirects permanently.
    is_moved: bool = False
    #: The content of ``call_record``, if it is small enough to be stored with the inline manifest.
    inline_record: bytes | None = None
    #: The task's family according to the manifest. The ledger relies on its own record instead.
    rules: FamilyRules = PLUGIN
    #: How a page with rows differs from the same URL in the baseline. None for any other result.
    change: str | None = None
    #: The task's detail if the baseline had these rows under another URL.
    baseline_detail: str | None = None
    #: See ``UrlOutcome.look``.
    look: Look | None = None
    #: The reason and the detail of the completed task, which its judge sets.
    reason: str | None = None
    detail: str | None = None


class FailedItem(Value, frozen=True, kw_only=True):
    """A failed execution."""

    task: TaskId
    fence: int
    reason: str
    detail: str = ""
    retryable: bool | None = None
    retry_after_s: float | None = None
    ran_s: float = 0.0
    report: str = ""


class LeaseRef(Value, frozen=True):
    """A lease, identified by its task and fence."""

    task: TaskId
    fence: int


class ProcessPoll(Operation["PollResult"], frozen=True, kw_only=True):
    """Process one poll from a worker.

    The steps run in this order:

    1. Apply ``done``, ``failed`` and ``released``.
    2. Revoke the leases of the worker's previous boots, unless it still holds them (it may have their results).
    3. Renew leases.
    4. Grant ``offers``, then up to ``want`` other tasks.

    If the poll omits a live lease of this boot, the grant was lost. It is sent again with the same fence and does not
    count as an attempt.
    """

    worker: WorkerRef
    boot: str
    facts: WorkerFacts
    done: tuple[DoneItem, ...] = ()
    failed: tuple[FailedItem, ...] = ()
    released: tuple[LeaseRef, ...] = ()
    #: The released calls that have only waited for an installation.
    unstarted: tuple[TaskId, ...] = ()
    held: tuple[LeaseRef, ...] = ()
    renew: tuple[LeaseRef, ...] = ()
    offers: tuple[TaskId, ...] = ()
    want: int = 0
    #: Tasks just offered to idle workers. They are granted only if requested by ID.
    reserved: tuple[TaskId, ...] = ()
    #: The number of free slots, which caps new grants. None means no cap.
    room: int | None = None
    #: Give a reason in ``PollResult.refused`` for each offer that isn't granted. Costs one query per offer.
    explain: bool = False
    #: The poll doesn't list the worker's other leases, so none is resent or revoked. Used by single-task calls such as
    #: claim and complete.
    partial: bool = False
    #: Requests that tasks sent in addition to the one that their grant paid for.
    charges: tuple[tuple[LeaseRef, int], ...] = ()
    #: Like ``reserved``, but these tasks are known to be claimable, so each also keeps a token of its host.
    withheld: tuple[TaskId, ...] = ()


class TaskOutcome(Value, frozen=True, kw_only=True):
    """The outcome of an action on one task: its new status, or the rejection."""

    task: TaskId
    fence: int
    outcome: Status | Refusal
    #: Set if a result has earned a reward. See ``rendezvous.ledger.money.ious``.
    iou: str | None = None


class Granted(Value, frozen=True, kw_only=True):
    """A grant. ``again`` marks one that is resent because the first response was lost."""

    task: TaskBody
    host: str
    fence: int
    lease_s: float
    via: Via
    again: bool = False
    terms: HostTerms | None = None
    #: The time since the task was submitted.
    queued_s: float = 0.0


class RenewedLease(Value, frozen=True, kw_only=True):
    """A lease extended by ``lease_s`` from now."""

    task: TaskId
    fence: int
    lease_s: float


class PollResult(Value, frozen=True, kw_only=True):
    """The result of a poll."""

    ended: tuple[TaskOutcome, ...] = ()
    granted: tuple[Granted, ...] = ()
    renewed: tuple[RenewedLease, ...] = ()
    #: Fences in ``held`` or ``renew`` that the worker no longer holds.
    lost: tuple[int, ...] = ()
    #: Tasks in ``held`` or ``renew`` that were cancelled.
    cancelled: tuple[TaskId, ...] = ()
    refused: dict[TaskId, Refusal] = field(default_factory=dict)
    #: The reason, if the swarm is paused.
    paused: str | None = None
    #: True if an accepted result earned a voucher.
    earned: bool = False
    #: The time to wait before polling again, if the swarm's rate limit was reached.
    retry_after_s: float | None = None
    #: True if a newer boot of this worker has polled and now owns the leases.
    outdated: bool = False
    #: True if ready tasks were left that another worker could take.
    at_limit: bool = False
    #: The functions that the worker is blamed for, if it requested tasks.
    faults: tuple[Stall, ...] = ()


# ── push assignment ───────────────────────────────────────────────────────────────────────────────────────────────


class Assignable(Value, frozen=True, kw_only=True):
    """A worker that accepts pushed tasks, with its current boot ID and free slots."""

    worker: WorkerRef
    boot: str
    facts: WorkerFacts
    free: int
    slots: int


class Assign(Operation["tuple[Assigned, ...]"], frozen=True, kw_only=True):
    """Assign ready tasks to workers without waiting for a poll, least loaded worker first."""

    workers: tuple[Assignable, ...]


class Assigned(Value, frozen=True, kw_only=True):
    """The grants assigned to one worker."""

    worker: WorkerRef
    granted: tuple[Granted, ...]


# ── requester, operator and maintenance operations ────────────────────────────────────────────────────────────────


class KeepAcceptance(Operation[None], frozen=True, kw_only=True):
    """Save the root's signature on a receipt."""

    task: TaskId
    generation: int
    #: The worker's signature. Nothing is saved unless it matches the stored completion.
    signature: str
    #: JSON.
    acceptance: str


class SignedReceipt(Value, frozen=True, kw_only=True):
    """A stored completion with the worker's signature."""

    task: TaskId
    generation: int
    fence: int
    worker: Address
    payout: Address
    result: Cid
    reward_wei: Wei
    signature: str
    accepted_at: float
    #: The root's signature (JSON), or None if it has not been requested yet.
    acceptance: str | None


class Cancel(Operation["tuple[TaskOutcome, ...]"], frozen=True, kw_only=True):
    """Cancel the listed tasks, or all tasks of a job. ``owner`` is None for an operator.

    Unknown tasks and those of other owners are rejected with ``not_found``, and finished ones with ``wrong_status``.
    """

    owner: str | None
    who: str
    tasks: tuple[TaskId, ...] = ()
    job: JobId | None = None
    #: Jobs are processed in batches. This is the last task of the previous batch.
    after: TaskId | None = None
    #: Reject tasks that a worker may have started, and accept those that were cancelled before any did.
    only_unstarted: bool = False


class Replay(Operation["tuple[TaskOutcome, ...]"], frozen=True, kw_only=True):
    """Requeue the listed dead letters, or all dead letters of a job."""

    owner: str | None
    who: str
    tasks: tuple[TaskId, ...] = ()
    job: JobId | None = None
    #: Jobs are processed in batches. This is the last task of the previous batch.
    after: TaskId | None = None


class Sweep(Operation[float], frozen=True, kw_only=True):
    """Wake delayed tasks, reap expired leases and expire tasks. Returns the seconds until the next sweep.

    Args:
        reaps: False while the root is cut off from its workers, which then can't renew their leases.
    """

    reaps: bool = True


class Rearm(Operation[int], frozen=True, kw_only=True):
    """Extend leases after the root or the database stalled. Returns the number of leases extended.

    Otherwise, the next sweep would reap leases that workers had no chance to renew.
    """


class NoteElsewhere(Operation[None], frozen=True, kw_only=True):
    """Record workers that polled another root, so that the scheduler counts them as candidates for a task.

    Each entry has the worker, its capabilities and the ledger time of its poll.
    """

    workers: tuple[tuple[WorkerRef, WorkerFacts, float], ...]


class Probe(Operation[None], frozen=True, kw_only=True):
    """Check that the ledger is writable by incrementing an unused counter."""


class ArchiveTasks(Operation[int], frozen=True, kw_only=True):
    """Move finished tasks and their history to the archive. Returns the number of tasks moved.

    Tasks that did not finish before ``ended_before`` (ledger time) are skipped.
    """

    tasks: tuple[TaskId, ...]
    ended_before: float
    #: The archive record of each task (``views.pack``).
    records: tuple[bytes, ...] = ()


class ClearLanes(Operation[None], frozen=True, kw_only=True):
    """Delete these host queues if they are empty."""

    lanes: tuple[int, ...]


class HoldHost(Operation[None], frozen=True, kw_only=True):
    """Temporarily stop granting a host's tasks, for example because its robots.txt can't be fetched."""

    host: str
    for_s: float
    why: str


class SetHostPace(Operation[None], frozen=True, kw_only=True):
    """Set a host's rate limit, from its crawl delay or on an operator's request."""

    host: str
    rate_per_s: float
    burst: float
    #: Enforce a crawl delay: allow one active grant, and wait ``1 / rate_per_s`` after it finishes.
    one_at_a_time: bool = False


class SaveWorkerStatus(Operation[None], frozen=True, kw_only=True):
    """Save the latest status reported by workers, so that it survives a restart."""

    seen: tuple[SeenWorker, ...]


class SeenWorker(Value, frozen=True, kw_only=True):
    """A worker's last reported status. ``hello`` and ``stats`` are JSON."""

    worker: WorkerRef
    payout: Address
    peer_id: str | None
    boot: str
    hello: str
    stats: str
    at: float


class KeepSigningKey(Operation[None], frozen=True, kw_only=True):
    """Save or replace the key with which a worker signs its requests to sites."""

    worker: WorkerRef
    key: SigningKey


class RemoveWorker(Operation[int], frozen=True, kw_only=True):
    """Remove a worker and requeue its tasks without counting an attempt. Returns the number of tasks requeued."""

    worker: WorkerRef
    who: str
    why: str = ""


#: Any operation.
Op = Operation[Any]


# ── events, delivered to listeners after each commit ──────────────────────────────────────────────────────────────


class LedgerEvent(Value, frozen=True, kw_only=True):
    """A history entry, with the task details that the announcer and the event stream need."""

    id: int
    task: TaskId
    #: The position in the task's history, starting at 1.
    seq: int
    move: Transition
    source: Status | None
    to: Status
    by: Actor
    #: The worker's address, the requester, or the operator's name.
    who: str | None
    #: The assignee, if any. Also set when its lease has just ended.
    worker: WorkerRef | None
    fence: int | None
    reason: str | None
    detail: str | None
    #: Ledger time, in Unix seconds.
    at: float
    #: The task's submission time.
    submitted_at: float = 0.0
    job: JobId
    owner: str
    kind: str
    host: str
    priority: int
    tier: str
    reward_wei: int
    requires: Requires

    @property
    def code_sender(self) -> str | None:
        """The owner if the task brings code. Only then does the owner affect which workers can run it."""
        return self.owner if self.kind == CODE_KIND else None
