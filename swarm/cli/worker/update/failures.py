"""The last failed update of a worker. It is saved for ``swarm-worker status``, and to delay the next attempt."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

import msgspec

from swarm import __version__
from swarm.system.files.atomic import write_private

FAILURE_FILE: Final = "failed-update.json"


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """A failed update.

    Attributes:
        running: The version that stayed. The failure is forgotten once another version runs.
        script: The digest of the script that was run, if any. It is not run again before ``retry_at``.
        retry_at: A Unix time.
    """

    reason: str
    todo: str
    running: str = __version__
    script: str | None = None
    retry_at: float = 0.0


def read_failure(directory: Path) -> Failure | None:
    try:
        failure = msgspec.json.decode((directory / FAILURE_FILE).read_bytes(), type=Failure)
    except (OSError, ValueError):
        return None
    return failure if failure.running == __version__ else None


def save_failure(directory: Path, failure: Failure) -> bool:
    """Return whether the failure was saved."""
    with contextlib.suppress(OSError):
        write_private(directory / FAILURE_FILE, msgspec.json.encode(failure))
        return True
    return False
