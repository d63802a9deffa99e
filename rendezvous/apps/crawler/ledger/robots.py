"""The table of robots.txt rules. ``rendezvous.apps.crawler.robots.cache`` decides when they are fresh."""

from __future__ import annotations

from typing import Final, NamedTuple

from rendezvous.ledger.db.reading import ReaderExtension
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, WorkerRef
from rendezvous.ledger.models.rows import decode_requirements
from rendezvous.ledger.state.transaction import Transaction
from swarm.wire.tasks import PUBLIC_ONLY_LABEL

#: Expired rules still show that a site's robots.txt was readable, which matters during an outage.
RETENTION_S: Final = 7 * 86_400.0

_SAVE: Final = Sql("""
    INSERT INTO robots (origin, rules, crawl_delay_s, fetched_at) VALUES (:origin, :rules, :crawl_delay_s, :fetched_at)
    ON CONFLICT (origin) DO UPDATE
    SET rules = excluded.rules, crawl_delay_s = excluded.crawl_delay_s, fetched_at = excluded.fetched_at
""")
_DELETE_OLD: Final = Sql("""
    DELETE FROM robots WHERE origin IN (
        SELECT origin FROM robots WHERE fetched_at < :before ORDER BY fetched_at LIMIT 1000)
""")


class StoredRobots(NamedTuple):
    """A row of the ``robots`` table."""

    origin: str
    rules: str
    crawl_delay_s: float | None
    fetched_at: float


class SaveRobots(Operation[None], frozen=True, kw_only=True):
    """An operation that saves the rules of distinct origins."""

    rows: tuple[StoredRobots, ...]


def save_robots(tx: Transaction, op: SaveRobots) -> None:
    """Save rules, and delete a batch of old ones."""
    tx.db.write(_SAVE, [row._asdict() for row in op.rows])
    tx.db.write(_DELETE_OLD, [{"before": tx.now - RETENTION_S}])


class RobotsReader(ReaderExtension):
    """The queries for robots.txt lookups."""

    def robots(self, origins: list[str], *, since: float) -> dict[str, StoredRobots]:
        """Return the rules of those origins that were fetched at or after ``since``."""
        sql = """
            SELECT origin, rules, crawl_delay_s, fetched_at FROM robots
            WHERE origin IN (SELECT value FROM json_each(:origins))
        """
        # Filtering by time in SQL would tempt a planner with stale statistics to scan the index by age.
        rows = self._database.rows(sql, origins=origins)
        return {row.origin: StoredRobots(*row) for row in rows if row.fetched_at >= since}

    def held_hosts(self, worker: WorkerRef) -> set[tuple[str, bool]]:
        """Return the host of each of a worker's active tasks, and whether the task is ``public-only``."""
        sql = """
            SELECT (SELECT hosts.host FROM lanes JOIN hosts ON hosts.n = lanes.host WHERE lanes.n = tasks.lane) AS host,
                (SELECT key FROM lanes JOIN demands ON demands.n = lanes.demand WHERE lanes.n = tasks.lane) AS demand
            FROM tasks WHERE status = 'active'
            AND worker = (SELECT n FROM workers WHERE address = :address AND instance = :instance)
        """
        rows = self._database.rows(sql, address=worker.address, instance=worker.instance)
        demands = {row.demand for row in rows}
        public = {demand for demand in demands if PUBLIC_ONLY_LABEL in decode_requirements(demand).requires.labels}
        return {(row.host, row.demand in public) for row in rows}

    def has_seen_public_only(self) -> bool:
        """Return whether any ``public-only`` task has been submitted and not yet archived."""
        sql = "SELECT n FROM demands WHERE key LIKE :pattern LIMIT 1"
        return bool(self._database.rows(sql, pattern=f'%"{PUBLIC_ONLY_LABEL}"%'))
