"""Eligibility of a worker for a task.

Tasks with the same requirements and host share a host queue, so one decision covers the whole queue. Both the scheduler
and ``swarm why`` call ``decide``.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from functools import cached_property
from typing import Final

import attrs
import msgspec

from rendezvous.ledger.policy.affinity import Context, check_profile, check_session, session_of
from rendezvous.ledger.policy.budget import check_budget
from rendezvous.ledger.policy.claim_limits import check_browser, check_calls, check_claim_limits, check_max_per_worker
from rendezvous.ledger.policy.egress import Flag, check_anti_affinity, check_egress
from rendezvous.ledger.policy.families import FamilyRules, choose_rules
from rendezvous.ledger.policy.faults import SCOPE_SEPARATOR
from rendezvous.ledger.policy.hours import check_hours
from rendezvous.ledger.policy.pauses import Pauses, check_paused
from rendezvous.ledger.policy.quarantine import (
    CLEAN,
    HostRecord,
    check_record,
    check_requeued,
    check_strikes,
    check_widely_blocked,
)
from rendezvous.ledger.policy.rate_limit import Bucket, check_host, check_swarm
from rendezvous.ledger.policy.resources import check_size
from rendezvous.ledger.policy.retry import PASSED_OVER_S
from rendezvous.ledger.policy.slow_hosts import check_slow
from rendezvous.ledger.policy.versions import check_approved
from swarm.content.calls import CODE_KIND, COMMAND_FUNCTION, KIND_PREFIX, LOCAL_KIND, SUPERVISED_LABEL, accepts_sender
from swarm.eth.amounts import show_wei
from swarm.model import JobId, Refusal, RefusalCode, Wei
from swarm.protocol.poll import ClaimLimits
from swarm.system.text.hours import Hours
from swarm.wire import Requires
from swarm.wire.tasks import RETIRED_CALL_LABELS, RETIRED_LABELS
from swarm.wire.workers import Resources, TaskFilter

NOT_TRUSTED: Final = Refusal(RefusalCode.REQUIRES_UNMET, "the task requires a worker that the operator trusts")
NOT_SUPERVISED: Final = Refusal(
    RefusalCode.REQUIRES_UNMET, "this worker cannot observe commands; --accept-gaps lets them run there"
)

ACCEPTS_NO_CODE: Final = Refusal(
    RefusalCode.KIND_UNSUPPORTED, "this worker does not accept sent code; its owner can start it with --accept-code"
)
OTHER_SENDERS: Final = Refusal(
    RefusalCode.DECLINED, "this worker accepts code only from other requesters; its owner can add --accept-code-from"
)


class WorkerFacts(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The capabilities that a worker advertises."""

    kinds: frozenset[str] = frozenset()
    labels: frozenset[str] = frozenset()
    region: str | None = None
    versions: dict[str, str] = {}
    #: The network that the API server sees it connect from (see ``egress.prefix_of``).
    prefix: str | None = None
    #: The number of tasks that it runs concurrently, or 0 if unknown.
    slots: int = 0
    #: The limits in its latest poll.
    limits: ClaimLimits | None = None
    name: str | None = None
    filter: TaskFilter | None = None
    #: True while a limit set by its owner, such as working hours, keeps it from taking tasks.
    is_off_duty: bool = False
    #: True if the operator trusts it. The root sets this; a worker cannot advertise it.
    is_trusted: bool = False
    #: True while it doubts its payment channel.
    declines_vouchers: bool = False
    #: True while it takes no tasks at all, for any reason.
    is_stalled: bool = False
    #: What it offers to function calls, if it runs any.
    resources: Resources | None = None
    #: The jobs for which it is installing packages or Python. Their calls would only hold its cores.
    installing: frozenset[JobId] = frozenset()

    @property
    def has_host_rules(self) -> bool:
        """True if it declines some hosts."""
        return self.filter is not None and self.filter.has_host_rules


@attrs.frozen(kw_only=True)
class Requirements:
    """The conditions that a worker must meet to run a group of tasks.

    Args:
        tier: the capacity tier.
        kind: the task kind, which selects the executor.
        requires: the requester's constraints.
        owner: the requester if the tasks use a session or take turns, otherwise None.
        passed_over: workers that recently lost these tasks, or that have failed these calls.
        suspect: the tasks may have crashed their workers (see ``retry.is_suspect``).
        from_quarantine: the tasks were requeued from a quarantined worker (see ``check_requeued``).
        parked: the tasks belong to paused jobs, and were set aside so that they do not block other tasks.
        declined_by: workers that recently declined these tasks, because of a redirect or proxy.
        pays_below_wei: if not 0, the rewards are known to be lower. A task gets this value only when a worker with
            such a minimum reaches it, so that different rewards do not split the queues of other swarms.
        disputed: two workers saw different pages, so a trusted worker should fetch it next.
        reserved_for: the only worker that may have the tasks, because it ran them before a restore.
        preferred: the worker that the tasks wait for while it can run them, so that pages can be compared.
        prepaid: the worker that they are reserved for has been paid for them, so they earn no further reward.
        job: the job of the tasks, if a rule applies per job, or a worker that may not run them set them aside.
        has_urls: if False, no limit or rule for hosts applies.
        collateral_wei: if not 0, the root cannot fund channels for these tasks, so only workers with this much unearned
            collateral may have them.
        pays_vouchers: the tasks are known to be in channel jobs. Like ``pays_below_wei``, this is set only when needed.
        priority: the tasks' priority if they take turns, otherwise None.
        resources: what each call reserves, if anything.
        max_per_worker: the number of the job's calls that one worker may hold.
        function: the function of calls that bring their code, which all have one kind.
        confirms_errors: see ``Call``.
        away_s: see ``Call``.
    """

    tier: str
    kind: str
    requires: Requires
    owner: str | None = None
    passed_over: frozenset[int] = frozenset()
    suspect: bool = False
    from_quarantine: bool = False
    parked: bool = False
    declined_by: frozenset[int] = frozenset()
    pays_below_wei: Wei = 0
    disputed: bool = False
    reserved_for: int | None = None
    preferred: int | None = None
    prepaid: bool = False
    job: JobId | None = None
    has_urls: bool = True
    collateral_wei: Wei = 0
    pays_vouchers: bool = False
    priority: int | None = None
    resources: Resources | None = None
    max_per_worker: int | None = None
    function: str | None = None
    confirms_errors: bool = False
    away_s: float | None = None

    @cached_property
    def rules(self) -> FamilyRules:
        """The rules of the tasks' family."""
        return choose_rules(self.kind, self.has_urls)

    @cached_property
    def fault_scope(self) -> str | None:
        """The scope in which a worker's failures are counted, or None if no other worker could do better."""
        if not self.rules.depends_on_machine or self.kind == LOCAL_KIND or self.owner is None or self.has_context:
            return None
        # A pickled function has no version, and all commands have one name, whatever programs they need.
        job = self.job if self.confirms_errors or self.function == COMMAND_FUNCTION else None
        return ":".join(filter(None, (self.kind, self.function, job))) + SCOPE_SEPARATOR + self.owner

    @property
    def cores(self) -> int:
        """The number of cores that each task occupies."""
        return 1 if self.resources is None else self.resources.cores

    @property
    def has_context(self) -> bool:
        """True if the tasks use a profile or a session."""
        return self.requires.profile is not None or self.requires.session is not None

    @property
    def session(self) -> str | None:
        """The storage key of the session, scoped to its owner."""
        return session_of(self.owner, self.requires.session)


@attrs.frozen(kw_only=True)
class Contexts:
    """The state of a task's profile and session. Each is None until its first use."""

    profile: Context | None = None
    session: Context | None = None


class Candidate(msgspec.Struct, frozen=True, kw_only=True, gc=False):  # built per grant; 5x faster than attrs
    """A worker that is being considered for a task, and its status on the task's host.

    Args:
        number: its number in the ledger.
        facts: its advertised capabilities.
        record: its strikes and quarantines on the host.
        flag: the exclusion of its network from the host, if any.
        troubled: the number of hosts that it is currently excluded from.
        crowded: see ``check_anti_affinity``.
        proven: at least one of its results has been accepted.
        held: the number of tasks that it holds.
        budget: its claim budget, or None if unlimited.
        holds_suspect: see ``check_suspect``.
        slow_held: the number of tasks that it holds for slow hosts.
        others: work for a host that is not slow is available to it now or soon.
        host_held: the number of tasks that it holds for the host.
        plugins_held: the number of tasks that it holds for plugin executors.
        renders_held: the number of tasks that it holds for its browser.
        calls_held: the number of function calls that it holds.
        job_held: the number of those that count towards the task's ``max_per_worker``.
    """

    number: int
    facts: WorkerFacts
    record: HostRecord = CLEAN
    flag: Flag | None = None
    troubled: int = 0
    crowded: bool = False
    proven: bool = True
    held: int = 0
    budget: int | None = None
    holds_suspect: bool = False
    slow_held: int = 0
    others: bool = False
    host_held: int = 0
    plugins_held: int = 0
    renders_held: int = 0
    calls_held: int = 0
    job_held: int = 0


@attrs.frozen(kw_only=True)
class OperatorRules:
    """Swarm-wide rules set by the operator.

    Args:
        pauses: the active pauses.
        approved: the pinned versions per component. Unlisted components may have any version.
        hours: the working hours per region. Unlisted regions work at any time.
    """

    pauses: Pauses = attrs.field(factory=Pauses)
    approved: Mapping[str, Set[str]] = attrs.field(factory=dict)
    hours: Mapping[str, Hours] = attrs.field(factory=dict)


def check_requirements(requirements: Requirements, facts: WorkerFacts) -> Refusal | None:
    """Reject a worker that does not support the task's kind, meet its requirements or accept its sender's code."""
    return (
        check_sender(requirements.kind, requirements.owner, facts)
        or check_capabilities(requirements, facts)
        or check_wage(requirements.job, facts)
    )


def check_sender(kind: str, owner: str | None, facts: WorkerFacts) -> Refusal | None:
    """Reject a worker for a task that brings code, unless the worker's owner accepts code from this requester."""
    if kind != CODE_KIND:
        return None
    if kind not in facts.kinds:
        return ACCEPTS_NO_CODE
    return None if accepts_sender(facts.labels, owner) else OTHER_SENDERS


def check_capabilities(requirements: Requirements, facts: WorkerFacts) -> Refusal | None:
    """Apply the part of ``check_requirements`` that does not depend on the task's owner."""
    if requirements.requires.trusted and not facts.is_trusted:
        return NOT_TRUSTED
    if requirements.kind not in facts.kinds:
        return Refusal(RefusalCode.KIND_UNSUPPORTED, f"this worker does not support tasks of kind {requirements.kind}")
    profile = requirements.requires.profile
    if profile is not None and f"profile:{profile}" not in facts.labels:
        return Refusal(RefusalCode.PROFILE, f"the task requires profile {profile}, which this worker does not have")
    missing = _find_unmet(requirements, facts)
    if missing is not None:
        return Refusal(RefusalCode.REQUIRES_UNMET, f"the task requires {missing}, which this worker does not have")
    if SUPERVISED_LABEL in requirements.requires.labels and SUPERVISED_LABEL not in facts.labels:
        return NOT_SUPERVISED
    if refusal := _check_size(requirements, facts):
        return refusal
    if requirements.pays_vouchers and (refusal := check_vouchers(facts)):
        return refusal
    return check_reward(requirements.pays_below_wei - 1, facts) if requirements.pays_below_wei else None


def _check_size(requirements: Requirements, facts: WorkerFacts) -> Refusal | None:
    return None if requirements.resources is None else check_size(requirements.resources, facts.resources)


def check_vouchers(facts: WorkerFacts) -> Refusal | None:
    """Reject a worker that accepts no vouchers at present."""
    if not facts.declines_vouchers:
        return None
    return Refusal(RefusalCode.WORKER_STALLED, "this worker takes no channel tasks until its vouchers are covered")


def check_reward(reward_wei: Wei, facts: WorkerFacts) -> Refusal | None:
    """Reject a worker whose owner requires a higher reward."""
    if facts.filter is None or reward_wei >= (minimum_wei := int(facts.filter.min_reward_wei)):
        return None
    return Refusal(RefusalCode.DECLINED, f"the reward is below this worker's --min-reward of {show_wei(minimum_wei)}")


IS_INSTALLING: Final = Refusal(RefusalCode.CONCURRENCY_LIMIT, "this worker is still installing")


def check_wage(job: JobId | None, facts: WorkerFacts) -> Refusal | None:
    """Reject a worker that has left a job."""
    if facts.filter is None or job not in facts.filter.left_jobs:
        return None
    return Refusal(RefusalCode.DECLINED, "the job pays less per core-hour than this worker's --min-wage")


def check_declined(requirements: Requirements, host: str, candidate: Candidate) -> Refusal | None:
    """Reject a worker whose owner excludes a host that the task needs. An empty ``host`` stands for any host."""
    if candidate.number in requirements.declined_by:
        return Refusal(RefusalCode.DECLINED, "this worker excludes a redirect target or the proxy of the task")
    task_filter = candidate.facts.filter
    reason = task_filter.check_host(host) if task_filter is not None and host else None
    return None if reason is None else Refusal(RefusalCode.DECLINED, reason)


def _find_unmet(requirements: Requirements, facts: WorkerFacts) -> str | None:
    """Describe the first unmet requirement. Profiles and sessions are checked in ``affinity``."""
    requires = requirements.requires
    retired = RETIRED_CALL_LABELS if requirements.kind.startswith(KIND_PREFIX) else RETIRED_LABELS
    if requires.region is not None and requires.region != facts.region:
        return f"region {requires.region}"
    for label in requires.labels:
        if label not in facts.labels and label not in retired and label != SUPERVISED_LABEL:
            return f"label {label}"
    for name, version in requires.versions.items():
        if facts.versions.get(name) != version and name not in retired:
            return f"{name} {version}"
    return None


def check_contexts(requirements: Requirements, contexts: Contexts, worker: int, *, now: float) -> Refusal | None:
    """Reject a worker that may not use the task's profile or session right now."""
    profile, session = requirements.requires.profile, requirements.requires.session
    refusal = None if profile is None else check_profile(profile, contexts.profile, worker, now=now)
    if refusal is None and session is not None:
        refusal = check_session(session, contexts.session, worker, now=now)
    return refusal


def check_passed_over(requirements: Requirements, worker: int, *, has_other_worker: bool) -> Refusal | None:
    """Reject a worker that recently lost the task, if another live worker could run it instead.

    A task that was requeued from quarantine does not go back to the same worker even if there is no other.
    """
    if worker in (requirements.reserved_for, requirements.preferred):
        return None
    if requirements.preferred is not None and has_other_worker:
        return Refusal(RefusalCode.PASSED_OVER, "another worker has been chosen, to compare the page")
    if worker not in requirements.passed_over or not (has_other_worker or requirements.from_quarantine):
        return None
    if requirements.fault_scope is not None:
        message = "this worker already tried the call, which waits for one that has not"
        return Refusal(RefusalCode.PASSED_OVER, message, retry_after_s=PASSED_OVER_S)
    return Refusal(
        RefusalCode.PASSED_OVER,
        f"this worker already tried the task; other workers are preferred for up to {PASSED_OVER_S / 60:.0f} min",
        retry_after_s=PASSED_OVER_S,
    )


def _check_reserved(requirements: Requirements, worker: int) -> Refusal | None:
    if requirements.reserved_for in (None, worker):
        return None
    return Refusal(
        RefusalCode.PASSED_OVER,
        "the task is reserved for the worker that ran it before the root was restored; see swarm-root recovery",
    )


def check_suspect(requirements: Requirements, *, holds_suspect: bool) -> Refusal | None:
    """Allow a worker only one task at a time that is suspected of crashing workers."""
    if not (requirements.suspect and holds_suspect):
        return None
    return Refusal(
        RefusalCode.SUSPECT_HELD,
        "this task may have crashed a worker, and this worker already holds such a task; they run one at "
        "a time to identify the cause",
    )


def decide(
    requirements: Requirements,
    host: str,
    bucket: Bucket,
    candidate: Candidate,
    *,
    rules: OperatorRules,
    job: JobId | None,
    contexts: Contexts | None = None,
    has_other_worker: bool,
    has_cleaner_worker: bool = False,
    slow: bool = False,
    swarm: Bucket | None = None,
    now: float,
) -> Refusal | None:
    """Return the first reason why a worker may not have a task now, or None if it may.

    Args:
        requirements: the task's requirements.
        host: the task's host.
        bucket: the host's rate limit.
        candidate: the worker and its status on the host.
        rules: the operator's rules.
        job: the task's job.
        contexts: the state of the task's profile and session.
        has_other_worker: a live worker that is not passed over could run the task.
        has_cleaner_worker: another eligible worker has a clean record on the host.
        slow: the host is slow (see ``slow_hosts``).
        swarm: the swarm-wide rate limit, if any.
        now: the ledger time in seconds.
    """
    facts, prefix = candidate.facts, candidate.facts.prefix
    return (
        check_paused(rules.pauses, host=host, job=job)
        or check_requirements(requirements, facts)
        or _check_reserved(requirements, candidate.number)
        or check_declined(requirements, host, candidate)
        or check_approved(requirements.kind, facts.versions, rules.approved)
        or check_hours(facts.region, rules.hours, now=now)
        or (None if contexts is None else check_contexts(requirements, contexts, candidate.number, now=now))
        or check_budget(candidate.held, candidate.budget)
        or check_widely_blocked(candidate.troubled)
        or check_egress(candidate.flag, host, prefix, now=now)
        or _check_blocks(candidate, host, has_cleaner_worker=has_cleaner_worker, now=now)
        or check_anti_affinity(host, prefix, crowded=candidate.crowded)
        or (
            check_requeued(candidate.record, proven=candidate.proven, has_cleaner_worker=has_cleaner_worker, now=now)
            if requirements.from_quarantine
            else None
        )
        or check_passed_over(requirements, candidate.number, has_other_worker=has_other_worker)
        or check_suspect(requirements, holds_suspect=candidate.holds_suspect)
        or (
            check_slow(
                host,
                worker=candidate.number,
                slots=facts.slots,
                held=candidate.slow_held,
                others=candidate.others,
                now=now,
            )
            if slow
            else None
        )
        or _check_worker_limits(requirements, host, candidate)
        or (_check_rate_limits(host, bucket, swarm, now=now) if requirements.has_urls else None)
    )


def _check_blocks(candidate: Candidate, host: str, *, has_cleaner_worker: bool, now: float) -> Refusal | None:
    refusal = check_record(candidate.record, host, now=now)
    return refusal or check_strikes(
        candidate.record, host, held=candidate.host_held, has_cleaner_worker=has_cleaner_worker, now=now
    )


def _check_worker_limits(requirements: Requirements, host: str, candidate: Candidate) -> Refusal | None:
    limits, kind = candidate.facts.limits, requirements.kind
    return (
        check_calls(limits, is_call=requirements.rules.uses_process, held=candidate.calls_held)
        or check_max_per_worker(requirements.max_per_worker, held=candidate.job_held)
        or check_claim_limits(limits, host, kind, host_held=candidate.host_held, plugins_held=candidate.plugins_held)
        or check_browser(limits, requirements.requires.labels, held=candidate.renders_held)
    )


def _check_rate_limits(host: str, bucket: Bucket, swarm: Bucket | None, *, now: float) -> Refusal | None:
    refusal = None if swarm is None else check_swarm(swarm, now=now)
    return refusal or check_host(host, bucket, now=now)
