"""What commands ask about the status of shared paths, and the modes that calls set.

A worker's copy of a file has its size, mode and modification time. Its other times, and all of a directory's, differ.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

# The bits of the mask of statx.
_MODIFICATION_TIME: Final = 0x40
_OTHER_TIMES: Final = 0x20 | 0x80 | 0x800
_BASIC_FIELDS: Final = 0x7FF
_STATUS_CALLS: Final = frozenset({"lstat", "newfstatat", "stat", "statx"})
#: find gets whole statuses, so only its arguments say which times it uses.
_FIND_OTHER_TIMES: Final = re.compile(r" -([aBc](min|newer|time)|newer[aBc]\w|used) |%[ABCac]")
#: Owners differ too, so they count like those times.
_FIND_OWNER: Final = re.compile(r" -([gu]id|group|user|nogroup|nouser)\b|%[GUgu]")
_FIND_ALTERNATIVES: Final = frozenset({"!", ",", "-not", "-o", "-or"})
_FIND_MODIFICATION_TIME: Final = re.compile(r" -(mmin|mtime|newer\w*) |%[Tt]")
#: The same holds for these, which use no time unless a command or a script compares two.
_SHELL_TOOLS: Final = frozenset({"[", "bash", "cp", "dash", "mv", "rm", "test"})
_ARCHIVERS: Final = frozenset({"7z", "7za", "7zz", "bsdtar", "tar", "zip"})
#: These examine many files, but do not rank them by the times that differ.
_BULK_TOOLS: Final = _ARCHIVERS | {"cat", "chmod", "cmp", "diff", "du", "grep", "gzip", "make", "rsync", "sort", "wc"}
_COMPARISON: Final = re.compile(r" -[no]t ")


@dataclass(frozen=True)
class StatusUses:
    """One call's paths. See ``View`` for the first two."""

    misread: set[str] = field(default_factory=set)
    examined: set[str] = field(default_factory=set)
    #: The directories whose times a command has saved in an archive.
    archived: set[str] = field(default_factory=set)
    with_mode: set[str] = field(default_factory=set)
    #: Each directory that a command has listed, with the command's arguments as ``/proc`` has them.
    listed: set[tuple[str, bytes]] = field(default_factory=set)


class Statuses:
    """The statuses in a record."""

    def __init__(self) -> None:
        self._uses = StatusUses()
        self._masks: Final[dict[int, int]] = {}
        #: The names that each find selects. It examines other directories only in order to enter them.
        self._patterns: Final[dict[int, str]] = {}
        self._has_comparison = False
        #: The first directory that a shell has examined in each parent.
        self._first: Final[dict[str, str]] = {}

    def note_start(self, pid: int, path: str, arguments: Sequence[str]) -> None:
        self._masks.pop(pid, None)
        self._patterns.pop(pid, None)
        command = " ".join(arguments)
        self.note_script(command)
        if os.path.basename(path) != "find":
            return
        self._masks[pid] = _OTHER_TIMES if _FIND_OTHER_TIMES.search(command) or _FIND_OWNER.search(command) else 0
        if _FIND_MODIFICATION_TIME.search(command) and " -type f" not in command:
            self._masks[pid] |= _MODIFICATION_TIME
        if "-name" in arguments[:-1] and _FIND_ALTERNATIVES.isdisjoint(arguments):
            self._patterns[pid] = arguments[arguments.index("-name") + 1]

    def note_script(self, text: str) -> None:
        self._has_comparison |= bool(_COMPARISON.search(text))

    def note(self, name: str, arguments: Sequence[int], path: str, command: int | None) -> None:
        """Note a system call on a shared path, given the process ID if a command makes it."""
        if "chmod" in name:
            self._uses.with_mode.add(path)
        if command is None or name not in _STATUS_CALLS or not os.path.lexists(path):
            return
        mask = arguments[3] if name == "statx" else self._find_mask(command, path)
        if mask & _BASIC_FIELDS == _BASIC_FIELDS:
            self._uses.examined.add(path)
        elif mask & _OTHER_TIMES or (mask & _MODIFICATION_TIME and os.path.isdir(path)):
            self._uses.misread.add(path)

    def note_listing(self, path: str, command: int) -> None:
        self._uses.listed.add((path, Path(f"/proc/{command}/cmdline").read_bytes()))
        if _read_program(command) in _ARCHIVERS:
            self._uses.archived.add(path)

    def take(self) -> StatusUses:
        uses = self._uses
        self._uses = StatusUses()
        self._masks.clear()
        self._patterns.clear()
        self._first.clear()
        self._has_comparison = False
        return uses

    def _find_mask(self, pid: int, path: str) -> int:
        program = _read_program(pid)
        if program in _BULK_TOOLS or not fnmatchcase(os.path.basename(path), self._patterns.get(pid, "*")):
            return 0
        if program not in _SHELL_TOOLS:
            return self._masks.get(pid, _BASIC_FIELDS)
        # A shell also examines the way to its working directory, so only siblings count as compared.
        if self._has_comparison and os.path.isdir(path) and self._first.setdefault(os.path.dirname(path), path) != path:
            return _MODIFICATION_TIME
        return 0


def _read_program(pid: int) -> str:
    return os.path.basename(os.readlink(f"/proc/{pid}/exe"))
