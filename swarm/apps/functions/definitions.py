"""The ``@swarm.task`` decorator. It records how a function runs on the swarm, and leaves the function unchanged."""

from __future__ import annotations

import functools
import inspect
import pickle
import sys
from collections.abc import Callable, Mapping
from types import ModuleType
from typing import Any, Final, TypeVar, overload

import attrs

from swarm.apps.functions.source import read_version
from swarm.content.locations import MAIN_NAMES, Location, locate_in_main, name_module
from swarm.errors import ConfigurationError
from swarm.wire import MAX_CALL_RUN_S, MAX_INT, MAX_SLOTS
from swarm.wire.tasks import MAX_AWAY_S
from swarm.wire.workers import Resources

Function = TypeVar("Function", bound=Callable[..., Any])

#: The limits of ``NewTask`` and of an executor's version.
MAX_ATTEMPTS: Final = 20
MAX_VERSION_CHARS: Final = 64

DEFAULT_TIMEOUT_S: Final = 300
DEFAULT_AWAY_S: Final = 3600.0

#: Less than this is a mistake, such as ``memory=8``.
MIN_MEMORY_BYTES: Final = 1_000_000

_ATTRIBUTE: Final = "__swarm_task__"


@attrs.frozen(kw_only=True)
class Definition:
    """A function, and the arguments of its ``task`` decorator.

    Attributes:
        version: None if the function has no decorator.
        checkpoint: Each call has a directory on its worker that survives restarts.
        away_s: How long a call with a checkpoint waits for an absent worker, or None for the default.
        declared_in: The globals of the module that applied the decorator, if it did so at its top level.
    """

    __module__ = "swarm.functions.definitions"  # stored pickles have this name

    function: Callable[..., Any]
    version: str | None
    timeout_s: float
    attempts: int | None
    is_deterministic: bool = False
    keeps_tuples: bool = True
    resources: Resources | None = None
    checkpoint: bool = False
    away_s: float | None = None
    declared_in: Mapping[str, Any] | None = attrs.field(default=None, eq=False, repr=False)

    @property
    def is_task(self) -> bool:
        return self.version is not None

    @functools.cached_property
    def location(self) -> Location:
        """Where another process finds the function. Its module is ``__main__`` only if that has no file."""
        name = self.function.__qualname__
        owner = getattr(self.function, "__objclass__", self.function)  # a method of a built-in class has no module
        module = getattr(owner, "__module__", None) or _search_module(owner, name)
        if module not in MAIN_NAMES:
            return Location(module, name)
        return locate_in_main(get_globals(self.function), name)

    @functools.cached_property
    def name(self) -> str:
        """The name that identifies the function in the swarm, such as ``words.count_words``."""
        return f"{self.location.module}.{self.location.name}"

    @property
    def target(self) -> str:
        """The value of ``--tasks`` with which a worker offers the function."""
        if self.declared_in is None:
            return self.location.module
        return name_module(self.declared_in)


@overload
def task(function: Function, /) -> Function: ...


@overload
def task(
    *,
    timeout: float | None = ...,
    attempts: int | None = ...,
    version: str | None = ...,
    deterministic: bool = ...,
    keep_tuples: bool = ...,
    cores: int | None = ...,
    memory: str | int | None = ...,
    gpus: int | None = ...,
    checkpoint: bool = ...,
    away: str | float | None = ...,
) -> Callable[[Function], Function]: ...


def task(
    function: Callable[..., Any] | None = None,
    /,
    *,
    timeout: float | None = None,
    attempts: int | None = None,
    version: str | None = None,
    deterministic: bool = False,
    keep_tuples: bool = True,
    cores: int | None = None,
    memory: str | int | None = None,
    gpus: int | None = None,
    checkpoint: bool = False,
    away: str | float | None = None,
) -> Any:
    """Set a function's options, and let workers offer it with ``--tasks``. It can still be called directly.

    It may be a plain or an ``async`` function, and must be defined at the top level of a module.

    Args:
        function: The function, if the decorator is used without parentheses.
        timeout: The number of seconds after which an attempt is killed, up to seven days. The default is 300,
            or seven days with a checkpoint.
        attempts: The number of times to try a call that raises an exception, times out or crashes, up to 20. By
            default, an exception is final, and the other failures get three attempts.
        version: Calls run only on workers that have this version of the function. The default is a digest of its
            module's source. It applies only to workers with ``--tasks``.
        deterministic: Equal arguments give exactly equal results on every machine. Spot checks require this.
        keep_tuples: If false, the tuples in its arguments and result arrive as lists.
        cores: The number of cores that each call reserves, and of threads that its numeric libraries start. The
            default is one.
        memory: The memory that each call reserves, such as ``"8GB"``. It decides where calls run, and is not a limit.
        gpus: The number of NVIDIA GPUs that each call has to itself, through ``CUDA_VISIBLE_DEVICES``.
        checkpoint: Give each call a directory, named by ``SWARM_CHECKPOINT``, that survives restarts of its worker.
        away: How long a call with a checkpoint waits for an absent worker before another starts it, such as ``"12h"``
            or a number of seconds. The default is one hour, and the limit is seven days.

    Raises:
        ConfigurationError: An argument is invalid, or the function is a generator.

    Example:
        ::

            @swarm.task(timeout=60, attempts=3)
            def count_words(text: str) -> int:
                return len(text.split())
    """
    if timeout is None:
        timeout = MAX_CALL_RUN_S if checkpoint else DEFAULT_TIMEOUT_S
    _check_options(timeout, attempts, version)
    resources = _read_resources(cores, memory, gpus)
    away_s = read_away_s(away, checkpoint=checkpoint)
    caller = sys._getframe(1)
    declared_in = caller.f_globals if caller.f_code.co_name == "<module>" else None

    def decorate(function: Function) -> Function:
        _check_function(function)
        definition = Definition(
            function=function,
            version=version or read_version(function),
            timeout_s=timeout,
            attempts=attempts,
            is_deterministic=deterministic,
            keeps_tuples=keep_tuples is None or bool(keep_tuples),
            resources=resources,
            checkpoint=bool(checkpoint),
            away_s=away_s,
            declared_in=declared_in,
        )
        setattr(function, _ATTRIBUTE, definition)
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


def define_plain(function: Callable[..., Any]) -> Definition:
    """Return the definition of a function without a decorator, which runs for as long as it needs."""
    return Definition(function=function, version=None, timeout_s=MAX_CALL_RUN_S, attempts=None)


def get_globals(function: Callable[..., Any]) -> Mapping[str, Any]:
    """Return the globals of a function of the main module. Under a profiler, they are not those of ``__main__``."""
    namespace: Mapping[str, Any] | None = getattr(inspect.unwrap(function), "__globals__", None)
    return vars(sys.modules["__main__"]) if namespace is None else namespace


def _check_options(timeout: object, attempts: object, version: object) -> None:
    if not isinstance(timeout, int | float) or not 0 < timeout <= MAX_CALL_RUN_S:
        raise ConfigurationError(f"timeout must be a positive number of seconds, up to seven days, not {timeout!r}")
    if attempts is not None and not (isinstance(attempts, int) and 1 <= attempts <= MAX_ATTEMPTS):
        raise ConfigurationError(f"attempts must be an integer from 1 to {MAX_ATTEMPTS}, not {attempts!r}")
    if version is not None and not (isinstance(version, str) and 1 <= len(version) <= MAX_VERSION_CHARS):
        raise ConfigurationError(f"version must be a string of 1 to {MAX_VERSION_CHARS} characters, not {version!r}")


def read_away_s(away: object, *, checkpoint: bool) -> float | None:
    """Convert the ``away`` option to seconds.

    Raises:
        ConfigurationError: It is invalid, or there is no checkpoint.
    """
    if away is None:
        return None
    if not checkpoint:
        raise ConfigurationError("away applies only to calls with a checkpoint", hint="add checkpoint=True")
    from swarm.system.process.settings import duration_s

    try:
        away_s = duration_s(str(away))
    except ValueError as exc:
        raise ConfigurationError(f"away must be {exc}, not {away!r}") from None
    if not 0 < away_s <= MAX_AWAY_S:
        raise ConfigurationError(f"away must be a positive duration, up to seven days, not {away!r}")
    return away_s


def _read_resources(cores: object, memory: object, gpus: object) -> Resources | None:
    if cores is None and memory is None and gpus is None:
        return None
    from swarm.system.process.settings import bytes_size

    try:
        memory_bytes = 0 if memory is None else bytes_size(str(memory))
    except ValueError as exc:
        raise ConfigurationError(f"memory must be {exc}, not {memory!r}") from None
    if 0 < memory_bytes < MIN_MEMORY_BYTES or memory_bytes > MAX_INT:
        raise ConfigurationError(f"memory={memory!r} is not a plausible number of bytes", hint='example: memory="8GB"')
    return Resources(_read_count("cores", cores, least=1), memory_bytes, _read_count("gpus", gpus, least=0))


def _read_count(name: str, count: object, *, least: int) -> int:
    if count is None:
        return least
    if not (isinstance(count, int) and least <= count <= MAX_SLOTS):
        raise ConfigurationError(f"{name} must be an integer from {least} to {MAX_SLOTS}, not {count!r}")
    return int(count)


def _check_function(function: object) -> None:
    if not inspect.isfunction(inspect.unwrap(function)):  # type: ignore[arg-type]  # it accepts any object
        raise ConfigurationError(
            f"@swarm.task takes a function, not {function!r}", hint="name each option: @swarm.task(timeout=60)"
        )
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise ConfigurationError(f"{function.__name__}() is a generator", hint="return a list instead of yielding")


def _search_module(function: object, name: str) -> str:
    try:
        return str(pickle.whichmodule(function, name))  # type: ignore[attr-defined]
    except pickle.PicklingError:  # before Python 3.14, the search returned this name
        return "__main__"
