"""What the operator said, and what is held against workers: read where a transaction asks for it, and kept.

A ledger in which nobody ever paused, pinned or quarantined anything reads nothing here: the kept numbers say so.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import Any, Final

import attrs
import orjson

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.state.context import TransactionContext
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE
from rendezvous.policy.affinity import Context, ContextKind, ProfileState, challenged, state_of
from rendezvous.policy.budget import MOST
from rendezvous.policy.egress import Flag
from rendezvous.policy.eligibility import Contexts, Demand, Rules
from rendezvous.policy.pauses import Pause, Scope, pauses_of
from rendezvous.policy.quarantine import CLEAN, Record, holding
from swarm.model import Refusal, RefusalCode

__all__ = [
    "QUARANTINE",
    "SECOND_ORDER",
    "Book",
    "budget_of",
    "context_of",
    "record_of",
]

#: Kept numbers: of operators' operations, of rows in ``records``, of flagged networks, of changes to which hosts keep
#: workers apart, of contexts that were begun, of hosts that were found slow; and of quarantines that the count brought,
#: and of those among them that hit a worker with work from another's quarantine in hand.
OPERATION: Final = "act"
RECORD: Final = "record"
EGRESS: Final = "egress"
APART: Final = "apart"
CONTEXT: Final = "context"
SLOW: Final = "slow"
QUARANTINE: Final = "quarantine"
SECOND_ORDER: Final = "second_order"

PAUSES: Final = Sql("SELECT scope, name, who, why, since FROM pauses WHERE resumed_to IS NULL")
APPROVALS: Final = Sql("SELECT name, version FROM approvals")
REVOCATION: Final = Sql("SELECT who, why FROM revocations WHERE owner = :owner")
RECORDS: Final = Sql("""
    SELECT worker, host, held_until, held_why, prefix, reports, careful, changed_at, quarantined_until, quarantined_by,
           quarantined_why, quarantines
    FROM records WHERE worker = :worker
""")
KEPT_OFF: Final = Sql("""
    SELECT address, instance FROM records JOIN workers ON workers.n = records.worker
    WHERE host = :everywhere AND quarantined_until > :now
""")
#: What stands for all hosts in ``records``.
NUMBER_OF_ALL: Final = Sql("SELECT n FROM hosts WHERE host = :everywhere")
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
APART_HOSTS: Final = Sql("SELECT n FROM hosts WHERE apart IS NOT NULL")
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


def record_of(columns: Any) -> Record:
    """The record of a row of ``records``."""
    _worker, _host, held_until, held_why, prefix, reports, careful, _at, until, by, why, times = columns
    return Record(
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
    """The context of (worker, used_at, accepted, challenges)."""
    worker, used_at, accepted, challenges = columns
    return Context(worker=worker, used_at=used_at, accepted=accepted, challenges=challenges)


def budget_of(budget: int | None, *, newcomer: int) -> int | None:
    """How much a worker may hold; None is no limit.

    Args:
        budget: as it is kept; None of a newcomer.
        newcomer: the setting; 0 is no limit for anybody.
    """
    held = budget or newcomer
    return None if newcomer <= 0 or held >= MOST else held


class Book:
    """What is written down of rules and of workers, as one transaction reads it."""

    def __init__(self, tx: TransactionContext) -> None:
        self._tx: Final = tx
        self._records: Final[dict[int, dict[int, Record]]] = {}
        self._flags: Final[dict[str, dict[int, Flag]]] = {}
        self._contexts: Final[dict[tuple[ContextKind, str], Context | None]] = {}

    @cached_property
    def rules(self) -> Rules:
        """What the operator said that holds for the whole swarm."""
        tx, hours = self._tx, self._tx.settings.region_hours
        if not tx.counter(OPERATION):
            return Rules(hours=hours)
        pauses = pauses_of(
            Pause(scope=Scope(scope), name=name, who=who, why=why, since=since)
            for scope, name, who, why, since in tx.db.rows(PAUSES)
        )
        approved: dict[str, set[str]] = {}
        for name, version in tx.db.rows(APPROVALS):
            approved.setdefault(name, set()).add(version)
        return Rules(pauses=pauses, approved=approved, hours=hours)

    @cached_property
    def apart(self) -> frozenset[int]:
        """The hosts (their numbers) of which no two workers of one network hold tasks at once."""
        return frozenset(n for (n,) in self._tx.db.rows(APART_HOSTS)) if self._tx.counter(APART) else frozenset()

    @cached_property
    def slow(self) -> dict[int, float]:
        """The hosts (their numbers) that were found slow, and until when they count as such."""
        return dict(map(tuple, self._tx.db.rows(SLOW_HOSTS))) if self._tx.counter(SLOW) else {}

    def refuse_revoked(self, owner: str) -> Refusal | None:
        """Refuse a worker that was revoked."""
        for who, why in self._tx.db.rows(REVOCATION, owner=owner) if self._tx.counter(OPERATION) else ():
            return Refusal(RefusalCode.KEY_REVOKED, f"{who} revoked {owner}: {why}")
        return None

    def records(self, worker: int) -> Mapping[int, Record]:
        """What is held against a worker, host by host (their numbers)."""
        if not self._tx.counter(RECORD):
            return {}
        if worker not in self._records:
            self._records[worker] = {row[1]: record_of(row) for row in self._tx.db.rows(RECORDS, worker=worker)}
        return self._records[worker]

    def record(self, worker: int, host: int) -> Record:
        """What is held against a worker on a host, or everywhere."""
        records = self.records(worker)
        return holding(records, host, everywhere=self._everywhere, now=self._tx.now) if records else CLEAN

    @cached_property
    def kept_off(self) -> set[WorkerRef]:
        """The workers in quarantine on all hosts."""
        if not self._tx.counter(RECORD) or self._everywhere is None:
            return set()
        found = self._tx.db.rows(KEPT_OFF, everywhere=self._everywhere, now=self._tx.now)
        return {WorkerRef(address, instance) for address, instance in found}

    @cached_property
    def _everywhere(self) -> int | None:
        return next((n for (n,) in self._tx.db.rows(NUMBER_OF_ALL, everywhere=EVERYWHERE)), None)

    def keep_record(self, worker: int, host: int, record: Record) -> None:
        """Write what is held against a worker on a host."""
        tx = self._tx
        known = dict(self.records(worker))
        if host not in known:
            tx.next(RECORD)
        self._records[worker] = known | {host: record}
        values = attrs.asdict(record) | {
            "worker": worker,
            "host": host,
            "reports": orjson.dumps(record.reports).decode() if record.reports else None,
            "careful": 1 if record.careful else None,
            "now": tx.now,
        }
        tx.db.write(PUT_RECORD, [values])

    def flags(self, prefix: str | None) -> Mapping[int, Flag]:
        """What is held against a network, host by host (their numbers)."""
        if prefix is None or not self._tx.counter(EGRESS):
            return {}
        if prefix not in self._flags:
            found = self._tx.db.rows(FLAGS, prefix=prefix)
            self._flags[prefix] = {host: Flag(until=until, why=why) for host, until, why in found}
        return self._flags[prefix]

    def flag(self, prefix: str, host: int, *, until: float, why: str) -> None:
        """Hold something against a network on a host."""
        self._tx.next(EGRESS)
        self._tx.db.write(PUT_FLAG, [{"prefix": prefix, "host": host, "until": until, "why": why}])
        self._flags.pop(prefix, None)

    # ── profiles and sessions ─────────────────────────────────────────────────────────────────────────────────────

    def contexts(self, demand: Demand) -> Contexts | None:
        """What is known of the profile and session that a demand names; None where it names none."""
        if not demand.has_context:
            return None
        return Contexts(
            profile=self._context(ContextKind.PROFILE, demand.requires.profile),
            session=self._context(ContextKind.SESSION, demand.session),
        )

    def _context(self, kind: ContextKind, name: str | None) -> Context | None:
        if name is None or not self._tx.counter(CONTEXT):
            return None
        if (kind, name) not in self._contexts:
            found = self._tx.db.rows(CONTEXT_NAMED, kind=kind.value, name=name)
            self._contexts[kind, name] = context_of(found[0]) if found else None
        return self._contexts[kind, name]

    def _keep_context(self, kind: ContextKind, name: str, context: Context) -> None:
        self._contexts[kind, name] = context
        self._tx.db.write(PUT_CONTEXT, [attrs.asdict(context) | {"kind": kind.value, "name": name}])

    def begin_contexts(self, demand: Demand, worker: int) -> None:
        """A worker is granted a task of the profile and session that the demand names: they are its own from now on."""
        for kind, name in (
            (ContextKind.PROFILE, demand.requires.profile),
            (ContextKind.SESSION, demand.session),
        ):
            if name is None:
                continue
            known = self._context(kind, name)
            if known is None:
                self._tx.next(CONTEXT)
            if known is None or known.worker != worker:
                known = Context(worker=worker, used_at=self._tx.now)
            self._keep_context(kind, name, attrs.evolve(known, used_at=self._tx.now))

    def note_profile(self, demand: Demand, *, accepted: bool) -> None:
        """A task of the profile that the demand names was accepted; or a site turned the profile away."""
        name = demand.requires.profile
        known = self._context(ContextKind.PROFILE, name)
        if name is None or known is None:
            return
        after = attrs.evolve(known, accepted=known.accepted + 1) if accepted else challenged(known)
        if demand.careful and ProfileState.RETIRED is state_of(after) is not state_of(known):
            self._tx.next(SECOND_ORDER)
        self._keep_context(ContextKind.PROFILE, name, after)
