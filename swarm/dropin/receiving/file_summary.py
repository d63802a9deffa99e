"""What the program is told about the files of its calls, as they arrive and when it ends."""

from __future__ import annotations

import collections
import enum
import functools
import math
import os
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from swarm.dropin.files.kept import KeptFiles
from swarm.dropin.notices import MAX_LISTED, NOTICES
from swarm.formatting.counts import format_list, number_of
from swarm.formatting.paths import show_path

_LIST_NAME: Final = "summary.txt"
#: A notebook never ends, so it names a few more files after this time, and for each map.
_NOTICE_INTERVAL_S: Final = 60.0
_GIT_TIMEOUT_S: Final = 30.0


class Section(enum.StrEnum):
    """The heading of a list of files."""

    UNSHARED = "These outputs are not in a shared path, so they stayed on workers"
    REFUSED = "Calls' changes to these files were set aside"
    NOT_DELETED = "These files were not deleted, because outputs of their calls did not arrive"
    RESCUED = "The program deleted these files after some outputs had not arrived"
    TRACKED = "Calls replaced or deleted these files, which Git tracks"


class Summary:
    """The files that the user must know about. A file in the directory of the kept copies lists all of them."""

    def __init__(self, kept: KeptFiles) -> None:
        self._kept: Final = kept
        self._lines: Final[dict[str, dict[str, str]]] = {section: {} for section in Section}
        self._is_list_complete = True
        self._last_saved: str | None = None
        #: The paths that notices have named since ``_period_started_at``.
        self._named: Final[dict[str, set[str]]] = collections.defaultdict(set)
        self._period_started_at = -math.inf
        self._map_key: object = None

    def begin_call(self, map_key: object) -> None:
        is_due = map_key != self._map_key or time.monotonic() - self._period_started_at > _NOTICE_INTERVAL_S
        if is_due and _is_interactive():
            self._named.clear()
            self._map_key = map_key
            self._period_started_at = time.monotonic()

    def add(self, section: Section, reasons: Mapping[str, str | None]) -> None:
        """Record some paths, each with an optional reason."""
        lines = {}
        for path, reason in sorted(reasons.items()):
            name = show_path(path)
            lines[path] = name if reason is None else f"{name}: {reason}"
        self._save(section, [line for path, line in lines.items() if self._lines[section].get(path) != line])
        self._lines[section].update(lines)
        if _is_interactive() or section in (Section.REFUSED, Section.NOT_DELETED):
            self._announce(section, lines)

    @property
    def has_missing_outputs(self) -> bool:
        return bool(self._lines[Section.UNSHARED] or self._lines[Section.REFUSED])

    def add_replaced(self, paths: Iterable[str]) -> None:
        self.add(Section.TRACKED, dict.fromkeys(filter(_is_tracked, paths)))
        if _is_interactive() and (self._kept.replaced_count or self._kept.set_aside_count):
            NOTICES.add(
                f"Files that are replaced or set aside are kept for up to a week in:\n  {self.show_directory()}"
            )

    def show(self) -> None:
        parts = []
        for section, lines in self._lines.items():
            if lines:
                parts.append(format_list(f"{section}:", sorted(lines.values()), MAX_LISTED))
        if any(len(lines) > MAX_LISTED for lines in self._lines.values()):
            parts.append(self._refer_to_list())
        counts = []
        if self._kept.replaced_count:
            counts.append(number_of(self._kept.replaced_count, "replaced or deleted file", grouped=True))
        if self._kept.set_aside_count:
            counts.append(number_of(self._kept.set_aside_count, "set-aside file", grouped=True))
        if counts:
            parts.append(f"Kept for up to a week: {' and '.join(counts)}, in\n  {self.show_directory()}")
        if parts:
            NOTICES.add("\n".join(parts))

    def show_directory(self) -> str:
        directory = Path(self._kept.directory)
        return f"~/{directory.relative_to(Path.home())}" if directory.is_relative_to(Path.home()) else str(directory)

    def _announce(self, section: str, lines: Mapping[str, str]) -> None:
        named = self._named[section]
        new = [path for path in lines if path not in named]
        if not new or len(named) > MAX_LISTED:
            return
        room = MAX_LISTED - len(named)
        named.update(new)
        parts = []
        if room:
            parts.append(format_list(f"{section}:", [lines[path] for path in new], room))
        if len(new) > room and _is_interactive():
            parts.append(self._refer_to_list())
        if parts:
            NOTICES.add("\n".join(parts), key=f"{parts} {self._period_started_at}")

    def _refer_to_list(self) -> str:
        if not self._is_list_complete:
            return "There are more, but their list could not be saved."
        return f"There are more. The complete list is in:\n  {self.show_directory()}/{_LIST_NAME}"

    def _save(self, section: str, lines: list[str]) -> None:
        """Extend the list at once, because the program may be killed."""
        if not lines:
            return
        try:
            path = os.path.join(self._kept.directory, _LIST_NAME)
            with open(path, "a", encoding="utf-8", errors="backslashreplace") as file:
                heading = "" if section == self._last_saved else f"{section}:"
                file.write(format_list(heading, lines, len(lines)).lstrip("\n") + "\n")
            self._last_saved = section
        except OSError:  # a full disk must not fail the call
            self._is_list_complete = False


def _is_interactive() -> bool:
    return hasattr(sys, "ps1")


def _is_tracked(path: str) -> bool:
    for top in Path(path).parents:
        if os.path.exists(top / ".git"):
            index = top / ".git/index"
            version = index.stat().st_mtime_ns if os.path.exists(index) else 0
            return os.fsencode(Path(path).relative_to(top)) in _list_tracked(top, version)
    return False


@functools.lru_cache(maxsize=16)
def _list_tracked(top: Path, _version: int) -> frozenset[bytes]:
    """Run Git at the top of a work tree. Further down, a worker could have written a bare repository with commands."""
    command = ["git", "--git-dir=.git", "-c", "core.fsmonitor=", "ls-files", "-z"]
    try:
        done = subprocess.run(
            command, cwd=top, stdin=subprocess.DEVNULL, capture_output=True, timeout=_GIT_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return frozenset()
    return frozenset(done.stdout.split(b"\0"))
