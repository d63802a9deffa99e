"""The detection of cached directories that have lost files. Systems clean ``/var/tmp`` one file at a time."""

from __future__ import annotations

import contextlib
import csv
import os
from pathlib import Path
from typing import Final

#: Every check reads this file, so it outlives those that are rarely used.
COUNT_FILE: Final = ".file-count"


def record_files(directory: Path) -> None:
    with contextlib.suppress(OSError):  # the directory is usable without a record
        (directory / COUNT_FILE).write_text(str(_count_files(directory)))


def has_lost_files(directory: Path) -> bool:
    """Return whether a directory is known to have had more files. An intact one without a record gets one."""
    try:
        return int((directory / COUNT_FILE).read_text()) > _count_files(directory)
    except (OSError, ValueError):
        if not all(map(_is_package_complete, directory.rglob("*.dist-info"))):
            return True
    record_files(directory)
    return False


def _is_package_complete(metadata: Path) -> bool:
    """Return whether a package has the files that its installer has listed, apart from scripts and bytecode."""
    try:
        with (metadata / "RECORD").open(encoding="utf-8", newline="") as file:
            names = [row[0] for row in csv.reader(file) if row]
    except (OSError, ValueError, csv.Error):
        return False
    needed = [name for name in names if not name.startswith("..") and not name.endswith(".pyc")]
    return all(os.path.lexists(metadata.parent / name) for name in needed)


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
