"""The scheduler, which selects ready tasks for workers within one transaction.

It takes the best task from ``host_queues`` that a worker is eligible for according to ``claimants``, within the rate
limits. Tasks that cannot be granted for now, such as those of a paused job, are set aside on the way.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Sequence
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow, decode_requirements
from rendezvous.ledger.policy.claim_limits import are_plugins_full, check_calls, check_max_per_worker, is_browser_full
from rendezvous.ledger.policy.eligibility import (
    IS_INSTALLING,
    OTHER_SENDERS,
    Requirements,
    WorkerFacts,
    check_requirements,
    check_reward,
    check_vouchers,
    check_wage,
)
from rendezvous.ledger.policy.resources import check_size
from rendezvous.ledger.state.hosts import HostState
from rendezvous.ledger.state.job_queues import JobState
from rendezvous.ledger.state.rules import HAS_SPENDING_LIMITS, PAID_WORK_WAITS, WAITS_FOR_NONCE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.claimants import Claimant, Claimants
from rendezvous.ledger.tasks.faults import awaits_proven_worker, is_suspected
from rendezvous.ledger.tasks.host_queues import HostQueues, QueueCursor
from rendezvous.ledger.tasks.report import PollState
from rendezvous.ledger.tasks.worker_shares import Head, Heap, HeapEntry
from swarm.model import Refusal, RefusalCode, Status
from swarm.system.text.counts import number_of

#: The number of paused or underpaid tasks that one transaction may set aside, in tens of milliseconds.
MAX_PARKED: Final = 1_000
#: The delay before the next poll of a worker whose transaction reached that limit.
PARKING_PAUSE_S: Final = 0.2
_AWAITS_RECOVERY: Final = Refusal(
    RefusalCode.PAUSED, "paid work waits because the root was restored or its ledger went back; see swarm-root recovery"
)
_AWAITS_NONCE: Final = Refusal(RefusalCode.PAUSED, "paid work waits until the root has reached its Ethereum node")
_NO_FREE_CORE: Final = Refusal(RefusalCode.CONCURRENCY_LIMIT, "all of this worker's cores are held")
_OTHER_PROGRAM: Final = Refusal(RefusalCode.REQUIRES_UNMET, "the job does not belong to the program of this worker")

#: A loose index scan: one step per set of requirements, regardless of the number of queues.
READY_REQUIREMENTS: Final = Sql("""
    WITH RECURSIVE ready (demand) AS (
        SELECT min(demand) FROM lanes WHERE head_seq IS NOT NULL AND opens_at IS NULL
        UNION ALL
        SELECT (SELECT min(demand) FROM lanes WHERE head_seq IS NOT NULL AND opens_at IS NULL AND demand > ready.demand)
        FROM ready WHERE demand IS NOT NULL
    )
    SELECT demands.n, demands.key FROM ready JOIN demands ON demands.n = ready.demand
""")
HELD_COUNTS: Final = Sql("""
    SELECT tasks.worker, count(*) FROM json_each(:workers) AS j
    JOIN tasks ON tasks.worker = j.value AND tasks.status = 'active' GROUP BY tasks.worker
""")


class ReadyTasks:
    """The tasks that can be granted in one transaction, best first.

    Attributes:
        taken: the numbers of the tasks that have been picked or set aside.
        retry_after_s: the time until the swarm-wide bucket has a token again, if it is empty.
    """

    def __init__(self, tx: Transaction, polls: Sequence[PollState], *, wanted: int, reserved: int = 0) -> None:
        self.taken: Final[set[int]] = set()
        self.retry_after_s: float | None = None
        self._tx: Final = tx
        tx.hosts.open_due()
        self._swarm: Final = tx.hosts.swarm()
        self._fetch_requirements: Final = tx.db.send_query(READY_REQUIREMENTS)
        self._requirements: list[tuple[int, Requirements]] | None = None
        self._claimants: Final = Claimants(tx, polls, swarm=self._swarm)
        self._programs: Final = tx.settings.programs
        self._has_spending_limits: Final = bool(tx.counter(HAS_SPENDING_LIMITS))
        self._may_park: Final = bool(
            tx.rule_cache.rules.pauses.jobs
            or tx.counter(PAID_WORK_WAITS)
            or self._has_spending_limits
            or self._programs.are_separated
        )
        self._queues: Final = HostQueues(
            tx, self._claimants, wanted=wanted + reserved, needs_rows=self._may_park, reserved=reserved
        )
        self._withheld_tokens: Final[list[HostState]] = []
        self._parked = 0
        self._has_underpaid = False
        #: The poll being served, and the entries that it skipped. They return to their heaps for the next poll.
        self._current_poll: PollState | None = None
        self._skipped: list[tuple[Heap, HeapEntry]] = []
        #: The queue of the last task taken. It is advanced lazily, when another task is needed.
        self._to_advance: tuple[Heap, QueueCursor] | None = None

    def refusal(self, poll: PollState, row: TaskRow) -> Refusal | None:
        """Return the reason why a worker may not have this task now, or None if it may."""
        if refusal := self._check_payable(row) or self._check_affordable(poll, row):
            return refusal
        state = self._tx.hosts.host(row.host)
        refusal = _check_pay(row, poll.op.facts) or self._claimants.check(poll, row.requirements, state, job=row.job_id)
        if refusal is None and not self._programs.may_run(poll.worker.ref.address, row.job_id):
            return _OTHER_PROGRAM
        refusal = refusal or self._claimants.by_worker[poll.worker.n].check_room(row.requirements)
        if refusal is None or refusal.code is RefusalCode.CONCURRENCY_LIMIT:  # a free slot would not help
            refusal = self._check_share(poll, row) or refusal
        if refusal is None and row.requirements.has_urls and self._find_swarm_wait_s() is not None:
            return Refusal(RefusalCode.SWARM_PACED, "the swarm has reached its rate limit", retry_after_s=1.0)
        if refusal is None and state.left < 1:
            return Refusal(RefusalCode.HOST_PACED, f"{state.host} has reached its rate limit", retry_after_s=1.0)
        return refusal

    def _check_share(self, poll: PollState, row: TaskRow) -> Refusal | None:
        job = self._tx.job_queues.find(row)
        if job is None:
            return None
        if job.id in poll.op.facts.installing:
            return IS_INSTALLING
        shares = self._claimants.by_worker[poll.worker.n].shares
        if job.is_full:
            limit = number_of(job.running, "running task")
            message = f"the job is at its limit of {limit} (max_running, or a pool's max_workers)"
            return Refusal(RefusalCode.JOB_LIMIT, message)
        if self._tx.job_queues.exceeds_core_limit(job, row.requirements):
            limit = number_of(job.requester.max_cores or 0, "core")
            message = f"the call would exceed the operator's limit of {limit} for {row.owner} (swarm-root keys cores)"
            if _is_above_limit(job, row.requirements):  # pools report this code, which lasts until a person acts
                return Refusal(RefusalCode.PAUSED, f"{message}, because it reserves {row.requirements.cores} cores")
            return Refusal(RefusalCode.JOB_LIMIT, message)
        return _NO_FREE_CORE if shares.must_wait(row.requirements) and not shares.may_prefetch(job) else None

    def take(
        self, poll: PollState, seq: int, host: HostState, requirements: Requirements, *, job: JobState | None = None
    ) -> None:
        """Mark a task as granted, and update the tokens, budgets and caches that later picks depend on."""
        self.taken.add(seq)
        if self._has_spending_limits:
            (row,) = self._tx.tasks([seq])
            if row.reward_wei != "0":
                self._tx.money.reserve(row, poll.worker.n)
        if self._programs.are_separated and requirements.has_urls:
            self._programs.record_grant(poll.worker.ref.address, host.n)
            host.apply_program_rates(self._programs, now=self._tx.now)
        host.take()
        if job is not None:
            must_wait = self._claimants.by_worker[poll.worker.n].shares.must_wait(requirements)
            self._tx.job_queues.start_task(job, poll.worker.n, requirements, is_prefetched=must_wait)
        self._tx.fleet.shares.served(requirements.tier)
        self._claimants.record_grant(poll, host, requirements)
        self._tx.fleet.room_keepers.record_grant(_name_size(requirements), poll.worker.n)
        if self._swarm is not None and requirements.has_urls:
            self._swarm.take()

    def withhold(self, rows: Iterable[TaskRow]) -> None:
        """Keep offered tasks, and the tokens that their claims will need, from the following picks."""
        for row in rows:
            if row.status is Status.PENDING and row.seq not in self.taken:
                self.taken.add(row.seq)
                self._withhold_token(self._tx.hosts.host(row.host))

    def _withhold_token(self, host: HostState) -> None:
        host.left -= 1
        self._withheld_tokens.append(host)

    def release_tokens(self) -> None:
        """Return the withheld tokens, because the transaction's later operations share the hosts' state."""
        while self._withheld_tokens:
            self._withheld_tokens.pop().left += 1

    def has_rivals(self, poll: PollState, job: int) -> bool:
        """Return whether this worker could take the tasks of another job that shares cores with the given one.

        Calls with reservations are rivals of their own job's other calls too.
        """
        for number, requirements in self._list_eligible(poll):
            if requirements.rules.takes_turns:
                rivals = (head.job for head in self._queues.list_heads(number, requirements))
                if any(requirements.resources or rival is None or rival.n != job for rival in rivals):
                    return True
        return False

    def _find_swarm_wait_s(self) -> float | None:
        """Return the time until the swarm-wide bucket has a token again, if it is empty."""
        if self._swarm is None or self._swarm.left >= 1:
            return None
        return (1.0 - self._swarm.left) / self._swarm.bucket.rate_per_s

    def _list_eligible(self, poll: PollState) -> list[tuple[int, Requirements]]:
        """Return the sets of requirements that a worker may take. The swarm's rate limit holds back only URLs."""
        wait_s = self._find_swarm_wait_s()
        eligible = [
            (number, requirements)
            for number, requirements in self._ready_requirements()
            if (wait_s is None or not requirements.has_urls) and self._claimants.is_eligible(poll, number, requirements)
            if not requirements.collateral_wei
            or self._tx.money.has_collateral(poll.worker.n, requirements.collateral_wei)
        ]
        if wait_s is not None and not eligible:
            self.retry_after_s = wait_s
        return eligible

    def best(self, poll: PollState) -> int | None:
        """Take the best task that this worker may have and return its number, or None if there is none."""
        claimants, queues = self._claimants, self._queues
        claimant = claimants.by_worker[poll.worker.n]
        if claimant.budget is not None and claimant.held >= claimant.budget:
            return None
        if poll is not self._current_poll:
            self._current_poll = poll
            for heap, entry in self._skipped:
                heapq.heappush(heap, entry)
            self._skipped.clear()
        eligible = self._list_eligible(poll)
        while True:
            if eligible:
                self._advance()
            heads = self._list_heads(claimant, eligible)
            if not heads or self._parked >= MAX_PARKED:  # the next transaction sets more aside
                poll.at_limit = self._is_at_limit(claimant)
                if heads:
                    self.retry_after_s = PARKING_PAUSE_S
                return None
            heap, requirements, _ = heads[0] if len(heads) == 1 else self._choose_head(claimant, heads)
            entry = heapq.heappop(heap)
            _, seq, queue_n = entry
            queue = queues.cursors[queue_n]
            if not queue.is_open:
                continue  # drop the queue from this transaction
            if queue.host.n in claimant.full_hosts or (
                claimants.must_check_host(claimant, requirements, queue.host.n)
                and not claimants.is_eligible(poll, queue.requirements_n, requirements, queue.host)
            ):
                self._skipped.append((heap, entry))
                continue
            self._to_advance = (heap, queue)
            if seq not in self.taken and not self._park(poll, seq) and not self._set_aside_underpaid(poll, seq):
                self.take(poll, seq, queue.host, requirements, job=queue.job)
                return seq

    def _advance(self) -> None:
        if self._to_advance is not None:
            to_advance, self._to_advance = self._to_advance, None
            self._queues.push_next(*to_advance)

    def _list_heads(self, claimant: Claimant, eligible: Sequence[tuple[int, Requirements]]) -> list[Head]:
        """Return the heaps to choose from, without the calls that this worker has no room for now."""
        calls: list[Head] = []
        others: list[Head] = []
        for number, requirements in eligible:
            heads = calls if requirements.rules.uses_process else others
            heads += self._queues.list_heads(number, requirements)
        if installing := claimant.poll.op.facts.installing:
            calls = [head for head in calls if head.job is None or head.job.id not in installing]
        if not calls:
            return others
        shares = claimant.shares
        calls = self._apply_core_limits(claimant, calls)
        if any(claimant.check_room(head.requirements) for head in calls):
            calls = self._select_calls(claimant, calls)
        if calls and shares.must_wait(calls[0].requirements):
            calls = shares.choose_prefetch(self._list_due(calls))
        return others + calls

    def _apply_core_limits(self, claimant: Claimant, calls: list[Head]) -> list[Head]:
        """Return the calls within their requesters' limits. Smaller ones must not overtake one that waits for cores."""
        allowed = []
        limited: dict[str, list[Head]] = {}
        for head in calls:
            if head.job is None or head.job.requester.max_cores is None:
                allowed.append(head)
            elif not _is_above_limit(head.job, head.requirements):
                limited.setdefault(head.job.requester.name, []).append(head)
        jobs = self._tx.job_queues
        for heads in limited.values():
            fitting = [head for head in heads if head.job and not jobs.exceeds_core_limit(head.job, head.requirements)]
            if self._choose_head(claimant, heads) in fitting:
                allowed += fitting
        return allowed

    def _select_calls(self, claimant: Claimant, calls: list[Head]) -> list[Head]:
        """Return the calls that fit. If the next one does not, they may have to leave room for it."""
        fitting = [head for head in calls if not claimant.check_room(head.requirements)]
        waiting = self._choose_head(claimant, calls).requirements
        if not claimant.check_room(waiting):
            return fitting
        keepers, poll = self._tx.fleet.room_keepers, claimant.poll
        if not keepers.must_keep_room(_name_size(waiting), poll.worker.n, now=self._tx.now):
            return fitting
        capacity = poll.op.facts.resources
        return [head for head in fitting if claimant.usage.leaves_room(head[1].resources, waiting.resources, capacity)]

    def _ready_requirements(self) -> Iterable[tuple[int, Requirements]]:
        """Return the sets of requirements that have ready tasks. The first call reads the claimable queues."""
        if self._requirements is None:
            ready = [(number, decode_requirements(key)) for number, key in self._fetch_requirements()]
            self._requirements = [(number, requirements) for number, requirements in ready if not requirements.parked]
            polls = [claimant.poll for claimant in self._claimants.by_worker.values()]
            claimable = {
                number: requirements
                for number, requirements in self._requirements
                if any(self._claimants.is_eligible(poll, number, requirements) for poll in polls)
            }
            self._queues.load_heaps(claimable)
        return self._requirements

    def _is_at_limit(self, claimant: Claimant) -> bool:
        """Return whether limits on this claimant made it leave tasks that another worker could take."""
        worker = claimant.poll.worker.n
        return any((self._skipped, self._has_underpaid, claimant.poll.op.facts.installing)) or any(
            _is_full(claimant, requirements)
            or check_requirements(requirements, claimant.poll.op.facts) == OTHER_SENDERS
            or check_size(requirements.resources, claimant.poll.op.facts.resources)
            or claimant.check_room(requirements)
            or worker in requirements.passed_over
            or is_suspected(self._tx, worker, requirements)
            or awaits_proven_worker(self._tx, worker, requirements)
            or worker in requirements.declined_by
            or requirements.reserved_for not in (None, worker)
            or requirements.preferred not in (None, worker)
            or requirements.collateral_wei
            or requirements.pays_vouchers
            for _, requirements in self._ready_requirements()
        )

    def _choose_head(self, claimant: Claimant, heads: list[Head]) -> Head:
        due = self._list_due(heads)
        return due[0] if len(due) == 1 else claimant.shares.choose(due)

    def _list_due(self, heads: list[Head]) -> list[Head]:
        """Return the heap with the best task in the tier that is served next, and the jobs that compete with it."""
        if len(heads) == 1:
            return heads
        tiers = {head.requirements.tier for head in heads}
        tier = self._tx.fleet.shares.next(tiers) if len(tiers) > 1 else min(tiers)
        heads = [head for head in heads if head.requirements.tier == tier]
        best = min(heads, key=lambda head: head.rank)
        priority = best.requirements.priority
        if priority is None or best.job is None:
            return [best]
        # Rank decides which priority is due. A higher one must not be worse off because its tasks are younger.
        return [head for head in heads if head.job and (head.requirements.priority or 0) >= priority]

    # Setting tasks aside

    def _park(self, poll: PollState, seq: int) -> bool:
        """Set aside a task that is paused, cannot be paid now or is another program's, and return whether it was."""
        if not self._may_park:
            return False
        (row,) = self._tx.tasks([seq])
        if row.job_id in self._tx.rule_cache.rules.pauses.jobs or self._check_payable(row) is not None:
            self._tx.hosts.place_now(row, parked=True)
        elif not self._programs.may_run(poll.worker.ref.address, row.job_id):
            self._tx.hosts.place_now(row, job=row.job_id)
        elif self._check_affordable(poll, row) is not None:
            self._tx.money.set_aside(row)
        else:
            return False
        self._parked += 1
        self.taken.add(seq)
        return True

    def _check_payable(self, row: TaskRow) -> Refusal | None:
        if row.reward_wei == "0":
            return None
        if self._tx.counter(PAID_WORK_WAITS) == WAITS_FOR_NONCE:
            return _AWAITS_NONCE
        if self._tx.counter(PAID_WORK_WAITS):
            return _AWAITS_RECOVERY
        return None

    def _check_affordable(self, poll: PollState, row: TaskRow) -> Refusal | None:
        if row.reward_wei == "0" or not self._has_spending_limits:
            return None
        return self._tx.money.check_affordable(row, poll.worker.n)

    def _set_aside_underpaid(self, poll: PollState, seq: int) -> bool:
        """Move a task whose pay this worker declines to a queue that it skips, and return whether it did."""
        facts = poll.op.facts
        minimum_wei = 0 if facts.filter is None else int(facts.filter.min_reward_wei)
        if not (minimum_wei or facts.declines_vouchers or (facts.filter and facts.filter.left_jobs)):
            return False
        (row,) = self._tx.tasks([seq])
        if _check_pay(row, facts) is None:
            return False
        self._parked += 1
        self._has_underpaid = True
        self.taken.add(seq)
        if int(row.reward_wei) < minimum_wei:
            self._tx.hosts.place_now(row, pays_below_wei=minimum_wei)
        elif check_wage(row.job_id, facts):
            self._tx.hosts.place_now(row, job=row.job_id)
        else:
            self._tx.hosts.place_now(row, pays_vouchers=True)
        return True


def _is_above_limit(job: JobState, requirements: Requirements) -> bool:
    """Return whether a call alone reserves more cores than its requester may hold."""
    return job.requester.max_cores is not None and requirements.cores > job.requester.max_cores


def _is_full(claimant: Claimant, requirements: Requirements) -> bool:
    limits = claimant.poll.op.facts.limits
    return bool(
        are_plugins_full(limits, requirements.kind, claimant.plugins_held)
        or check_calls(limits, is_call=requirements.rules.uses_process, held=claimant.calls_held)
        or (requirements.rules.uses_process and claimant.shares.must_wait(requirements))
        or check_wage(requirements.job, claimant.poll.op.facts)
        or check_max_per_worker(requirements.max_per_worker, held=claimant.held_by_job[requirements.job])
        or is_browser_full(limits, requirements.requires.labels, claimant.renders_held)
    )


def _name_size(requirements: Requirements) -> tuple[object, ...]:
    """Return the key of the calls that wait for the same room."""
    return requirements.kind, requirements.owner, requirements.resources


def _check_pay(row: TaskRow, facts: WorkerFacts) -> Refusal | None:
    """Reject a worker that declines the amount or the form of a task's reward."""
    if refusal := check_reward(int(row.reward_wei), facts) or check_wage(row.job_id, facts):
        return refusal
    return check_vouchers(facts) if row.on_channels and row.reward_wei != "0" else None
