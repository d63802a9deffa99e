"""The virtual environments of the programs that benchmarks compare the swarm with."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "task-swarm"


def install_package(name: str, requirement: str) -> Path:
    """Install a package in its own environment if necessary, and return its Python. Spaces separate several."""
    environment = CACHE / name
    python, stamp = environment / "bin" / "python", environment / ".task-swarm"
    if not stamp.exists() or requirement not in stamp.read_text():
        print(f"installing {requirement} …", file=sys.stderr)
        subprocess.run([sys.executable, "-m", "venv", "--clear", environment], check=True)
        options = ("-q", "--disable-pip-version-check")
        subprocess.run([python, "-m", "pip", "install", *options, *requirement.split()], check=True)
        stamp.write_text(requirement)
    return python
