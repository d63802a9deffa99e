"""Installation hints for optional dependencies."""

from __future__ import annotations

import shlex
import sys
from importlib.util import find_spec


def install_hint(*packages: str) -> str:
    """Return a command that installs packages into the running environment.

    It names the packages instead of the project's extra, because the project is not on PyPI.
    """
    if find_spec("pip") is None:  # uv creates environments without pip
        return shlex.join(["uv", "pip", "install", "--python", sys.executable, *packages])
    return shlex.join([sys.executable, "-m", "pip", "install", *packages])
