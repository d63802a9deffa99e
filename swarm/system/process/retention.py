"""The expiry of what programs leave on the disk, and the limit that all journals and private roots share."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import shutil
import stat
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from types import SimpleNamespace
from typing import Final

from swarm.errors import ConfigurationError
from swarm.system.process.xdg import get_xdg_home

if sys.platform == "win32":
    import os as posix
else:
    import posix  # a recorder wraps the functions of os

KEPT_S: Final = 7 * 24 * 3600
LIMIT_VARIABLE: Final = "SWARM_JOURNAL_MB"
#: The sections of the state directory to which the limit applies.
JOURNALS: Final = "runs"
PRIVATE_ROOTS: Final = "private-roots"
#: A file with this suffix is beside a journal from its run's first result until that ends without an exception.
UNFINISHED: Final = ".unfinished"
_DEFAULT_LIMIT_BYTES: Final = 10_000_000_000
_MAX_DISK_SHARE: Final = 0.1
#: Finished runs make way for new ones while more than this share of the limit is in use.
_MAX_FINISHED_SHARE: Final = 0.5
#: A journal is compared with the limit whenever it has grown by this much.
_STEP_BYTES: Final = 32_000
#: A measurement stays valid for this multiple of the time that it took.
_VALIDITY: Final = 200
#: The same for a private root, which can grow at the speed of the network.
_ROOT_VALIDITY: Final = 30
_ROOT_SHARE: Final = 0.1
#: The links to a root's working copy and to the directory in which that is saved.
_COPY_LINK: Final = "working-copy"
_ORIGINAL_LINK: Final = "original"

#: The size of everything but one journal. Forks inherit it, so that a new process need not measure.
_others: Final = SimpleNamespace(journal=None, size_bytes=0, valid_until=0.0)


def open_state_directory(section: str) -> Path:
    """Return a private directory, which is created if necessary."""
    directory = _locate_state() / section
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    return directory


def list_state_directory(section: str) -> list[Path]:
    return list((_locate_state() / section).iterdir())


def name_entry(text: str) -> str:
    """Return the name under which the state directory has a command or a script."""
    return hashlib.sha256(os.fsencode(text)).hexdigest()[:16]


def identify_run(journal: str) -> str:
    """Return the part of a journal's stem that stays the same if it is resumed with other arguments."""
    return journal.rpartition("-")[2]


def has_expired(path: Path, kept_s: float = KEPT_S) -> bool:
    return time.time() - _read_time(path) > kept_s


def sort_latest_first(paths: Iterable[Path]) -> list[Path]:
    return sorted(paths, key=_read_time, reverse=True)


def measure_tree(path: str | Path) -> int:
    """Return the size of a file, or of all files below a directory."""
    try:
        status = posix.stat(path, follow_symlinks=False)
        if stat.S_ISDIR(status.st_mode):
            return sum(measure_tree(f"{path}/{name}") for name in posix.listdir(path))
    except OSError:  # another program has removed it
        return 0
    return status.st_size


def read_chosen_limit() -> int | None:
    """Return the limit in bytes that the user has set, if any. Zero turns recording off."""
    text = os.environ.get(LIMIT_VARIABLE, "").strip()
    if not text:
        return None
    if not text.isdecimal():
        raise ConfigurationError(
            f"{LIMIT_VARIABLE} must be a whole number of megabytes, not {text!r}", hint="0 turns recording off"
        )
    return int(text) * 1_000_000


def is_recording_off() -> bool:
    return read_chosen_limit() == 0


def is_at_limit() -> bool:
    used_bytes = _measure_used()
    return used_bytes >= _compute_limit(used_bytes)


def count_excess_bytes() -> int:
    """Return how much of the finished runs should be deleted, if that is positive."""
    if is_recording_off():
        return 0  # this run needs no room
    used_bytes = _measure_used()
    return used_bytes - int(_compute_limit(used_bytes) * _MAX_FINISHED_SHARE)


class Allowance:
    """One writer's check of a journal against the limit."""

    def __init__(self, journal: str) -> None:
        self._journal: Final = journal
        # The program checks what is there. Otherwise, each new process would measure all journals and private roots.
        self._checked_bytes = measure_tree(journal)

    def has_room(self, size_bytes: int) -> bool:
        """Return whether the journal may grow by some bytes."""
        own_bytes = measure_tree(self._journal)
        if own_bytes + size_bytes < self._checked_bytes + _STEP_BYTES:
            return True
        used_bytes = own_bytes + self._measure_others()
        if used_bytes + size_bytes > _compute_limit(used_bytes):
            return False
        self._checked_bytes = own_bytes
        return True

    def _measure_others(self) -> int:
        started_at = time.monotonic()
        if _others.journal != self._journal or started_at > _others.valid_until:
            _others.journal = self._journal
            _others.size_bytes = max(0, _measure_used() - measure_tree(self._journal))
            _others.valid_until = started_at + (time.monotonic() - started_at) * _VALIDITY
        return int(_others.size_bytes)


class RootAllowance:
    """The check of a running private root against the limit.

    A root may always grow by a share of the limit after the first check. Otherwise, large inputs or another run's
    journal would stop hosts whose results need hardly any room.

    Args:
        temporary: The directory that has the root if the state directory does not.
    """

    def __init__(self, temporary: str) -> None:
        self._temporary: Final = temporary
        self._first_bytes: int | None = None
        self._valid_until = 0.0
        self._has_room = True

    def has_room(self) -> bool:
        started_at = time.monotonic()
        if self._has_room and started_at >= self._valid_until:
            roots_bytes = measure_tree(_locate_state() / PRIVATE_ROOTS) + measure_tree(self._temporary)
            copy = f"{self._temporary}/{_COPY_LINK}/"  # with the slash, the link is followed
            copy_bytes = measure_tree(copy)
            roots_bytes += max(0, copy_bytes - measure_tree(f"{self._temporary}/{_ORIGINAL_LINK}/"))
            used_bytes = roots_bytes + measure_tree(_locate_state() / JOURNALS)
            if self._first_bytes is None:
                self._first_bytes = roots_bytes
            grown_bytes = roots_bytes - self._first_bytes
            self._has_room = _fits(_locate_state(), used_bytes, grown_bytes) and _fits(copy, copy_bytes, grown_bytes)
            self._valid_until = started_at + (time.monotonic() - started_at) * _ROOT_VALIDITY
        return self._has_room


def _fits(directory: str | Path, used_bytes: int, grown_bytes: int) -> bool:
    limit_bytes = read_chosen_limit() or _compute_default_limit(directory, used_bytes)
    return used_bytes < limit_bytes or grown_bytes < limit_bytes * _ROOT_SHARE


def note_working_copy(temporary: Path, original: Path, copy: Path) -> None:
    """Let a ``RootAllowance`` measure a working copy, which has its own disk and grows even if it cannot be saved."""
    (temporary / _ORIGINAL_LINK).symlink_to(original)
    (temporary / _COPY_LINK).symlink_to(copy)


@functools.cache
def get_root_allowance(temporary: str) -> RootAllowance:
    """Return the allowance that all pools of a private root share."""
    return RootAllowance(temporary)


def _compute_limit(used_bytes: int) -> int:
    if (chosen := read_chosen_limit()) is not None:
        return chosen
    return _compute_default_limit(_locate_state(), used_bytes)


def _compute_default_limit(directory: str | Path, used_bytes: int) -> int:
    with contextlib.suppress(OSError):
        return min(_DEFAULT_LIMIT_BYTES, int((shutil.disk_usage(directory).free + used_bytes) * _MAX_DISK_SHARE))
    return _DEFAULT_LIMIT_BYTES


def _measure_used() -> int:
    return sum(measure_tree(_locate_state() / section) for section in (JOURNALS, PRIVATE_ROOTS))


def _locate_state() -> Path:
    return get_xdg_home("state") / "task-swarm"


def _read_time(path: Path) -> float:
    try:
        return path.lstat().st_mtime
    except OSError:  # another program has removed it
        return 0.0


def delete_tree(directory: Path) -> None:
    """Delete as much as possible of a directory that may have read-only subdirectories."""
    for parent, names, files in os.walk(directory):
        # Windows cannot delete a read-only file.
        for name in names + files if sys.platform == "win32" else names:
            path = os.path.join(parent, name)
            if not os.path.islink(path):
                with contextlib.suppress(OSError):
                    os.chmod(path, 0o700)
    shutil.rmtree(directory, ignore_errors=True)
