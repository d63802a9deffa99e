"""Atomic output files, with an early check that they are writable.

A file is written under a temporary name in the same directory, then renamed, keeping the previous file's mode. Devices
and pipes are written in place, and symlinks are preserved.
"""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import signal
import stat
import sys
import tempfile
from collections.abc import Iterator
from types import FrameType
from typing import IO, Any, Final, NoReturn

from swarm.errors import ConfigurationError, SwarmError

WRITE_BITS: Final = stat.S_IWUSR | stat.S_IWGRP | stat.S_IWOTH
#: The mode of a new file, before the umask.
NEW_MODE: Final = 0o666


def check_outfile(name: str) -> None:
    """Check that a file is writable before a long job starts, without creating or changing it.

    Raises:
        ConfigurationError: The name is empty, or the file is write-protected.
        OSError: The file cannot be written. The error's ``filename`` is ``name``.
    """
    if not name:
        raise ConfigurationError("the output file name is empty", hint="pass a file name, or omit -o")
    with _with_filename(name):
        existing = _stat(name)
        if stat.S_ISDIR(existing.st_mode) if existing else not os.path.basename(name):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR))
        if existing and stat.S_ISSOCK(existing.st_mode):
            raise OSError(errno.ENXIO, "is a socket")
        if existing and not stat.S_ISREG(existing.st_mode):
            if not os.access(name, os.W_OK):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
            return
        if existing:
            # Respect a read-only mode even for the superuser, who could write the file anyway.
            if not existing.st_mode & WRITE_BITS:
                raise ConfigurationError(
                    f"{name} is write-protected", hint=f"run chmod u+w {name}, or choose another file"
                )
            os.close(os.open(name, os.O_WRONLY | os.O_CLOEXEC))
        with tempfile.TemporaryFile(dir=os.path.dirname(os.path.realpath(name))):
            pass  # the directory is writable


@contextlib.contextmanager
def open_outfile(name: str, mode: str = "w", *, encoding: str = "utf-8", private: bool = False) -> Iterator[IO[Any]]:
    """Open a file for writing. It replaces any existing file only if the block succeeds.

    Args:
        name: The path. Symlinks are followed.
        mode: ``w`` for text or ``wb`` for bytes.
        encoding: The text encoding.
        private: Make the file readable only by its owner, regardless of its previous mode.

    Raises:
        OSError: The file cannot be created. The error's ``filename`` is ``name``.
        SwarmError: Writing failed, for example because the disk is full.
    """
    text = {} if "b" in mode else {"encoding": encoding, "newline": ""}
    existing = _stat(name)
    if existing and not stat.S_ISREG(existing.st_mode):
        with translate_write_errors(name), open(name, mode, **text) as file:  # type: ignore[call-overload]
            yield file
        return
    path = os.path.realpath(name)
    temporary_path = os.path.join(os.path.dirname(path), f".swarm-{secrets.token_hex(8)}.part")
    # Restrict access before any data is written.
    first_mode = stat.S_IRUSR | stat.S_IWUSR if existing or private else NEW_MODE
    with _with_filename(name):
        descriptor = os.open(temporary_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, first_mode)
    try:
        with (
            translate_write_errors(name, hint="the partial file was removed"),
            open(descriptor, mode, **text) as file,  # type: ignore[call-overload]
        ):
            yield file
            if existing and not private:
                _copy_permissions(existing, descriptor)
        with _with_filename(name):
            os.replace(temporary_path, path)
    except BaseException:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary_path)
        raise


@contextlib.contextmanager
def clean_up_on_signals() -> Iterator[None]:
    """Turn SIGTERM and SIGHUP into ``SystemExit``, so that partial files are removed."""

    def exit_on_signal(number: int, _: FrameType | None) -> NoReturn:
        sys.exit(128 + number)  # the shell convention

    # Ignored signals stay ignored, as under nohup.
    signals = [signum for signum in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(signum) is signal.SIG_DFL]
    try:
        for signum in signals:
            signal.signal(signum, exit_on_signal)
        yield
    finally:
        for signum in signals:
            signal.signal(signum, signal.SIG_DFL)


def _stat(name: str) -> os.stat_result | None:
    try:
        return os.stat(name)
    except FileNotFoundError:
        return None


def _copy_permissions(existing: os.stat_result, descriptor: int) -> None:
    """Give a new file the old file's mode and, if permitted, its owner."""
    current = os.fstat(descriptor)
    if (current.st_uid, current.st_gid) != (existing.st_uid, existing.st_gid):
        with contextlib.suppress(PermissionError):
            os.fchown(descriptor, existing.st_uid, existing.st_gid)
    with contextlib.suppress(PermissionError):  # a file system without modes
        os.fchmod(descriptor, stat.S_IMODE(existing.st_mode))


@contextlib.contextmanager
def _with_filename(name: str) -> Iterator[None]:
    """Make an ``OSError`` refer to the user's file instead of a temporary one."""
    try:
        yield
    except OSError as exc:
        raise OSError(exc.errno, exc.strerror, name) from exc


@contextlib.contextmanager
def translate_write_errors(name: str, *, hint: str | None = None) -> Iterator[None]:
    """Convert write errors, which lack a file name, to ``SwarmError``. A broken pipe is passed through."""
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as exc:
        if exc.filename is not None:
            raise
        raise SwarmError(f"cannot write {name}: {exc.strerror}", hint=hint) from exc
