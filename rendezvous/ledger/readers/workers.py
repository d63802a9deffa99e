"""Queries about workers, their leases and spot checks, and API keys."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import attrs
import orjson

from rendezvous.ledger.accounts import LOGOUT
from rendezvous.ledger.db.counters import ERA, NEW_START, RESTORED_FENCE, SUSPENDED_BEFORE
from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LeaseRef, SeenWorker
from rendezvous.ledger.models.rows import decode_losses, decode_requirements
from rendezvous.ledger.models.views import seen_worker
from rendezvous.ledger.payments import open_money
from rendezvous.ledger.policy.spot_checks import WINDOW_S, Sighting
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.read_only import read_only_transaction
from rendezvous.ledger.suspension import is_key_suspended
from rendezvous.ledger.trust import TrustedInvite
from swarm.model import Address, JobId, Reason, Role, Settle, TaskId
from swarm.wire import Requires, SigningKey, decode

#: True for a task whose last worker may still report a result. That includes a call whose lease has expired.
_MAY_COMPLETE = """(
    tasks.status IN ('active', 'cancelled') OR (tasks.status = 'pending' AND tasks.lease_until IS NOT NULL))"""


@attrs.frozen(kw_only=True)
class KeyRow:
    """A stored API key."""

    role: Role
    owner: str
    instance: str | None
    payout: Address | None
    revoked: bool
    created_at: float
    #: The operator and the reason, if the owner was revoked.
    revoked_by: str | None = None
    revoked_why: str | None = None


class HeldResult(NamedTuple):
    """A result that awaits confirmation."""

    fence: int
    sighting: Sighting
    at: float


@attrs.frozen(kw_only=True)
class CheckedTask:
    """The task details needed to spot-check a result."""

    kind: str
    urls: tuple[str, ...]
    spec: Mapping[str, Any]
    requires: Requires
    #: The results that await confirmation, oldest first.
    previous: Sequence[HeldResult] = ()
    #: True if the job pays with vouchers.
    on_channels: bool = False
    reward_wei: int = 0
    #: False if the budget, allowance, wallet or gas limit does not cover another fetch, or the task is prepaid.
    can_refetch: bool = True
    #: True if the task was paid before the root was restored.
    is_prepaid: bool = False
    #: True if the job asks for second fetches.
    is_spot_checked: bool = True
    #: True if the previous attempt did not match its page.
    was_refuted: bool = False
    trusted: frozenset[Address] = frozenset()
    job: JobId = ""
    #: True if a worker has failed this call, which a result contradicts.
    has_failed: bool = False
    #: The requester, if the task is a call.
    owner: str | None = None

    @property
    def parties(self) -> set[Address]:
        """The workers whose results await confirmation."""
        return {held.sighting.worker for held in self.previous}


@attrs.frozen
class SpotChecked:
    """A worker's numbers of consecutively passed and recently failed spot checks."""

    right: int = 0
    refuted: int = 0


class WorkerReader(Reader):
    """The worker and API key queries of the ledger reader."""

    _settings: LedgerSettings

    def key(self, digest: bytes) -> KeyRow | None:
        """Look up an API key by its hash."""
        sql = """
            SELECT role, api_keys.owner, instance, payout, created_at, revoked_at, who, why
            FROM api_keys LEFT JOIN revocations ON revocations.owner = api_keys.owner
            WHERE digest = :digest
        """
        row = self._database.row(sql, digest=digest)
        return None if row is None else _key(row)

    def find_key_digest(self, prefix: bytes) -> bytes | None:
        """Return the hash of an API key, valid or not, by its first bytes."""
        sql = "SELECT digest FROM api_keys WHERE digest >= :prefix ORDER BY digest LIMIT 1"
        row = self._database.row(sql, prefix=prefix)
        return bytes(row.digest) if row is not None and bytes(row.digest).startswith(prefix) else None

    def valid_key_digests(self) -> frozenset[bytes]:
        """Return the hashes of the API keys that have not been revoked."""
        rows = self._database.rows("SELECT digest FROM api_keys WHERE revoked_at IS NULL")
        return frozenset(bytes(row.digest) for row in rows)

    def api_keys(self) -> list[KeyRow]:
        """Return all API keys, ordered by role and owner."""
        sql = """
            SELECT role, api_keys.owner, instance, payout, created_at, revoked_at, who, why
            FROM api_keys LEFT JOIN revocations ON revocations.owner = api_keys.owner
            ORDER BY role, api_keys.owner
        """
        return list(map(_key, self._database.rows(sql)))

    def is_access_suspended(self) -> bool:
        """Return whether the operator has yet to confirm access after a restore or a rollback."""
        return bool(self._read_counter(RESTORED_FENCE) or self._read_counter(SUSPENDED_BEFORE))

    def is_new_start_unconfirmed(self) -> bool:
        return bool(self._read_counter(NEW_START))

    def is_unused(self) -> bool:
        """Return whether no root has started with this ledger, which also has no job and no confirmed new start."""
        sql = """
            SELECT 1 FROM api_keys WHERE role = 'operator'
            UNION ALL SELECT 1 FROM counters WHERE name = :new_start OR (name = 'job' AND value > 0) LIMIT 1
        """
        return self._database.row(sql, new_start=NEW_START) is None

    def is_suspended(self, key: KeyRow) -> bool:
        """Return whether a key is refused until then. Workers keep theirs, so that they can deliver and be paid."""
        if key.role is Role.WORKER or key.revoked:
            return False
        if self._read_counter(RESTORED_FENCE):  # the first transaction has yet to begin the recovery
            return True
        return is_key_suspended(key.created_at, suspended_before=self._read_counter(SUSPENDED_BEFORE))

    def list_open_invites(self, *, now: float) -> list[tuple[int, float]]:
        """Return the remaining uses and the expiry of each ordinary invite that has any, even if it is suspended."""
        sql = """
            SELECT abs(uses_left) AS uses_left, expires_at FROM invites
            WHERE uses_left != 0 AND expires_at > :now ORDER BY expires_at
        """
        return [(row.uses_left, row.expires_at) for row in self._database.rows(sql, now=now)]

    def count_invite_uses(self, digest: bytes, *, now: float) -> int:
        """Return the remaining uses of an ordinary invite. They are negative while it is suspended."""
        sql = "SELECT uses_left FROM invites WHERE digest = :digest AND expires_at > :now"
        row = self._database.row(sql, digest=digest, now=now)
        return 0 if row is None else int(row.uses_left)

    def has_login_ended(self, login: str, *, era: int) -> bool:
        """Return whether the user of a dashboard login has logged out, or a recovery has begun since it was created."""
        sql = "SELECT 1 FROM challenges WHERE challenge = :login AND address = :logout"
        return era != self.read_era() or self._database.row(sql, login=login, logout=LOGOUT) is not None

    def read_era(self) -> int:
        return self._read_counter(ERA)

    def _read_counter(self, name: str) -> int:
        row = self._database.row("SELECT value FROM counters WHERE name = :name", name=name)
        return 0 if row is None else int(row.value)

    def trusted_invites(self) -> list[TrustedInvite]:
        """Return the invites that confer trust, in order of expiry."""
        rows = self._database.rows("SELECT digest, expires_at, address FROM trusted_invites ORDER BY expires_at")
        return [TrustedInvite(bytes(row.digest), row.expires_at, row.address) for row in rows]

    def trusted_addresses(self) -> frozenset[Address]:
        """Return the addresses of the workers that the operator trusts."""
        if self.is_access_suspended():
            return self._settings.list_trusted()
        return self._settings.list_trusted() | {invite.address for invite in self.trusted_invites() if invite.address}

    def workers(self, *, seen_since: float = 0.0) -> list[SeenWorker]:
        """Return the saved status of the workers seen since a Unix time, excluding removed workers."""
        sql = """
            SELECT address, instance, payout, peer_id, boot, hello, stats, seen_at
            FROM workers WHERE seen_at >= :since ORDER BY n
        """
        rows = self._database.rows(sql, since=seen_since)
        return list(map(seen_worker, rows))

    def worker(self, worker: WorkerRef) -> SeenWorker | None:
        """Return a worker's saved status, if any."""
        sql = """
            SELECT address, instance, payout, peer_id, boot, hello, stats, seen_at
            FROM workers WHERE address = :address AND instance = :instance AND seen_at IS NOT NULL
        """
        row = self._database.row(sql, address=worker.address, instance=worker.instance)
        return None if row is None else seen_worker(row)

    def worker_peer_id(self, worker: WorkerRef) -> str | None:
        """Return the peer ID that a worker enrolled with, even if it has no saved status."""
        sql = "SELECT peer_id FROM workers WHERE address = :address AND instance = :instance"
        row = self._database.row(sql, address=worker.address, instance=worker.instance)
        return None if row is None else row.peer_id

    def signing_keys(self, *, seen_since: float) -> list[SigningKey]:
        """Return the request-signing keys of unrevoked workers seen since a Unix time, oldest worker first."""
        sql = """
            SELECT signing_key FROM workers
            WHERE seen_at >= :since AND signing_key IS NOT NULL AND address NOT IN (SELECT owner FROM revocations)
            ORDER BY n
        """
        return [decode(row.signing_key, SigningKey) for row in self._database.rows(sql, since=seen_since)]

    def completable_leases(self, worker: WorkerRef, leases: Sequence[LeaseRef]) -> frozenset[LeaseRef]:
        """Return the leases among these for which the worker may still report a result, including cancelled ones."""
        sql = f"""
            SELECT tasks.id, tasks.fence FROM tasks JOIN workers ON workers.n = tasks.worker
            WHERE tasks.id IN (SELECT value FROM json_each(:tasks)) AND {_MAY_COMPLETE}
                AND workers.address = :address AND workers.instance = :instance
        """  # noqa: S608 -- only a constant is interpolated
        rows = self._database.rows(
            sql, tasks=[lease.task for lease in leases], address=worker.address, instance=worker.instance
        )
        return frozenset(leases) & {LeaseRef(row.id, row.fence) for row in rows}

    def spot_check_tasks(
        self, worker: WorkerRef, tasks: Sequence[TaskId], *, acceptance: str = "spot-check"
    ) -> tuple[int, dict[TaskId, CheckedTask]]:
        """Return a worker's number of consecutively passed spot checks, and the tasks whose jobs have this acceptance.

        Cancelled tasks are included, because an in-flight result is still paid.
        """
        sql = f"""
            SELECT tasks.id, tasks.seq, demands.key, task_bodies.body, jobs.settle, tasks.reward_wei,
                budgets.budget_wei, budgets.spent_wei, allowances.granted_wei, allowances.spent_wei AS owner_spent_wei,
                jobs.id AS job, tasks.lost, tasks.reason
            FROM tasks
            JOIN jobs ON jobs.n = tasks.job
            JOIN lanes ON lanes.n = tasks.lane
            JOIN demands ON demands.n = lanes.demand
            JOIN task_bodies ON task_bodies.seq = tasks.seq
            LEFT JOIN budgets ON budgets.job = tasks.job
            LEFT JOIN allowances ON allowances.owner = budgets.owner
            WHERE tasks.id IN (SELECT value FROM json_each(:tasks)) AND {_MAY_COMPLETE}
                AND coalesce(jobs.acceptance, 'trust') = :acceptance
        """  # noqa: S608 -- only a constant is interpolated
        rows = self._database.rows(sql, tasks=list(tasks), acceptance=acceptance)
        if not rows:
            return 0, {}
        sql = "SELECT found_right FROM workers WHERE address = :address AND instance = :instance"
        row = self._database.row(sql, address=worker.address, instance=worker.instance)
        previous, trusted = self._previous_results(row.seq for row in rows), self.trusted_addresses()
        is_spot_checked = acceptance == "spot-check"
        refetchable = self._list_refetchable(rows) if is_spot_checked else set()
        checked_tasks = {
            row.id: CheckedTask(
                kind=decode_requirements(row.key).kind,
                urls=tuple(body["urls"]),
                spec=body.get("spec", {}),
                requires=decode_requirements(row.key).requires,
                previous=previous.get(row.seq, ()),
                on_channels=row.settle == Settle.CHANNEL,
                reward_wei=int(row.reward_wei),
                can_refetch=row.seq in refetchable,
                is_prepaid=decode_requirements(row.key).prepaid,
                is_spot_checked=is_spot_checked,
                was_refuted=row.reason == Reason.REFUTED,
                trusted=trusted,
                job=row.job,
                owner=decode_requirements(row.key).owner,
                has_failed=any(loss.is_failure for loss in decode_losses(row.lost)),
            )
            for row in rows
            if (body := orjson.loads(row.body))
        }
        return 0 if row is None else row.found_right or 0, checked_tasks

    def _list_refetchable(self, rows: Sequence[Any]) -> set[int]:
        """Predict the tasks for which ``Money.hold`` will fund another fetch, and return their numbers."""
        rows = [row for row in rows if _can_pay_again(row) and not decode_requirements(row.key).prepaid]
        refetchable = {row.seq for row in rows}
        if paid := [row.seq for row in rows if row.reward_wei != "0"]:
            tx = read_only_transaction(self._database, settings=self._settings, now=0.0, open_money=open_money)
            refetchable -= {task.seq for task in tx.tasks(paid) if not tx.money.can_afford_rerun(task)}
        return refetchable

    def is_spot_checked(self, job: JobId, owner: str) -> bool:
        """Return whether an owner has such a job, and it uses spot checks."""
        sql = "SELECT 1 FROM jobs WHERE id = :job AND owner = :owner AND acceptance = 'spot-check'"
        return self._database.row(sql, job=job, owner=owner) is not None

    def list_suspects(self) -> set[Address]:
        """Return the addresses of the workers that were outvoted recently."""
        return {row.address for row in self._database.rows("SELECT address FROM workers WHERE found_right < 0")}

    def _previous_results(self, seqs: Iterable[int]) -> dict[int, list[HeldResult]]:
        """Return each task's results that await confirmation, oldest first."""
        sql = """
            SELECT seq, fence, address, view, at FROM first_results JOIN workers ON workers.n = first_results.worker
            WHERE seq IN (SELECT value FROM json_each(:seqs)) ORDER BY seq, fence
        """
        results: dict[int, list[HeldResult]] = {}
        for row in self._database.rows(sql, seqs=list(seqs)):
            sighting = Sighting(row.address, orjson.loads(row.view))
            results.setdefault(row.seq, []).append(HeldResult(row.fence, sighting, row.at))
        return results

    def spot_checks(self, *, now: float) -> dict[WorkerRef, SpotChecked]:
        """Return the spot check record of every worker that has been checked."""
        sql = """
            SELECT address, instance, CASE WHEN found_right > 0 THEN found_right ELSE 0 END AS found_right,
                (SELECT count(*) FROM refutations WHERE worker = workers.n AND at > :since) AS refuted
            FROM workers WHERE found_right IS NOT NULL
        """
        rows = self._database.rows(sql, since=now - WINDOW_S)
        return {WorkerRef(row.address, row.instance): SpotChecked(row.found_right, row.refuted) for row in rows}

    def leases_of(self, worker: WorkerRef) -> list[LeaseRef]:
        """Return a worker's active leases."""
        sql = """
            SELECT tasks.id, tasks.fence FROM tasks JOIN workers ON workers.n = tasks.worker
            WHERE tasks.status = 'active' AND workers.address = :address AND workers.instance = :instance
            ORDER BY tasks.fence
        """
        rows = self._database.rows(sql, address=worker.address, instance=worker.instance)
        return [LeaseRef(row.id, row.fence) for row in rows]

    def active_by_worker(self) -> dict[WorkerRef, int]:
        """Return the number of active tasks for each worker that has any."""
        sql = """
            SELECT workers.address, workers.instance, held.tasks
            FROM (SELECT worker, count(*) AS tasks FROM tasks WHERE status = 'active' GROUP BY worker) held
            JOIN workers ON workers.n = held.worker
        """
        rows = self._database.rows(sql)
        return {WorkerRef(row.address, row.instance): row.tasks for row in rows}

    def predates_crawl_delay(self, worker: WorkerRef, host: str) -> bool:
        """Return True if a worker holds a task that was granted before the host's crawl delay was known.

        Other workers may have been granted tasks at the same time. Once the delay is known, only one grant is active at
        a time, so a second active grant or a later change to the bucket shows that this grant predates the delay.
        """
        sql = """
            SELECT unfinished IS NULL OR unfinished > 1 OR granted_at < refilled_at AS outran
            FROM tasks
            JOIN workers ON workers.n = tasks.worker
            JOIN lanes ON lanes.n = tasks.lane
            JOIN hosts ON hosts.n = lanes.host
            WHERE tasks.status = 'active' AND workers.address = :address AND workers.instance = :instance
                AND hosts.host = :host
        """
        rows = self._database.rows(sql, address=worker.address, instance=worker.instance, host=host)
        return any(row.outran for row in rows)


def _can_pay_again(row: Any) -> bool:
    """Predict whether ``money.allowances.check`` will accept another reward for a task."""
    limits = ((row.budget_wei, row.spent_wei), (row.granted_wei, row.owner_spent_wei))
    reward_wei = int(row.reward_wei)
    return not reward_wei or all(limit is None or int(spent) + reward_wei <= int(limit) for limit, spent in limits)


def _key(row: Any) -> KeyRow:
    return KeyRow(
        role=Role(row.role),
        owner=row.owner,
        instance=row.instance,
        payout=row.payout,
        revoked=row.revoked_at is not None,
        created_at=row.created_at,
        revoked_by=row.who,
        revoked_why=row.why,
    )
