"""Output to a table in SQLite or PostgreSQL.

A page's rows replace the table's rows for that URL, even if it has none now, so writing twice never duplicates rows.
Rows of other URLs are kept. Rows without a URL replace those of the same task. ``_run`` identifies the job and options
that wrote a row. Columns are added as needed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from swarm.apps.crawler.outputs.sql import Database
from swarm.apps.crawler.outputs.target import Target
from swarm.model import TaskId

#: Every row has these columns. An index on ``_url`` finds the rows to replace.
METADATA_COLUMNS: Final = ("_url", "_task", "_cid", "_run")

#: A transaction takes milliseconds, so each covers one page of the API's result list.
TASKS_PER_TRANSACTION: Final = 200


@contextlib.contextmanager
def open_table(target: Target, run: str) -> Iterator[Table]:
    """Open a target's database table.

    Raises:
        ConfigurationError, SwarmError: The database is invalid or unreachable.
    """
    database: Database
    if target.format == "sqlite":
        from swarm.apps.crawler.outputs.sqlite import Sqlite

        database = Sqlite(target)
    else:
        from swarm.apps.crawler.outputs.postgres import Postgres

        database = Postgres(target)
    with contextlib.closing(database):
        yield Table(database, run)


class Table:
    """An ``Output`` that writes one run's rows to a database table in batches."""

    def __init__(self, database: Database, run: str) -> None:
        self._database, self._run = database, run
        self._existing_columns = database.columns()
        #: Field name → column name.
        self._columns: dict[str, str] = {}
        self._pending: dict[TaskId, Sequence[Mapping[str, Any]]] = {}
        self._emptied: list[str] = []
        #: Written rows count as final, so some that are not wait until the end. A resumed export reads them again.
        self._held: dict[TaskId, Sequence[Mapping[str, Any]]] = {}
        self._ensure_columns([name for name in METADATA_COLUMNS if name not in self._existing_columns])
        self.known = database.known(run)
        self.has_previous = database.has_other_runs(run)

    def add(
        self,
        task: TaskId,
        found: Sequence[Any],
        *,
        is_final: bool = True,
        emptied: Sequence[str] = (),
        position: int = 0,
    ) -> None:
        """Add a task's rows to the next batch."""
        self._held.pop(task, None)
        is_held = found and not is_final and len(self._held) < TASKS_PER_TRANSACTION
        (self._held if is_held else self._pending)[task] = found
        self._emptied += emptied
        if len(self._pending) >= TASKS_PER_TRANSACTION:
            self.flush()

    def flush(self) -> None:
        """Write the pending rows."""
        if not self._pending:
            return
        rows = [row for task_rows in self._pending.values() for row in task_rows]
        names = [*dict.fromkeys(["_url", *(name for row in rows for name in row)])]
        self._ensure_columns([name for name in names if name not in self._columns])
        columns = [*(self._columns[name] for name in names), "_run"]
        values = [[*(row.get(name) for name in names), self._run] for row in rows]
        self._database.replace(self._run, [*self._pending], columns, values, urls=self._emptied)
        self._pending.clear()
        self._emptied.clear()

    def count_at(self, urls: Iterable[str]) -> int:
        """Return the number of rows that these URLs have."""
        return sum(map(self._database.count_at, urls))

    def identify(self) -> str:
        """Return a value that changes when any run writes to the table."""
        return repr(self._database.count_runs())

    def finish(self, *, may_shrink: bool = True) -> int:
        """Write the remaining rows, and return this run's row count. No other run has rows to protect."""
        self._pending |= self._held
        self.flush()
        return self._database.count(self._run)

    def _ensure_columns(self, names: Sequence[str]) -> None:
        """Map each field to a column, adding missing columns."""
        added = []
        for name in names:
            column = name if name in self._existing_columns else self._database.column_for(name, self._existing_columns)
            if column not in self._existing_columns:
                self._existing_columns.append(column)
                added.append(column)
            self._columns[name] = column
        if added:
            self._database.add_columns(added)
