"""The import of this package's modules into a program's processes, whose environment need not have this project."""

from __future__ import annotations

import importlib
import pkgutil
from types import ModuleType

__all__: list[str] = []


def load(name: str) -> ModuleType:
    """Import one of this project's modules, at any time and from any thread."""
    return importlib.import_module(name)


class Reference:
    """A function of this project. Its pickle can be loaded by any new interpreter of the program's environment."""

    def __init__(self, module: str, name: str) -> None:
        self._path = f"{module}:{name}"

    def __reduce__(self) -> tuple[object, ...]:
        return pkgutil.resolve_name, (self._path,)
