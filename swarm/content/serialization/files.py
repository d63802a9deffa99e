"""Files that a function returns."""

from __future__ import annotations

import errno
import filecmp
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from swarm.content.call_values import FileName, name_file
from swarm.errors import MalformedInput

_CHUNK_BYTES: Final = 1024 * 1024


class File:
    """A file in a function's result. The function returns ``File(path)``, and the caller calls ``save``.

    Attributes:
        name: The file's name, without directories.
        path: The absolute path, or None if the file was received from a worker.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path: Path | None = Path(path).absolute()
        self.name = name_file(self.path)

    def __repr__(self) -> str:
        return f"<swarm.File {self.name!r}>"

    @property
    def size_bytes(self) -> int:
        return os.path.getsize(str(self.path))

    def save(self, destination: str | os.PathLike[str]) -> Path:
        """Write the content to a file, and return its path. An existing file is replaced only on success.

        Args:
            destination: The path of the file, or an existing directory in which to save it under ``name``.
                The worker chooses that name, so it cannot be that of a hidden file, or replace other content.

        Raises:
            OSError: The file cannot be written.
            SwarmError: The content cannot be downloaded.
        """
        target = Path(destination)
        is_named_by_sender = target.is_dir() or os.fspath(destination).endswith(os.sep)
        if is_named_by_sender:
            target /= self.name
            if self.name.startswith(".") or not self.name.isprintable():
                raise PermissionError(errno.EPERM, "To save a file with such a name, pass its full path", str(target))
        if target.exists() and not target.is_file():
            raise FileExistsError(errno.EEXIST, "Not a regular file", str(target))
        temporary = target.with_name(f".swarm-{os.urandom(8).hex()}.part")
        try:
            output = temporary.open("xb")
        except OSError as exc:
            raise OSError(exc.errno, exc.strerror, str(target)) from None
        try:
            with output:
                if target.exists():
                    os.chmod(temporary, target.stat().st_mode & 0o777)
                output.writelines(self._read())
            if is_named_by_sender and os.path.lexists(target) and not filecmp.cmp(temporary, target, shallow=False):
                raise FileExistsError(errno.EEXIST, "The file exists; to replace it, pass its full path", str(target))
            temporary.replace(target)
        finally:
            temporary.unlink(missing_ok=True)
        return target

    def _read(self) -> Iterator[bytes]:
        with open(str(self.path), "rb") as source:
            while chunk := source.read(_CHUNK_BYTES):
                yield chunk


class ReceivedFile(File):
    """A returned file whose content is downloaded when it is saved. An invalid name raises ``ValueError``."""

    def __init__(self, name: str, size_bytes: int, stream: Callable[[], Iterator[bytes]]) -> None:
        self.path = None
        self.name = msgspec.convert(name, FileName)
        self._size_bytes = size_bytes
        self._stream = stream

    @property
    def size_bytes(self) -> int:
        return self._size_bytes

    def _read(self) -> Iterator[bytes]:
        received_bytes = 0
        for chunk in self._stream():
            received_bytes += len(chunk)
            if received_bytes > self._size_bytes:
                break
            yield chunk
        if received_bytes != self._size_bytes:
            raise MalformedInput(f"the returned file {self.name!r} does not have its declared size")
