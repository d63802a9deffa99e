"""The distinction between the program's own modules and those of Python or an installed package."""

from __future__ import annotations

import atexit
import functools
import os
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

from swarm.apps.functions.distributions import SITE_DIRECTORIES
from swarm.apps.functions.imports import find_spec, identify
from swarm.apps.programs.encoding.pickling import MAIN

_STANDARD_LIBRARY: Final = f"{os.path.dirname(os.__file__)}/"


def list_own_modules() -> list[str]:
    """Return the program's loaded modules. Most programs have thousands of others, and may create many pools."""
    return _select_own(tuple(sys.modules))


@functools.lru_cache(maxsize=1)
def _select_own(names: tuple[str, ...]) -> list[str]:
    return list(filter(is_own, names))


def is_own(name: str) -> bool:
    """Return whether a loaded module belongs to the program, rather than to Python or an installed package."""
    module = sys.modules.get(name)
    if name == MAIN or type(module) is not ModuleType:
        return name == MAIN
    return _is_own_module(name, module)


def is_own_file(name: str) -> bool:
    """Return whether importing a module would load one of the program's files."""
    return _is_own_spec(name, find_spec(name))


@functools.cache
def _is_own_module(name: str, module: ModuleType) -> bool:
    return _is_own_spec(name, vars(module).get("__spec__"))


def _is_own_spec(name: str, spec: ModuleSpec | None) -> bool:
    if spec is None or spec.name != name or name.partition(".")[0] == "swarm":
        return False
    if str(spec.origin).startswith(_STANDARD_LIBRARY) or not SITE_DIRECTORIES.isdisjoint(str(spec.origin).split("/")):
        return False
    found = identify(name, spec)
    return found is not None and found.distribution is None


atexit.register(_is_own_module.cache_clear)  # it would delay the finalisers of the script's globals
