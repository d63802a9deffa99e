"""Operations for operator actions and credentials, and their results. See also ``ops.py``."""

from __future__ import annotations

from rendezvous.ledger.models.base import Operation, Value, WorkerRef
from rendezvous.ledger.models.ops import TaskOutcome
from rendezvous.ledger.policy.affinity import ProfileState
from rendezvous.ledger.policy.pauses import Scope
from swarm.model import Address, Refusal, Role, TaskId, Wei

# ── operator actions ──────────────────────────────────────────────────────────────────────────────────────────────
#
# ``who`` is the operator's name and ``why`` is a free-text reason. Both appear in the history of affected tasks and in
# the audit log (``LedgerReader.operations``).


class Pause(Operation[Refusal | None], frozen=True, kw_only=True):
    """Stop granting tasks for the swarm, a host or a job. Active leases continue.

    An unknown job is rejected with ``not_found``. Pausing again replaces ``who`` and ``why``.
    """

    scope: Scope
    #: The host or job ID. Empty for the swarm.
    name: str = ""
    who: str
    why: str
    #: Reject with ``forbidden`` if someone else has paused the job.
    own_only: bool = False


class Resume(Operation[Refusal | None], frozen=True, kw_only=True):
    """End a pause, or return ``not_found`` if there is none. A job's tasks are requeued one batch per sweep."""

    scope: Scope
    name: str = ""
    who: str
    why: str = ""
    #: Reject with ``forbidden`` if someone else has paused the job.
    own_only: bool = False


class Quarantine(Operation[tuple[TaskId, ...]], frozen=True, kw_only=True):
    """Temporarily stop granting a host's tasks to a worker.

    Its tasks for that host are requeued for other workers without counting an attempt, and their IDs are returned.
    Repeating the operation replaces the end time, ``who`` and ``why``.
    """

    worker: WorkerRef
    host: str
    for_s: float
    who: str
    why: str


class LiftQuarantine(Operation[Refusal | None], frozen=True, kw_only=True):
    """End a quarantine early, or return ``not_found`` if there is none."""

    worker: WorkerRef
    host: str
    who: str
    why: str = ""


class ApproveVersion(Operation[tuple[str, ...]], frozen=True, kw_only=True):
    """Approve or withdraw a version of the worker program or of an executor.

    If a name has approved versions, only workers that run one of them get the corresponding tasks. Returns the name's
    approved versions.
    """

    #: ``worker``, or a task kind.
    name: str
    version: str
    approved: bool = True
    who: str
    why: str = ""


class FailByHand(Operation[tuple[TaskOutcome, ...]], frozen=True, kw_only=True):
    """Record a failed attempt for each task, whoever holds it.

    A task is retried if the reason is retryable and it has attempts left. Otherwise it becomes a dead letter. Unknown
    tasks are rejected with ``not_found``, and finished ones with ``wrong_status``.
    """

    tasks: tuple[TaskId, ...]
    who: str
    reason: str = "by_hand"
    detail: str = ""
    #: Treat the reason as retryable, regardless of the retry rules.
    retry: bool = False


class RevokeLeases(Operation[tuple[TaskOutcome, ...]], frozen=True, kw_only=True):
    """Revoke leases without counting an attempt.

    Unknown tasks are rejected with ``not_found``, and tasks that are not active with ``wrong_status``.
    """

    tasks: tuple[TaskId, ...]
    who: str
    why: str = ""


class SetAntiAffinity(Operation[None], frozen=True, kw_only=True):
    """Enable or disable anti-affinity, which lets only one worker per network hold a host's tasks at a time."""

    host: str
    apart: bool = True
    who: str
    why: str = ""


class QuarantineView(Value, frozen=True, kw_only=True):
    """An active quarantine. ``who`` is None if it was automatic, and ``times`` includes previous quarantines."""

    worker: WorkerRef
    host: str
    #: Ledger time, in Unix seconds.
    until: float
    left_s: float
    who: str | None
    why: str
    times: int


class ProfileView(Value, frozen=True, kw_only=True):
    """A profile that has been used, and its state."""

    name: str
    worker: WorkerRef
    state: ProfileState
    #: The number of accepted tasks.
    accepted: int
    #: The number of times a site blocked it.
    challenges: int


class VersionRate(Value, frozen=True, kw_only=True):
    """Task outcomes for one combination of task kind, worker release and executor version."""

    kind: str
    worker: str
    version: str
    done: int
    failed: int

    @property
    def success_rate(self) -> float:
        """The fraction of executions that succeeded."""
        return self.done / max(1, self.done + self.failed)


class QuarantineCounts(Value, frozen=True, kw_only=True):
    """Counts of automatic quarantines.

    A second-order quarantine hits a worker that took over tasks from a quarantined worker. This count should stay near
    zero; otherwise requeueing is itself getting workers blocked.
    """

    counted: int
    second_order: int


class ApprovalView(Value, frozen=True, kw_only=True):
    """An approved version. ``at`` is ledger time, in Unix seconds."""

    name: str
    version: str
    who: str
    at: float


class OperationView(Value, frozen=True, kw_only=True):
    """An entry in the audit log of operator actions. ``at`` is ledger time, in Unix seconds."""

    n: int
    at: float
    who: str
    #: paused, resumed, kept_apart, let_together, egress_flagged, quarantined, quarantine_lifted, version_approved,
    #: version_withdrawn, failed, revoked, admitted, removed
    act: str
    #: ``swarm``, ``host HOST``, ``job ID``, ``ADDRESS:INSTANCE on HOST``, ``NAME VERSION``, task IDs or a key's owner.
    subject: str
    why: str


# ── keys ──────────────────────────────────────────────────────────────────────────────────────────────────────────


class PutKey(Operation[bool], frozen=True, kw_only=True):
    """Store an API key by its hash. Returns True if it replaced a key with the same name and role."""

    digest: bytes
    role: Role
    #: The requester that owns tasks and is charged for them, or a worker's address.
    owner: str
    instance: str | None = None
    payout: Address | None = None


class Revoke(Operation["Revoked"], frozen=True, kw_only=True):
    """Revoke all keys of an owner, and requeue its workers' tasks without counting an attempt.

    A worker address can't enrol again until ``Admit``. Other owners get a new key through ``PutKey``.
    """

    owner: str
    who: str
    why: str


class Revoked(Value, frozen=True, kw_only=True):
    """The number of revoked keys, the owner's workers, and the number of requeued tasks."""

    keys: int
    workers: tuple[WorkerRef, ...] = ()
    requeued: int = 0


class Admit(Operation[bool], frozen=True, kw_only=True):
    """Allow a revoked address to enrol again. Returns False if it was not revoked."""

    owner: str
    who: str
    why: str


class EndLogin(Operation[None], frozen=True, kw_only=True):
    """Record that a dashboard login has ended, until its cookie expires."""

    id: str
    expires_at: float


class UseLoginLink(Operation[bool], frozen=True, kw_only=True):
    """Redeem a dashboard login link. Returns False if it was already used on any root."""

    #: The link's hash, in hex.
    digest: str


class SetAllowance(Operation["AllowanceView | Refusal"], frozen=True, kw_only=True):
    """Set a requester's allowance, or adjust it by the amount if ``relative`` is set."""

    owner: str
    amount_wei: Wei
    relative: bool = False
    #: A new value for ``AllowanceView.gas_wei``.
    gas_wei: Wei | None = None


class AllowanceView(Value, frozen=True, kw_only=True):
    """A requester's total allowance, and the amount spent or committed."""

    owner: str
    granted_wei: Wei
    spent_wei: Wei
    #: The gas that the requester may use in a day, however small the allowance. The default of 0.005 eth pays for about
    #: 100 tasks at 1 gwei per gas, and for many thousands on a rollup.
    gas_wei: Wei = 5 * 10**15

    @property
    def daily_gas_wei(self) -> Wei:
        """The most that the gas for the requester's tasks may cost in a day."""
        return max(self.granted_wei, self.gas_wei)

    @property
    def left_wei(self) -> Wei:
        return max(0, self.granted_wei - self.spent_wei)


class PutInvite(Operation[None], frozen=True, kw_only=True):
    """Store an invite by its hash."""

    digest: bytes
    uses: int
    expires_in_s: float
    #: The operator to name in the audit log, if the invite is to be logged.
    who: str | None = None


class Enrol(Operation[Refusal | None], frozen=True, kw_only=True):
    """Enrol a worker and store its key. Fails if it is revoked, or if its challenge or invite cannot be used."""

    challenge: str
    worker: WorkerRef
    payout: Address
    peer_id: str
    key_digest: bytes
    #: The invite's hash, or None if admission doesn't require an invite.
    invite_digest: bytes | None
    #: True if the invite is one that confers trust.
    is_trusted: bool = False
    #: True if the worker has proved that it runs as the root's user, which confers trust too.
    is_local: bool = False
