"""Paths in messages."""

from pathlib import Path

__all__: list[str] = []


def show_path(path: Path) -> str:
    """Return a path for a message. It is relative if it is below the working directory."""
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)
