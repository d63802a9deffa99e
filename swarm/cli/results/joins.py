"""The part of a summary that concerns detail pages, files and repeated rows."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from swarm.client import Result

__all__: list[str] = []


class JoinStats:
    """Counts of what joining did to a job's rows, and of the files that they refer to."""

    def __init__(self) -> None:
        self.is_joined = False
        self._repeated_rows = 0
        self._files: set[str] = set()
        self._row_hashes: set[int] = set()
        self._identical_rows = 0

    def record(self, result: Result) -> None:
        """Count one result."""
        self._files.update(result.files)
        if result.role is None:
            return
        self.is_joined = True
        self._repeated_rows += result.repeated_rows
        for record in result.records:  # a detail URL often differs only in the list page that it returns to
            row_hash = hash(repr([value for name, value in record.items() if not name.startswith("_")]))
            self._identical_rows += row_hash in self._row_hashes
            self._row_hashes.add(row_hash)

    def describe(self) -> Iterator[str]:
        """Yield the lines of the summary."""
        from swarm.api.downloads import DIRECTORY
        from swarm.cli.output import number_of

        if self._files:
            yield f"{number_of(len(self._files), 'file')} in {DIRECTORY}/"
        if 0 < len(pages := sorted(name for name in self._files if name.endswith(".html"))) < len(self._files):
            yield f"    including {number_of(len(pages), 'HTML page')}, which may be error pages, such as {pages[0]}"
        if self._repeated_rows:
            yield f"{number_of(self._repeated_rows, 'repeated row')} removed by --unique"
        if self._identical_rows:
            yield f"{number_of(self._identical_rows, 'row')} identical to an earlier one; --unique FIELD removes these"
