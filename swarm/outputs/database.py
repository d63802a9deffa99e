"""Output to a table in SQLite or PostgreSQL.

A page's rows replace the table's rows for that URL, even if it has none now, so writing twice never duplicates rows.
Rows of other URLs are kept. ``_run`` identifies the job and options that wrote a row. Columns are added as needed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from swarm.model import TaskId
from swarm.outputs.sql import Database
from swarm.outputs.target import Target

__all__ = ["Database", "open_table"]

#: What each row has; the index on ``_url`` finds what is to be replaced.
OURS: Final = ("_url", "_task", "_cid", "_run")

#: As many as are listed at a time: a transaction costs milliseconds.
TASKS_TOGETHER: Final = 200


@contextlib.contextmanager
def open_table(target: Target, run: str) -> Iterator[Table]:
    """The table that a target names.

    Raises:
        ConfigurationError, SwarmError: the database can't be reached, or isn't one.
    """
    database: Database
    if target.shape == "sqlite":
        from swarm.outputs.sqlite import Sqlite

        database = Sqlite(target)
    else:
        from swarm.outputs.postgres import Postgres

        database = Postgres(target)
    try:
        yield Table(database, run)
    finally:
        database.close()


class Table:
    """An ``Output`` that is a table.

    Args:
        database: where it is.
        run: what writes to it.
    """

    def __init__(self, database: Database, run: str) -> None:
        self._database, self._run = database, run
        self._present = database.columns()
        #: Field → its column.
        self._columns: dict[str, str] = {}
        self._waiting: dict[TaskId, Sequence[Mapping[str, Any]]] = {}
        self._emptied: list[str] = []
        self._have([name for name in OURS if name not in self._present])
        self.known = database.known(run)
        self.has_previous = database.has_other_runs(run)

    def add(self, task: TaskId, found: Sequence[Any], *, is_final: bool = True, emptied: Sequence[str] = ()) -> None:
        """Add a task's rows to the next batch."""
        self._waiting[task] = found
        self._emptied += emptied
        if len(self._waiting) >= TASKS_TOGETHER:
            self.flush()

    def flush(self) -> None:
        """Write what was taken in."""
        if not self._waiting:
            return
        rows = [row for found in self._waiting.values() for row in found]
        names = [*dict.fromkeys(["_url", *(name for row in rows for name in row)])]
        self._have([name for name in names if name not in self._columns])
        columns = [*(self._columns[name] for name in names), "_run"]
        values = [[*(row.get(name) for name in names), self._run] for row in rows]
        self._database.replace(self._run, [*self._waiting], columns, values, urls=self._emptied)
        self._waiting.clear()
        self._emptied.clear()

    def finish(self) -> int:
        """Write the rest; how many rows of this run the table has."""
        self.flush()
        return self._database.count(self._run)

    def _have(self, names: Sequence[str]) -> None:
        """Find a column for each name, or add it."""
        added = []
        for name in names:
            column = name if name in self._present else self._database.column_for(name, self._present)
            if column not in self._present:
                self._present.append(column)
                added.append(column)
            self._columns[name] = column
        if added:
            self._database.add_columns(added)
