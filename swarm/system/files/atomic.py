"""Private files that are replaced atomically and durably. A crash leaves either the old or the new content."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from swarm.system.process.portable import make_new_file_private, replace_file, sync_directory, sync_file


@contextlib.contextmanager
def atomic_file(path: Path, *, suffix: str = "part") -> Iterator[Path]:
    """Yield a temporary path that replaces ``path`` if the block succeeds.

    It takes the place of what a crash has left with the same ``suffix``, so concurrent writers need different ones.

    Raises:
        OSError: The disk is full or the directory is not writable.
    """
    temporary = path.with_name(f".{path.name}.{suffix}")
    try:
        temporary.unlink(missing_ok=True)
        temporary.touch(mode=0o600, exist_ok=False)
        make_new_file_private(str(temporary))
        yield temporary
        with temporary.open("r+b") as file:
            sync_file(file.fileno())
        replace_file(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)
    sync_directory(path.parent)


def write_private(path: Path, body: bytes) -> None:
    with atomic_file(path, suffix=os.urandom(8).hex()) as temporary:
        temporary.write_bytes(body)
