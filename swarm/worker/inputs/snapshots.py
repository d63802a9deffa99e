"""A snapshot of shared files, and the steps that turn its tree into that of another version. All functions block.

An archive is divided into *segments*, which end wherever an entry ends with a leaf. Segments with the same leaves have
the same files, so only the others are read, deleted and written.
"""

from __future__ import annotations

import array
import os
from collections.abc import Container, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from swarm.errors import MalformedInput
from swarm.ipfs.cid import Link
from swarm.ipfs.file_archive import MAX_MEMBERS, Action, Stored, read_archive, write_file
from swarm.ipfs.trees import measure_member
from swarm.model import Cid


class _Segment(NamedTuple):
    """Some consecutive entries.

    Attributes:
        file_bytes: The disk space that their files take.
        directories: The hashes of the directories that they need. The names could take too much memory.
    """

    leaves: tuple[Link, ...]
    entry_count: int
    file_bytes: int
    directories: Sequence[int]


class Snapshot:
    """The validated contents of an archive.

    Args:
        archive: The archive.
        leaves: Its leaves, in order.
        earlier: Another snapshot, whose segments need not be read again.

    Attributes:
        size_bytes: The disk space that its tree takes.

    Raises:
        MalformedInput: The archive is invalid.
    """

    def __init__(self, archive: Path, leaves: Sequence[Link], earlier: Snapshot | None = None) -> None:
        self._archive: Final = archive
        #: Each segment with its offset, by its leaves.
        self._segments: Final[dict[tuple[Link, ...], tuple[_Segment, int]]] = {}
        self._directories: Final[set[int]] = set()
        known = {} if earlier is None else {key[0]: segment for key, (segment, _) in earlier._segments.items()}
        index = offset = entry_count = file_bytes = 0
        while index < len(leaves):
            segment = known.get(leaves[index])
            if segment is None or segment.leaves != tuple(leaves[index : index + len(segment.leaves)]):
                segment = self._read_segment(leaves, index, offset)
            self._segments[segment.leaves] = segment, offset
            self._directories.update(segment.directories)
            index += len(segment.leaves)
            offset += sum(leaf.size_bytes for leaf in segment.leaves)
            entry_count += segment.entry_count
            file_bytes += segment.file_bytes
            _check_count(max(entry_count, len(self._directories)))
        self.size_bytes: Final = file_bytes + measure_member(0) * (1 + len(self._directories))

    def measure_kept(self, leaves: Container[Cid]) -> int:
        """Return the disk space of the files that an archive with some leaves has too."""
        segments = (segment for segment, _ in self._segments.values())
        return sum(one.file_bytes for one in segments if all(leaf.cid in leaves for leaf in one.leaves))

    def unpack(self, directory: Path, earlier: Snapshot | None = None) -> None:
        """Create the tree. With ``earlier``, the directory has what ``prune`` has left of that one's tree.

        Raises:
            OSError: It cannot be written, or the archive has a path twice.
        """
        directory.mkdir(parents=True, exist_ok=earlier is not None)
        present = set() if earlier is None else set(earlier._directories)
        for stored in self._read_entries_not_in(earlier):
            for path in _add_directories(stored, present):
                os.mkdir(f"{directory}{path}")
            if stored.entry.action is Action.FILE:
                write_file(stored, f"{directory}{stored.entry.path}", is_new=True)

    def prune(self, directory: Path, later: Snapshot) -> None:
        """Delete from the tree what another snapshot lacks."""
        seen: set[int] = set()
        unused: list[str] = []
        for stored in self._read_entries_not_in(later):
            unused += (path for path in _add_directories(stored, seen) if hash(path) not in later._directories)
            if stored.entry.action is Action.FILE:
                os.unlink(f"{directory}{stored.entry.path}")
        for path in reversed(unused):
            os.rmdir(f"{directory}{path}")

    def _read_entries_not_in(self, other: Snapshot | None) -> Iterator[Stored]:
        with self._archive.open("rb") as file:
            for key, (segment, offset) in self._segments.items():
                if other is None or key not in other._segments:
                    entries = read_archive(file, MAX_MEMBERS, offset)
                    yield from (next(entries) for _ in range(segment.entry_count))

    def _read_segment(self, leaves: Sequence[Link], first: int, offset: int) -> _Segment:
        directories: set[int] = set()
        index = first
        end = offset
        entry_count = file_bytes = 0
        with self._archive.open("rb") as file:
            for stored in read_archive(file, MAX_MEMBERS, offset):
                entry_count += 1
                if _add_directories(stored, directories):
                    _check_count(len(directories))
                if stored.entry.action is Action.FILE:
                    file_bytes += measure_member(stored.entry.size_bytes)
                entry_end = stored.offset + stored.entry.size_bytes
                while end < entry_end:
                    end += leaves[index].size_bytes
                    index += 1
                if end == entry_end:
                    break
        return _Segment(tuple(leaves[first:index]), entry_count, file_bytes, array.array("q", directories))


def _add_directories(stored: Stored, known: set[int]) -> list[str]:
    """Add the hashes of the directories that an entry needs, and return the new ones, each before its children."""
    path = stored.entry.path
    if stored.entry.action is Action.FILE:
        path = path.rpartition("/")[0]
    new = []
    while path and hash(path) not in known:
        known.add(hash(path))
        new.append(path)
        path = path.rpartition("/")[0]
    return new[::-1]


def _check_count(count: int) -> None:
    if count > MAX_MEMBERS:
        raise MalformedInput(f"there are more than {MAX_MEMBERS:,} files and directories")
