"""Queries about quarantines, profiles, versions, anti-affinity and the audit log."""

from __future__ import annotations

import math
from typing import Any

from rendezvous.ledger.db.reading import MAX_PAGE_SIZE, Reader
from rendezvous.ledger.models.admin_ops import (
    ApprovalView,
    OperationView,
    ProfileView,
    QuarantineCounts,
    QuarantineView,
    VersionRate,
)
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.rows import decode_losses, decode_requirements
from rendezvous.ledger.policy.affinity import state_of
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.state.rules import CODE_SENDERS, context_of
from swarm.content.calls import COMMAND_FUNCTION, KIND_PREFIX
from swarm.model import Address, JobId
from swarm.wire import MAX_INT
from swarm.wire.tasks import NO_HOST

#: The retries that a pool has asked for are reported only if they wait for this long.
_QUIET_RETRY_S = 30.0
_WORKER = "SELECT address, instance FROM workers WHERE n = :n"


def _view_quarantine(row: Any, *, now: float) -> QuarantineView:
    return QuarantineView(
        worker=WorkerRef(row.address, row.instance),
        host=row.host,
        until=row.quarantined_until,
        left_s=row.quarantined_until - now,
        who=row.quarantined_by,
        why=row.quarantined_why or "",
        times=row.quarantines,
    )


class RuleReader(Reader):
    """The rule queries of the ledger reader."""

    def list_code_senders(self) -> list[str]:
        """Return the requesters that may send code."""
        return sorted(owner for (owner,) in self._database.select(CODE_SENDERS))

    def quarantines(
        self,
        *,
        now: float,
        after: tuple[float, str, str, str] | None = None,
        limit: int | None = None,
        of: tuple[Address | None, str | None] | None = None,
    ) -> list[QuarantineView]:
        """Return the active quarantines, latest end time first.

        Args:
            now: the current ledger time.
            after: the end time, address, instance and host of the last entry on the previous page.
            limit: the page size.
            of: a worker address and a host to filter by. None matches all.
        """
        until, *cursor = after or (math.inf, "", "", "")
        worker, host = of or (None, None)
        sql = """
            SELECT workers.address, workers.instance, hosts.host, records.quarantined_until, records.quarantined_by,
                records.quarantined_why, records.quarantines
            FROM records
            JOIN workers ON workers.n = records.worker
            JOIN hosts ON hosts.n = records.host
            WHERE quarantined_until > :now
                AND (workers.address = :worker OR :worker IS NULL) AND (hosts.host = :host OR :host IS NULL)
                AND (quarantined_until < :until OR quarantined_until = :until
                    AND (workers.address, workers.instance, hosts.host) > (:after_worker, :after_instance, :after_host))
            ORDER BY quarantined_until DESC, workers.address, workers.instance, hosts.host LIMIT :limit
        """
        rows = self._database.rows(
            sql,
            now=now,
            worker=worker,
            host=host,
            until=until,
            after_worker=cursor[0],
            after_instance=cursor[1],
            after_host=cursor[2],
            limit=MAX_INT if limit is None else limit,
        )
        return [_view_quarantine(row, now=now) for row in rows]

    def _read_queues(self, job: JobId) -> dict[int, Requirements]:
        sql = """
            SELECT lanes.n, demands.key FROM lanes JOIN demands ON demands.n = lanes.demand
            WHERE lanes.host = (SELECT n FROM hosts WHERE host = :no_host)
                AND lanes.job = (SELECT n FROM jobs WHERE id = :job)
        """
        return {row.n: decode_requirements(row.key) for row in self._database.rows(sql, no_host=NO_HOST, job=job)}

    def list_retries(self, job: JobId, *, now: float) -> dict[str, tuple[WorkerRef, str]]:
        """Return the worker and the error of a call that is being confirmed or has a delayed retry, by function."""
        sql = """
            SELECT lost, detail FROM lanes JOIN tasks ON tasks.seq = lanes.head_seq WHERE lanes.n = :lane
            UNION ALL SELECT lost, detail FROM tasks WHERE status = 'active' AND lane = :confirmed_lane
        """
        retries = {}
        for lane, queue in self._read_queues(job).items():
            if not (queue.fault_scope and queue.passed_over):
                continue
            for row in self._database.rows(sql, lane=lane, confirmed_lane=lane if queue.confirms_errors else 0):
                failures = [loss for loss in decode_losses(row.lost) if loss.is_failure]
                is_prompt = queue.confirms_errors or queue.function == COMMAND_FUNCTION
                if row.detail and failures and (is_prompt or now - failures[-1].at >= _QUIET_RETRY_S):
                    (worker,) = self._database.rows(_WORKER, n=failures[-1].worker)
                    function = queue.function or queue.kind.removeprefix(KIND_PREFIX)
                    retries[function] = WorkerRef(worker.address, worker.instance), row.detail
        return retries

    def job_faults(self, job: JobId, *, kind: str | None, now: float) -> list[QuarantineView]:
        """Return the quarantines of the workers that are blamed for a job's functions, or for one of them."""
        queues = self._read_queues(job).values()
        scopes = {queue.fault_scope for queue in queues if queue.fault_scope and kind in (None, queue.kind)}
        sql = """
            SELECT workers.address, workers.instance, hosts.host, records.quarantined_until, records.quarantined_by,
                records.quarantined_why, records.quarantines
            FROM hosts JOIN records ON records.host = hosts.n JOIN workers ON workers.n = records.worker
            WHERE hosts.host = :scope AND quarantined_until > :now ORDER BY workers.n
        """
        rows = [row for scope in sorted(scopes) for row in self._database.rows(sql, scope=scope, now=now)]
        return [_view_quarantine(row, now=now) for row in rows]

    def quarantine_counts(self) -> QuarantineCounts:
        """Return the numbers of automatic and second-order quarantines."""
        rows = self._database.rows("SELECT name, value FROM counters WHERE name IN ('quarantine', 'second_order')")
        counters = {row.name: row.value for row in rows}
        return QuarantineCounts(counted=counters.get("quarantine", 0), second_order=counters.get("second_order", 0))

    def profiles(self, *, after: str = "", limit: int | None = None) -> list[ProfileView]:
        """Return the profiles that have been used, ordered by name."""
        sql = """
            SELECT name, worker, used_at, contexts.accepted, challenges, address, instance
            FROM contexts JOIN workers ON workers.n = contexts.worker
            WHERE kind = 'profile' AND name > :after ORDER BY name LIMIT :limit
        """
        rows = self._database.rows(sql, after=after, limit=MAX_INT if limit is None else limit)
        return [
            ProfileView(
                name=row.name,
                worker=WorkerRef(row.address, row.instance),
                state=state_of(context_of((row.worker, row.used_at, row.accepted, row.challenges))),
                accepted=row.accepted,
                challenges=row.challenges,
            )
            for row in rows
        ]

    def versions(self, *, after: tuple[str, str, str] = ("", "", ""), limit: int | None = None) -> list[VersionRate]:
        """Return task outcomes by kind and software version, as of the last sweep."""
        sql = """
            SELECT kind, worker, version, done, failed FROM version_counts
            WHERE (kind, worker, version) > (:kind, :worker, :version) ORDER BY kind, worker, version LIMIT :limit
        """
        rows = self._database.rows(
            sql, kind=after[0], worker=after[1], version=after[2], limit=MAX_INT if limit is None else limit
        )
        return [VersionRate(**row._asdict()) for row in rows]

    def approvals(self) -> list[ApprovalView]:
        """Return the approved versions. A name with no entries is unrestricted."""
        rows = self._database.rows("SELECT name, version, who, at FROM approvals ORDER BY name, version")
        return [ApprovalView(**row._asdict()) for row in rows]

    def anti_affinity_hosts(self) -> list[str]:
        """Return the hosts with anti-affinity enabled."""
        return [row.host for row in self._database.rows("SELECT host FROM hosts WHERE apart IS NOT NULL ORDER BY host")]

    def operations(self, *, before: int | None = None, limit: int = 100) -> list[OperationView]:
        """Return audit log entries, newest first, optionally only those numbered below ``before``."""
        rows = self._database.rows(
            "SELECT n, at, who, act, subject, why FROM acts WHERE n < :before ORDER BY n DESC LIMIT :limit",
            before=MAX_INT if before is None else before,
            limit=min(limit, MAX_PAGE_SIZE),
        )
        return [OperationView(**row._asdict()) for row in rows]

    #: A deprecated alias.
    acts = operations
