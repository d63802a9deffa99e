"""The data directories of private roots. Each has a lock file, and a list of the runs whose results it holds."""

from __future__ import annotations

import contextlib
import hmac
import itertools
import os
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarm.system.process import retention
from swarm.system.process.locks import try_lock_path

#: The subdirectory with a root's inputs. Its programs can send those again.
INPUTS: Final = "inputs"
_RUNS: Final = ".runs"
_SECRET: Final = ".secret"  # noqa: S105 -- it is a suffix
_SECRET_BYTES: Final = 32
#: An empty root takes a few megabytes, and it fails if its disk fills up.
_MIN_FREE_BYTES: Final = 100_000_000


@contextlib.contextmanager
def reserve_directory(command: str, script: str = "", *, is_resumed: bool = False) -> Iterator[Path | None]:
    """Yield a directory that no running program has, or None if there is no room to keep one.

    A command gets its last directory, which has its results. Another command's unfinished run may be resumed at any
    time, so its directory is taken only to reuse results from there. ``script`` is the result of ``identify_script``.
    """
    parent = retention.open_state_directory(retention.PRIVATE_ROOTS)
    hint = parent / f"command-{retention.name_entry(command)}"

    def is_free(name: str) -> bool:
        return not _list_unfinished(parent / name) or _find_last_hint(parent / name) == hint

    preferred = _read_hint(hint)
    if is_resumed:
        preferred += _iter_resumable(parent, script)
    else:
        preferred = list(filter(is_free, preferred))
    is_needed = any(_list_unfinished(parent / name) for name in preferred)
    if not is_needed and (retention.is_at_limit() or shutil.disk_usage(parent).free < _MIN_FREE_BYTES):
        yield None
        return
    prefix = f"root-{socket.gethostname().partition('.')[0]}"  # login nodes may share a home, but not its locks
    others = filter(is_free, (f"{prefix}-{number}" for number in itertools.count(1)))
    for name in itertools.chain(preferred, others):
        with try_lock_path(parent / f"{name}.lock", "w") as is_locked:
            if is_locked:
                hint.write_text(name)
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
    """Delete the directories that have expired, and the oldest while room is short.

    One with an unfinished run loses only its inputs.
    """
    with contextlib.suppress(OSError):
        parent = retention.open_state_directory(retention.PRIVATE_ROOTS)
        for path in reversed(retention.sort_latest_first(parent.glob("root-*.lock"))):
            if not retention.has_expired(path) and retention.count_excess_bytes() <= 0:
                continue
            directory = path.with_suffix("")
            with try_lock_path(path, "a") as is_locked:
                if is_locked and _list_unfinished(directory):
                    shutil.rmtree(directory / INPUTS, ignore_errors=True)
                elif is_locked:
                    shutil.rmtree(directory, ignore_errors=True)
                    path.with_suffix(_SECRET).unlink(missing_ok=True)
        for hint in filter(retention.has_expired, parent.glob("command-*")):
            hint.unlink()


def _read_hint(hint: Path) -> list[str]:
    return [hint.read_text()] if retention.measure_tree(hint) else []


def _find_last_hint(directory: Path) -> Path | None:
    """Return the hint of the command that has last reserved a directory."""
    hints = retention.sort_latest_first(directory.parent.glob("command-*"))
    return next((hint for hint in hints if directory.name in _read_hint(hint)), None)


def _iter_resumable(parent: Path, script: str) -> Iterator[str]:
    """Yield the directories of a script's unfinished runs, the latest first."""
    folder = retention.open_state_directory(retention.JOURNALS) / retention.name_entry(script)
    runs = {
        lock.stem: set(map(retention.identify_run, _list_unfinished(lock.with_suffix(""))))
        for lock in sorted(parent.glob("root-*.lock"))
    }
    for journal in retention.sort_latest_first(folder.glob("*")):
        yield from (name for name in runs if retention.identify_run(journal.stem) in runs[name])


def _list_unfinished(directory: Path) -> set[str]:
    """Return the names of the unfinished runs that can still be resumed, and that may have results in a directory."""
    if not directory.exists():
        return set()
    marks = retention.open_state_directory(retention.JOURNALS).glob(f"*/*{retention.UNFINISHED}")
    runs = {mark.stem for mark in marks}
    with contextlib.suppress(FileNotFoundError):  # a directory stored by 0.5.0 has no list, so any run may need it
        listed = set(map(retention.identify_run, directory.with_suffix(_RUNS).read_text().split()))
        runs = {run for run in runs if retention.identify_run(run) in listed}
    return runs
