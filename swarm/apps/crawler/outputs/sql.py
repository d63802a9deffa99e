"""The base class of the SQLite and PostgreSQL output backends."""

# ruff: noqa: S608 -- table names are quoted, and values are bound parameters

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence, Set
from typing import Any, ClassVar, TypeVar

from swarm.model import TaskId
from swarm.system.files.scratch import DiskSet

Rows = Sequence[Sequence[Any]]
T = TypeVar("T")


class Database(ABC):
    """One output table in a database. Subclasses provide the connection and the dialect-specific SQL."""

    #: The driver's placeholder for a bound parameter.
    _placeholder: ClassVar[str]
    #: The quoted names of the table, and of the index of its rows without a URL.
    _table: str
    _task_index: str

    @abstractmethod
    def columns(self) -> list[str]:
        """Create the table if necessary, and return its column names."""

    @abstractmethod
    def column_for(self, name: str, taken: Sequence[str]) -> str:
        """Return a valid column name for a field, given the existing columns."""

    @abstractmethod
    def add_columns(self, columns: Sequence[str]) -> None:
        """Add columns that accept any value."""

    @abstractmethod
    def close(self) -> None: ...

    def known(self, run: str) -> Set[TaskId]:
        """Return the tasks whose rows this run has already written."""
        query = f"SELECT DISTINCT _task FROM {self._table} WHERE _run = {self._placeholder} AND _cid IS NOT NULL"
        return self._select(query, run, DiskSet[TaskId])

    def count(self, run: str) -> int:
        """Return the number of rows that this run has written."""
        return self._select(f"SELECT count(*) FROM {self._table} WHERE _run = {self._placeholder}", run, sum)

    def count_at(self, url: str) -> int:
        """Return the number of rows of a URL."""
        return self._select(f"SELECT count(*) FROM {self._table} WHERE _url = {self._placeholder}", url, sum)

    def count_runs(self) -> list[str]:
        """Return each run's name and number of rows."""
        query = f"SELECT _run || ' ' || count(*) FROM {self._table} WHERE _run <> {self._placeholder} GROUP BY _run"
        return self._select(query, "", sorted)

    def has_other_runs(self, run: str) -> bool:
        """Return whether the table has rows that this run did not write."""
        query = f"SELECT 1 FROM {self._table} WHERE _run IS NULL OR _run <> {self._placeholder} LIMIT 1"
        return bool(self._select(query, run, list))

    def replace(
        self, run: str, tasks: Sequence[TaskId], columns: Sequence[str], rows: Rows, *, urls: Sequence[str] = ()
    ) -> None:
        """Replace the rows of the same tasks, and other runs' rows for the same URLs, in one transaction.

        The first of ``columns`` is ``_url``. ``urls`` are additional pages whose old rows are deleted. Rows without a
        URL replace only the rows of their task.
        """
        self._replace(run, list(tasks), [*urls, *(row[0] for row in rows)], columns, rows)

    def _index_tasks(self) -> str:
        """Return the statement that indexes the rows without a URL, which are found by their task."""
        return f"CREATE INDEX IF NOT EXISTS {self._task_index} ON {self._table} (_task) WHERE _url IS NULL"

    @abstractmethod
    def _select(self, query: str, parameter: str, collect: Callable[[Iterable[Any]], T]) -> T:
        """Run a single-column query, and stream its values into ``collect``."""

    @abstractmethod
    def _replace(
        self, run: str, tasks: list[TaskId], urls: list[str | None], columns: Sequence[str], rows: Rows
    ) -> None:
        """Delete the outdated rows for ``urls`` and insert ``rows``, atomically."""
