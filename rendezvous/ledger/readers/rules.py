"""Reads of what operators set and did: pauses, quarantines, pinned versions; and of the records that rules go by."""

from __future__ import annotations

import math

from rendezvous.ledger.db.reading import PAGE_MOST, Reader
from rendezvous.ledger.models.admin_ops import (
    ApprovalView,
    OperationView,
    ProfileView,
    QuarantineCounts,
    QuarantineView,
    VersionRate,
)
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.state.rules import context_of
from rendezvous.policy.affinity import state_of
from swarm.model import Address
from swarm.wire import MAX_INT

__all__ = ["RuleReader"]


class RuleReader(Reader):
    """Operators' rules and the log of their operations."""

    def quarantines(
        self,
        *,
        now: float,
        after: tuple[float, str, str, str] | None = None,
        limit: int | None = None,
        of: tuple[Address | None, str | None] | None = None,
    ) -> list[QuarantineView]:
        """The quarantines that hold at a ledger time, those that last longest first.

        Args:
            now: ledger time, seconds.
            after: only those behind one: until when, worker, instance, host.
            limit: how many at most.
            of: only those of workers of an address, on a host; None is all.
        """
        until, *place = after or (math.inf, "", "", "")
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
            ORDER BY quarantined_until DESC, workers.address, workers.instance, hosts.host LIMIT :most
        """
        found = self._database.rows(
            sql,
            now=now,
            worker=worker,
            host=host,
            until=until,
            after_worker=place[0],
            after_instance=place[1],
            after_host=place[2],
            most=MAX_INT if limit is None else limit,
        )
        return [
            QuarantineView(
                worker=WorkerRef(row.address, row.instance),
                host=row.host,
                until=row.quarantined_until,
                left_s=row.quarantined_until - now,
                who=row.quarantined_by,
                why=row.quarantined_why or "",
                times=row.quarantines,
            )
            for row in found
        ]

    def quarantine_counts(self) -> QuarantineCounts:
        """How many quarantines the count brought, and how many of them were of the second order."""
        found = self._database.rows("SELECT name, value FROM counters WHERE name IN ('quarantine', 'second_order')")
        kept = {row.name: row.value for row in found}
        return QuarantineCounts(counted=kept.get("quarantine", 0), second_order=kept.get("second_order", 0))

    def profiles(self, *, after: str = "", limit: int | None = None) -> list[ProfileView]:
        """The profiles that were used, by name."""
        sql = """
            SELECT name, worker, used_at, contexts.accepted, challenges, address, instance
            FROM contexts JOIN workers ON workers.n = contexts.worker
            WHERE kind = 'profile' AND name > :after ORDER BY name LIMIT :most
        """
        found = self._database.rows(sql, after=after, most=MAX_INT if limit is None else limit)
        return [
            ProfileView(
                name=row.name,
                worker=WorkerRef(row.address, row.instance),
                state=state_of(context_of((row.worker, row.used_at, row.accepted, row.challenges))),
                accepted=row.accepted,
                challenges=row.challenges,
            )
            for row in found
        ]

    def versions(self, *, after: tuple[str, str, str] = ("", "", ""), limit: int | None = None) -> list[VersionRate]:
        """How tasks came out, by kind and by what ran them; as of the last sweep."""
        sql = """
            SELECT kind, worker, version, done, failed FROM version_counts
            WHERE (kind, worker, version) > (:kind, :worker, :version) ORDER BY kind, worker, version LIMIT :most
        """
        found = self._database.rows(
            sql, kind=after[0], worker=after[1], version=after[2], most=MAX_INT if limit is None else limit
        )
        return [VersionRate(**row._asdict()) for row in found]

    def approvals(self) -> list[ApprovalView]:
        """The pinned versions; a name that has none is free."""
        found = self._database.rows("SELECT name, version, who, at FROM approvals ORDER BY name, version")
        return [ApprovalView(**row._asdict()) for row in found]

    def hosts_apart(self) -> list[str]:
        """The hosts on which workers of one network are kept apart."""
        return [row.host for row in self._database.rows("SELECT host FROM hosts WHERE apart IS NOT NULL ORDER BY host")]

    def operations(self, *, before: int | None = None, limit: int = 100) -> list[OperationView]:
        """What operators did that concerns no single task, newest first; before one of them (its ``n``)."""
        found = self._database.rows(
            "SELECT n, at, who, act, subject, why FROM acts WHERE n < :before ORDER BY n DESC LIMIT :most",
            before=MAX_INT if before is None else before,
            most=min(limit, PAGE_MOST),
        )
        return [OperationView(**row._asdict()) for row in found]

    #: Its former name.
    acts = operations
