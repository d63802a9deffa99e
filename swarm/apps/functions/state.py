"""Stamps of the globals that a function reads, which show whether its program has changed them since their import.

The name of such a stamp is ``MODULE:GLOBAL``. The changed settings of libraries have stamps too, as ``LIBRARY:OPTION``.
"""

from __future__ import annotations

import dataclasses
import functools
import inspect
import itertools
import os
import sys
import zlib
from argparse import Namespace
from collections.abc import Callable, Container, Iterator
from pathlib import Path
from types import CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import Any, Final

from swarm.apps.functions.library_options import LIBRARY_NAMES, list_changed_options
from swarm.apps.functions.source import walk_code
from swarm.content.locations import name_module
from swarm.content.recent_types import FROZEN_DICTS, LAZY_IMPORTS

SEPARATOR: Final = ":"
#: Only the start of a large value is compared.
_MAX_PARTS: Final = 10_000
_MAX_DEPTH: Final = 10
_MAX_CHARS: Final = 1000
_FUNCTION_TYPES: Final = (FunctionType, type(functools.cache(len)))


def list_globals(function: Callable[..., Any], modules: Container[str]) -> dict[str, object]:
    """Return the globals of some modules that a function names, itself or through their other functions."""
    found: dict[str, object] = {}
    pending: list[Any] = [function]
    while pending:
        function = pending.pop()
        if type(function) in _FUNCTION_TYPES:  # other objects may be proxies, which even isinstance() evaluates
            function = inspect.unwrap(function)
        if type(function) is not FunctionType:
            continue
        names = sorted(_list_names(function.__code__))
        used = (function.__globals__.get(name) for name in names)
        for namespace in (function.__globals__, *(vars(value) for value in used if type(value) is ModuleType)):
            module = name_module(namespace)
            for name in filter(namespace.__contains__, names if module in modules else ()):
                if (key := f"{module}{SEPARATOR}{name}") not in found and not name.startswith("__"):
                    found[key] = namespace[name]
                    pending.append(found[key])
    return {key: one for key, one in found.items() if not (callable(one) or type(one) in (ModuleType, *LAZY_IMPORTS))}


def stamp_value(value: object) -> str:
    """Return a checksum, which is too short to reveal a secret."""
    parts = itertools.islice(_describe(value, _MAX_DEPTH), _MAX_PARTS)
    return f"{zlib.crc32(repr(list(parts)).encode(errors='replace')) & 0xFFFF:04x}"


def stamp_globals(directory: Path) -> dict[str, str]:
    """Stamp the globals of the modules that have been imported from a directory."""
    stamps: dict[str, str] = {}
    for namespace in [vars(module) for module in list(sys.modules.values()) if type(module) is ModuleType]:
        if str(namespace.get("__file__")).startswith(f"{directory}{os.sep}"):
            prefix = name_module(namespace) + SEPARATOR
            for name, value in list(namespace.items()):
                if name[:2] != "__" and type(value) not in LAZY_IMPORTS:  # the program may have resolved it
                    stamps[prefix + name] = stamp_value(value)
    return stamps


def stamp_settings() -> dict[str, str]:
    """Stamp the settings of libraries that differ from their defaults. Each thread has its own values of most."""
    return {
        f"{library}{SEPARATOR}{name}": stamp_value(value)
        for library, options in list_changed_options().items()
        for name, value in options.items()
    }


def is_setting(key: str) -> bool:
    return key.partition(SEPARATOR)[0] in LIBRARY_NAMES


def _list_names(code: CodeType) -> set[str]:
    return {name for one in walk_code(code) for name in one.co_names}


def _describe(value: Any, depth: int) -> Iterator[object]:
    """Yield the parts of a value that are the same on every machine. Of other objects, that is only the class."""
    kind = type(value)
    if kind in (str, bytes):
        yield "a path" if os.path.isabs(value) else value[:_MAX_CHARS]
    elif kind in (bool, int, float):
        yield hex(value) if kind is int else value
    elif kind in (set, frozenset):  # their order differs between processes
        yield len(value)
    elif kind in (list, tuple, dict, *FROZEN_DICTS) and depth:
        yield len(value)
        for item in list(itertools.islice(value if kind in (list, tuple) else value.items(), _MAX_PARTS)):
            yield from _describe(item, depth - 1)
    elif (kind in (Namespace, SimpleNamespace) or dataclasses.is_dataclass(kind)) and depth:
        yield from _describe(getattr(value, "__dict__", None), depth - 1)
    else:
        yield kind.__qualname__
