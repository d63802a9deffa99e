"""Operator rules, quarantines and worker affinity, loaded on demand and cached per transaction.

Counters show whether a feature has ever been used, so a ledger without pauses, approved versions or quarantines runs
none of these queries.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import Any, Final

import attrs
import orjson

from rendezvous.ledger.db.counters import SUSPENDED_BEFORE
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.policy.affinity import Context, ContextKind, ProfileState, add_challenge, state_of
from rendezvous.ledger.policy.budget import MAX_BUDGET
from rendezvous.ledger.policy.egress import Flag
from rendezvous.ledger.policy.eligibility import Contexts, OperatorRules, Requirements
from rendezvous.ledger.policy.faults import SCOPE_SEPARATOR, is_scope
from rendezvous.ledger.policy.pauses import Pause, Scope, pauses_of
from rendezvous.ledger.policy.quarantine import CLEAN, HostRecord, effective_record
from rendezvous.ledger.state.context import TransactionContext
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE
from swarm.content.calls import CODE_KIND
from swarm.model import Address, Refusal, RefusalCode
from swarm.system.text.shell import quote

# Keys in the ``counters`` table.
OPERATION: Final = "act"  # audit log entries
RECORD: Final = "record"  # rows created in ``records``
EGRESS: Final = "egress"  # flagged networks
ANTI_AFFINITY: Final = "apart"  # changes to anti-affinity
CONTEXT: Final = "context"  # profiles and sessions started
SLOW: Final = "slow"  # hosts marked as slow
QUARANTINE: Final = "quarantine"  # automatic quarantines
SECOND_ORDER: Final = "second_order"  # quarantines of workers that held tasks requeued from another quarantine
RECOVERIES: Final = "recovery"  # recoveries after a restore or a rollback
IN_GRACE: Final = "grace"  # 1 until a recovery's grace period ends
HAS_SPENDING_LIMITS: Final = "spending_limits"  # 1 once a root has paid from this ledger; see ``money.headroom``
PAID_WORK_WAITS: Final = "paid_work_waits"  # the sum of the following reasons to hold back tasks with rewards
WAITS_FOR_RECOVERY: Final = 1
WAITS_FOR_NONCE: Final = 2  # see ``rollback.require_nonce_check``

PAUSES: Final = Sql("SELECT scope, name, who, why, since FROM pauses WHERE resumed_to IS NULL")
APPROVALS: Final = Sql("SELECT name, version FROM approvals")
REVOCATION: Final = Sql("SELECT who, why FROM revocations WHERE owner = :owner")
TRUSTED: Final = Sql("SELECT address FROM trusted_invites WHERE address IS NOT NULL")
CODE_SENDERS: Final = Sql("SELECT owner FROM code_senders")
#: Each job of a drop-in can leave records of failed calls, so only those in force are read.
RECORDS: Final = Sql("""
    SELECT hosts.host, worker, records.host, records.held_until, records.held_why, prefix, reports, careful, changed_at,
           quarantined_until, quarantined_by, quarantined_why, quarantines
    FROM records JOIN hosts ON hosts.n = records.host WHERE worker = :worker
        AND (hosts.host NOT LIKE :scope OR records.held_until > :now OR quarantined_until > :now)
""")
_FAULT_RECORDS: Final = Sql("""
    SELECT address, instance, worker, records.host, records.held_until, records.held_why, records.prefix, reports,
           careful, changed_at, quarantined_until, quarantined_by, quarantined_why, quarantines
    FROM hosts JOIN records ON records.host = hosts.n JOIN workers ON workers.n = records.worker
    WHERE hosts.host = :scope
""")
QUARANTINED_EVERYWHERE: Final = Sql("""
    SELECT address, instance FROM records JOIN workers ON workers.n = records.worker
    WHERE host = :everywhere AND quarantined_until > :now
""")
BARRED_FROM_HOST: Final = Sql("""
    SELECT address, instance, quarantined_until FROM hosts
    JOIN records ON records.host = hosts.n JOIN workers ON workers.n = records.worker
    WHERE hosts.host = :host AND (quarantined_until > :now OR records.held_until > :now)
""")
#: Finds the host number that stands for all hosts in ``records``.
WILDCARD_HOST: Final = Sql("SELECT n FROM hosts WHERE host = :everywhere")
PUT_RECORD: Final = Sql("""
    INSERT INTO records (worker, host, held_until, held_why, prefix, reports, careful, changed_at, quarantined_until,
                         quarantined_by, quarantined_why, quarantines)
    VALUES (:worker, :host, :held_until, :held_why, :prefix, :reports, :careful, :now, :quarantined_until,
            :quarantined_by, :quarantined_why, :quarantines)
    ON CONFLICT (worker, host) DO UPDATE SET
        held_until = excluded.held_until, held_why = excluded.held_why, prefix = excluded.prefix,
        reports = excluded.reports, careful = excluded.careful, changed_at = excluded.changed_at,
        quarantined_until = excluded.quarantined_until, quarantined_by = excluded.quarantined_by,
        quarantined_why = excluded.quarantined_why, quarantines = excluded.quarantines
""")
FLAGS: Final = Sql("SELECT host, until, why FROM egress WHERE prefix = :prefix")
PUT_FLAG: Final = Sql("""
    INSERT INTO egress (prefix, host, until, why) VALUES (:prefix, :host, :until, :why)
    ON CONFLICT (prefix, host) DO UPDATE SET until = excluded.until, why = excluded.why
""")
ANTI_AFFINITY_HOSTS: Final = Sql("SELECT n FROM hosts WHERE apart IS NOT NULL")
SLOW_HOSTS: Final = Sql("SELECT n, slow_until FROM hosts WHERE slow_until IS NOT NULL")
CONTEXT_NAMED: Final = Sql("""
    SELECT worker, used_at, accepted, challenges FROM contexts WHERE kind = :kind AND name = :name
""")
PUT_CONTEXT: Final = Sql("""
    INSERT INTO contexts (kind, name, worker, used_at, accepted, challenges)
    VALUES (:kind, :name, :worker, :used_at, :accepted, :challenges)
    ON CONFLICT (kind, name) DO UPDATE SET worker = excluded.worker, used_at = excluded.used_at,
        accepted = excluded.accepted, challenges = excluded.challenges
""")


def record_of(columns: Any) -> HostRecord:
    """Decode a row of ``records``."""
    _worker, _host, held_until, held_why, prefix, reports, careful, _at, until, by, why, times = columns
    return HostRecord(
        held_until=held_until,
        held_why=held_why,
        prefix=prefix,
        reports=tuple(orjson.loads(reports)) if reports else (),
        careful=bool(careful),
        quarantined_until=until,
        quarantined_by=by,
        quarantined_why=why,
        quarantines=times,
    )


def context_of(columns: Any) -> Context:
    """Decode a row of ``contexts``."""
    worker, used_at, accepted, challenges = columns
    return Context(worker=worker, used_at=used_at, accepted=accepted, challenges=challenges)


def budget_of(budget: int | None, *, newcomer: int) -> int | None:
    """Return the number of tasks that a worker may hold, or None if it is unlimited.

    Args:
        budget: the stored budget, or None for a newcomer.
        newcomer: the configured newcomer budget. 0 disables budgets for all workers.
    """
    limit = budget or newcomer
    return None if newcomer <= 0 or limit >= MAX_BUDGET else limit


class RuleCache:
    """A per-transaction cache of operator rules and worker quarantines."""

    def __init__(self, tx: TransactionContext) -> None:
        self._tx: Final = tx
        self._records: Final[dict[int, dict[int, HostRecord]]] = {}
        self._barred_by_host: Final[dict[str, dict[WorkerRef, float]]] = {}
        #: The host number of each scope in those records, and all workers' records by scope (``policy.faults``).
        self._scopes: Final[dict[str, int]] = {}
        self._faults: Final[dict[str, dict[int, tuple[WorkerRef, HostRecord]]]] = {}
        self._flags: Final[dict[str, dict[int, Flag]]] = {}
        self._contexts: Final[dict[tuple[ContextKind, str], Context | None]] = {}

    @cached_property
    def rules(self) -> OperatorRules:
        """The swarm's pauses, approved versions and working hours."""
        tx, hours = self._tx, self._tx.settings.region_hours
        if not tx.counter(OPERATION):
            return OperatorRules(hours=hours)
        pauses = pauses_of(
            Pause(scope=Scope(scope), name=name, who=who, why=why, since=since)
            for scope, name, who, why, since in tx.db.rows(PAUSES)
        )
        approved: dict[str, set[str]] = {}
        for name, version in tx.db.rows(APPROVALS):
            approved.setdefault(name, set()).add(version)
        return OperatorRules(pauses=pauses, approved=approved, hours=hours)

    @cached_property
    def anti_affinity_hosts(self) -> frozenset[int]:
        """The numbers of the hosts with anti-affinity, which admit one worker per network at a time."""
        return (
            frozenset(n for (n,) in self._tx.db.rows(ANTI_AFFINITY_HOSTS))
            if self._tx.counter(ANTI_AFFINITY)
            else frozenset()
        )

    @cached_property
    def slow(self) -> dict[int, float]:
        """The time until which each slow host counts as slow, by host number."""
        return dict(map(tuple, self._tx.db.rows(SLOW_HOSTS))) if self._tx.counter(SLOW) else {}

    @cached_property
    def trusted(self) -> frozenset[Address]:
        """The addresses of the workers that the operator trusts, through ``--trusted-worker`` or an invite."""
        if self._tx.counter(SUSPENDED_BEFORE):
            return self._tx.settings.list_trusted()
        return self._tx.settings.list_trusted() | {address for (address,) in self._tx.db.rows(TRUSTED)}

    def clear_trusted(self) -> None:
        self.__dict__.pop("trusted", None)

    @cached_property
    def _code_senders(self) -> frozenset[str]:
        return frozenset(owner for (owner,) in self._tx.db.rows(CODE_SENDERS))

    def clear_code_senders(self) -> None:
        self.__dict__.pop("_code_senders", None)

    def check_code_sender(self, kind: str, owner: str) -> Refusal | None:
        """Reject a task that brings its own code, unless the operator allows its owner to send code."""
        if kind != CODE_KIND or owner in self._code_senders:
            return None
        hint = f"the operator can allow it with: swarm-root code allow {quote(owner)}"
        return Refusal(RefusalCode.FORBIDDEN, f"{owner} is not allowed to send code; {hint}")

    def refuse_revoked(self, owner: str) -> Refusal | None:
        """Return a rejection if the owner has been revoked."""
        for who, why in self._tx.db.rows(REVOCATION, owner=owner) if self._tx.counter(OPERATION) else ():
            return Refusal(RefusalCode.KEY_REVOKED, f"{who} revoked {owner}: {why}")
        return None

    def records(self, worker: int) -> Mapping[int, HostRecord]:
        """Return a worker's block and quarantine records, by host number."""
        if not self._tx.counter(RECORD):
            return {}
        if worker not in self._records:
            records = self._records[worker] = {}
            rows = self._tx.db.rows(RECORDS, worker=worker, scope=f"%{SCOPE_SEPARATOR}%", now=self._tx.now)
            for name, *columns in rows:
                records[columns[1]] = record_of(columns)
                if is_scope(name):
                    self._scopes[name] = columns[1]
        return self._records[worker]

    def fault_records(self, worker: int) -> list[HostRecord]:
        """Return a worker's records of failed calls."""
        records = self.records(worker)
        return [records[host] for host in self._scopes.values() if host in records]

    def fault_record(self, worker: int, requirements: Requirements) -> HostRecord:
        """Return a worker's record of failed calls with these requirements."""
        return self._load_faults(requirements.fault_scope).get(worker, (None, CLEAN))[1]

    def save_fault_record(self, worker: int, host: int, scope: str, record: HostRecord) -> None:
        self._scopes[scope] = host
        self.save_record(worker, host, record)

    def list_suspected(self, requirements: Requirements) -> Mapping[WorkerRef, bool]:
        """Return the workers that keep failing such calls, and whether each is blamed."""
        records = self._load_faults(requirements.fault_scope).values()
        return {ref: record.is_quarantined(self._tx.now) for ref, record in records if record.held_until is not None}

    def _load_faults(self, scope: str | None) -> Mapping[int, tuple[WorkerRef, HostRecord]]:
        if scope is None or not self._tx.counter(RECORD):
            return {}
        if scope not in self._faults:
            rows = self._tx.db.rows(_FAULT_RECORDS, scope=scope)
            self._faults[scope] = {row[0]: (WorkerRef(address, name), record_of(row)) for address, name, *row in rows}
        return self._faults[scope]

    def record(self, worker: int, host: int) -> HostRecord:
        """Return the record that applies to a worker on a host, taking a quarantine on all hosts into account."""
        records = self.records(worker)
        return effective_record(records, host, everywhere=self._wildcard_host, now=self._tx.now) if records else CLEAN

    @cached_property
    def quarantined_everywhere(self) -> set[WorkerRef]:
        """The workers that are quarantined on all hosts."""
        if not self._tx.counter(RECORD) or self._wildcard_host is None:
            return set()
        rows = self._tx.db.rows(QUARANTINED_EVERYWHERE, everywhere=self._wildcard_host, now=self._tx.now)
        return {WorkerRef(address, instance) for address, instance in rows}

    def list_excluded(self, requirements: Requirements) -> set[WorkerRef]:
        """Return the workers that are quarantined on all hosts, or from the function that these tasks call."""
        blamed = {worker for worker, is_blamed in self.list_suspected(requirements).items() if is_blamed}
        return self.quarantined_everywhere | self.list_quarantined_from_function(requirements) | blamed

    def list_quarantined_from_function(self, requirements: Requirements) -> set[WorkerRef]:
        """Return the workers that may not run a function. The record of such a quarantine has its kind as the host."""
        if not requirements.rules.returns_value:
            return set()
        return {ref for ref, until in self._load_barred(requirements.kind).items() if until > self._tx.now}

    def list_barred_from(self, host: str) -> set[WorkerRef]:
        """Return the workers that are cooling off or quarantined on this particular host."""
        return set(self._load_barred(host))

    def _load_barred(self, host: str) -> dict[WorkerRef, float]:
        """Return those workers with the end of their latest quarantine, or 0."""
        if not self._tx.counter(RECORD):
            return {}
        if host not in self._barred_by_host:
            rows = self._tx.db.rows(BARRED_FROM_HOST, host=host, now=self._tx.now)
            self._barred_by_host[host] = {WorkerRef(address, name): until or 0.0 for address, name, until in rows}
        return self._barred_by_host[host]

    @cached_property
    def _wildcard_host(self) -> int | None:
        return next((n for (n,) in self._tx.db.rows(WILDCARD_HOST, everywhere=EVERYWHERE)), None)

    def save_record(self, worker: int, host: int, record: HostRecord) -> None:
        tx = self._tx
        current = dict(self.records(worker))
        if host not in current:
            tx.next(RECORD)
        self._records[worker] = current | {host: record}
        self._barred_by_host.clear()
        self._faults.clear()
        values = attrs.asdict(record) | {
            "worker": worker,
            "host": host,
            "reports": orjson.dumps(record.reports).decode() if record.reports else None,
            "careful": 1 if record.careful else None,
            "now": tx.now,
        }
        tx.db.write(PUT_RECORD, [values])

    def flags(self, prefix: str | None) -> Mapping[int, Flag]:
        """Return a network's flags, by host number."""
        if prefix is None or not self._tx.counter(EGRESS):
            return {}
        if prefix not in self._flags:
            rows = self._tx.db.rows(FLAGS, prefix=prefix)
            self._flags[prefix] = {host: Flag(until=until, why=why) for host, until, why in rows}
        return self._flags[prefix]

    def flag(self, prefix: str, host: int, *, until: float, why: str) -> None:
        """Flag a network on a host."""
        self._tx.next(EGRESS)
        self._tx.db.write(PUT_FLAG, [{"prefix": prefix, "host": host, "until": until, "why": why}])
        self._flags.pop(prefix, None)

    # ── profiles and sessions ─────────────────────────────────────────────────────────────────────────────────────

    def contexts(self, requirements: Requirements) -> Contexts | None:
        """Return the state of the required profile and session, or None if neither is required."""
        if not requirements.has_context:
            return None
        return Contexts(
            profile=self._context(ContextKind.PROFILE, requirements.requires.profile),
            session=self._context(ContextKind.SESSION, requirements.session),
        )

    def _context(self, kind: ContextKind, name: str | None) -> Context | None:
        if name is None or not self._tx.counter(CONTEXT):
            return None
        if (kind, name) not in self._contexts:
            rows = self._tx.db.rows(CONTEXT_NAMED, kind=kind.value, name=name)
            self._contexts[kind, name] = context_of(rows[0]) if rows else None
        return self._contexts[kind, name]

    def _save_context(self, kind: ContextKind, name: str, context: Context) -> None:
        self._contexts[kind, name] = context
        self._tx.db.write(PUT_CONTEXT, [attrs.asdict(context) | {"kind": kind.value, "name": name}])

    def begin_contexts(self, requirements: Requirements, worker: int) -> None:
        """Bind the required profile and session to the worker that is being granted a task."""
        for kind, name in (
            (ContextKind.PROFILE, requirements.requires.profile),
            (ContextKind.SESSION, requirements.session),
        ):
            if name is None:
                continue
            current = self._context(kind, name)
            if current is None:
                self._tx.next(CONTEXT)
            if current is None or current.worker != worker:
                current = Context(worker=worker, used_at=self._tx.now)
            self._save_context(kind, name, attrs.evolve(current, used_at=self._tx.now))

    def record_profile_outcome(self, requirements: Requirements, *, accepted: bool) -> None:
        """Record an accepted result for the required profile, or a block if ``accepted`` is False."""
        name = requirements.requires.profile
        current = self._context(ContextKind.PROFILE, name)
        if name is None or current is None:
            return
        updated = attrs.evolve(current, accepted=current.accepted + 1) if accepted else add_challenge(current)
        if requirements.from_quarantine and ProfileState.RETIRED is state_of(updated) is not state_of(current):
            self._tx.next(SECOND_ORDER)
        self._save_context(ContextKind.PROFILE, name, updated)
