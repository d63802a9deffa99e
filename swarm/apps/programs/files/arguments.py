"""The search for the files that a call's arguments may name."""

from __future__ import annotations

import collections
import contextlib
import functools
import itertools
import os
from collections.abc import Iterator
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final

from swarm.ipfs.file_archive import MAX_PATH_BYTES

_MAX_ARGUMENTS: Final = 100
_PLAIN: Final = frozenset({bool, float, int, type(None), BuiltinFunctionType, FunctionType})
_MAX_COUNTED: Final = 200_000

#: The number of calls that have named each path, in a program that has hosts.
NAMED_PATHS: Final[collections.Counter[str]] = collections.Counter()


def count_paths(arguments: object) -> None:
    with contextlib.suppress(OSError):  # the working directory is gone
        for path in {os.path.abspath(text) for text in iter_paths(arguments) if "." in text or "/" in text}:
            if len(NAMED_PATHS) < _MAX_COUNTED or path in NAMED_PATHS:
                NAMED_PATHS[path] += 1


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
