"""The search for the files that a call's arguments may name."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterator
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final

from swarm.content.file_archive import MAX_PATH_BYTES

__all__: list[str] = []

_MAX_ARGUMENTS: Final = 100
_PLAIN: Final = frozenset({bool, float, int, type(None), BuiltinFunctionType, FunctionType})


def iter_paths(arguments: object) -> Iterator[str]:
    """Yield the paths and strings among the first values of a call's arguments."""
    values: list[Any] = [arguments]
    for value in values:
        kind = type(value)
        if kind in _PLAIN:
            continue
        if issubclass(kind, (str, PurePath)):
            text = str(value)
            if len(text) < MAX_PATH_BYTES and text.isprintable():
                yield text
        elif kind is functools.partial and len(values) < _MAX_ARGUMENTS:
            values.append((value.args, value.keywords))
        elif issubclass(kind, (list, tuple, dict)):
            members = dict.values(value) if issubclass(kind, dict) else value
            values.extend(itertools.islice(members, _MAX_ARGUMENTS - len(values)))
