"""The data directories of private roots. Each has a lock file, and a list of the runs whose results it holds."""

from __future__ import annotations

import contextlib
import hashlib
import hmac
import itertools
import os
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarm.process import retention
from swarm.process.locks import try_lock_path

__all__: list[str] = []

_RUNS: Final = ".runs"
_SECRET: Final = ".secret"  # noqa: S105 -- it is a suffix
_SECRET_BYTES: Final = 32
#: An empty root takes a few megabytes, and it fails if its disk fills up.
_MIN_FREE_BYTES: Final = 100_000_000


@contextlib.contextmanager
def reserve_directory(command: str, script: str = "", *, is_resumed: bool = False) -> Iterator[Path | None]:
    """Yield a directory that no running program has, or None if there is no room to keep one.

    A command gets its last directory, which has its results. With new arguments, it gets that of its script. Another
    command's unfinished run may be resumed at any time, so its directory is taken only to reuse results from there.
    """
    parent = retention.open_state_directory(retention.PRIVATE_ROOTS)
    hint = parent / f"command-{_name(command)}"
    script_hint = parent / f"script-{_name(script or command)}"
    known = [name for name in map(_read_hint, (hint, script_hint)) if name]

    def may_take(name: str) -> bool:
        directory = parent / name
        if not _list_unfinished(directory) or _find_last_hint(directory, "command") == hint:
            return True
        return is_resumed and (name in known or not _find_last_hint(directory, "script"))  # 0.5.0 noted no scripts

    preferred = list(filter(may_take, known))
    is_needed = any(_list_unfinished(parent / name) for name in preferred)
    if not is_needed and (retention.is_at_limit() or shutil.disk_usage(parent).free < _MIN_FREE_BYTES):
        yield None
        return
    prefix = f"root-{socket.gethostname().partition('.')[0]}"  # login nodes may share a home, but not its locks
    others = filter(may_take, (f"{prefix}-{number}" for number in itertools.count(1)))
    for name in itertools.chain(preferred, others):
        with try_lock_path(parent / f"{name}.lock", "w") as is_locked:
            if is_locked:
                hint.write_text(name)
                earlier = _read_hint(script_hint)
                if earlier in ("", name) or not _list_unfinished(parent / earlier):
                    script_hint.write_text(name)
                directory = parent / name
                directory.with_suffix(_RUNS).write_text("".join(f"{run}\n" for run in _list_unfinished(directory)))
                yield directory
                return


def derive_result_key(directory: Path, command: str) -> str:
    """Return a secret that lasts as long as a directory's results. Other commands there get other secrets."""
    path = directory.with_suffix(_SECRET)
    path.touch(mode=0o600)
    if path.stat().st_size != _SECRET_BYTES:
        path.write_bytes(os.urandom(_SECRET_BYTES))
    return hmac.digest(path.read_bytes(), os.fsencode(command), "sha256").hex()


def note_journal(directory: Path, journal: Path) -> None:
    """Keep a directory while a journal's run is unfinished."""
    with contextlib.suppress(OSError), directory.with_suffix(_RUNS).open("a") as file:
        print(journal.stem, file=file)


def delete_unneeded() -> None:
    """Delete the directories that have expired, and the oldest without an unfinished run while room is short."""
    with contextlib.suppress(OSError):
        parent = retention.open_state_directory(retention.PRIVATE_ROOTS)
        for path in reversed(retention.sort_latest_first(parent.glob("root-*.lock"))):
            if _is_needed(path):
                continue
            with try_lock_path(path, "a") as is_locked:
                if is_locked:
                    shutil.rmtree(path.with_suffix(""), ignore_errors=True)
                    path.with_suffix(_SECRET).unlink(missing_ok=True)
        for hint in filter(retention.has_expired, [*parent.glob("command-*"), *parent.glob("script-*")]):
            hint.unlink()


def _name(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()[:16]


def _read_hint(path: Path) -> str:
    try:
        return path.read_text()
    except FileNotFoundError:
        return ""


def _find_last_hint(directory: Path, kind: str) -> Path | None:
    """Return the hint of the command or script that has last reserved a directory."""
    hints = retention.sort_latest_first(directory.parent.glob(f"{kind}-*"))
    return next((hint for hint in hints if _read_hint(hint) == directory.name), None)


def _is_needed(lock: Path) -> bool:
    if _list_unfinished(lock.with_suffix("")):
        return True
    return not retention.has_expired(lock) and retention.count_excess_bytes() <= 0


def _list_unfinished(directory: Path) -> set[str]:
    """Return the names of the unfinished runs that can still be resumed, and that may have results in a directory."""
    if not directory.exists():
        return set()
    marks = retention.open_state_directory(retention.JOURNALS).glob(f"*/*{retention.UNFINISHED}")
    runs = {mark.stem for mark in marks}
    with contextlib.suppress(FileNotFoundError):  # 0.5.0 kept no list, so any run may need its directories
        runs &= set(directory.with_suffix(_RUNS).read_text().split())
    return runs
