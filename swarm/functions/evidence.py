"""The rule that destroying data needs evidence.

A worker's copies lack part of each file's status, such as the time of its last change. A call that chooses its victims
by that would choose other ones than on the caller.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from swarm.content.file_archive import Action, Basis, Entry
from swarm.functions.file_events import Operation

__all__: list[str] = []

#: A move keeps the data, so it counts too.
_READS: Final = frozenset({Operation.CONNECT, Operation.MOVE, Operation.READ, Operation.RUN})


class Evidence:
    """What the supervisor has seen of one call.

    Args:
        operations: Its operations on shared paths.
        misread: The paths of which it has used a part of the status that differs from the caller's.
        examined: Those of which it may have, because a command or a library has asked for that.
    """

    def __init__(
        self, operations: Collection[tuple[Operation, str]], misread: Collection[str], examined: Collection[str]
    ) -> None:
        self._operations: Final = operations
        self._misread: Final = set(misread)
        self._examined: Final = set(examined)

    def judge(self, entry: Entry, named: Collection[str]) -> Basis:
        """Return the basis of a change, given the paths among the call's arguments."""
        if entry.old_digest is None or entry.action not in (Action.DELETE, Action.FILE):
            return Basis.KNOWN
        lineage = set(_iter_lineage(entry.path))
        if entry.path in self._misread or (entry.is_removal and lineage & self._misread):
            return Basis.GUESSED
        if entry.path in self._read or lineage & self._moved:
            return Basis.KNOWN
        if entry.is_removal and (self._misread or self._was_compared(entry.path, lineage)):
            return Basis.GUESSED
        if entry.path in named:
            return Basis.KNOWN
        # Without a listing, the program has computed the name of an output, and overwrites that of an earlier run.
        return Basis.UNREAD if entry.is_removal or os.path.dirname(entry.path) in self._listed else Basis.KNOWN

    def _was_compared(self, file: str, lineage: set[str]) -> bool:
        """Return whether a file or its removed directory was examined beside a similar path that was left alone."""
        removed = (path for path in lineage & self._examined if path == file or not os.path.lexists(path))
        return any(_classify(path, is_directory=path != file) in self._spared for path in removed)

    @functools.cached_property
    def _spared(self) -> set[tuple[str, str | None]]:
        used: set[str] = set()
        for operation, path in self._operations:
            if operation is not Operation.TEST:
                used.update(_iter_lineage(path))
        spared = filter(os.path.lexists, self._examined - used)
        return {_classify(path, is_directory=os.path.isdir(path)) for path in spared}

    @functools.cached_property
    def _read(self) -> set[str]:
        return self._select(_READS)

    @functools.cached_property
    def _moved(self) -> set[str]:
        return self._select([Operation.MOVE])

    @functools.cached_property
    def _listed(self) -> set[str]:
        return self._select([Operation.LIST])

    def _select(self, wanted: Iterable[Operation]) -> set[str]:
        return {path for operation, path in self._operations if operation in wanted}


def _classify(path: str, *, is_directory: bool) -> tuple[str, str | None]:
    return os.path.dirname(path), None if is_directory else os.path.splitext(path)[1].strip(".0123456789")


def _iter_lineage(path: str) -> Iterator[str]:
    while path:
        yield path
        path = path.rpartition("/")[0]
