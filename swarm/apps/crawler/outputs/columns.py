"""Extra columns of an input table, kept in the ledger and merged into each task's rows on reading.

They are stored under a reserved key in the task's ``meta``, with one object per input row that has the task's URL. The
root removes that key from grants, so readers must take ``meta`` from the task and not from its manifest.

A column never overwrites a result field. It is renamed when the input is read or, if the field is not known by then,
when the row is written.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from swarm.errors import ConfigurationError

COLUMNS_KEY: Final = "_rows"
#: The prefix for a column whose name is already in use.
PREFIX: Final = "list_"


def with_columns(meta: Mapping[str, Any], rows: Sequence[Mapping[str, str]]) -> dict[str, Any]:
    """Return a task's ``meta`` with the extra columns added.

    Raises:
        ConfigurationError: ``meta`` already uses the reserved key.
    """
    if rows and COLUMNS_KEY in meta:
        raise ConfigurationError(
            f"--meta {COLUMNS_KEY}: this key is reserved for input columns", hint="use another key"
        )
    return {**meta, COLUMNS_KEY: rows} if rows else dict(meta)


def columns_of(meta: Mapping[str, Any]) -> tuple[list[dict[str, str]], dict[str, Any]]:
    """Split a task's ``meta`` into the extra columns and the user's own metadata."""
    rows = meta.get(COLUMNS_KEY)
    if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
        return [], dict(meta)
    return rows, {name: value for name, value in meta.items() if name != COLUMNS_KEY}


def free_names(names: Iterable[str], taken: Collection[str]) -> dict[str, str]:
    """Map column names to unique output names, renaming those that are in use or start with an underscore."""
    names = [*names]
    free: dict[str, str] = {}
    for name in names:
        base = new = PREFIX + name.lstrip("_") if name in taken or name.startswith("_") else name
        suffix = 2
        while new in taken or new in free.values() or (new != name and new in names):
            new, suffix = f"{base}_{suffix}", suffix + 1
        free[name] = new
    return free


def merge_columns(row: dict[str, Any], columns: Mapping[str, str]) -> dict[str, Any]:
    """Insert extra columns into a row, between the metadata fields and the extracted ones."""
    names = free_names(columns, row.keys())
    metadata = {name: value for name, value in row.items() if name.startswith("_")}
    return metadata | {names[name]: cell for name, cell in columns.items()} | row
