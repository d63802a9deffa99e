"""The prediction of the paths that a task's later calls will use. A wrong one only wastes some bytes."""

from __future__ import annotations

import functools
import os
import pickletools
import re
from collections.abc import Iterator, Sequence
from typing import Final

#: A call with larger arguments probably has its data among them.
MAX_ARGUMENT_BYTES: Final = 2000
MAX_PREDICTED: Final = 500
_VALUE_OPCODES: Final = frozenset({"BININT", "BININT1", "BININT2", "BINUNICODE", "SHORT_BINUNICODE"})


def predict_paths(path: str, arguments: bytes, later: Sequence[bytes]) -> Iterator[str]:
    """Yield the path that each later call would derive from its pickled arguments, as the running one has from its own.

    If ``f(7)`` uses ``data/007.csv``, then ``f(12)`` will probably use ``data/012.csv``.
    """
    texts = _list_texts(arguments)
    for other in later:
        predicted = path
        for old, new in zip(texts, _list_texts(other), strict=False):
            if old != new:
                predicted = _substitute(predicted, old, new)
        if predicted != path and "\0" not in predicted:
            yield os.path.normpath(predicted)


@functools.lru_cache(2 * MAX_PREDICTED)
def _list_texts(arguments: bytes) -> list[str]:
    """Return the strings and integers in a pickle. Loading it could run the program's code."""
    try:
        return [str(value) for opcode, value, _ in pickletools.genops(arguments) if opcode.name in _VALUE_OPCODES]
    except ValueError:
        return []


def _substitute(path: str, old: str, new: str) -> str:
    """Replace the last occurrence of an argument in a path. If the argument is a path, its stem may occur instead."""
    for before, after in ((old, new), (_get_stem(old), _get_stem(new))):
        match = re.fullmatch(rf"(?s)(.*)(?<!\d)(0*){re.escape(before)}(?!\d)(.*)", path)
        if before and match:
            start, zeros, end = match.groups()
            return start + after.zfill(len(zeros + before) if zeros else 0) + end
    return path


def _get_stem(path: str) -> str:
    return os.path.splitext(os.path.basename(path))[0]
