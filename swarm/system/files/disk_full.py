"""Recognition of the errors that a full disk causes in files and in SQLite."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from swarm.errors import StoreFull

#: Errors for a full disk, an exceeded quota and a file size limit.
DISK_FULL_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
_SQLITE_ERRORS: Final = frozenset({"SQLITE_FULL", "SQLITE_IOERR_WRITE", "SQLITE_IOERR_SHMSIZE"})


def is_out_of_space(error: BaseException | None) -> bool:
    """Return whether an error, or the one that caused it, is due to a lack of space."""
    if error is None:
        return False
    if isinstance(error, OSError):
        return error.errno in DISK_FULL_ERRNOS
    if getattr(error, "sqlite_errorname", None) in _SQLITE_ERRORS:
        return True
    return is_out_of_space(error.__cause__)


@contextmanager
def translate_disk_full(path: Path) -> Iterator[None]:
    """Raise ``StoreFull`` in place of any error that is due to a lack of space."""
    try:
        yield
    except StoreFull:
        raise
    except Exception as exc:
        if is_out_of_space(exc):
            raise StoreFull(str(path)) from exc
        raise
