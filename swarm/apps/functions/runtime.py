"""The modules that a child process needs, whichever environment it runs in."""

from __future__ import annotations

import importlib.util
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

#: Another version of Python needs its own build of the compiled ones.
PURE_MODULES: Final = ("attr", "attrs", "cloudpickle", "swarm", "typing_extensions")
COMPILED_MODULES: Final = ("msgspec",)


def list_compiled_requirements(modules: Iterable[str] = COMPILED_MODULES) -> list[str]:
    import importlib.metadata  # it is slow to import, and rarely needed

    return [f"{name}=={importlib.metadata.version(name)}" for name in modules]


def list_project_files() -> dict[str, os.DirEntry[str]]:
    """Return the files of ``swarm`` that a worker for functions needs, in the order of their relative paths."""
    files = {}
    pending = [("swarm", str(locate_module("swarm")))]
    while pending:
        parent, directory = pending.pop()
        for entry in list(os.scandir(directory)):
            name = f"{parent}/{entry.name}"
            if entry.is_file():
                files[name] = entry
            elif entry.is_dir() and entry.name != "__pycache__" and name != "swarm/apps/crawler":
                pending.append((name, entry.path))
    return dict(sorted(files.items()))


def locate_module(module: str) -> Path:
    spec = importlib.util.find_spec(module)
    assert spec is not None  # noqa: S101 -- the worker depends on it
    file = Path(str(spec.origin))
    return file if spec.submodule_search_locations is None else file.parent
