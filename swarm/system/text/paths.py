"""Paths in messages."""

import os
from pathlib import Path


def show_path(name: Path | str | bytes) -> str:
    """Return a path for a message. It is relative if it is below the working directory."""
    path = Path(os.fsdecode(name))
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)
