"""The names under which screens and journals show a program and its functions."""

from __future__ import annotations

import functools
import inspect
import re
import sys
from typing import Any

from swarm.content.locations import name_module


@functools.cache
def name_program() -> str:
    return name_module(vars(sys.modules["__main__"]))


def name_function(function: Any) -> str:
    """Return a callable's name. Libraries often wrap the program's function in an object."""
    function = unwrap_partial(function)
    if not hasattr(function, "__qualname__"):
        attributes = getattr(function, "__dict__", {}).values()
        function = next(filter(inspect.isroutine, attributes), type(function))
    return _format(getattr(function, "__module__", None) or "builtins", function.__qualname__)


def unwrap_partial(function: Any) -> Any:
    while isinstance(function, functools.partial):
        function = function.func
    return function


@functools.lru_cache(maxsize=256)
def _format(module: str, qualified_name: str) -> str:
    name = re.sub(r"<\w+>\.|[<>]", "", qualified_name)
    return f"{name_program() if module == '__main__' else module}.{name}"
