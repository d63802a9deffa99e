"""The programs that the installation scripts get from conda-forge."""

import os
from pathlib import Path


def find_program(package: str, name: str, *, installer: str) -> Path:
    """Return the binary that the package's variable names, or else the one in the cache."""
    variable = f"SWARM_{package.upper()}"
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    binary = Path(os.environ.get(variable) or cache / "task-swarm" / package / "bin" / name)
    if not os.access(binary, os.X_OK):
        raise FileNotFoundError(f"{binary} not found: run {installer}, or set {variable} to the {name} binary")
    return binary
