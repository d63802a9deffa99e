"""The conversion of a user's functions and factories to executors."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

import trio

from swarm.errors import ConfigurationError
from swarm.executors.base import Execution, Executor, Tools
from swarm.executors.plugin_results import store_return_value
from swarm.wire import TaskBody

Function = Callable[[TaskBody, Tools], Any]


class SignatureError(ConfigurationError):
    """A function or an executor would fail every task, because of how it is defined."""


class FunctionExecutor:
    """An executor that wraps a function.

    Args:
        function: called with the task and the tools, and returns an ``Execution``, records or any JSON value. A
            synchronous function runs in a thread and cannot use the tools. If it returns an awaitable, that is awaited.
        version: the executor's version. Change it when the same task may produce different records.

    Raises:
        ConfigurationError: the function cannot be called with a task and the tools, or is a generator.
    """

    def __init__(self, function: Function, *, version: str = "1") -> None:
        _check_signature(function)
        self.version = version
        self._function = function

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        """Call the function and store what it returns."""
        if inspect.iscoroutinefunction(self._function):
            result = await self._function(task, tools)
        else:
            # A thread cannot be cancelled, so it is abandoned to free the slot if the lease is lost. The result is
            # wrapped in a tuple because trio rejects a thread that returns a coroutine.
            (result,) = await trio.to_thread.run_sync(
                lambda: (self._function(task, tools),),
                abandon_on_cancel=True,  # type: ignore[call-arg]  # outdated trio stubs
                limiter=trio.CapacityLimiter(1),  # an abandoned thread would keep one of the worker's 40 tokens
            )
        if inspect.isawaitable(result):  # from an async __call__, or a lambda that wraps an async function
            result = await result
        if isinstance(result, Execution):
            return result
        return await store_return_value(result, task, tools)


def to_executor(handler: Any) -> Executor:
    """Return an executor unchanged, or wrap a function in one.

    Raises:
        ConfigurationError: The handler is neither, or has the wrong signature.
    """
    if _is_executor(handler):
        _check_signature(handler.run)
        executor: Executor = handler
        return executor
    if callable(handler):
        return FunctionExecutor(handler)
    raise ConfigurationError(
        f"this {type(handler).__name__} object is neither a function nor an executor",
        hint="an executor has a version attribute and a run(task, tools) method",
    )


def is_factory(target: Any) -> bool:
    """Return whether the target of an entry point must be called, without arguments, to get its handler."""
    if inspect.isclass(target):
        return True
    if not callable(target) or _is_executor(target) or inspect.iscoroutinefunction(target):
        return False
    # A decorator's wrapper often accepts any arguments, so the function that it wraps decides.
    is_function = _accepts(target, 2, follow_wrapped=True) and not _accepts(target, 0, follow_wrapped=True)
    return not is_function and _accepts(target, 0)


def _is_executor(handler: object) -> bool:
    return hasattr(handler, "run") and hasattr(handler, "version")


def _accepts(function: Callable[..., Any], count: int, *, follow_wrapped: bool = False) -> bool:
    try:
        inspect.signature(function, follow_wrapped=follow_wrapped).bind(*[None] * count)
    except TypeError:
        return False
    except ValueError:  # some functions written in C have no signature
        return True
    return True


def _check_signature(function: Callable[..., Any]) -> None:
    name = getattr(function, "__qualname__", type(function).__name__).rpartition("<locals>.")[2]
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise SignatureError(f"{name}() is a generator", hint="return a list of records instead of yielding them")
    if not _accepts(function, 2):
        parameters = ", ".join(inspect.signature(function, follow_wrapped=False).parameters)
        hint = "give it these two parameters, and a default value for any other"
        if parameters.startswith("self,"):
            hint = "pass an instance instead of the class"
        raise SignatureError(f"{name}({parameters}) cannot be called with (task, tools)", hint=hint)
