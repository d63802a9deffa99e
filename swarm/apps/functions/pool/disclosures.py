"""The notices that a program's previous run has given, so that the next one reports only what has changed."""

from __future__ import annotations

import contextlib
import hashlib
import threading
from typing import Final

from swarm.system.process.retention import has_expired
from swarm.system.process.xdg import get_xdg_home


class Disclosures:
    """The record for one scope, such as a program and its hosts. It has only digests, and expires like a journal."""

    def __init__(self, *scope: object) -> None:
        self._file: Final = get_xdg_home("state") / "task-swarm" / "notices" / _digest(scope)
        self._lock: Final = threading.Lock()
        self._current: Final[set[str]] = set()
        self._previous: set[str] = set()
        with contextlib.suppress(OSError, ValueError):
            for file in filter(has_expired, self._file.parent.iterdir()):
                file.unlink(missing_ok=True)
            self._previous = set(self._file.read_text().split())

    def record(self, key: str) -> bool:
        """Remember a notice, and return whether the previous run lacked it."""
        digest = _digest(key)
        with self._lock, contextlib.suppress(OSError):  # the next run then repeats it
            if digest not in self._current:
                self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                with self._file.open("a" if self._current else "w") as file:
                    file.write(f"{digest}\n")
                self._current.add(digest)
        return digest not in self._previous


def _digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:32]
