"""Changes to the caller's files that leave each one whole, and the versions that are kept."""

from __future__ import annotations

import collections
import contextlib
import functools
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

__all__: list[str] = []

STAGING_PREFIX: Final = ".swarm-staged-"
KEPT_S: Final = 7 * 24 * 3600
_ABANDONED_S: Final = 24 * 3600
#: The kernel can stop a write between two pages.
_PAGE_BYTES: Final = 4096


class KeptFiles:
    """The directory for the files that one program's calls replace or delete, and for those that are set aside."""

    def __init__(self) -> None:
        self._versions: Final[collections.Counter[str]] = collections.Counter()
        self.replaced_count = 0
        self.set_aside_count = 0

    @functools.cached_property
    def directory(self) -> str:
        return tempfile.mkdtemp(prefix=time.strftime("%Y%m%d-%H%M-"), dir=open_state_directory("files"))

    def keep_replaced(self, path: str) -> None:
        target = self._name("replaced", path)
        try:
            os.link(path, target)
        except OSError:  # it is on another file system
            shutil.copy2(path, target)
        self.replaced_count += 1

    def set_aside(self, path: str, content: Iterable[bytes]) -> None:
        with open(self._name("set-aside", path), "xb") as file:
            file.writelines(content)
        self.set_aside_count += 1

    def _name(self, section: str, path: str) -> str:
        """Return a new path. Each version has its own tree, so no file is in the way of another's parent."""
        os.utime(self.directory)
        while True:
            self._versions[section + path] += 1
            version = self._versions[section + path]
            top = section if version == 1 else f"{section}-{version}"
            target = f"{self.directory}/{top}{path}"
            with contextlib.suppress(FileExistsError, NotADirectoryError):
                os.makedirs(os.path.dirname(target), exist_ok=True)
                if not os.path.lexists(target):
                    return target


def open_state_directory(section: str) -> Path:
    """Return a private directory, after deleting those of its subdirectories that have not changed for a week."""
    directory = Path(os.path.expanduser(os.environ.get("XDG_STATE_HOME") or "~/.local/state"), "task-swarm", section)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for old in directory.iterdir():
        with contextlib.suppress(OSError):
            if time.time() - old.stat().st_mtime > KEPT_S:
                shutil.rmtree(old)
    return directory


def stage(path: str, content: Iterable[bytes], cleanup: contextlib.ExitStack) -> str:
    """Write a hidden file that can be renamed to a path, and return its name."""
    directory = next(filter(Path.is_dir, Path(path).parents))
    staged = directory / f"{STAGING_PREFIX}{os.urandom(8).hex()}"
    cleanup.callback(staged.unlink, missing_ok=True)
    with staged.open("xb") as file:
        file.writelines(content)
    return str(staged)


def remove_abandoned(staged: str) -> None:
    """Remove a staged file if a killed program has left it."""
    with contextlib.suppress(OSError):
        if time.time() - os.lstat(staged).st_ctime > _ABANDONED_S:
            os.unlink(staged)


def append_all(pairs: Iterable[tuple[str, str]]) -> None:
    """Append all staged files to their paths, or none. They change in place, because the program may have them open."""
    with contextlib.ExitStack() as undo:
        for staged, path in pairs:
            undo.callback(os.truncate, path, os.path.getsize(path))
            _append(staged, path)
        undo.pop_all()


def _append(staged: str, path: str) -> None:
    """Leave a write that a signal could cut short to another process, which finishes it even if this one is killed."""
    with open(staged, "rb") as source, open(path, "ab") as target:
        if target.tell() % _PAGE_BYTES + os.path.getsize(staged) <= _PAGE_BYTES:
            target.write(source.read())
            return
        command = [shutil.which("cat", path=os.defpath) or "cat"]
        done = subprocess.run(
            command, stdin=source, stdout=target, stderr=subprocess.PIPE, start_new_session=True, check=False
        )
    if done.returncode:
        raise OSError(f"cannot append to {path}: {os.fsdecode(done.stderr).strip() or 'the write was stopped'}")
