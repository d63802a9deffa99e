"""The workers that request tasks in one transaction: what they hold, and which tasks they are eligible for.

This module gathers the facts. All decisions come from ``policy.eligibility.decide``, whether for claims, pushed tasks
or ``swarm why``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from typing import Final

import attrs
from msgspec.structs import replace

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import decode_requirements, encode_requirements
from rendezvous.ledger.policy.claim_limits import check_calls, is_host_full
from rendezvous.ledger.policy.egress import check_egress
from rendezvous.ledger.policy.eligibility import Candidate, Requirements, decide
from rendezvous.ledger.policy.privacy import PUBLIC_STORE_HOLD
from rendezvous.ledger.policy.quarantine import check_record
from rendezvous.ledger.policy.rate_limit import Bucket
from rendezvous.ledger.policy.resources import Usage
from rendezvous.ledger.state.hosts import HostState
from rendezvous.ledger.state.rules import RECORD, budget_of
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.suspension import check_suspension
from rendezvous.ledger.tasks.disputes import check_spot_check_rules
from rendezvous.ledger.tasks.faults import check_faults, has_better_worker, is_suspected
from rendezvous.ledger.tasks.other_workers import iter_other_workers
from rendezvous.ledger.tasks.report import PollState
from rendezvous.ledger.tasks.slow_hosts import other_work
from rendezvous.ledger.tasks.worker_shares import WorkerShares, is_divided
from swarm.content.manifest import RENDER_LABEL
from swarm.model import JobId, Refusal
from swarm.wire import MAX_INT

_UNLIMITED: Final = Bucket(tokens=0.0, refilled_at=0.0, rate_per_s=0.0, burst=1.0)

HELD_BY_QUEUE: Final = Sql("""
    SELECT tasks.worker, hosts.n, hosts.host, demands.key, count(*) FROM json_each(:workers) AS j
    JOIN tasks ON tasks.worker = j.value AND tasks.status = 'active'
    JOIN lanes ON lanes.n = tasks.lane JOIN hosts ON hosts.n = lanes.host JOIN demands ON demands.n = lanes.demand
    GROUP BY tasks.worker, hosts.n, demands.n
""")
HOLDERS: Final = Sql("""
    SELECT DISTINCT lanes.host, workers.prefix, workers.n FROM json_each(:hosts) AS j
    JOIN lanes ON lanes.host = j.value JOIN tasks ON tasks.lane = lanes.n AND tasks.status = 'active'
    JOIN workers ON workers.n = tasks.worker WHERE workers.prefix IS NOT NULL
""")


@attrs.define(eq=False)
class Claimant:
    """The ledger's view of a worker that is requesting tasks."""

    tx: Transaction
    poll: PollState
    budget: int | None
    held: int = 0
    held_by_host: Counter[int] = attrs.field(factory=Counter)
    full_hosts: set[int] = attrs.field(factory=set)
    #: The hosts on which it holds a task and has strikes.
    probation_hosts: set[int] = attrs.field(factory=set)
    slow_held: int = 0
    plugins_held: int = 0
    renders_held: int = 0
    calls_held: int = 0
    #: Counts only the calls that have ``max_per_worker``.
    held_by_job: Counter[JobId | None] = attrs.field(factory=Counter)
    usage: Usage = attrs.field(factory=Usage)
    holds_suspect: bool = False
    held_scopes: set[str] = attrs.field(factory=set)

    def add_held(self, host: int, name: str, requirements: Requirements, count: int, *, slow: bool) -> None:
        limits = self.poll.op.facts.limits
        self.held += count
        self.held_by_host[host] += count
        if is_host_full(limits, name, self.held_by_host[host]):
            self.full_hosts.add(host)
        if requirements.has_urls and not self.tx.rule_cache.record(self.poll.worker.n, host).is_clean(self.tx.now):
            self.probation_hosts.add(host)
        if slow:
            self.slow_held += count
        if limits is not None and requirements.kind in limits.plugin_kinds:
            self.plugins_held += count
        if RENDER_LABEL in requirements.requires.labels:
            self.renders_held += count
        if requirements.rules.uses_process:
            self.calls_held += count
            self.usage.add(requirements.resources, count)
        if requirements.max_per_worker is not None:
            self.held_by_job[requirements.job] += count
        self.holds_suspect |= requirements.suspect
        if requirements.fault_scope is not None:
            self.held_scopes.add(requirements.fault_scope)

    def check_room(self, requirements: Requirements) -> Refusal | None:
        """Reject a call that this worker can run only after others have finished."""
        if not requirements.rules.uses_process:
            return None
        return self.usage.check_room(requirements.resources, self.poll.op.facts.resources)

    @cached_property
    def shares(self) -> WorkerShares:
        return WorkerShares(self.tx, self.poll.worker.n, self.poll.op.facts)

    def count_calls(self, requirements: Requirements) -> int:
        """Return the calls that count towards the worker's limit. Prefetched ones must not keep a core idle."""
        facts = self.poll.op.facts
        if not is_divided(requirements, facts) or check_calls(facts.limits, is_call=True, held=self.calls_held) is None:
            return self.calls_held
        return self.calls_held if self.shares.must_wait(requirements) else self.calls_held - self.shares.count_waiting()

    @cached_property
    def excluded_hosts(self) -> frozenset[int]:
        """The numbers of the hosts that this worker or its network is excluded from."""
        tx, prefix = self.tx, self.poll.op.facts.prefix
        records, flags = tx.rule_cache.records(self.poll.worker.n), tx.rule_cache.flags(prefix)
        blocked = {host for host, record in records.items() if check_record(record, "", now=tx.now) is not None}
        flagged = {host for host, flag in flags.items() if check_egress(flag, "", prefix, now=tx.now)}
        return frozenset(blocked | flagged)

    def count_troubled(self, requirements: Requirements) -> int:
        """Return the number of hosts that block this worker, or 0 unless they are the majority.

        Any long URL list includes many hosts that block all crawlers.
        """
        if not requirements.has_urls:
            return 0
        return len(self.excluded_hosts) if 2 * len(self.excluded_hosts) > self.tx.counter("host") else 0


class Claimants:
    """The claimants of one transaction, with a cache of eligibility decisions.

    Attributes:
        by_worker: the claimants by worker number.
        connected_hosts: the names of the hosts that any claimant is connected to.
        host_filters: the claimants' filters that allow or deny hosts.
        max_closed_hosts: an upper bound on the number of hosts that may be closed to one claimant.
        needs_host_checks: True if a claimant's eligibility may differ from host to host.
    """

    def __init__(self, tx: Transaction, polls: Sequence[PollState], *, swarm: HostState | None) -> None:
        self._tx: Final = tx
        self._swarm: Final = swarm
        self._slow_hosts: Final = frozenset(host for host, until in tx.rule_cache.slow.items() if until > tx.now)
        self.by_worker: Final = self._load_claimants(polls)
        self.connected_hosts: Final = {
            host for poll in polls if (limits := poll.op.facts.limits) for host in limits.hosts
        }
        self.host_filters: Final = {rules for poll in polls if (rules := poll.op.facts.filter) and rules.has_host_rules}
        max_busy = max(len(claimant.full_hosts | claimant.probation_hosts) for claimant in self.by_worker.values())
        max_excluded = max(len(claimant.excluded_hosts) for claimant in self.by_worker.values())
        self.max_closed_hosts: Final = max_busy + max_excluded + len(self._slow_hosts)
        self.needs_host_checks: Final = bool(
            max_excluded or self._slow_hosts or tx.rule_cache.anti_affinity_hosts or self.host_filters
        )
        #: The workers that hold tasks, per (host, prefix), for hosts with an anti-affinity rule.
        self._holders: Final[dict[tuple[int, str], set[int]]] = {}
        if hosts := tx.rule_cache.anti_affinity_hosts:
            for host, prefix, worker in tx.db.rows(HOLDERS, hosts=list(hosts)):
                self._holders.setdefault((host, prefix), set()).add(worker)
        #: Cached decisions per (worker, requirements, host), where host 0 means any host. A grant that may affect other
        #: decisions clears the cache.
        self._eligibility: Final[dict[tuple[int, int, int], bool]] = {}
        #: Cached per (requirements key, host): the capable workers that have a clean record.
        self._clean_workers: Final[dict[tuple[str, int], set[int]]] = {}

    def _load_claimants(self, polls: Sequence[PollState]) -> dict[int, Claimant]:
        newcomer = self._tx.settings.newcomer_budget
        claimants = {
            poll.worker.n: Claimant(self._tx, poll, budget_of(poll.worker.budget, newcomer=newcomer)) for poll in polls
        }
        for worker, host, name, key, count in self._tx.db.rows(HELD_BY_QUEUE, workers=list(claimants)):
            claimants[worker].add_held(host, name, decode_requirements(key), count, slow=host in self._slow_hosts)
        return claimants

    def count_call_slots(self) -> int:
        """Return the number of function calls that the claimants can take."""
        total = 0
        for claimant in self.by_worker.values():
            limits = claimant.poll.op.facts.limits
            slots = MAX_INT if limits is None or limits.call_slots is None else limits.call_slots
            total += max(0, slots - claimant.calls_held)
        return total

    def record_grant(self, poll: PollState, host: HostState, requirements: Requirements) -> None:
        """Count a task as held, and start its profile and session."""
        self.record_pick(poll, host, requirements)
        if requirements.has_context:
            self._tx.rule_cache.begin_contexts(requirements, poll.worker.n)

    def record_pick(self, poll: PollState, host: HostState, requirements: Requirements) -> None:
        """Count a task as held, and drop the cached decisions that it may affect."""
        tx, claimant = self._tx, self.by_worker[poll.worker.n]
        claimant.add_held(host.n, host.host, requirements, 1, slow=host.n in self._slow_hosts)
        if requirements.max_per_worker or is_suspected(tx, poll.worker.n, requirements):
            self._eligibility.clear()
        are_calls_full = check_calls(
            poll.op.facts.limits, is_call=requirements.rules.uses_process, held=claimant.calls_held
        )
        has_limited_tasks = claimant.plugins_held or claimant.renders_held or are_calls_full or claimant.probation_hosts
        if not (self.needs_host_checks or has_limited_tasks or requirements.suspect or requirements.has_context):
            return
        self._eligibility.clear()
        if host.n in tx.rule_cache.anti_affinity_hosts and poll.op.facts.prefix is not None:
            self._holders.setdefault((host.n, poll.op.facts.prefix), set()).add(poll.worker.n)

    def must_check_host(self, claimant: Claimant, requirements: Requirements, host: int) -> bool:
        """Return whether a claimant that is eligible for some tasks in general may not be so on a host."""
        has_restrictions = requirements.from_quarantine or bool(requirements.passed_over or requirements.preferred)
        return self.needs_host_checks or has_restrictions or host in claimant.probation_hosts

    def is_eligible(
        self, poll: PollState, number: int, requirements: Requirements, host: HostState | None = None
    ) -> bool:
        """Check eligibility for a set of requirements, on one host or in general, ignoring rate limits."""
        key = (poll.worker.n, number, 0 if host is None else host.n)
        eligible = self._eligibility.get(key)
        if eligible is None:
            eligible = self._eligibility[key] = (
                self._tx.settings.programs.may_run(poll.worker.ref.address, requirements.job)
                and self.check(poll, requirements, host, job=None, rate_limited=False) is None
            )
        return eligible

    def check(
        self,
        poll: PollState,
        requirements: Requirements,
        host: HostState | None,
        *,
        job: JobId | None,
        rate_limited: bool = True,
    ) -> Refusal | None:
        """Return the reason why a worker may not have a task with these requirements, or None if it may."""
        name = None if host is None else host.host
        if refusal := self._check_conduct(poll, requirements, host.n if host else None):
            return refusal
        tx, claimant, facts = self._tx, self.by_worker[poll.worker.n], poll.op.facts
        if requirements.requires.trusted:  # the API server's copy may be out of date
            if tx.settings.store_access.is_public:
                return PUBLIC_STORE_HOLD
            facts = replace(facts, is_trusted=poll.worker.ref.address in tx.rule_cache.trusted)
        number, slow = 0 if host is None else host.n, host is not None and host.n in self._slow_hosts
        return decide(
            requirements,
            name or "",
            host.bucket if host is not None and rate_limited else _UNLIMITED,
            Candidate(
                number=poll.worker.n,
                facts=facts,
                record=tx.rule_cache.record(poll.worker.n, number),
                flag=tx.rule_cache.flags(facts.prefix).get(number),
                troubled=claimant.count_troubled(requirements),
                crowded=self._is_crowded(poll, number),
                proven=bool(poll.worker.accepted),
                held=claimant.held,
                budget=claimant.budget,
                holds_suspect=claimant.holds_suspect,
                slow_held=claimant.slow_held,
                host_held=claimant.held_by_host[number],
                plugins_held=claimant.plugins_held,
                renders_held=claimant.renders_held,
                calls_held=claimant.count_calls(requirements),
                job_held=claimant.held_by_job.get(requirements.job, 0),
                others=slow and self._has_other_work(poll),
            ),
            rules=tx.rule_cache.rules,
            job=job,
            contexts=tx.rule_cache.contexts(requirements),
            has_other_worker=self._has_other_worker(poll, requirements, host),
            has_cleaner_worker=host is not None and self._has_cleaner_worker(poll, requirements, host),
            slow=slow,
            swarm=self._swarm.bucket if self._swarm is not None and rate_limited else None,
            now=tx.now,
        )

    def _check_conduct(self, poll: PollState, requirements: Requirements, host: int | None) -> Refusal | None:
        """Reject a worker because of its earlier results or failures, or because it may have been revoked."""
        worker = poll.worker
        if refusal := check_suspension(self._tx, requirements, worker.n):
            return refusal
        if refusal := check_spot_check_rules(self._tx, requirements, worker, host=host):
            return refusal
        return check_faults(self._tx, worker.n, requirements, held_scopes=self.by_worker[worker.n].held_scopes)

    def _is_crowded(self, poll: PollState, host: int) -> bool:
        """Return whether the host has an anti-affinity rule and another worker in this network has a task there."""
        if not self._holders or poll.op.facts.prefix is None:
            return False
        return bool(self._holders.get((host, poll.op.facts.prefix), set()) - {poll.worker.n})

    def _has_other_worker(self, poll: PollState, requirements: Requirements, host: HostState | None) -> bool:
        """Return whether the tasks have a better worker to wait for, if they pass over this one."""
        tx = self._tx
        if poll.worker.n not in requirements.passed_over and requirements.preferred is None:
            return False
        if requirements.fault_scope is not None:
            return has_better_worker(tx, poll.worker.n, requirements)
        if host is None and requirements.has_urls and tx.counter(RECORD):
            return False  # the others may be quarantined on some hosts, so each host is checked separately
        number = host.n if host else None
        if requirements.preferred is not None:
            preferred = tx.worker_by_number(requirements.preferred).ref
            is_able = any(iter_other_workers(tx, requirements, number, tried=(), among=[preferred]))
            return is_able or preferred in tx.fleet.list_finishing(now=tx.now)
        return any(iter_other_workers(tx, requirements, number, tried=requirements.passed_over))

    def _has_cleaner_worker(self, poll: PollState, requirements: Requirements, host: HostState) -> bool:
        """Return whether another live worker with a clean record could run the tasks, if a rule depends on that."""
        if not (requirements.from_quarantine or host.n in self.by_worker[poll.worker.n].probation_hosts):
            return False
        tx, key = self._tx, (encode_requirements(requirements), host.n)
        clean = self._clean_workers.get(key)
        if clean is None:
            capable = tx.workers([*iter_other_workers(tx, requirements, host.n, tried=())])
            clean = {
                worker.n
                for worker in capable
                if worker.accepted and tx.rule_cache.record(worker.n, host.n).is_clean(tx.now)
            }
            self._clean_workers[key] = clean
        return len(clean) > (poll.worker.n in clean)

    def _has_other_work(self, poll: PollState) -> bool:
        """Return whether work for a host that is not slow is available to this worker now or soon."""
        return any(self.is_eligible(poll, number, requirements) for number, requirements in other_work(self._tx))
