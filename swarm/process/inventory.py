"""The detection of cached directories that have lost files. Systems clean ``/var/tmp`` one file at a time."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Final

__all__: list[str] = []

#: Every check reads this file, so it outlives those that are rarely used.
COUNT_FILE: Final = ".file-count"


def record_files(directory: Path) -> None:
    with contextlib.suppress(OSError):  # the directory is usable without a record
        (directory / COUNT_FILE).write_text(str(_count_files(directory)))


def has_lost_files(directory: Path) -> bool:
    """Return whether a directory is known to have had more files."""
    try:
        return int((directory / COUNT_FILE).read_text()) > _count_files(directory)
    except (OSError, ValueError):
        return False


def _count_files(directory: Path) -> int:
    """Count the regular files without following links. Bytecode comes and goes, so it is left out."""
    count = 0
    pending = [str(directory)]
    while pending:
        for entry in list(os.scandir(pending.pop())):
            if entry.is_dir(follow_symlinks=False):
                pending.append(entry.path)
            elif entry.is_file(follow_symlinks=False) and not entry.name.endswith((".pyc", COUNT_FILE)):
                count += 1
    return count
