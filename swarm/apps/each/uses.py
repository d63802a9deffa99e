"""What a command's operations on a path say about its need for that path."""

from __future__ import annotations

import itertools
import os
from collections.abc import Mapping
from typing import Final, NamedTuple

from swarm.apps.each.formats import Command, Miss, Trace
from swarm.apps.each.workspace import Workspace
from swarm.apps.functions.file_events import Operation
from swarm.content.layout import find_root

_OPENING: Final = frozenset({Operation.READ, Operation.RUN, Operation.MOVE})
_AMENDING: Final = frozenset({Operation.APPEND, Operation.CONNECT, Operation.WRITE})
_PROBING: Final = frozenset({Operation.ENTER, Operation.TEST})
_EXCLUSIVE: Final = frozenset({Operation.CREATE, Operation.LINK})
CREATING: Final = _AMENDING | _EXCLUSIVE | {Operation.MAKE_DIRECTORY, Operation.REPLACE}
_WITHOUT_CONTENT: Final = _PROBING | _EXCLUSIVE | {Operation.MAKE_DIRECTORY, Operation.REMOVE, Operation.REPLACE}


class Use(NamedTuple):
    """A path, its stamp before its first use, and the first operation of each kind, in order."""

    path: str
    stamp: str
    operations: list[Operation]
    #: The first of those, which have found it with that stamp.
    on_original: list[Operation]


def add_stub_uses(
    trace: Trace, command: Command, workspace: Workspace, uses: Mapping[str, Use]
) -> tuple[bool, list[bytes]]:
    """Add what a command has done to its stubs, and return ``has_read_stub`` and ``obstacles`` of its ``Record``."""
    moved = [path for path, use in uses.items() if Operation.MOVE in use.operations] if command.stubs else []
    misses = []
    obstacles = []
    for stub in command.stubs:
        path = workspace.locate(stub.path)
        operations = set(uses[path].on_original if path in uses and path in workspace.stubbed else ())
        # sort -o opens its output, and then empties it.
        is_read = operations - _WITHOUT_CONTENT not in (set(), {Operation.WRITE, Operation.TRUNCATE})
        if stub.size_bytes and (is_read or find_root(os.path.dirname(path), moved)):
            misses.append((Miss.AMENDED if Operation.APPEND in operations else Miss.PATH, stub.path))
        elif operations & (_PROBING | _EXCLUSIVE):
            trace.tested.append(stub.path)
        if Operation.CREATE in operations and Operation.REPLACE not in operations:  # mv -n has both
            obstacles.append(stub.path)
    trace.misses.extend(misses)
    return bool(misses), obstacles


def is_tested_output(use: Use) -> bool:
    """Return whether a command would have learnt that a path exists, as ``mkdir out/a && ...`` does."""
    is_tested = use.operations[0] in {*_PROBING, Operation.MAKE_DIRECTORY} or not _EXCLUSIVE.isdisjoint(use.operations)
    return is_tested and not use.stamp and os.path.lexists(use.path)


def is_listed(use: Use) -> bool:
    """Return whether a directory's members matter. After ``rm -rf out; mkdir out``, the shell has none of them."""
    is_cleared = not use.stamp and Operation.REMOVE in _list_before_creation(use) and os.path.isdir(use.path)
    return is_cleared or Operation.LIST in use.operations


def _list_before_creation(use: Use) -> list[Operation]:
    return list(itertools.takewhile(lambda operation: operation not in CREATING, use.operations))


def _is_emptied(use: Use) -> bool:
    """Return whether a file has been cut to no length, as by ``sort -o``. Any other cut is followed by a read."""
    pairs = itertools.pairwise(use.operations)
    return Operation.TRUNCATE in use.operations and (Operation.TRUNCATE, Operation.READ) not in pairs


def find_miss(use: Use, *, is_compared: bool) -> Miss | None:
    """Return how a path that was missing would have mattered, unless it is only an output that has been tested."""
    if use.stamp:
        return None
    earlier = _list_before_creation(use)
    if earlier == use.operations:
        return Miss.PATH
    creation = use.operations[len(earlier)]
    if not os.path.isdir(os.path.dirname(use.path)):
        return Miss.DESTINATION
    if Operation.REMOVE in earlier:
        return None
    if os.path.isdir(use.path):  # cp -r and mv would have put it within an existing one
        return Miss.PATH if Operation.ENTER in earlier or creation is Operation.REPLACE else None
    if creation in _AMENDING and not (creation is Operation.WRITE and _is_emptied(use)):
        return Miss.AMENDED
    # As after cp -n a b; gzip b. A spot check cannot compare the random name of a temporary file.
    is_consumed = bool(earlier) and not (is_compared or os.path.lexists(use.path))
    return Miss.PATH if is_consumed or not _OPENING.isdisjoint(earlier) else None
