"""What the drop-ins tell their program. It may create many pools, so they share their notices."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Final

from swarm.content.environment import Kind
from swarm.pool.notices import Notices

__all__: list[str] = []

MAX_LISTED: Final = 10
LOCAL_HINT: Final = "To run the calls on this machine instead, use: swarm python --local"
WAIT_HINT: Final = "To start on this machine without waiting, use: swarm python --with-local"
VARIABLE_HINT: Final = "To send a variable, use swarm python --env NAME, or env=[NAME]."
_FILES_HINT: Final = "To share them, add --files {path} before the script's name, or files=[...]."

_holder: Final[ContextVar[Caveats | None]] = ContextVar("caveats", default=None)


class Caveats:
    """One pool's warnings of the ways in which workers differ. Its calls may yet all run on this machine."""

    def __init__(self) -> None:
        self.held: Final[dict[str, None]] = {}
        self.is_released = False

    @contextlib.contextmanager
    def hold(self) -> Iterator[None]:
        """Keep back the caveats that this thread adds, unless they have been released."""
        token = _holder.set(self)
        try:
            yield
        finally:
            _holder.reset(token)
            if self.is_released:  # another thread may have done that meanwhile
                self.release()

    def release(self) -> None:
        """Log the caveats, and any later ones at once."""
        self.is_released = True
        for message in self.held.copy():
            NOTICES.add(message)
            self.held.pop(message, None)


NOTICES: Final = Notices(
    {
        Kind.MODULE: "Import them by name in the function.",
        Kind.PATH: "To share them, add --read {path} before the script's name, or read=[...].\n"
        "If calls also write there, use --files or files=[...] instead.",
        Kind.DESTINATION: _FILES_HINT,
        Kind.PROGRAM: "To send them, install them with conda, and use --with-local or --on.",
        Kind.READ_ONLY: _FILES_HINT,
        Kind.VARIABLE: VARIABLE_HINT,
        Kind.WRITTEN: _FILES_HINT,
    }
)


def warn_of_divided_chunk(function: str) -> None:
    add_caveat(
        f"calls of {function}() have run twice, first on a worker that is not isolated, "
        "because one may have changed an object that its chunk shares.",
        "To keep each chunk in one process, pass a chunksize.",
    )


def add_caveat(difference: str, remedy: str = "") -> None:
    """Warn of a difference that matters only if a worker's result counts."""
    message = f"Results may differ: {difference}\n{remedy}".rstrip()
    caveats = _holder.get()
    if caveats is None or caveats.is_released:
        NOTICES.add(message)
    else:
        caveats.held[message] = None
