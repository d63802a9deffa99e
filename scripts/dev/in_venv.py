"""Re-execution of scripts in the project's virtual environment."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
#: Records the interpreter that was tried, to prevent an endless loop.
ENTERED = "SWARM_SCRIPT_PYTHON"


def need(*packages: str) -> None:
    """Restart the script in the virtual environment if a module is missing, or exit with a hint."""
    missing = [package for package in packages if importlib.util.find_spec(package) is None]
    if not missing:
        os.environ.pop(ENTERED, None)  # child processes would reject it as an unknown setting
        return
    environment = Path(os.path.normpath(ROOT / os.environ.get("SWARM_VENV", ".venv")))  # as scripts/setup reads it
    python = environment / "bin" / "python"
    if python.exists() and os.environ.get(ENTERED) != str(python):
        os.environ[ENTERED] = str(python)
        with contextlib.suppress(OSError):  # not executable; reported below
            os.execv(python, [str(python), *sys.argv])  # noqa: S606 -- no shell is wanted
    sys.exit(f"error: {missing[0]} is not installed\n       run ./scripts/setup dev to install it")
