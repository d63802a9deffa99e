"""What the program is told about the files that its calls have replaced, and about their kept copies."""

from __future__ import annotations

import functools
import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from swarm.apps.programs.files.kept import KeptFiles
from swarm.apps.programs.notices import MAX_LISTED, NOTICES
from swarm.system.text.counts import format_list, number_of
from swarm.system.text.paths import show_path

_GIT_TIMEOUT_S: Final = 30.0


class Summary:
    """The files that the user must know about. A notebook never ends, so it is told at once."""

    def __init__(self, kept: KeptFiles) -> None:
        self._kept: Final = kept
        self._tracked: Final[set[str]] = set()

    def add_replaced(self, paths: Iterable[str]) -> None:
        self._tracked.update(map(show_path, filter(_is_tracked, paths)))
        if hasattr(sys, "ps1") and (self._kept.replaced_count or self._kept.set_aside_count):
            NOTICES.add(
                f"Files that are replaced or set aside are kept for up to a week in:\n  {self._show_directory()}"
            )

    def show(self) -> None:
        if self._tracked:
            heading = "Calls replaced or deleted these files, which Git tracks:"
            NOTICES.add(format_list(heading, sorted(self._tracked), MAX_LISTED))
        counts = []
        if self._kept.replaced_count:
            counts.append(number_of(self._kept.replaced_count, "replaced or deleted file", grouped=True))
        if self._kept.set_aside_count:
            counts.append(number_of(self._kept.set_aside_count, "set-aside file", grouped=True))
        if counts:
            NOTICES.add(f"Kept for up to a week: {' and '.join(counts)}, in\n  {self._show_directory()}")

    def _show_directory(self) -> str:
        directory = Path(self._kept.directory)
        return f"~/{directory.relative_to(Path.home())}" if directory.is_relative_to(Path.home()) else str(directory)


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
