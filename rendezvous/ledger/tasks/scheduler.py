"""What can be granted, and to whom? The ready tasks of one transaction, best first.

Only lanes that are open and have a ready task are read, best first, and only for demands that somebody meets; so a
claim costs the same with a thousand tasks pending or a million, whatever stands before them in other lanes.

Whether a worker may have a task, ``policy.eligibility.decide`` alone says: for what it names, for what it is given
unasked, and for ``why``.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any, Final

import attrs

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow, demand_key, demand_of
from rendezvous.ledger.state.hosts import HostState
from rendezvous.ledger.state.rules import budget_of
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.report import TurnWork
from rendezvous.ledger.tasks.slow_hosts import other_work
from rendezvous.policy.egress import check_egress
from rendezvous.policy.eligibility import Candidate, Demand, decide
from rendezvous.policy.quarantine import check_record
from rendezvous.policy.rate_limit import Bucket
from swarm.model import JobId, Refusal, RefusalCode

__all__ = ["HELD_COUNTS", "ReadyTasks"]

#: How many tasks of one lane are read ahead, at most, where its host gives as many.
WINDOW: Final = 1_024
#: Of a server the following tasks of so many lanes are asked for together: those that aren't needed cost some 10 µs
#: each, another exchange 100 to 1,000, while other roots wait.
LANES_AT_ONCE: Final = 32
#: How many tasks of paused jobs one transaction sets aside, at most: some ten milliseconds of the writer.
PARKED_MOST: Final = 1_000
#: A host that may be asked at any time.
_OPEN: Final = Bucket(tokens=0.0, refilled_at=0.0, rate_per_s=0.0, burst=1.0)

#: One step through the index a demand, however many lanes each has.
READY_DEMANDS: Final = Sql("""
    WITH RECURSIVE ready (demand) AS (
        SELECT min(demand) FROM lanes WHERE head_seq IS NOT NULL AND opens_at IS NULL
        UNION ALL
        SELECT (SELECT min(demand) FROM lanes WHERE head_seq IS NOT NULL AND opens_at IS NULL AND demand > ready.demand)
        FROM ready WHERE demand IS NOT NULL
    )
    SELECT demands.n, demands.key FROM ready JOIN demands ON demands.n = ready.demand
""")
#: Open lanes with their first tasks, and their hosts.
READY_LANES: Final = Sql("""
    SELECT lanes.n, head_rank, head_seq, hosts.n, hosts.host, tokens, refilled_at, rate_per_s, burst, held_until,
           held_why, paused, unfinished, share, share_until
    FROM lanes JOIN hosts ON hosts.n = lanes.host
    WHERE demand = :demand AND head_seq IS NOT NULL AND opens_at IS NULL
    ORDER BY head_rank, head_seq LIMIT :most
""")
READY_TASKS: Final = Sql("""
    SELECT rank, seq FROM tasks WHERE lane = :lane AND status = 'pending' ORDER BY rank, seq LIMIT :most
""")
HELD_COUNTS: Final = Sql("""
    SELECT tasks.worker, count(*) FROM json_each(:workers) AS j
    JOIN tasks ON tasks.worker = j.value AND tasks.status = 'active' GROUP BY tasks.worker
""")
HOLDERS: Final = Sql("""
    SELECT DISTINCT lanes.host, workers.prefix, workers.n FROM json_each(:hosts) AS j
    JOIN lanes ON lanes.host = j.value JOIN tasks ON tasks.lane = lanes.n AND tasks.status = 'active'
    JOIN workers ON workers.n = tasks.worker WHERE workers.prefix IS NOT NULL
""")


@attrs.define(eq=False)
class _Lane:
    """A lane on its way through a group: the tasks that were read of it, and how many of them were looked at."""

    n: int
    host: HostState
    demand_n: int
    read: list[tuple[float, int]]
    looked_at: int = 1
    exhausted: bool = False

    @property
    def needs_more(self) -> bool:
        """Whether all that was read was looked at, and there may be more."""
        return self.looked_at == len(self.read) and not self.exhausted


#: A lane's next task: (rank, seq, lane); the lowest is first.
_Place = tuple[float, int, int]


@attrs.define(eq=False)
class _Asker:
    """What the tables say of a worker that asks."""

    tx: Transaction
    turn: TurnWork
    held: int
    budget: int | None

    @cached_property
    def barred(self) -> frozenset[int]:
        """The hosts (their numbers) that it gets nothing of, whoever else does."""
        tx, prefix = self.tx, self.turn.op.facts.prefix
        records, flags = tx.book.records(self.turn.worker.n), tx.book.flags(prefix)
        turned_away = {host for host, record in records.items() if check_record(record, "", now=tx.now) is not None}
        return frozenset(turned_away | {h for h, flag in flags.items() if check_egress(flag, "", prefix, now=tx.now)})

    @property
    def troubled(self) -> int:
        """The number of hosts that block it, or 0 if most hosts do not: any long list has many that block crawlers."""
        return len(self.barred) if 2 * len(self.barred) > self.tx.counter("host") else 0

    @cached_property
    def lines(self) -> list[tuple[int, Demand]]:
        """The host (its number) and demand of each task that it holds."""
        return [(row.host, row.demand) for row in self.tx.held(self.turn.worker.n)]


class ReadyTasks:
    """What can be granted in this transaction, best first.

    Attributes:
        taken: tasks (their numbers) that were picked or set aside in it.
        retry_after_s: when there is more for those who get nothing: the swarm's own bucket is empty.
    """

    def __init__(self, tx: Transaction, turns: Sequence[TurnWork], *, wanted: int) -> None:
        self.taken: Final[set[int]] = set()
        self.retry_after_s: float | None = None
        self._tx: Final = tx
        tx.hosts.open_due()
        self._askers: Final = self._read_askers(turns)
        self._swarm: Final = tx.hosts.swarm()
        self._slow: Final = frozenset(host for host, until in tx.book.slow.items() if until > tx.now)
        most_barred = max(len(asker.barred) for asker in self._askers.values())
        #: So many lanes are read of each demand: the first ones may be closed to who asks.
        self._wanted: Final = wanted + most_barred + len(self._slow)
        #: By host and prefix, where workers of one network are kept apart: who holds tasks.
        self._holders: Final[dict[tuple[int, str], set[int]]] = {}
        for host, prefix, worker in tx.db.rows(HOLDERS, hosts=list(tx.book.apart)) if tx.book.apart else ():
            self._holders.setdefault((host, prefix), set()).add(worker)
        #: Whether one host can be another matter than the next to who asks.
        self._hosts_differ: Final = bool(most_barred or self._slow or tx.book.apart)
        #: What was decided: by worker, demand and host (their numbers; 0 for any host). Grants that bear on others
        #: begin it anew.
        self._decided: Final[dict[tuple[int, int, int], bool]] = {}
        #: Who may have tasks of a demand (its key) and has a clean record on a host, where that was asked.
        self._clean: Final[dict[tuple[str, int], set[int]]] = {}
        self._demands: list[tuple[int, Demand]] | None = None
        self._heaps: Final[dict[int, list[_Place]]] = {}
        self._lanes: Final[dict[int, _Lane]] = {}
        self._parked = 0
        #: Who asks now, and the places that it passed: others may have them, so they go back when another asks.
        self._asking: TurnWork | None = None
        self._passed: list[tuple[list[_Place], _Place]] = []
        #: The lane of the last task that was taken: who asks next looks what is behind it.
        self._behind: tuple[list[_Place], _Lane] | None = None

    def _read_askers(self, turns: Sequence[TurnWork]) -> dict[int, _Asker]:
        newcomer = self._tx.settings.newcomer_budget
        budgets = {turn.worker.n: budget_of(turn.worker.budget, newcomer=newcomer) for turn in turns}
        limited = [number for number, budget in budgets.items() if budget is not None]
        held = dict(map(tuple, self._tx.db.rows(HELD_COUNTS, workers=limited))) if limited else {}
        return {
            turn.worker.n: _Asker(self._tx, turn, held.get(turn.worker.n, 0), budgets[turn.worker.n]) for turn in turns
        }

    # ── may it? ───────────────────────────────────────────────────────────────────────────────────────────────────

    def refusal(self, turn: TurnWork, row: TaskRow) -> Refusal | None:
        """Whether policy gives this very task to this worker now."""
        state = self._tx.hosts.host(row.host)
        refusal = self._decide(turn, row.demand, state, job=row.job_id)
        if refusal is None and self._swarm is not None and self._swarm.left < 1:
            return Refusal(RefusalCode.SWARM_PACED, "the swarm has had its share for now", retry_after_s=1.0)
        if refusal is None and state.left < 1:
            return Refusal(RefusalCode.HOST_PACED, f"{state.host} has had its share for now", retry_after_s=1.0)
        return refusal

    def _may(self, turn: TurnWork, number: int, demand: Demand, host: HostState | None = None) -> bool:
        """Whether this worker may have tasks of the demand, of some host or of this one; its pace aside."""
        key = (turn.worker.n, number, 0 if host is None else host.n)
        known = self._decided.get(key)
        if known is None:
            known = self._decided[key] = self._decide(turn, demand, host, job=None, paced=False) is None
        return known

    def _decide(
        self, turn: TurnWork, demand: Demand, host: HostState | None, *, job: JobId | None, paced: bool = True
    ) -> Refusal | None:
        tx, asker, facts = self._tx, self._askers[turn.worker.n], turn.op.facts
        number, slow = 0 if host is None else host.n, host is not None and host.n in self._slow
        return decide(
            demand,
            "" if host is None else host.host,
            host.bucket if host is not None and paced else _OPEN,
            Candidate(
                number=turn.worker.n,
                facts=facts,
                record=tx.book.record(turn.worker.n, number),
                flag=tx.book.flags(facts.prefix).get(number),
                troubled=asker.troubled,
                crowded=self._is_crowded(turn, number),
                proven=bool(turn.worker.accepted),
                held=asker.held,
                budget=asker.budget,
                holds_suspect=demand.suspect and any(held.suspect for _, held in asker.lines),
                slow_held=sum(held in self._slow for held, _ in asker.lines) if slow else 0,
                others=slow and self._has_other_work(turn),
            ),
            rules=tx.book.rules,
            job=job,
            contexts=tx.book.contexts(demand),
            another=bool(demand.passed_over) and self._another(demand),
            cleaner=demand.careful and host is not None and self._has_cleaner(turn, demand, host.n),
            slow=slow,
            swarm=self._swarm.bucket if self._swarm is not None and paced else None,
            now=tx.now,
        )

    def _is_crowded(self, turn: TurnWork, host: int) -> bool:
        """Whether another worker of this network holds a task of the host, and they are to be apart there."""
        if not self._holders or turn.op.facts.prefix is None:
            return False
        return bool(self._holders.get((host, turn.op.facts.prefix), set()) - {turn.worker.n})

    def _another(self, demand: Demand) -> bool:
        """Whether a live worker that gets work, and that the demand doesn't pass over, meets it."""
        lost = {self._tx.worker_by_number(number).ref for number in demand.passed_over}
        return self._tx.fleet.meets(demand, but_not=lost | self._tx.book.kept_off, now=self._tx.now)

    def _has_cleaner(self, turn: TurnWork, demand: Demand, host: int) -> bool:
        """Whether another live worker that may have such tasks has a clean record on the host."""
        tx, key = self._tx, (demand_key(demand), host)
        clean = self._clean.get(key)
        if clean is None:
            able = tx.workers(tx.fleet.who_meet(demand, now=tx.now))
            clean = {one.n for one in able if one.accepted and tx.book.record(one.n, host).is_clean(tx.now)}
            self._clean[key] = clean
        return len(clean) > (turn.worker.n in clean)

    def _has_other_work(self, turn: TurnWork) -> bool:
        """Whether this worker could have work of a host that isn't slow, now or soon."""
        return any(self._may(turn, number, demand) for number, demand in other_work(self._tx))

    # ── taking ────────────────────────────────────────────────────────────────────────────────────────────────────

    def take(self, turn: TurnWork, seq: int, host: HostState, demand: Demand) -> None:
        """Note that a task is granted in this transaction, and what that means for the next one."""
        tx, asker = self._tx, self._askers[turn.worker.n]
        self.taken.add(seq)
        host.take()
        tx.fleet.shares.served(demand.tier)
        asker.held += 1
        if self._swarm is not None:
            self._swarm.take()
        if not (self._hosts_differ or demand.suspect or demand.has_context):
            return
        self._decided.clear()
        asker.lines.append((host.n, demand))
        if host.n in tx.book.apart and turn.op.facts.prefix is not None:
            self._holders.setdefault((host.n, turn.op.facts.prefix), set()).add(turn.worker.n)
        if demand.has_context:
            tx.book.begin_contexts(demand, turn.worker.n)

    def best(self, turn: TurnWork) -> int | None:
        """Take the best task that this worker may have; None where there is none."""
        asker = self._askers[turn.worker.n]
        if self._swarm is not None and self._swarm.left < 1:
            self.retry_after_s = (1.0 - self._swarm.left) / self._swarm.bucket.rate_per_s
            return None
        if asker.budget is not None and asker.held >= asker.budget:
            return None
        if turn is not self._asking:
            self._asking = turn
            for heap, place in self._passed:
                heapq.heappush(heap, place)
            self._passed.clear()
        demands = [(number, demand) for number, demand in self._ready_demands() if self._may(turn, number, demand)]
        while True:
            if self._behind is not None:
                behind, self._behind = self._behind, None
                self._push_next(*behind)
            tops = [(heap, demand) for number, demand in demands if (heap := self._heap(number))]
            if not tops or self._parked >= PARKED_MOST:  # the next transaction sets more aside
                return None
            heap, demand = tops[0] if len(tops) == 1 else self._next_of(tops)
            place = heapq.heappop(heap)
            _, seq, lane = place
            line = self._lanes[lane]
            if line.host.left < 1:
                continue  # the host has given all it may: the lane is out of this transaction
            if (self._hosts_differ or demand.careful) and not self._may(turn, line.demand_n, demand, line.host):
                self._passed.append((heap, place))
                continue
            self._behind = (heap, line)
            if seq not in self.taken and not self._park(seq):
                self.take(turn, seq, line.host, demand)
                return seq

    def _next_of(self, tops: Sequence[tuple[list[_Place], Demand]]) -> tuple[list[_Place], Demand]:
        """The first in line of the tier that is to be served next."""
        tiers = {demand.tier for _, demand in tops}
        tier = self._tx.fleet.shares.next(tiers) if len(tiers) > 1 else min(tiers)
        return min((top for top in tops if top[1].tier == tier), key=lambda top: top[0][0])

    def _park(self, seq: int) -> bool:
        """Set a task of a paused job aside; False where its job isn't paused."""
        paused = self._tx.book.rules.pauses.jobs
        if not paused:
            return False
        (row,) = self._tx.tasks([seq])
        if row.job_id not in paused:
            return False
        self._parked += 1
        self.taken.add(seq)
        self._tx.hosts.place_now(row, parked=True)
        return True

    # ── reading on ────────────────────────────────────────────────────────────────────────────────────────────────

    def _ready_demands(self) -> Iterable[tuple[int, Demand]]:
        if self._demands is None:
            found = [(number, demand_of(key)) for number, key in self._tx.db.rows(READY_DEMANDS)]
            self._demands = [(number, demand) for number, demand in found if not demand.parked]
            wanted = [each for each in self._demands if any(self._may(a.turn, *each) for a in self._askers.values())]
            batch = [{"demand": number, "most": self._wanted} for number, _ in wanted]
            for (number, _), lanes in zip(wanted, self._tx.db.each(READY_LANES, batch), strict=True):
                self._keep_lanes(number, lanes)
        return self._demands

    def _heap(self, number: int) -> list[_Place]:
        """The places in line of a demand."""
        if number not in self._heaps:  # nobody could have it a moment ago
            self._keep_lanes(number, self._tx.db.rows(READY_LANES, demand=number, most=self._wanted))
        return self._heaps[number]

    def _keep_lanes(self, demand: int, found: Iterable[Sequence[Any]]) -> None:
        heap = self._heaps[demand] = []
        for lane, rank, seq, *host in found:
            self._lanes[lane] = _Lane(lane, self._tx.hosts.keep(host), demand, [(rank, seq)])
            heap.append((rank, seq, lane))  # in order, which makes it a heap

    def _push_next(self, heap: list[_Place], line: _Lane) -> None:
        """Put the lane's following task on the heap."""
        if line.needs_more and self._ahead(line):
            self._read_on([line, *self._also_needed(heap)])
        if line.looked_at < len(line.read):
            rank, seq = line.read[line.looked_at]
            line.looked_at += 1
            heapq.heappush(heap, (rank, seq, line.n))

    def _ahead(self, line: _Lane) -> int:
        """How many more of a lane's tasks can be of use."""
        if line.host.left < 1:
            return 0
        many = bool(self._tx.book.rules.pauses.jobs)  # may be set aside
        return WINDOW if many else int(min(self._wanted, WINDOW, line.host.left))

    def _also_needed(self, heap: list[_Place]) -> list[_Lane]:
        """The lanes whose following tasks are asked for together with those of one, which was taken from the heap."""
        if not self._tx.db.has_server or self._tx.book.rules.pauses.jobs:
            return []
        lines = [self._lanes[lane] for _, _, lane in heapq.nsmallest(LANES_AT_ONCE, heap)]
        return [line for line in lines if line.needs_more and self._ahead(line)]

    def _read_on(self, lines: Sequence[_Lane]) -> None:
        """Read more of these lanes: each its share of what is wanted, or as many again as were looked at already."""
        share = WINDOW if len(lines) == 1 else 2 * self._wanted // len(lines)
        most = [line.looked_at + min(self._ahead(line), max(share, line.looked_at)) for line in lines]
        batch = [{"lane": line.n, "most": far} for line, far in zip(lines, most, strict=True)]
        for line, far, read in zip(lines, most, self._tx.db.each(READY_TASKS, batch), strict=True):
            line.read, line.exhausted = read, len(read) < far
