"""The scheduler's reader of host queues.

Tasks wait in *host queues* (the ``lanes`` table), one per host and set of requirements (the ``demands`` table). Only
the best open, non-empty queues are read, and only as deep as needed. The cost of a claim therefore does not depend on
the number of pending tasks. Tasks without URLs have a queue per job instead, and their requirements name the
requester. The best of those queues differs from worker to worker, so each has its own heap.
"""

from __future__ import annotations

import heapq
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.policy.claim_limits import CONNECTED_BONUS_S
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.state.hosts import HostState
from rendezvous.ledger.state.job_queues import JobState
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.claimants import Claimants
from rendezvous.ledger.tasks.worker_shares import Head, Heap
from swarm.wire.workers import TaskFilter

#: Each read of a queue goes this many times deeper than the last, so a claim needs only a few reads.
READ_AHEAD_FACTOR: Final = 4

_READY_QUEUES: Final = """
    SELECT lanes.n, head_rank, head_seq, lanes.job, hosts.n, hosts.host, tokens, refilled_at, rate_per_s, burst,
           held_until, held_why, paused, unfinished, share, share_until
    FROM lanes JOIN hosts ON hosts.n = lanes.host
    WHERE demand = :demand AND head_seq IS NOT NULL AND opens_at IS NULL {}
    ORDER BY turn_s, head_rank, head_seq LIMIT :limit
"""
#: The open queues with their head tasks and hosts.
READY_QUEUES: Final = Sql(_READY_QUEUES.format(""))
#: The same for the hosts that pass a ``TaskFilter``. Unlike the other queries, this may scan every open queue.
_ACCEPTED_QUEUES: Final = Sql(
    _READY_QUEUES.format("""
    AND EXISTS (
        SELECT 1 FROM json_each(:allow) AS j WHERE '.' || hosts.host || ':' LIKE CAST(j.value AS TEXT) ESCAPE '!')
    AND NOT EXISTS (
        SELECT 1 FROM json_each(:deny) AS j WHERE '.' || hosts.host || ':' LIKE CAST(j.value AS TEXT) ESCAPE '!')
    """)
)
#: The same for some jobs, found through ``lanes_of_host``.
_QUEUES_OF_JOBS: Final = Sql(
    _READY_QUEUES.replace("demand = :demand", "demand + 0 = :demand").format(
        "AND lanes.host = :host AND lanes.job IN (SELECT value FROM json_each(:jobs))"
    )
)
#: The first tasks of each queue.
READY_TASKS: Final = Sql(
    """
    SELECT j.value, tasks.rank, tasks.seq FROM json_each(:lanes) AS j CROSS JOIN tasks WHERE tasks.seq IN (
        SELECT seq FROM tasks WHERE lane = j.value AND status = 'pending' ORDER BY rank, seq LIMIT :limit
    )
    """,
    postgres="""
    SELECT j.value, ready.rank, ready.seq FROM json_each(:lanes) AS j CROSS JOIN LATERAL (
        SELECT rank, seq FROM tasks WHERE lane = j.value AND status = 'pending' ORDER BY rank, seq LIMIT :limit
    ) AS ready
    """,
)


@attrs.define(eq=False)
class QueueCursor:
    """A cursor over a host queue: the (rank, seq) of the tasks loaded so far, and the number consumed."""

    n: int
    host: HostState
    requirements_n: int
    loaded: list[tuple[float, int]]
    consumed: int = 1
    exhausted: bool = False
    #: The job that has this queue to itself, if any.
    job: JobState | None = None

    @property
    def is_open(self) -> bool:
        """False once its host is out of tokens, or its job has reached its limit."""
        return self.host.left >= 1 and not (self.job is not None and self.job.is_full)

    @property
    def can_use_more(self) -> bool:
        """True if the queue may have more tasks, and its host has tokens for more than those loaded."""
        return self.is_open and not self.exhausted and self.host.left >= 1 + len(self.loaded) - self.consumed


class HostQueues:
    """The host queues that one transaction has read, as heaps of queue heads.

    A batch has few polls, so its claimants share one order of queues.

    Args:
        tx: the transaction.
        claimants: the workers to read for.
        wanted: the number of tasks that they request in total.
        needs_rows: load the rows of the tasks too, in batches, because the caller inspects each one.
        reserved: the number of tasks in ``wanted`` that must be skipped.
    """

    def __init__(
        self, tx: Transaction, claimants: Claimants, *, wanted: int, needs_rows: bool, reserved: int = 0
    ) -> None:
        self.cursors: Final[dict[int, QueueCursor]] = {}
        self._tx: Final = tx
        self._claimants: Final = claimants
        self._wanted: Final = wanted
        self._needs_rows: Final = needs_rows
        #: The number of queues to read per set of requirements, allowing for those that are closed to a claimant.
        self._read_limit: Final = wanted + min(wanted, len(claimants.connected_hosts)) + claimants.max_closed_hosts
        installing = max(len(one.poll.op.facts.installing) for one in claimants.by_worker.values())
        #: The same for function calls, which need a free process. One more shows whether any other job is waiting.
        self._call_limit: Final = min(self._read_limit, claimants.count_call_slots() + reserved) + installing + 1
        self._limits: Final[dict[int, int]] = {}
        self._heads: Final[dict[int, list[Head]]] = {}

    def load_heaps(self, requirements: Mapping[int, Requirements]) -> None:
        """Read the queue heads for several sets of requirements in one batch."""
        for number, required in requirements.items():
            self._limits[number] = self._call_limit if required.rules.uses_process else self._read_limit
        batch = [{"demand": number, "limit": self._limits[number]} for number in requirements]
        found = self._tx.db.each(READY_QUEUES, batch)
        self._tx.job_queues.load(job for rows in found for _, _, _, job, *_ in rows if job)
        for number, rows in zip(requirements, found, strict=True):
            self._build_heaps(number, requirements[number], rows)

    def list_heads(self, number: int, requirements: Requirements) -> list[Head]:
        """Return the heaps that have tasks with these requirements."""
        if number not in self._heads:  # no claimant was eligible when the heaps were first loaded
            self.load_heaps({number: requirements})
        return [head for head in self._heads[number] if head.heap and not (head.job and head.job.is_full)]

    def _read_further(self, number: int, rows: Sequence[Sequence[Any]]) -> Iterator[Sequence[Any]]:
        """Yield the queues that may go next although they are far down the list."""
        _, _, _, job, host, *_ = rows[0]
        if not job:
            for rules in self._claimants.host_filters:
                yield from self._read_accepted(number, rules)
        elif jobs := self._tx.job_queues.list_holding_jobs():
            holders = self._tx.db.rows(_QUEUES_OF_JOBS, demand=number, host=host, jobs=jobs, limit=len(jobs))
            yield from holders
            yield from self._tx.db.rows(READY_QUEUES, demand=number, limit=len(rows) + len(holders))

    def _build_heaps(self, number: int, requirements: Requirements, rows: Sequence[Sequence[Any]]) -> None:
        connected = self._claimants.connected_hosts
        if rows and len(rows) == self._limits[number]:
            rows = list({row[0]: row for row in (*rows, *self._read_further(number, rows))}.values())
            self._tx.job_queues.load(job for _, _, _, job, *_ in rows if job)
        heaps: defaultdict[JobState | None, Heap] = defaultdict(list)
        for queue_n, rank, seq, job_n, *columns in rows:
            host = self._tx.hosts.cache_row(columns)
            # Only one task can reuse an idle connection. More would each open their own.
            is_idle = host.host in connected and not any(
                claimant.held_by_host[host.n] for claimant in self._claimants.by_worker.values()
            )
            bonus_s = CONNECTED_BONUS_S if is_idle else 0.0
            job = self._tx.job_queues.get(job_n) if job_n else None
            self.cursors[queue_n] = QueueCursor(queue_n, host, number, [(rank, seq)], job=job)
            heapq.heappush(heaps[job], (rank - bonus_s, seq, queue_n))
        self._heads[number] = [Head(heap, requirements, job) for job, heap in heaps.items()]
        self._prefetch(seq for _, _, seq, *_ in rows)

    def _read_accepted(self, requirements: int, rules: TaskFilter) -> Sequence[Sequence[Any]]:
        allow, deny = (
            ["%." + re.sub("[!%_]", r"!\g<0>", host) + ":%" for host in hosts]
            for hosts in (rules.allow_hosts, rules.deny_hosts)
        )
        return self._tx.db.rows(
            _ACCEPTED_QUEUES, demand=requirements, limit=self._read_limit, allow=allow or ["%"], deny=deny or [""]
        )

    def push_next(self, heap: Heap, queue: QueueCursor) -> None:
        """Push a queue's next task onto the heap."""
        if queue.consumed == len(queue.loaded) and queue.can_use_more:
            self._load_more(heap, queue)
        if queue.consumed < len(queue.loaded):
            rank, seq = queue.loaded[queue.consumed]
            queue.consumed += 1
            heapq.heappush(heap, (rank, seq, queue.n))

    def _load_more(self, heap: Heap, first: QueueCursor) -> None:
        """Read further into a queue, and in the same statement into those that may need it next."""
        wanted = min(self._wanted, self._limits.get(first.requirements_n, self._wanted))
        others = (self.cursors[queue_n] for *_, queue_n in heapq.nsmallest(wanted // first.consumed, heap))
        queues = [first, *(queue for queue in others if len(queue.loaded) <= first.consumed and queue.can_use_more)]
        limit = 1 + max(READ_AHEAD_FACTOR * first.consumed, wanted // len(queues))
        found: dict[int, list[tuple[float, int]]] = defaultdict(list)
        for queue_n, rank, seq in self._tx.db.rows(READY_TASKS, lanes=[queue.n for queue in queues], limit=limit):
            found[queue_n].append((rank, seq))
        for queue in queues:
            queue.loaded += sorted(task for task in found[queue.n] if task > queue.loaded[-1])
            queue.exhausted = len(found[queue.n]) < limit
        self._prefetch(seq for tasks in found.values() for _, seq in tasks)

    def _prefetch(self, seqs: Iterable[int]) -> None:
        if self._needs_rows:
            self._tx.tasks(list(seqs))
