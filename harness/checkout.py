"""The files of this checkout. This needs only the standard library and Git."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

PROJECT = Path(__file__).parents[1]
PACKAGES = ("swarm", "rendezvous")


def list_project_files() -> list[Path]:
    """Return the relative paths of the files that Git does not ignore, including uncommitted ones."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    done = subprocess.run(command, cwd=PROJECT, stdout=subprocess.PIPE, check=False)
    if done.returncode:
        sys.exit("error: this needs a clone of the repository that Git can read")
    return sorted(Path(name) for name in os.fsdecode(done.stdout).split("\0") if (PROJECT / name).is_file())
