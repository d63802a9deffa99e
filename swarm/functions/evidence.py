"""The rule that destroying data needs evidence.

A worker's copies lack part of each file's status, such as the time of its last change. A call that chooses its victims
by that would choose other ones than on the caller.
"""

from __future__ import annotations

import collections
import functools
import os
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from swarm.content.file_archive import Action, Basis, Entry
from swarm.functions.file_events import READING, Operation

#: A move keeps the data, so it counts too.
_READS: Final = frozenset({Operation.CONNECT, Operation.MOVE, Operation.READ, Operation.RUN})

#: Similar paths have the same parent, and the same suffix unless they are directories.
_Group = tuple[str, str | None]


class Evidence:
    """What the supervisor has seen of one call.

    Args:
        operations: Its operations on shared paths.
        misread: The paths of which it has used a part of the status that differs from the caller's.
        examined: Those of which it may have, because a command or a library has asked for that.
        opened: The files that a command has opened. It probably wants only their content.
        with_owner: The files whose owners it has used. All copies belong to the worker's user.
    """

    def __init__(
        self,
        operations: Collection[tuple[Operation, str]],
        misread: Collection[str],
        examined: Collection[str],
        opened: Collection[str],
        with_owner: Collection[str],
    ) -> None:
        self._operations: Final = operations
        self._misread: Final = set(misread)
        self._examined: Final = set(examined)
        self._opened: Final = set(opened)
        self._with_owner: Final = set(with_owner)

    def judge(self, entry: Entry, named: Collection[str]) -> Basis:
        """Return the basis of a change, given the paths among the call's arguments."""
        if entry.old_digest is None or entry.action not in (Action.DELETE, Action.FILE):
            return Basis.KNOWN
        lineage = set(_iter_lineage(entry.path))
        if entry.path in self._misread or (entry.is_removal and lineage & self._misread):
            return Basis.GUESSED
        if entry.is_removal:
            return self._judge_removal(entry.path, lineage, named)
        if entry.path in self._read or entry.path in named or lineage & self._moved:
            return Basis.KNOWN
        return self._judge_overwrite(entry.path, lineage)

    def _judge_removal(self, file: str, lineage: set[str], named: Collection[str]) -> Basis:
        removed = [path for path in lineage & self._examined if path == file or not os.path.lexists(path)]
        groups = {path: _classify(path, is_directory=path != file) for path in removed}
        is_chosen = any(self._was_chosen(path, self._unchanged.get(group), named) for path, group in groups.items())
        is_moved = bool(lineage & self._moved)
        if is_chosen:
            return Basis.DOUBTFUL if is_moved else Basis.GUESSED
        if self._was_opened_among_others(file, named):
            return Basis.DOUBTFUL
        if is_moved or file in self._read or file in named:
            return Basis.KNOWN
        if self._misread or lineage & self._with_owner or self._unused.keys() & groups.values():
            return Basis.GUESSED
        return Basis.UNREAD

    def _judge_overwrite(self, file: str, lineage: set[str]) -> Basis:
        if any(_classify(path, is_directory=True) in self._unused for path in lineage & self._misread):
            return Basis.GUESSED
        if file in self._examined and _classify(file, is_directory=False) in self._unused:
            return Basis.DOUBTFUL
        # Without a listing, the program has computed the name of an output, and overwrites that of an earlier run.
        return Basis.UNREAD if os.path.dirname(file) in self._listed else Basis.KNOWN

    def _was_opened_among_others(self, file: str, named: Collection[str]) -> bool:
        if file not in self._opened:
            return False
        return self._was_chosen(file, self._only_opened.get(_classify(file, is_directory=False)), named)

    def _was_chosen(self, path: str, others: set[str] | None, named: Collection[str]) -> bool:
        """Return whether a listing or the arguments have offered a path beside similar ones that have stayed."""
        if not others:
            return False
        if path in named:
            return not others.isdisjoint(named)
        return os.path.dirname(path) in self._listed

    @functools.cached_property
    def _unused(self) -> dict[_Group, set[str]]:
        return self._group_spared(self._examined | self._misread, [Operation.TEST])

    @functools.cached_property
    def _unchanged(self) -> dict[_Group, set[str]]:
        return self._group_spared(self._examined | self._misread, READING)

    @functools.cached_property
    def _only_opened(self) -> dict[_Group, set[str]]:
        return self._group_spared(self._opened, READING)

    def _group_spared(self, paths: set[str], allowed: Collection[Operation]) -> dict[_Group, set[str]]:
        """Return those of some paths in and below which the call has done nothing but some operations."""
        used: set[str] = set()
        for operation, path in self._operations:
            if operation not in allowed:
                used.update(_iter_lineage(path))
        groups = collections.defaultdict(set)
        for path in filter(os.path.lexists, paths - used):
            groups[_classify(path, is_directory=os.path.isdir(path))].add(path)
        return groups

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


def _classify(path: str, *, is_directory: bool) -> _Group:
    return os.path.dirname(path), None if is_directory else os.path.splitext(path)[1].strip(".0123456789")


def _iter_lineage(path: str) -> Iterator[str]:
    while path:
        yield path
        path = path.rpartition("/")[0]
