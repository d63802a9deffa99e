"""The text in which to search for a function's secrets. Its pickle has names and values in separate places."""

from __future__ import annotations

import ast
import contextlib
import functools
import inspect
import textwrap
from collections.abc import Mapping
from types import CellType, CodeType, FunctionType
from typing import Final

_MAX_VALUE_CHARS: Final = 200


def describe_function(function: FunctionType) -> bytes:
    """Return a function's source, and the strings that it has captured."""
    captured = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # it is empty
            captured[name] = cell.cell_contents
    return describe_strings(captured) + _read_source(function.__code__, str(function.__globals__.get("__name__")))


def describe_strings(values: Mapping[str, object]) -> bytes:
    """Return an assignment for each value that is a short string."""
    lines = [
        f"{name} = {value!a}\n"
        for name, value in values.items()
        if (type(value) is str or type(value) is bytes) and len(value) <= _MAX_VALUE_CHARS
    ]
    return "".join(lines).encode()


@functools.lru_cache(maxsize=1000)
def _read_source(code: CodeType, module: str) -> bytes:
    """Return some code without its comments, which are not sent. A lambda's line may have anything else too."""
    if code.co_name == "<lambda>":
        return b""
    # For bare code, inspect would examine every loaded module. For the original function, it would follow __wrapped__.
    function = FunctionType(code, {"__name__": module}, closure=tuple(CellType() for _ in code.co_freevars))
    try:
        return ast.unparse(ast.parse(textwrap.dedent(inspect.getsource(function)))).encode(errors="replace")
    except Exception:  # noqa: BLE001 -- the source may be missing, or may have been edited into anything
        return b""
