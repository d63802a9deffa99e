"""Reads of sites: which ones have work, what holds it up, and of what dead letters there are why.

Nothing is counted to its end while somebody waits: a count stops at ``COUNTED``, and says so by being that.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import attrs

from rendezvous.ledger.db.reading import Reader, numbers_of
from rendezvous.ledger.state.hosts import EVERYWHERE, bucket_of
from rendezvous.policy.rate_limit import Bucket
from swarm.model import TaskId

__all__ = ["COUNTED", "DeadLetters", "Site", "SiteReader"]

#: A count that reached this was stopped there.
COUNTED: Final = 1_000
#: Executors may have reasons of their own; no more are told apart.
MOST_REASONS: Final = 200
#: Dead letters that are looked at for the sites that have most of them.
LOOKED_AT: Final = 10_000


@attrs.frozen(kw_only=True)
class Site:
    """A site as pacing knows it, with its tasks.

    Args:
        ready: tasks that wait for a worker; ``COUNTED`` stands for so many or more.
        active: tasks that workers hold.
        is_apart: whether workers of one network are kept apart there.
    """

    host: str
    bucket: Bucket
    ready: int
    active: int
    is_apart: bool


@attrs.frozen(kw_only=True)
class DeadLetters:
    """How many tasks failed for a reason, on a site where one is named; ``COUNTED`` stands for so many or more."""

    reason: str
    host: str | None = None
    tasks: int


class SiteReader(Reader):
    """Sites, and dead letters by reason and site."""

    def sites_at_work(self, limit: int) -> list[Site]:
        """Sites that have tasks: so many each of those that most is asked of now, that open last, and that are open."""
        sql = """
            SELECT host FROM (
                SELECT lanes.host, count(*) AS active FROM tasks JOIN lanes ON lanes.n = tasks.lane
                WHERE tasks.status = 'active' GROUP BY lanes.host ORDER BY 2 DESC LIMIT :most) busy
            UNION SELECT host FROM (
                SELECT host FROM lanes WHERE opens_at IS NOT NULL AND head_seq IS NOT NULL
                ORDER BY opens_at DESC LIMIT :most) closed
            UNION SELECT host FROM (
                SELECT host FROM lanes WHERE opens_at IS NULL AND head_seq IS NOT NULL LIMIT :most) ready
        """
        return self._sites([row.host for row in self._database.rows(sql, most=limit)])

    def known_sites(self, *, after: str = "", limit: int) -> list[Site]:
        """All sites that the ledger knows, by name, after one of them."""
        sql = "SELECT n, host FROM hosts WHERE host > :after AND host <> :everywhere ORDER BY host LIMIT :most"
        found = self._database.rows(sql, after=after, everywhere=EVERYWHERE, most=limit)
        sites = {site.host: site for site in self._sites([row.n for row in found])}
        return [sites[row.host] for row in found]  # as the database orders names: the next page goes on from the last

    def site(self, host: str) -> Site | None:
        """One site; None where nothing was ever asked of it."""
        row = self._database.row("SELECT n FROM hosts WHERE host = :host", host=host)
        return None if row is None else next(iter(self._sites([row.n])), None)

    def _sites(self, numbers: Sequence[int]) -> list[Site]:
        sql = """
            SELECT hosts.host, apart, coalesce(held.active, 0) AS active,
                (SELECT count(*) FROM (
                    SELECT 1 FROM lanes JOIN tasks ON tasks.lane = lanes.n AND tasks.status = 'pending'
                    WHERE lanes.host = hosts.n LIMIT :counted) waiting) AS ready,
                tokens, refilled_at, rate_per_s, burst, held_until, held_why, paused, unfinished, share, share_until
            FROM hosts LEFT JOIN (
                SELECT lanes.host AS site, count(*) AS active FROM tasks JOIN lanes ON lanes.n = tasks.lane
                WHERE tasks.status = 'active' GROUP BY lanes.host) held ON held.site = hosts.n
            WHERE hosts.n IN (SELECT value FROM json_each(:numbers))
        """
        found = self._database.rows(sql, numbers=list(numbers), counted=COUNTED)
        return [
            Site(host=row.host, bucket=bucket_of(row[4:]), ready=row.ready, active=row.active, is_apart=bool(row.apart))
            for row in found
        ]

    # ── dead letters ──────────────────────────────────────────────────────────────────────────────────────────────

    def dead_letters(self) -> list[DeadLetters]:
        """How many tasks failed, by reason, the most first; ``MOST_REASONS`` at most."""
        sql = """
            WITH RECURSIVE reasons(reason, n) AS (
                SELECT min(reason), 1 FROM tasks WHERE status = 'failed'
                UNION ALL
                SELECT (SELECT min(reason) FROM tasks WHERE status = 'failed' AND tasks.reason > reasons.reason), n + 1
                FROM reasons WHERE reasons.reason IS NOT NULL AND n < :most
            )
            SELECT reason, (SELECT count(*) FROM (
                SELECT 1 FROM tasks WHERE status = 'failed' AND tasks.reason = reasons.reason LIMIT :counted) counted
            ) AS tasks
            FROM reasons WHERE reason IS NOT NULL ORDER BY tasks DESC, reason
        """
        found = self._database.rows(sql, counted=COUNTED, most=MOST_REASONS)
        return [DeadLetters(reason=row.reason, tasks=row.tasks) for row in found]

    def dead_letters_by_site(self, reason: str, limit: int) -> list[DeadLetters]:
        """On which sites tasks failed for a reason, among the first ``LOOKED_AT`` of them, the most first."""
        sql = """
            SELECT hosts.host, CAST(sum(failed.tasks) AS BIGINT) AS tasks
            FROM (SELECT lane, count(*) AS tasks FROM (
                SELECT lane FROM tasks WHERE status = 'failed' AND reason = :reason
                ORDER BY lane, seq LIMIT :counted) counted GROUP BY lane) failed
            JOIN lanes ON lanes.n = failed.lane
            JOIN hosts ON hosts.n = lanes.host
            GROUP BY hosts.host ORDER BY 2 DESC, 1 LIMIT :most
        """
        found = self._database.rows(sql, reason=reason, counted=LOOKED_AT, most=limit)
        return [DeadLetters(reason=reason, host=row.host, tasks=row.tasks) for row in found]

    def dead_letters_of(self, host: str) -> list[DeadLetters]:
        """How many tasks of a site failed, by reason, the most first."""
        sql = """
            SELECT count(*) AS tasks FROM (
                SELECT 1 FROM tasks WHERE status = 'failed' AND reason = :reason AND lane IN (
                    SELECT lanes.n FROM lanes JOIN hosts ON hosts.n = lanes.host WHERE hosts.host = :host)
                LIMIT :counted) counted
        """
        found = [
            DeadLetters(reason=one.reason, host=host, tasks=row.tasks)
            for one in self.dead_letters()
            for row in self._database.rows(sql, reason=one.reason, host=host, counted=COUNTED)
            if row.tasks
        ]
        return sorted(found, key=lambda one: -one.tasks)

    def failed_tasks(
        self, reason: str, *, host: str | None = None, after: str | None = None, limit: int
    ) -> tuple[list[TaskId], str | None]:
        """A page of the tasks that failed for a reason, site by site.

        Args:
            reason: why.
            host: only those of a site.
            after: the place that the page before gave.
            limit: the most tasks.

        Returns:
            The tasks, and the place to go on from; None where there are no more.

        Raises:
            MalformedInput: the place isn't one of ours.
        """
        lane, seq = numbers_of(after, 2) if after else (0, 0)
        sql = """
            SELECT id, lane, seq FROM tasks
            WHERE status = 'failed' AND reason = :reason AND (lane > :lane OR lane = :lane AND seq > :seq)
            ORDER BY lane, seq LIMIT :most
        """
        if host is None:
            found = self._database.rows(sql, reason=reason, lane=lane, seq=seq, most=limit + 1)
        else:
            found = self._failed_of(reason, host, lane=lane, seq=seq, most=limit + 1)
        more = found[limit - 1] if len(found) > limit else None
        return [row.id for row in found[:limit]], None if more is None else f"{more.lane}.{more.seq}"

    def _failed_of(self, reason: str, host: str, *, lane: int, seq: int, most: int) -> list[Any]:
        lanes = """
            SELECT lanes.n FROM lanes JOIN hosts ON hosts.n = lanes.host
            WHERE hosts.host = :host AND lanes.n >= :lane ORDER BY lanes.n
        """
        sql = """
            SELECT id, lane, seq FROM tasks WHERE status = 'failed' AND reason = :reason AND lane = :lane AND seq > :seq
            ORDER BY seq LIMIT :most
        """
        found: list[Any] = []
        for row in self._database.rows(lanes, host=host, lane=lane):
            after = seq if row.n == lane else 0
            found += self._database.rows(sql, reason=reason, lane=row.n, seq=after, most=most - len(found))
            if len(found) >= most:
                break
        return found
