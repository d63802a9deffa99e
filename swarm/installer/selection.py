"""The files that select an installation's version. Restoring a copy of them undoes an upgrade.

Like ``install``, this needs only the standard library.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection
from pathlib import Path
from typing import Final

SELECTION_FILE: Final = "task-swarm.pth"
#: A copy of the selection before the last installation.
PREVIOUS_SELECTION: Final = "previous-selection"
_PATTERNS: Final = (f"lib/*/site-packages/{SELECTION_FILE}", f"Lib/site-packages/{SELECTION_FILE}", "pyvenv.cfg")
#: Windows has no such link. There, the environment's python.exe reads ``pyvenv.cfg``.
_INTERPRETER_LINK: Final = "bin/python"


def read_selection(home: Path) -> str:
    """Return a copy of the selection. It covers the interpreter too, because an upgrade can replace that."""
    files = {path.relative_to(home).as_posix(): path.read_text(encoding="utf-8") for path in _list_files(home)}
    link = home / _INTERPRETER_LINK
    return json.dumps({"files": files, "interpreter": os.readlink(link) if link.is_symlink() else None})


def restore_selection(home: Path, selection: str) -> None:
    """Select the version of a copy again."""
    if selection == read_selection(home):
        return
    saved = json.loads(selection)
    temporary = home / f"restoring-{os.getpid()}"
    for name, text in saved["files"].items():
        temporary.write_text(text, encoding="utf-8")
        temporary.replace(home / name)
    if saved["interpreter"] is not None:
        temporary.symlink_to(saved["interpreter"])
        temporary.replace(home / _INTERPRETER_LINK)
    remove_selection_files(home, keep=[home / name for name in saved["files"]])


def remove_selection_files(home: Path, *, keep: Collection[Path]) -> None:
    """Remove the files of other minor versions of Python. The directories that they name would be kept for ever."""
    for path in _list_files(home):
        if path not in keep:
            path.unlink()


def _list_files(home: Path) -> list[Path]:
    return [path for pattern in _PATTERNS for path in sorted(home.glob(pattern))]
