"""Which files Git tracks."""

from __future__ import annotations

import functools
import os
import subprocess
from pathlib import Path
from typing import Final

__all__: list[str] = []

_GIT_TIMEOUT_S: Final = 30.0


def is_tracked(path: str) -> bool:
    for top in Path(path).parents:
        if os.path.exists(top / ".git"):
            index = top / ".git/index"
            version = index.stat().st_mtime_ns if os.path.exists(index) else 0
            return os.fsencode(Path(path).relative_to(top)) in _list_tracked(top, version)
    return False


@functools.lru_cache(maxsize=16)
def _list_tracked(top: Path, _version: int) -> frozenset[bytes]:
    """Run Git at the top of a work tree. Further down, a worker could have written a bare repository with commands."""
    command = ["git", "--git-dir=.git", "-c", "core.fsmonitor=", "ls-files", "-z"]
    try:
        done = subprocess.run(
            command, cwd=top, stdin=subprocess.DEVNULL, capture_output=True, timeout=_GIT_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return frozenset()
    return frozenset(done.stdout.split(b"\0"))
