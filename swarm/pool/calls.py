"""The conversion of a function call to a task, and of the task's result to a value or an error."""

from __future__ import annotations

import functools
import itertools
import logging
import sys
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any, Final

import attrs
import msgspec

from swarm._compat.stored_text import split_exception
from swarm.client import Result
from swarm.content.call_values import InputFile, dump_json, from_json, to_json
from swarm.content.calls import MAX_INLINE_BYTES, NUMBER_KEY, RESULT_KEY, Call, name_kind
from swarm.content.manifest import ContentRef
from swarm.errors import ConfigurationError, MalformedInput, TaskError, UnsupportedValue
from swarm.formatting.terminal import escape_line
from swarm.functions.definitions import Definition, get_definition, name_module
from swarm.jobs.job_options import JobOptions
from swarm.model import Reason, Status, TaskId
from swarm.wire import MAX_TASK_BYTES, NewTask, Requires, encode

__all__: list[str] = []

DEFAULT_ATTEMPTS: Final = 3
#: The ``reason`` of a ``TaskError`` for a task that completed, but whose result cannot be used.
UNREADABLE: Final = "unreadable"

_log = logging.getLogger("swarm.pool")


class CallFuture(Future[Any]):
    """A future that reports a failure which nobody has read, as asyncio's do."""

    def __init__(self, report: Callable[[BaseException], None]) -> None:
        super().__init__()
        self._report = report
        self._unread: BaseException | None = None

    def set_exception(self, exception: BaseException | None) -> None:
        if not self.done():
            self._unread = exception
        super().set_exception(exception)

    def result(self, timeout: float | None = None) -> Any:
        self.exception(timeout)
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        exception = super().exception(timeout)
        self._unread = None
        return exception

    def __del__(self) -> None:
        if self._unread is not None:
            self._report(self._unread)


@attrs.define(eq=False)
class PendingCall:
    """A call that has not finished.

    Attributes:
        task: The task to submit, or None once it has been sent.
        task_id: None until the root has accepted the task.
    """

    number: int
    definition: Definition
    task: NewTask | None
    size_bytes: int
    future: Future[Any]
    task_id: TaskId | None = None


def resolve_function(
    function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> tuple[Definition, Sequence[Any], Mapping[str, Any]]:
    """Return a function's definition and all of its arguments, including those of a ``functools.partial``.

    Raises:
        ConfigurationError: A worker could not import the function.
    """
    if isinstance(function, functools.partial):
        return resolve_function(function.func, (*function.args, *args), {**function.keywords, **kwargs})
    definition = get_definition(function)
    if definition is None:
        raise ConfigurationError(
            f"{getattr(function, '__qualname__', function)} is not a task function",
            hint="define it at the top level of a module, with @swarm.task as its first decorator",
        )
    name = function.__qualname__
    module = sys.modules.get(function.__module__)
    if module is None or name_module(module) is None:
        raise ConfigurationError(
            f"workers cannot import {name}(), because it was not defined in a file, and code is never sent to them",
            hint="move it to a module and import it; in a notebook, start its cell with: %%writefile tasks.py",
        )
    if not name.isidentifier():
        raise ConfigurationError(
            f"workers cannot import {name}(), because it is not at the top level of its module",
            hint="move it out of the enclosing function or class; if it is a decorator's wrapper, use functools.wraps",
        )
    return definition, args, kwargs


class CallBuilder:
    """The builder of one job's calls."""

    def __init__(self, options: JobOptions) -> None:
        self._labels: Final = options.labels
        self._reward_wei: Final = str(options.reward_wei)
        self._is_checked: Final = options.is_spot_checked
        self._numbers: Final = itertools.count()
        self._files: Final[set[InputFile]] = set()
        self._has_reported_unread = False

    def check(self, definition: Definition) -> None:
        """Raise ``ConfigurationError`` if a function cannot be used in this job."""
        if self._is_checked and not definition.is_deterministic:
            raise ConfigurationError(
                f"{definition.name}() cannot be spot-checked, because it is not declared deterministic",
                hint="if equal arguments always give equal results, use @swarm.task(deterministic=True)",
            )

    def add_file(self, file: InputFile) -> InputFile:
        """Record that a file was uploaded to this job."""
        self._files.add(file)
        return file

    def build(
        self,
        definition: Definition,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        *,
        upload: Callable[[bytes], ContentRef],
    ) -> PendingCall:
        """Build a call, and upload its arguments if they are large."""
        function = definition.name
        document, files = self._encode_arguments(function, args, kwargs)
        call = Call(
            function=function,
            arguments=document.decode() if len(document) <= MAX_INLINE_BYTES else upload(document),
            number=next(self._numbers),
            files=files,
            is_deterministic=definition.is_deterministic,
            retries_errors=definition.attempts is not None,
        )
        kind = name_kind(function)
        task = NewTask(
            kind=kind,
            spec=msgspec.to_builtins(call),
            meta={NUMBER_KEY: call.number},
            requires=Requires(labels=self._labels, versions={kind: definition.version}),
            reward_wei=self._reward_wei,
            max_attempts=definition.attempts or DEFAULT_ATTEMPTS,
            max_run_s=definition.timeout_s,
        )
        size_bytes = len(encode(task))
        if size_bytes > MAX_TASK_BYTES:
            raise UnsupportedValue(
                f"{len(files)} files are too many for one call of {function}()", hint="put them in one archive"
            )
        return PendingCall(call.number, definition, task, size_bytes, CallFuture(self._report_unread))

    def _report_unread(self, error: BaseException) -> None:
        if not self._has_reported_unread:
            self._has_reported_unread = True
            _log.warning("A call failed, and its result was never read: %s. Other calls may have failed too.", error)

    def _encode_arguments(
        self, function: str, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> tuple[bytes, tuple[InputFile, ...]]:
        files: list[InputFile] = []
        positional = [to_json(value, f"{function}() argument {index}", files) for index, value in enumerate(args, 1)]
        named = {name: to_json(value, f"{function}() argument {name}", files) for name, value in kwargs.items()}
        for file in files:
            if file not in self._files:
                raise UnsupportedValue(f"{file.name} was uploaded to another pool", hint="call this pool's put()")
        return dump_json([positional, named], f"the arguments of {function}()"), tuple(dict.fromkeys(files))


def read_result(result: Result, function: str) -> Any:
    """Return the value of a finished call, or raise ``TaskError``."""
    if result.status is not Status.COMPLETED:
        raise _describe_failure(result, function)
    problem = result.problem or 'it is not a single "result" record'
    if len(result.records) == 1 and RESULT_KEY in result.records[0]:
        try:
            return from_json(result.records[0][RESULT_KEY])
        except MalformedInput as exc:
            problem = str(exc)
    raise TaskError(function, result.task, UNREADABLE, f"the result cannot be read: {escape_line(problem)}")


def _describe_failure(result: Result, function: str) -> TaskError:
    reason = result.reason or result.status.value
    detail = escape_line(result.detail or "")  # it comes from a worker, and tracebacks print it
    if reason != Reason.EXECUTOR_ERROR:
        return TaskError(function, result.task, reason, detail)
    type_name, message, frames = split_exception(detail)
    return TaskError(function, result.task, reason, message, type_name=type_name or None, traceback=tuple(frames))
