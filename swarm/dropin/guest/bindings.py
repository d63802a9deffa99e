"""The search for the names under which modules hold the functions that a recorder wraps."""

from __future__ import annotations

import functools
import gc
import io
import sys
from collections.abc import Collection
from types import CellType, FunctionType, ModuleType
from typing import Any, Final

from swarm.functions.file_events import AUDITED
from swarm.functions.file_recorder import UNAUDITED, find_functions
from swarm.functions.wrappers import is_library

__all__: list[str] = []

#: A module's namespace, a name in it, and the function that it had.
Binding = tuple[dict[str, Any], str, Any]

FUNCTIONS: Final = find_functions([*AUDITED, *UNAUDITED])
_IDS: Final = frozenset(map(id, FUNCTIONS.values()))
_FILE_IO_ID: Final = id(io.FileIO)
_HOLDERS: Final = (CellType, classmethod, functools.partial, staticmethod)
_MAX_MEMBERS: Final = 100
_MAX_VALUES: Final = 5000

#: The libraries that have been searched, and what was found. A fork inherits these results.
_searched: Final[set[str]] = set()
_found: Final[list[Binding]] = []


def search_libraries() -> dict[str, dict[str, Any]]:
    """Search the libraries that are new, and return the namespaces of the program's own modules.

    Call this before a fork. In the child, the search would copy most pages of the libraries' memory.
    """
    return _search_modules(len(sys.modules), id(next(reversed(sys.modules.values()))))


@functools.lru_cache(maxsize=1)
def _search_modules(_count: int, _latest: int) -> dict[str, dict[str, Any]]:
    """Do the search. The arguments change with every import, and serve only as the key of the cache."""
    own = {}
    for name in sys.modules.keys() - _searched:
        module = sys.modules.get(name)
        if not issubclass(type(module), ModuleType):
            continue
        namespace = object.__getattribute__(module, "__dict__")  # a lazy module must not load
        path = namespace.get("__file__")
        is_own = isinstance(path, str) and not is_library(path) and name.partition(".")[0] != "swarm"
        if is_own or name in ("__main__", "__mp_main__"):
            own[name] = namespace
        else:
            _searched.add(name)
            _found.extend(_list_bindings(namespace))
            if name == "numpy.lib._datasource":  # loadtxt() takes open() from a table
                _found.extend(_list_bindings(getattr(namespace.get("_file_openers"), "_file_openers", {})))
    return own


def find_bindings() -> tuple[list[Binding], bool]:
    """Return the bindings of all modules, and whether the program also holds a function in some other way."""
    own = {**search_libraries(), "__main__": vars(sys.modules["__main__"])}
    namespaces = {id(namespace): namespace for namespace in own.values()}
    for value in list(own["__main__"].values()):
        if type(value) is FunctionType and value.__module__ in own:  # after spawn, the module has only a copy
            namespaces[id(value.__globals__)] = value.__globals__
    bindings = list(_found)
    values: list[Any] = []
    for namespace in namespaces.values():
        bindings += _list_bindings(namespace)
        values += (value for name, value in list(namespace.items()) if id(value) not in _IDS and name != "__builtins__")
    return bindings, _holds_function(values, own)


def _list_bindings(namespace: dict[str, Any]) -> list[Binding]:
    return [(namespace, name, value) for name, value in namespace.copy().items() if id(value) in _IDS]


def _holds_function(values: list[Any], modules: Collection[str]) -> bool:
    """Return whether one of the functions is in a default argument, a closure, a small container or an attribute."""
    limit = len(values) + _MAX_VALUES
    visited = set()
    for value in values:
        if id(value) in _IDS or id(value) == _FILE_IO_ID:
            return True
        if len(values) < limit and id(value) not in visited:
            visited.add(id(value))
            values += _list_members(value, modules)
    return False


def _list_members(value: Any, modules: Collection[str]) -> Collection[Any]:
    kind = type(value)
    if kind is FunctionType:
        return (value.__defaults__, value.__kwdefaults__, value.__closure__) if value.__module__ in modules else ()
    if issubclass(kind, type):
        return (*vars(value).values(), *value.__bases__) if getattr(value, "__module__", "") in modules else ()
    if issubclass(kind, dict | list | tuple | set) and len(value) > _MAX_MEMBERS:
        return ()
    if issubclass(kind, (dict, list, tuple, *_HOLDERS)) or getattr(kind, "__module__", "") in modules:
        return gc.get_referents(value)
    return ()
