"""Changes to the caller's files that leave each one whole, and that never destroy a version unseen."""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple, Self

from swarm.apps.functions.privacy.listing import STAGING_PREFIX
from swarm.ipfs.file_archive import Action, digest_pieces, find_entry, read_file
from swarm.system.platform.files import exchange_paths, rename_exclusively

#: A file with this prefix may be the only copy of a user's version, so nothing cleans it away after a kill.
_DISPLACED_PREFIX: Final = ".swarm-replaced-"
#: With the prefix, this many characters fit the 255 bytes of a name.
_NAME_CHARS: Final = 50
#: The kernel can stop a write between two pages.
_PAGE_BYTES: Final = 4096


class Conflict(Exception):
    """A call has changed a file that is no longer as it saw it. The argument is its path."""


class Displaced(NamedTuple):
    """A version that was replaced or deleted, and the hidden name that it has until its transaction ends."""

    path: str
    hidden: str
    digest: bytes | None


class Transaction:
    """Changes that are all undone if an exception ends their ``with`` block.

    The user may save a file at any moment. Each old version is therefore first moved to a hidden name, and only then
    compared with the expected digest. A difference raises ``Conflict``.

    Args:
        keep: Gets the path and the hidden name of a version that cannot be put back, because there is a newer one.
        on_appended: Gets a path as soon as it has been extended.
    """

    def __init__(self, keep: Callable[[str, str], None], on_appended: Callable[[str], None] = lambda _: None) -> None:
        self._on_appended: Final = on_appended
        self.displaced: Final[list[Displaced]] = []
        self._keep: Final = keep
        self._undo: Final = contextlib.ExitStack()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            self._undo.close()
            return
        for version in self.displaced:
            os.unlink(version.hidden)

    def create(self, staged: str, path: str, digest: bytes) -> None:
        try:
            rename_exclusively(staged, path)
        except FileExistsError:
            raise Conflict(path) from None
        self._undo.callback(self._withdraw, path, digest)

    def replace(self, staged: str, path: str, digest: bytes, old_digest: bytes | None) -> None:
        if digest == old_digest and self._update_status(staged, path, digest):
            return
        hidden = _choose_hidden_name(path, os.path.dirname(path))
        os.rename(staged, hidden)
        try:
            is_exchanged = exchange_paths(hidden, path)
        except OSError as exc:
            os.unlink(hidden)
            if isinstance(exc, FileNotFoundError):
                raise Conflict(path) from None
            raise
        if is_exchanged:
            self._undo.callback(self._put_back, hidden, path)
            self._undo.callback(self._withdraw, path, digest)
            self._compare(Displaced(path, hidden, old_digest))
        else:
            os.rename(hidden, staged)
            self.delete(path, old_digest, os.path.dirname(path))
            self.create(staged, path, digest)

    def delete(self, path: str, old_digest: bytes | None, directory: str) -> None:
        """Delete a file. It stays in a directory of the same file system until the transaction ends."""
        hidden = _choose_hidden_name(path, directory)
        try:
            os.rename(path, hidden)
        except (FileNotFoundError, NotADirectoryError):
            return
        except OSError as exc:
            raise OSError(exc.errno, exc.strerror, path) from None
        self._undo.callback(self._put_back, hidden, path)
        self._compare(Displaced(path, hidden, old_digest))

    def append(self, staged: str, path: str) -> None:
        """Extend a file in place, because the program may have it open."""
        self._undo.callback(_remove_appended, staged, path, os.path.getsize(path))
        _append(staged, path)
        self._on_appended(path)

    def create_directory(self, path: str) -> bool:
        """Create a directory and its parents, and return whether it is new."""
        if os.path.isdir(path):
            return False
        self.create_directory(os.path.dirname(path))
        os.mkdir(path)
        self._undo.callback(delete_directory, path)
        return True

    def delete_directory(self, path: str) -> None:
        mode = os.stat(path).st_mode
        if not delete_directory(path):
            raise Conflict(path)
        self._undo.callback(os.makedirs, path, mode, exist_ok=True)

    def _update_status(self, staged: str, path: str, digest: bytes) -> bool:
        """Try to keep a file whose content stays. A process may be about to lock it, as with an empty lock file."""
        with contextlib.suppress(FileNotFoundError, PermissionError):
            old = os.lstat(path)
            if old.st_nlink == 1 and digest_file(path) == digest:
                _set_status(path, os.stat(staged))
                self._undo.callback(_set_status, path, old)
                return True
        return False

    def _compare(self, version: Displaced) -> None:
        if version.digest is None or digest_file(version.hidden) != version.digest:
            raise Conflict(version.path)
        self.displaced.append(version)

    def _withdraw(self, path: str, digest: bytes) -> None:
        """Remove the version that this transaction wrote, but not a later one."""
        hidden = _choose_hidden_name(path, os.path.dirname(path))
        with contextlib.suppress(FileNotFoundError):
            os.rename(path, hidden)
            if digest_file(hidden) == digest:
                os.unlink(hidden)
            else:
                self._put_back(hidden, path)

    def _put_back(self, hidden: str, path: str) -> None:
        try:
            rename_exclusively(hidden, path)
        except FileExistsError:
            self._keep(path, hidden)
            os.unlink(hidden)


def digest_file(path: str) -> bytes | None:
    """Return the digest of a regular file, or None if there is none."""
    present = find_entry(path)
    if present is None or present.entry.action is not Action.FILE:
        return None
    return digest_pieces(present.read())


def delete_directory(path: str) -> bool:
    """Delete a directory if it is empty and that is allowed, and return whether it is gone."""
    with contextlib.suppress(OSError):
        if os.listdir(path) == [".DS_Store"]:
            os.unlink(f"{path}/.DS_Store")
        os.rmdir(path)
    return not os.path.isdir(path)


def _set_status(path: str, status: os.stat_result) -> None:
    os.chmod(path, stat.S_IMODE(status.st_mode))
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def _choose_hidden_name(path: str, directory: str) -> str:
    return f"{directory}/{_DISPLACED_PREFIX}{os.urandom(8).hex()}-{os.path.basename(path)[-_NAME_CHARS:]}"


def stage(path: str, content: Iterable[bytes], cleanup: contextlib.ExitStack, *, is_private: bool) -> str:
    """Write a hidden file that can be renamed to a path, and return its name."""
    directory = next(filter(Path.is_dir, Path(path).parents))
    staged = directory / f"{STAGING_PREFIX}{os.urandom(8).hex()}"
    cleanup.callback(staged.unlink, missing_ok=True)
    with open(os.open(staged, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600 if is_private else 0o666), "wb") as file:
        file.writelines(content)
    return str(staged)


def _remove_appended(staged: str, path: str, offset: int) -> None:
    """Undo all or part of an append, unless the file has changed in another way since."""
    with contextlib.suppress(OSError), open(path, "r+b") as file:
        size_bytes = file.seek(0, os.SEEK_END) - offset
        found = digest_pieces(read_file(path, offset, size_bytes))
        if size_bytes > 0 and found == digest_pieces(read_file(staged, 0, size_bytes)):
            file.truncate(offset)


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
