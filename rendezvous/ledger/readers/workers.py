"""Reads of workers, what they hold, and the API keys that they and others come with."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import attrs
import orjson

from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LeaseRef, SeenWorker
from rendezvous.ledger.models.rows import demand_of
from rendezvous.ledger.models.views import seen_worker
from rendezvous.policy.spot_checks import WINDOW_S
from swarm.model import Address, Role, Settle, TaskId
from swarm.wire import Requires, SigningKey, decode

__all__ = ["CheckedTask", "KeyRow", "SpotChecked", "WorkerReader"]


@attrs.frozen(kw_only=True)
class KeyRow:
    """An API key, as found by its hash."""

    role: Role
    owner: str
    instance: str | None
    payout: Address | None
    revoked: bool
    #: By whom and why, where an operator said so.
    revoked_by: str | None = None
    revoked_why: str | None = None


@attrs.frozen(kw_only=True)
class CheckedTask:
    """What a task asked for whose result is to be looked at."""

    kind: str
    urls: tuple[str, ...]
    spec: Mapping[str, Any]
    requires: Requires
    #: What other workers saw on the page before: by grant (its fence), with their addresses.
    earlier: Sequence[tuple[int, Address, Mapping[str, str]]] = ()
    #: Whether its job is paid for by vouchers.
    on_channels: bool = False


@attrs.frozen
class SpotChecked:
    """How many results of a worker in a row were found right, and how many were refuted lately."""

    right: int = 0
    refuted: int = 0


class WorkerReader(Reader):
    """Workers, their leases, and API keys."""

    def key(self, digest: bytes) -> KeyRow | None:
        """An API key by its hash."""
        sql = """
            SELECT role, api_keys.owner, instance, payout, revoked_at, who, why
            FROM api_keys LEFT JOIN revocations ON revocations.owner = api_keys.owner
            WHERE digest = :digest
        """
        row = self._database.row(sql, digest=digest)
        return None if row is None else _key(row)

    def api_keys(self) -> list[KeyRow]:
        """All API keys, by role and owner."""
        sql = """
            SELECT role, api_keys.owner, instance, payout, revoked_at, who, why
            FROM api_keys LEFT JOIN revocations ON revocations.owner = api_keys.owner
            ORDER BY role, api_keys.owner
        """
        return list(map(_key, self._database.rows(sql)))

    def workers(self, *, seen_since: float = 0.0) -> list[SeenWorker]:
        """The workers that the door has seen, since then in Unix seconds, and nobody has removed."""
        sql = """
            SELECT address, instance, payout, peer_id, boot, hello, stats, seen_at
            FROM workers WHERE seen_at >= :since ORDER BY n
        """
        found = self._database.rows(sql, since=seen_since)
        return list(map(seen_worker, found))

    def worker(self, worker: WorkerRef) -> SeenWorker | None:
        """One of them."""
        sql = """
            SELECT address, instance, payout, peer_id, boot, hello, stats, seen_at
            FROM workers WHERE address = :address AND instance = :instance AND seen_at IS NOT NULL
        """
        row = self._database.row(sql, address=worker.address, instance=worker.instance)
        return None if row is None else seen_worker(row)

    def signing_keys(self, *, seen_since: float) -> list[SigningKey]:
        """The keys that members sign their requests to sites with, of those that were seen since then, oldest first."""
        sql = """
            SELECT signing_key FROM workers
            WHERE seen_at >= :since AND signing_key IS NOT NULL AND address NOT IN (SELECT owner FROM revocations)
            ORDER BY n
        """
        return [decode(row.signing_key, SigningKey) for row in self._database.rows(sql, since=seen_since)]

    def may_end(self, worker: WorkerRef, leases: Sequence[LeaseRef]) -> frozenset[LeaseRef]:
        """Those of these leases that a result of the worker may still end, one that was called off included."""
        sql = """
            SELECT tasks.id, tasks.fence FROM tasks JOIN workers ON workers.n = tasks.worker
            WHERE tasks.id IN (SELECT value FROM json_each(:tasks)) AND tasks.status IN ('active', 'cancelled')
                AND workers.address = :address AND workers.instance = :instance
        """
        found = self._database.rows(
            sql, tasks=[lease.task for lease in leases], address=worker.address, instance=worker.instance
        )
        return frozenset(leases) & {LeaseRef(row.id, row.fence) for row in found}

    def to_check(self, worker: WorkerRef, tasks: Sequence[TaskId]) -> tuple[int, dict[TaskId, CheckedTask]]:
        """How many results of a worker in a row were found right, and which of these tasks ask for such a look.

        Those that were called off do, too: a result that was under way is paid for.
        """
        sql = """
            SELECT tasks.id, tasks.seq, demands.key, task_bodies.body, jobs.settle
            FROM tasks
            JOIN jobs ON jobs.n = tasks.job
            JOIN lanes ON lanes.n = tasks.lane
            JOIN demands ON demands.n = lanes.demand
            JOIN task_bodies ON task_bodies.seq = tasks.seq
            WHERE tasks.id IN (SELECT value FROM json_each(:tasks)) AND jobs.acceptance = 'spot-check'
                AND tasks.status IN ('active', 'cancelled')
        """
        found = self._database.rows(sql, tasks=list(tasks))
        if not found:
            return 0, {}
        sql = "SELECT found_right FROM workers WHERE address = :address AND instance = :instance"
        row = self._database.row(sql, address=worker.address, instance=worker.instance)
        earlier = self._earlier_results(row.seq for row in found)
        asked = {
            row.id: CheckedTask(
                kind=demand_of(row.key).kind,
                urls=tuple(body["urls"]),
                spec=body.get("spec", {}),
                requires=demand_of(row.key).requires,
                earlier=earlier.get(row.seq, ()),
                on_channels=row.settle == Settle.CHANNEL,
            )
            for row in found
            if (body := orjson.loads(row.body))
        }
        return 0 if row is None else row.found_right or 0, asked

    def _earlier_results(self, seqs: Iterable[int]) -> dict[int, list[tuple[int, Address, Mapping[str, str]]]]:
        """The results of these tasks that wait, the first one first."""
        sql = """
            SELECT seq, fence, address, view FROM first_results JOIN workers ON workers.n = first_results.worker
            WHERE seq IN (SELECT value FROM json_each(:seqs)) ORDER BY seq, fence
        """
        found: dict[int, list[tuple[int, Address, Mapping[str, str]]]] = {}
        for row in self._database.rows(sql, seqs=list(seqs)):
            found.setdefault(row.seq, []).append((row.fence, row.address, orjson.loads(row.view)))
        return found

    def spot_checks(self, *, now: float) -> dict[WorkerRef, SpotChecked]:
        """What was found of workers' results, of those that were looked at."""
        sql = """
            SELECT address, instance, CASE WHEN found_right > 0 THEN found_right ELSE 0 END AS found_right,
                (SELECT count(*) FROM refutations WHERE worker = workers.n AND at > :since) AS refuted
            FROM workers WHERE found_right IS NOT NULL
        """
        found = self._database.rows(sql, since=now - WINDOW_S)
        return {WorkerRef(row.address, row.instance): SpotChecked(row.found_right, row.refuted) for row in found}

    def leases_of(self, worker: WorkerRef) -> list[LeaseRef]:
        """What a worker holds."""
        sql = """
            SELECT tasks.id, tasks.fence FROM tasks JOIN workers ON workers.n = tasks.worker
            WHERE tasks.status = 'active' AND workers.address = :address AND workers.instance = :instance
            ORDER BY tasks.fence
        """
        found = self._database.rows(sql, address=worker.address, instance=worker.instance)
        return [LeaseRef(row.id, row.fence) for row in found]

    def active_by_worker(self) -> dict[WorkerRef, int]:
        """How many tasks each worker holds, of those that hold any."""
        sql = """
            SELECT workers.address, workers.instance, held.tasks
            FROM (SELECT worker, count(*) AS tasks FROM tasks WHERE status = 'active' GROUP BY worker) held
            JOIN workers ON workers.n = held.worker
        """
        found = self._database.rows(sql)
        return {WorkerRef(row.address, row.instance): row.tasks for row in found}

    def holds_host(self, worker: WorkerRef, host: str) -> bool:
        """Whether a worker holds a task of a host."""
        return bool(self._held_of_host(worker, host))

    def outran_delay(self, worker: WorkerRef, host: str) -> bool:
        """Whether a worker holds a task of a host that was granted before the host's crawl-delay was known.

        Others may have been granted tasks of it at that moment too. Since then a grant of it is the only one, and
        comes after the last one's delay; so whatever happened to the bucket after the grant says that it isn't such.
        """
        return any(row.outran for row in self._held_of_host(worker, host))

    def _held_of_host(self, worker: WorkerRef, host: str) -> list[Any]:
        """The tasks of a host that a worker holds."""
        sql = """
            SELECT unfinished IS NULL OR unfinished > 1 OR granted_at < refilled_at AS outran
            FROM tasks
            JOIN workers ON workers.n = tasks.worker
            JOIN lanes ON lanes.n = tasks.lane
            JOIN hosts ON hosts.n = lanes.host
            WHERE tasks.status = 'active' AND workers.address = :address AND workers.instance = :instance
                AND hosts.host = :host
        """
        return self._database.rows(sql, address=worker.address, instance=worker.instance, host=host)


def _key(row: Any) -> KeyRow:
    return KeyRow(
        role=Role(row.role),
        owner=row.owner,
        instance=row.instance,
        payout=row.payout,
        revoked=row.revoked_at is not None,
        revoked_by=row.who,
        revoked_why=row.why,
    )
