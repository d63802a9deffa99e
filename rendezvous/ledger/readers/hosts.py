"""Queries about hosts and dead letters.

To keep responses fast, counting stops at ``MAX_COUNT``. A count of that value means "at least this many".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import attrs

from rendezvous.ledger.db.reading import Reader, parse_cursor
from rendezvous.ledger.policy.faults import SCOPE_SEPARATOR
from rendezvous.ledger.policy.rate_limit import Bucket
from rendezvous.ledger.state.hosts import bucket_of
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE
from swarm.model import TaskId
from swarm.wire.tasks import NO_HOST

#: The value at which counting stops.
MAX_COUNT: Final = 1_000
#: Caps the number of distinct failure reasons, since executors can define their own.
MAX_REASONS: Final = 200
#: The number of dead letters sampled to find the hosts with the most failures.
DEAD_LETTER_SAMPLE: Final = 10_000


@attrs.frozen(kw_only=True)
class HostStatus:
    """A host's rate limit and task counts.

    Args:
        ready: the number of tasks waiting for a worker, capped at ``MAX_COUNT``.
        active: the number of leased tasks.
        is_apart: True if anti-affinity is enabled.
    """

    host: str
    bucket: Bucket
    ready: int
    active: int
    is_apart: bool


@attrs.frozen(kw_only=True)
class DeadLetters:
    """The number of tasks that failed for a reason, optionally on one host. Capped at ``MAX_COUNT``."""

    reason: str
    host: str | None = None
    tasks: int


#: Matches the rows of ``hosts`` that stand for a requester's function.
_SCOPE_PATTERN = f"%{SCOPE_SEPARATOR}%"


class SiteReader(Reader):
    """The host and dead letter queries of the ledger reader."""

    def has_hosts(self) -> bool:
        """Return whether a task or a rule has ever named a host."""
        sql = "SELECT 1 FROM hosts WHERE host NOT IN (:no_host, :everywhere) AND host NOT LIKE :scope LIMIT 1"
        return self._database.row(sql, no_host=NO_HOST, everywhere=EVERYWHERE, scope=_SCOPE_PATTERN) is not None

    def has_pages(self) -> bool:
        """Return whether any host has a queue, which exists only for tasks with URLs."""
        sql = "SELECT 1 AS found FROM lanes JOIN hosts ON hosts.n = lanes.host WHERE hosts.host != :no_host LIMIT 1"
        return self._database.row(sql, no_host=NO_HOST) is not None

    def active_sites(self, limit: int) -> list[HostStatus]:
        """Return hosts with work: up to ``limit`` each of the busiest, the longest delayed and the ready ones."""
        sql = """
            SELECT host FROM (
                SELECT lanes.host, count(*) AS active FROM tasks JOIN lanes ON lanes.n = tasks.lane
                WHERE tasks.status = 'active' GROUP BY lanes.host ORDER BY 2 DESC LIMIT :limit) busy
            UNION SELECT host FROM (
                SELECT host FROM lanes WHERE opens_at IS NOT NULL AND head_seq IS NOT NULL
                ORDER BY opens_at DESC LIMIT :limit) closed
            UNION SELECT host FROM (
                SELECT host FROM lanes WHERE opens_at IS NULL AND head_seq IS NOT NULL LIMIT :limit) ready
        """
        sites = self._sites([row.host for row in self._database.rows(sql, limit=limit)])
        return [site for site in sites if site.host != NO_HOST]

    def known_sites(self, *, after: str = "", limit: int) -> list[HostStatus]:
        """Return a page of all known hosts, ordered by name."""
        sql = """
            SELECT n, host FROM hosts WHERE host > :after AND host <> :everywhere AND host NOT LIKE :scope
            ORDER BY host LIMIT :limit
        """
        rows = self._database.rows(sql, after=after, everywhere=EVERYWHERE, scope=_SCOPE_PATTERN, limit=limit)
        sites = {site.host: site for site in self._sites([row.n for row in rows])}
        return [sites[row.host] for row in rows]  # keep the database's collation order, which pagination relies on

    def site(self, host: str) -> HostStatus | None:
        """Return a host's status, or None if the host is unknown."""
        row = self._database.row("SELECT n FROM hosts WHERE host = :host", host=host)
        return None if row is None else next(iter(self._sites([row.n])), None)

    def _sites(self, numbers: Sequence[int]) -> list[HostStatus]:
        sql = """
            SELECT hosts.host, apart, coalesce(held.active, 0) AS active,
                (SELECT count(*) FROM (
                    SELECT 1 FROM lanes JOIN tasks ON tasks.lane = lanes.n AND tasks.status = 'pending'
                    WHERE lanes.host = hosts.n LIMIT :cap) waiting) AS ready,
                tokens, refilled_at, rate_per_s, burst, held_until, held_why, paused, unfinished, share, share_until
            FROM hosts LEFT JOIN (
                SELECT lanes.host AS site, count(*) AS active FROM tasks JOIN lanes ON lanes.n = tasks.lane
                WHERE tasks.status = 'active' GROUP BY lanes.host) held ON held.site = hosts.n
            WHERE hosts.n IN (SELECT value FROM json_each(:numbers))
        """
        rows = self._database.rows(sql, numbers=list(numbers), cap=MAX_COUNT)
        return [
            HostStatus(
                host=row.host, bucket=bucket_of(row[4:]), ready=row.ready, active=row.active, is_apart=bool(row.apart)
            )
            for row in rows
        ]

    # ── dead letters ──────────────────────────────────────────────────────────────────────────────────────────────

    def dead_letters(self) -> list[DeadLetters]:
        """Count failed tasks by reason, most frequent first, for up to ``MAX_REASONS`` reasons."""
        sql = """
            WITH RECURSIVE reasons(reason, n) AS (
                SELECT min(reason), 1 FROM tasks WHERE status = 'failed'
                UNION ALL
                SELECT (SELECT min(reason) FROM tasks WHERE status = 'failed' AND tasks.reason > reasons.reason), n + 1
                FROM reasons WHERE reasons.reason IS NOT NULL AND n < :limit
            )
            SELECT reason, (SELECT count(*) FROM (
                SELECT 1 FROM tasks WHERE status = 'failed' AND tasks.reason = reasons.reason LIMIT :cap) counted
            ) AS tasks
            FROM reasons WHERE reason IS NOT NULL ORDER BY tasks DESC, reason
        """
        rows = self._database.rows(sql, cap=MAX_COUNT, limit=MAX_REASONS)
        return [DeadLetters(reason=row.reason, tasks=row.tasks) for row in rows]

    def dead_letters_by_site(self, reason: str, limit: int) -> list[DeadLetters]:
        """Count the first ``DEAD_LETTER_SAMPLE`` failures with a reason by host, most frequent first."""
        sql = """
            SELECT hosts.host, CAST(sum(failed.tasks) AS BIGINT) AS tasks
            FROM (SELECT lane, count(*) AS tasks FROM (
                SELECT lane FROM tasks WHERE status = 'failed' AND reason = :reason
                ORDER BY lane, seq LIMIT :cap) counted GROUP BY lane) failed
            JOIN lanes ON lanes.n = failed.lane
            JOIN hosts ON hosts.n = lanes.host WHERE hosts.host <> ''
            GROUP BY hosts.host ORDER BY 2 DESC, 1 LIMIT :limit
        """
        rows = self._database.rows(sql, reason=reason, cap=DEAD_LETTER_SAMPLE, limit=limit)
        return [DeadLetters(reason=reason, host=row.host, tasks=row.tasks) for row in rows]

    def dead_letters_of(self, host: str) -> list[DeadLetters]:
        """Count a host's failed tasks by reason, most frequent first."""
        sql = """
            SELECT count(*) AS tasks FROM (
                SELECT 1 FROM tasks WHERE status = 'failed' AND reason = :reason AND lane IN (
                    SELECT lanes.n FROM lanes JOIN hosts ON hosts.n = lanes.host WHERE hosts.host = :host)
                LIMIT :cap) counted
        """
        groups = [
            DeadLetters(reason=group.reason, host=host, tasks=row.tasks)
            for group in self.dead_letters()
            for row in self._database.rows(sql, reason=group.reason, host=host, cap=MAX_COUNT)
            if row.tasks
        ]
        return sorted(groups, key=lambda group: -group.tasks)

    def failed_tasks(
        self, reason: str, *, host: str | None = None, after: str | None = None, limit: int
    ) -> tuple[list[TaskId], str | None]:
        """Return a page of the tasks that failed for a reason, grouped by host queue.

        Args:
            reason: the failure reason.
            host: return only this host's tasks.
            after: the cursor from the previous page.
            limit: the page size.

        Returns:
            The task IDs and the next cursor, which is None on the last page.

        Raises:
            MalformedInput: the cursor is invalid.
        """
        lane, seq = parse_cursor(after, 2) if after else (0, 0)
        sql = """
            SELECT id, lane, seq FROM tasks
            WHERE status = 'failed' AND reason = :reason AND (lane > :lane OR lane = :lane AND seq > :seq)
            ORDER BY lane, seq LIMIT :limit
        """
        if host is None:
            rows = self._database.rows(sql, reason=reason, lane=lane, seq=seq, limit=limit + 1)
        else:
            rows = self._failed_on_host(reason, host, lane=lane, seq=seq, limit=limit + 1)
        last = rows[limit - 1] if len(rows) > limit else None
        return [row.id for row in rows[:limit]], None if last is None else f"{last.lane}.{last.seq}"

    def _failed_on_host(self, reason: str, host: str, *, lane: int, seq: int, limit: int) -> list[Any]:
        queues_sql = """
            SELECT lanes.n FROM lanes JOIN hosts ON hosts.n = lanes.host
            WHERE hosts.host = :host AND lanes.n >= :lane ORDER BY lanes.n
        """
        sql = """
            SELECT id, lane, seq FROM tasks WHERE status = 'failed' AND reason = :reason AND lane = :lane AND seq > :seq
            ORDER BY seq LIMIT :limit
        """
        rows: list[Any] = []
        for row in self._database.rows(queues_sql, host=host, lane=lane):
            after = seq if row.n == lane else 0
            rows += self._database.rows(sql, reason=reason, lane=row.n, seq=after, limit=limit - len(rows))
            if len(rows) >= limit:
                break
        return rows
