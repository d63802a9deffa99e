"""A persistent record of origins whose robots.txt is unreachable.

Retries back off, and after 30 days the file is treated as unavailable (RFC 9309 §2.3.1.4), so the record must survive
restarts. It is local to each root rather than shared through the ledger. The caller decides how to act on an outage.
"""

from __future__ import annotations

import contextlib
import sqlite3
from pathlib import Path
from typing import Any, Final

import attrs
import structlog

from swarm.system.files import sqlite_file

#: After this long without a fetch, a failure starts a new outage: the site may have recovered in between.
STALE_AFTER_S: Final = 7 * 86_400.0

SCHEMA_VERSION: Final = 1
_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS outages (origin TEXT PRIMARY KEY, since REAL, last REAL, failures INTEGER, rules TEXT)
STRICT, WITHOUT ROWID
"""

log = structlog.get_logger()


@attrs.frozen
class Outage:
    """A run of consecutive failures to fetch one robots.txt.

    Args:
        since: The Unix time of the first failure.
        last: The Unix time of the latest failure.
        failures: The number of failures.
        rules: The last known rules for our user agent, if any.
    """

    since: float
    last: float
    failures: int
    rules: str | None


class Outages:
    """The ongoing outages, by origin.

    The file is opened for each change, so there is nothing to close. A disk error only loses persistence.

    Args:
        path: A SQLite file, or None to keep the outages in memory.
    """

    def __init__(self, path: Path | None = None) -> None:
        self._path = path
        self._by_origin: dict[str, Outage] = {}
        for origin, *columns in self._run("SELECT origin, since, last, failures, rules FROM outages"):
            self._by_origin[origin] = Outage(*columns)

    def __contains__(self, origin: str) -> bool:
        return origin in self._by_origin

    def record_failure(self, origin: str, *, now: float, rules: str | None) -> Outage:
        """Record a failed fetch at Unix time ``now``. ``rules`` holds the last known rules, if any."""
        previous = self._by_origin.get(origin)
        if previous is None or now - previous.last > STALE_AFTER_S:
            outage = Outage(now, now, 1, rules)
        else:
            outage = attrs.evolve(previous, last=now, failures=previous.failures + 1)
        self._by_origin[origin] = outage
        self._run("INSERT OR REPLACE INTO outages VALUES (?, ?, ?, ?, ?)", origin, *attrs.astuple(outage))
        return outage

    def clear(self, origin: str) -> None:
        """Clear the origin's outage after a successful fetch."""
        if self._by_origin.pop(origin, None) is not None:
            self._run("DELETE FROM outages WHERE origin = ?", origin)

    def _run(self, statement: str, *values: object) -> list[Any]:
        if self._path is None:
            return []
        try:
            connection = sqlite_file.connect(self._path, schema=_SCHEMA, version=SCHEMA_VERSION)
            with contextlib.closing(connection), connection:
                return connection.execute(statement, values).fetchall()
        except sqlite3.Error as exc:
            log.warning("outages_not_kept", path=str(self._path), error=str(exc))
            return []
