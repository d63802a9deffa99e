"""The choice between the system's bubblewrap and the copy that comes with the one-line installer's Python."""

from __future__ import annotations

import functools
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

#: The first version that has ``--disable-userns``.
_MIN_VERSION: Final = (0, 8)


def find_bubblewrap() -> str | None:
    return choose_bubblewrap(shutil.which("bwrap"), Path(sys.base_prefix, "bin/bwrap"))


def choose_bubblewrap(system: str | None, bundled: Path) -> str | None:
    """Prefer the system's copy. It gets security updates, and Ubuntu's AppArmor profile covers only that path."""
    if bundled.exists() and (system is None or (Path(system) != bundled and _read_version(system) < _MIN_VERSION)):
        return str(bundled)
    return system


@functools.cache
def _read_version(program: str) -> tuple[int, ...]:
    try:
        output = subprocess.run([program, "--version"], capture_output=True, check=False).stdout
    except OSError:
        return ()
    return tuple(map(int, re.findall(rb"\d+", output)))
