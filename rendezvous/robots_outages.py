"""Since when the robots.txt of an origin can't be read, across restarts of the root.

A site is told to wait for longer each time, and after 30 days the file counts as lost (RFC 9309 §2.3.1.4): no root runs
for so long. This is the root's own memory, not the ledger's: another root that asks the same site counts for itself.
It knows nothing of what to do then.
"""

from __future__ import annotations

import contextlib
import sqlite3
from pathlib import Path
from typing import Any, Final

import attrs
import structlog

from swarm.storage import sqlite_file

#: Who didn't ask for so long knows nothing of the time between, seconds.
UNASKED_S: Final = 7 * 86_400.0

SCHEMA_VERSION: Final = 1
_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS outages (origin TEXT PRIMARY KEY, since REAL, last REAL, failures INTEGER, rules TEXT)
STRICT, WITHOUT ROWID
"""

log = structlog.get_logger()


@attrs.frozen
class Outage:
    """A robots.txt that can't be read.

    Args:
        since: of the first failure in a row, Unix seconds.
        last: of the last one.
        failures: how many there were.
        rules: what it said before, for our agent; None where that isn't known.
    """

    since: float
    last: float
    failures: int
    rules: str | None


class Outages:
    """The outages that last.

    *Resource handling*: none; the file is opened for each change. A disk that fails costs the memory of a restart.

    Args:
        path: a SQLite file; None: what is known ends with the process.
    """

    def __init__(self, path: Path | None = None) -> None:
        self._path = path
        self._known: dict[str, Outage] = {}
        for origin, *columns in self._run("SELECT origin, since, last, failures, rules FROM outages"):
            self._known[origin] = Outage(*columns)

    def failed(self, origin: str, *, now: float, rules: str | None) -> Outage:
        """The file couldn't be read once more.

        Args:
            origin: whose.
            now: Unix seconds.
            rules: what it said when it was read last, where that is known.
        """
        before = self._known.get(origin)
        if before is None or now - before.last > UNASKED_S:
            outage = Outage(now, now, 1, rules)
        else:
            outage = attrs.evolve(before, last=now, failures=before.failures + 1)
        self._known[origin] = outage
        self._run("INSERT OR REPLACE INTO outages VALUES (?, ?, ?, ?, ?)", origin, *attrs.astuple(outage))
        return outage

    def over(self, origin: str) -> None:
        """The file was read."""
        if self._known.pop(origin, None) is not None:
            self._run("DELETE FROM outages WHERE origin = ?", origin)

    def _run(self, statement: str, *values: object) -> list[Any]:
        if self._path is None:
            return []
        try:
            connection = sqlite_file.connect(self._path, schema=_SCHEMA, version=SCHEMA_VERSION)
            with contextlib.closing(connection), connection:
                return connection.execute(statement, values).fetchall()
        except sqlite3.Error as fault:
            log.warning("outages_not_kept", path=str(self._path), error=str(fault))
            return []
