"""The modules that a child process needs, whichever environment it runs in."""

from __future__ import annotations

import importlib.metadata
import importlib.util
from pathlib import Path
from typing import Final

__all__: list[str] = []

#: Another version of Python needs its own build of the compiled ones.
PURE_MODULES: Final = ("attr", "attrs", "cloudpickle", "swarm", "typing_extensions")
COMPILED_MODULES: Final = ("msgspec", "orjson")


def list_compiled_requirements() -> list[str]:
    return [f"{name}=={importlib.metadata.version(name)}" for name in COMPILED_MODULES]


def locate_module(module: str) -> Path:
    spec = importlib.util.find_spec(module)
    assert spec is not None  # noqa: S101 -- the worker depends on it
    file = Path(str(spec.origin))
    return file if spec.submodule_search_locations is None else file.parent
