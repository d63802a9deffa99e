"""Queries about the cores that tasks hold, have used and may use."""

from __future__ import annotations

from typing import Final, NamedTuple

from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.rows import decode_requirements
from rendezvous.ledger.state.job_queues import DAY_S

#: A call that a worker has held for longer has started.
_MAX_PREFETCH_S: Final = 5.0


class ActiveCalls(NamedTuple):
    """The calls with the same requirements that a worker holds, and the cores that they reserve together."""

    worker: WorkerRef
    calls: int
    cores: int


class HeldCores(NamedTuple):
    """The cores that a requester's calls hold on a worker, and the time at which that number last grew."""

    owner: str
    worker: WorkerRef
    cores: int
    since: float


class CoreReader(Reader):
    """The core usage queries of the ledger reader."""

    def active_calls(self) -> list[ActiveCalls]:
        """Return the calls that each worker holds."""
        sql = """
            SELECT address, instance, demands.key, held.tasks FROM (
                SELECT worker, demand, count(*) AS tasks FROM tasks JOIN lanes ON lanes.n = tasks.lane
                WHERE status = 'active' GROUP BY worker, demand) held
            JOIN workers ON workers.n = held.worker JOIN demands ON demands.n = held.demand
        """
        active = []
        for row in self._database.rows(sql):
            requirements = decode_requirements(row.key)
            if requirements.rules.uses_process:
                cores = row.tasks * requirements.cores
                active.append(ActiveCalls(WorkerRef(row.address, row.instance), row.tasks, cores))
        return active

    def list_held_cores(self) -> list[HeldCores]:
        sql = """
            SELECT owner, address, instance, sum(cores), max(since) FROM holdings
            JOIN jobs ON jobs.n = job JOIN workers ON workers.n = worker
            WHERE is_call = 1 AND cores > 0 GROUP BY owner, address, instance
        """
        return [HeldCores(row[0], WorkerRef(*row[1:3]), *row[3:]) for row in self._database.rows(sql)]

    def list_core_time(self, *, days: int, now: float) -> list[tuple[str, WorkerRef, float]]:
        """Return the core-seconds of recent and running calls, as parts that each have a requester and a worker."""
        sql = """
            SELECT owner, address, instance, used.key, used_s FROM (
                SELECT owner, worker, '' AS key, sum(used_s) AS used_s FROM core_usage WHERE day > :day GROUP BY 1, 2
                UNION ALL
                SELECT owner, worker, demands.key, sum(:now - granted_at) FROM tasks JOIN jobs ON jobs.n = tasks.job
                JOIN lanes ON lanes.n = lane JOIN demands ON demands.n = demand
                WHERE status = 'active' AND granted_at < :started GROUP BY 1, 2, 3) used
            JOIN workers ON workers.n = used.worker
        """
        parts = []
        for row in self._database.rows(sql, day=int(now // DAY_S) - days, now=now, started=now - _MAX_PREFETCH_S):
            worker = WorkerRef(row.address, row.instance)
            if not row.key:
                parts.append((row.owner, worker, row.used_s))
            elif (running := decode_requirements(row.key)).rules.uses_process:
                parts.append((row.owner, worker, row.used_s * running.cores))
        return parts

    def list_core_limits(self) -> dict[str, int]:
        rows = self._database.rows("SELECT owner, max_cores FROM requesters WHERE max_cores IS NOT NULL")
        return {row.owner: row.max_cores for row in rows}
