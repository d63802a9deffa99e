"""The ledger's query interface. Readers use their own connections, so they and the writer never block each other.

Queries are short and may run on any thread. Lists use keyset pagination, so every page costs the same. Most queries are
in the ``readers`` package; those here concern ready tasks and who may get them.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from rendezvous.ledger.credit import CreditReader
from rendezvous.ledger.db.counters import TERM
from rendezvous.ledger.hooks import LedgerHooks
from rendezvous.ledger.jobs.inputs import InputReader
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.policy.pauses import Pause, Scope
from rendezvous.ledger.policy.rate_limit import FOREVER, compute_wait_s
from rendezvous.ledger.readers.activity import ActivityReader
from rendezvous.ledger.readers.completions import CompletionReader
from rendezvous.ledger.readers.cores import CoreReader
from rendezvous.ledger.readers.deletion import DeletionReader
from rendezvous.ledger.readers.hosts import SiteReader
from rendezvous.ledger.readers.replication import ReplicationReader
from rendezvous.ledger.readers.results import ResultReader
from rendezvous.ledger.readers.rules import RuleReader
from rendezvous.ledger.readers.tasks import TaskReader
from rendezvous.ledger.readers.workers import WorkerReader
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.space import SpaceReader
from rendezvous.ledger.state.hosts import bucket_of
from rendezvous.ledger.state.read_only import read_only_transaction
from rendezvous.ledger.state.storage_limits import StorageReader
from rendezvous.ledger.tasks.explain import Competition, explain_refusals, find_competition
from swarm.model import Refusal, TaskId

if TYPE_CHECKING:
    from rendezvous.ledger.db.engine import LedgerEngine


class LedgerReader(
    TaskReader,
    ActivityReader,
    CompletionReader,
    CoreReader,
    CreditReader,
    DeletionReader,
    InputReader,
    WorkerReader,
    RuleReader,
    ReplicationReader,
    ResultReader,
    SiteReader,
    SpaceReader,
    StorageReader,
):
    """The core's queries on a ledger. An application adds its own with a ``ReaderExtension``.

    Each call borrows a pooled connection, and raises ``LedgerUnavailable`` if the database can't be read.

    Args:
        hooks: the applications' parts of the ledger. Views of crawls, deletions, exports and imports need them.
    """

    def __init__(
        self, engine: LedgerEngine, *, hooks: Sequence[LedgerHooks], settings: LedgerSettings | None = None
    ) -> None:
        super().__init__(engine)
        self.hooks = hooks
        self._settings = settings or LedgerSettings()

    def refusals(
        self, task: TaskId, workers: Sequence[tuple[WorkerRef, WorkerFacts]], *, now: float
    ) -> list[tuple[WorkerRef, Refusal | None]]:
        """Return the reason why each worker can't get a task now, or None if it can.

        Runs the scheduler's own checks.

        Args:
            task: the task ID. An unknown ID gives an empty list.
            workers: the live workers and their capabilities.
            now: the current ledger time.
        """
        return explain_refusals(self._database, task, workers, settings=self._settings, now=now)

    def competition(self, task: TaskId, workers: Sequence[WorkerFacts], *, now: float) -> Competition | None:
        """Return what is ahead of a pending task on these workers, or None if it does not take turns."""
        return find_competition(self._database, task, workers, settings=self._settings, now=now)

    def pauses(self) -> list[Pause]:
        """Return the active pauses: the swarm's first, then those of hosts and jobs."""
        pauses = read_only_transaction(self._database, settings=self._settings, now=0.0).rule_cache.rules.pauses
        swarm = [] if pauses.swarm is None else [pauses.swarm]
        return [*swarm, *pauses.hosts.values(), *pauses.jobs.values()]

    def list_effective_pauses(self) -> list[Pause]:
        """Return the pauses, except those of jobs that have ended. Those apply again if a task is retried."""

        def has_ended(job: str) -> bool:
            view = self.job(job)
            return view is None or view.done

        return [pause for pause in self.pauses() if pause.scope is not Scope.JOB or not has_ended(pause.name)]

    def find_revoker(self, owner: str) -> str | None:
        """Return the operator who revoked a requester or a worker's address, or None if it is not revoked."""
        row = self._database.row("SELECT who FROM revocations WHERE owner = :owner", owner=owner)
        return None if row is None else str(row.who)

    def find_last_payer(self) -> str | None:
        """Return the address that paid last, or None if no root with a wallet has used this ledger."""
        row = self._database.row("SELECT address FROM senders ORDER BY held_until DESC LIMIT 1")
        return None if row is None else str(row.address)

    def term(self) -> int:
        """Return the term started by the last restore, or 0 if the ledger was never restored."""
        return self._read_counter(TERM)

    def next_in_line(self, limit: int) -> list[TaskId]:
        """Return the next tasks to be granted: one per set of requirements, then the heads of rate-limited queues."""
        sql = """
            SELECT id FROM tasks WHERE seq IN (
                SELECT seq FROM (
                    SELECT (SELECT head_seq FROM lanes
                        WHERE demand = demands.n AND head_seq IS NOT NULL AND opens_at IS NULL
                        ORDER BY turn_s, head_rank, head_seq LIMIT 1) AS seq
                    FROM demands
                ) AS open WHERE seq IS NOT NULL LIMIT :limit
            )
            UNION ALL
            SELECT id FROM tasks WHERE seq IN (
                SELECT head_seq FROM lanes WHERE opens_at IS NOT NULL AND head_seq IS NOT NULL
                ORDER BY opens_at LIMIT :limit
            )
        """
        return [row.id for row in self._database.rows(sql, limit=limit)][:limit]

    def openings(self, now: float) -> tuple[float | None, int]:
        """Return the time at which the next closed host queue opens, if any, and the number that are due by ``now``."""
        # This runs 20 times per second while workers wait on rate limits, so it must not scan all closed queues.
        sql = """
            SELECT
                (SELECT opens_at FROM lanes WHERE opens_at < :forever AND head_seq IS NOT NULL
                    ORDER BY opens_at LIMIT 1) AS next,
                (SELECT count(*) FROM lanes WHERE opens_at <= :now AND head_seq IS NOT NULL) AS open
        """
        row = self._database.row(sql, now=now, forever=FOREVER)
        return row.next, row.open

    def reopened_hosts(self, now: float, limit: int) -> list[str]:
        """Return some hosts whose closed queues are due by ``now``."""
        sql = """
            SELECT hosts.host FROM lanes JOIN hosts ON hosts.n = lanes.host
            WHERE opens_at <= :now AND head_seq IS NOT NULL ORDER BY opens_at LIMIT :limit
        """
        return [row.host for row in self._database.rows(sql, now=now, limit=limit)]

    def shortest_refill_s(self, now: float) -> float:
        """Return how long the hosts that are due by ``now`` can go unclaimed before one of their buckets is full."""
        sql = """
            SELECT min((burst - 1) / rate_per_s) AS seconds FROM lanes JOIN hosts ON hosts.n = lanes.host
            WHERE opens_at <= :now AND head_seq IS NOT NULL AND rate_per_s > 0
        """
        return float(self._database.row(sql, now=now).seconds or 0.0)

    def find_spare_token_s(self, withheld: Mapping[str, int], now: float) -> float:
        """Return the time until one of these hosts gains a token beyond the given number, or infinity."""
        sql = """
            SELECT host, tokens, refilled_at, rate_per_s, burst, held_until, held_why, paused, unfinished, share,
                share_until
            FROM hosts WHERE host IN (SELECT value FROM json_each(:hosts))
        """
        rows = self._database.rows(sql, hosts=list(withheld))
        waits_s = (compute_wait_s(bucket_of(columns), withheld[host] + 1, now=now) for host, *columns in rows)
        return min((wait_s for wait_s in waits_s if wait_s > 0), default=math.inf)

    def oldest_ready_since(self) -> float | None:
        """Return the time at which the oldest task at the head of a queue became ready, or None if none is ready."""
        # Use the queue heads, because min(seq) over ready tasks would scan past every finished task.
        sql = """
            SELECT events.at FROM tasks JOIN events ON events.id = tasks.last_event
            WHERE tasks.seq = (SELECT min(head_seq) FROM lanes WHERE head_seq IS NOT NULL)
        """
        row = self._database.row(sql)
        return None if row is None else float(row.at)

    def ready_by_host(self, limit: int) -> list[tuple[str, int]]:
        """Return the hosts with the most ready tasks, and their counts."""
        sql = """
            SELECT hosts.host, CAST(sum(ready_count) AS BIGINT) AS tasks
            FROM lanes JOIN hosts ON hosts.n = lanes.host WHERE head_seq IS NOT NULL
            GROUP BY hosts.host ORDER BY 2 DESC, 1 LIMIT :limit
        """
        rows = self._database.rows(sql, limit=limit)
        return [(row.host, row.tasks) for row in rows]

    def empty_queues(self) -> list[int]:
        """Return the numbers of the host queues that no task refers to."""
        sql = "SELECT n FROM lanes WHERE task_count = 0 LIMIT 10000"
        return [row.n for row in self._database.rows(sql)]
