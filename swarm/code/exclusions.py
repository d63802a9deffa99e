"""The files that are never sent: hidden files, keys, and those that Git ignores."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

from pathspec import GitIgnoreSpec

from swarm.functions.distributions import SITE_DIRECTORIES

__all__: list[str] = []

_KEY_SUFFIXES: Final = frozenset({".env", ".jks", ".kdbx", ".key", ".p12", ".pem", ".pfx", ".ppk"})
_KEY_MARK: Final = b"PRIVATE KEY-----"
_KEY_HEAD_BYTES: Final = 16 * 1024


class Exclusions:
    """The rules for one bundle. Each ignore file is read once."""

    def __init__(self) -> None:
        self._specs: dict[Path, GitIgnoreSpec] = {}

    def explain(self, path: Path, root: Path) -> str | None:
        """Return why a path below a project's directory must not be sent, or None. A link's target counts too."""
        return self._explain_one(path, root) or self._explain_one(path.resolve(), root.resolve())

    def _explain_one(self, path: Path, root: Path) -> str | None:
        if any(name.startswith(".") for name in path.relative_to(os.path.commonpath([path, root])).parts):
            return "it is hidden"
        if path.suffix != ".py" and path.is_file() and _is_key(path):
            return "it looks like a key"
        return "Git ignores it" if self._is_ignored(path) else None

    def _is_ignored(self, path: Path) -> bool:
        suffix = "/" if path.is_dir() else ""
        for directory in path.parents:
            if directory.name in SITE_DIRECTORIES:  # a virtual environment ignores everything
                break
            verdict = self._get_spec(directory).check_file(path.relative_to(directory).as_posix() + suffix).include
            if verdict is not None:
                return verdict
            if (directory / ".git").exists():
                break
        return False

    def _get_spec(self, directory: Path) -> GitIgnoreSpec:
        if directory not in self._specs:
            files = filter(Path.is_file, (directory / ".git" / "info" / "exclude", directory / ".gitignore"))
            texts = (file.read_text(encoding="utf-8-sig", errors="replace") for file in files)
            lines = (line for text in texts for line in text.splitlines())
            self._specs[directory] = GitIgnoreSpec.from_lines(filter(_is_valid_pattern, lines))
        return self._specs[directory]


def _is_valid_pattern(line: str) -> bool:
    """Return False for a line that Git skips too, such as one that ends with a backslash."""
    try:
        GitIgnoreSpec.from_lines([line])
    except (ValueError, re.error):
        return False
    return True


def _is_key(file: Path) -> bool:
    if file.suffix.lower() in _KEY_SUFFIXES:
        return True
    with file.open("rb") as stream:
        return _KEY_MARK in stream.read(_KEY_HEAD_BYTES)
