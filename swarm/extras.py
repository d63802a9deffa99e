"""Installation hints for optional dependencies."""

from __future__ import annotations

import shlex
import sys


def install_hint(*packages: str) -> str:
    """Return a command that installs packages into the running environment.

    It names the packages instead of the project's extra, because the project is not on PyPI.
    """
    return shlex.join([sys.executable, "-m", "pip", "install", *packages])
