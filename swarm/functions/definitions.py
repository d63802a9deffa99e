"""The ``@swarm.task`` decorator. It records how a function runs on the swarm, and leaves the function unchanged."""

from __future__ import annotations

import ast
import functools
import hashlib
import inspect
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any, Final, TypeVar, overload

import attrs

from swarm.errors import ConfigurationError

__all__: list[str] = []

Function = TypeVar("Function", bound=Callable[..., Any])

#: The limits of ``NewTask`` and of an executor's version.
MAX_TIMEOUT_S: Final = 3600
MAX_ATTEMPTS: Final = 20
MAX_VERSION_CHARS: Final = 64

_ATTRIBUTE: Final = "__swarm_task__"

_module_names: Final[set[str]] = set()


@attrs.frozen(kw_only=True)
class Definition:
    """A function that was decorated with ``task``, and the decorator's arguments."""

    function: Callable[..., Any]
    version: str
    timeout_s: float
    attempts: int | None
    is_deterministic: bool

    @functools.cached_property
    def module(self) -> str:
        """The name under which a worker imports the function's module."""
        return name_module(sys.modules[self.function.__module__]) or self.function.__module__

    @functools.cached_property
    def name(self) -> str:
        """The name that identifies the function in the swarm, such as ``words.count_words``."""
        return f"{self.module}.{self.function.__qualname__}"


@overload
def task(function: Function, /) -> Function: ...


@overload
def task(
    *, timeout: float = ..., attempts: int | None = ..., version: str | None = ..., deterministic: bool = ...
) -> Callable[[Function], Function]: ...


def task(
    function: Callable[..., Any] | None = None,
    /,
    *,
    timeout: float = 300,
    attempts: int | None = None,
    version: str | None = None,
    deterministic: bool = False,
) -> Any:
    """Let a ``Pool`` run a function on the swarm. The function can still be called directly.

    It may be a plain or an ``async`` function, and must be defined at the top level of a module.

    Args:
        function: The function, if the decorator is used without parentheses.
        timeout: The number of seconds after which an attempt is killed, up to 3,600.
        attempts: The number of times to try a call that raises an exception, times out or crashes, up to 20. By
            default, an exception is final, and the other failures get three attempts.
        version: Calls run only on workers that have this version of the function. The default is a digest of its
            module's source, which does not cover the modules that it imports.
        deterministic: Equal arguments give exactly equal results on every machine. Spot checks require this.

    Raises:
        ConfigurationError: An argument is invalid, or the function is a generator.

    Example:
        ::

            @swarm.task(timeout=60, attempts=3)
            def count_words(text: str) -> int:
                return len(text.split())
    """
    _check_options(timeout, attempts, version)

    def decorate(function: Function) -> Function:
        _check_function(function)
        definition = Definition(
            function=function,
            version=version or _read_version(function),
            timeout_s=timeout,
            attempts=attempts,
            is_deterministic=deterministic,
        )
        setattr(function, _ATTRIBUTE, definition)
        _module_names.add(function.__module__)
        return function

    return decorate if function is None else decorate(function)


def get_definition(function: object) -> Definition | None:
    """Return the definition of a function, or None if ``task`` is not its outermost decorator."""
    definition = inspect.getattr_static(function, _ATTRIBUTE, None)
    # functools.wraps copies the attribute to a wrapper, which a worker would not run.
    return definition if isinstance(definition, Definition) and definition.function is function else None


def list_definitions(module: ModuleType) -> list[Definition]:
    """Return the task functions that a module defines or imports."""
    definitions = map(get_definition, list(vars(module).values()))
    return list(dict.fromkeys(definition for definition in definitions if definition is not None))


def list_task_modules() -> list[ModuleType]:
    """Return the imported modules that have used the decorator."""
    return [sys.modules[name] for name in sorted(_module_names) if name in sys.modules]


def name_module(module: ModuleType) -> str | None:
    """Return the name under which another process can import a module, or None if it has no file."""
    if module.__name__ != "__main__":
        return module.__name__
    if (spec := getattr(module, "__spec__", None)) is not None:  # python -m; pdb deletes the attribute
        return str(spec.name)
    return _name_script(getattr(module, "__file__", None))


@functools.cache
def _name_script(file: str | None) -> str | None:
    return Path(file).stem if file and Path(file).is_file() else None


def _check_options(timeout: object, attempts: object, version: object) -> None:
    if not isinstance(timeout, int | float) or not 0 < timeout <= MAX_TIMEOUT_S:
        raise ConfigurationError(f"timeout must be a positive number of seconds up to {MAX_TIMEOUT_S}, not {timeout!r}")
    if attempts is not None and not (isinstance(attempts, int) and 1 <= attempts <= MAX_ATTEMPTS):
        raise ConfigurationError(f"attempts must be an integer from 1 to {MAX_ATTEMPTS}, not {attempts!r}")
    if version is not None and not (isinstance(version, str) and 1 <= len(version) <= MAX_VERSION_CHARS):
        raise ConfigurationError(f"version must be a string of 1 to {MAX_VERSION_CHARS} characters, not {version!r}")


def _check_function(function: object) -> None:
    if not inspect.isfunction(inspect.unwrap(function)):  # type: ignore[arg-type]  # it accepts any object
        raise ConfigurationError(
            f"@swarm.task takes a function, not {function!r}", hint="name each option: @swarm.task(timeout=60)"
        )
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise ConfigurationError(f"{function.__name__}() is a generator", hint="return a list instead of yielding")


def _read_version(function: Callable[..., Any]) -> str:
    try:
        lines, _ = inspect.findsource(inspect.unwrap(function))
        return _digest_module(tuple(lines))
    except (OSError, SyntaxError):  # it was typed at a prompt, or installed without its source
        return "1"


@functools.lru_cache(maxsize=1)
def _digest_module(lines: tuple[str, ...]) -> str:
    """Return a digest of the code that a worker runs when it imports a module. Trailing spaces are ignored."""
    kept = [line.rstrip() for line in lines]
    for statement in reversed(ast.parse("".join(lines)).body):
        if isinstance(statement, ast.If) and ast.unparse(statement.test) == "__name__ == '__main__'":
            del kept[statement.lineno - 1 : statement.body[-1].end_lineno]
    return hashlib.sha256("\n".join(kept).strip().encode()).hexdigest()[:12]
