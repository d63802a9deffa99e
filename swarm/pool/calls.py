"""The checks and the encoding that ``submit`` applies to a call before it returns."""

from __future__ import annotations

import functools
import inspect
import itertools
import logging
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import attrs
import msgspec

from swarm.content.call_values import InputFile
from swarm.content.calls import MAIN_NAMES, MAX_INLINE_BYTES, LocalCall, SentCode
from swarm.content.manifest import ContentRef
from swarm.content.serialization.classes import find_classes
from swarm.content.serialization.codec import Codec, Encoded, Encoding
from swarm.errors import ConfigurationError, UnsupportedValue
from swarm.functions.definitions import Definition, define_plain, get_definition, get_globals
from swarm.functions.source import list_guarded_globals
from swarm.functions.stamps import Stamps
from swarm.model import TaskId
from swarm.pool.futures import CallFuture
from swarm.pool.results import Function
from swarm.wire import MAX_TASK_BYTES

__all__: list[str] = []

#: Every task repeats the initializer, so larger arguments of it are uploaded once.
MAX_INLINE_INITARGS_BYTES: Final = 256
#: The most that a task takes beside its arguments and files.
_TASK_OVERHEAD_BYTES: Final = 2048

_log = logging.getLogger("swarm.pool")


@attrs.define(kw_only=True, eq=False)
class Draft:
    """A function and its encoded arguments. The pool's swarm fills in the other attributes."""

    definition: Definition
    function: Function
    arguments: Encoded
    local: LocalCall | None = None
    initializer: Draft | None = None
    max_calls_per_child: int | None = None
    code: SentCode | None = None
    stamps: Stamps | ContentRef | None = None

    def estimate_task_bytes(self, max_inline_bytes: int = MAX_INLINE_BYTES) -> int:
        """Return the most that the call's task takes. Escaping can double the size of its arguments."""
        size_bytes = _TASK_OVERHEAD_BYTES + 2 * min(len(self.arguments.data), max_inline_bytes)
        if self.arguments.inputs:
            size_bytes += len(msgspec.json.encode(self.arguments.inputs))
        if self.initializer is not None:
            size_bytes += self.initializer.estimate_task_bytes(MAX_INLINE_INITARGS_BYTES)
        return size_bytes


@attrs.define(eq=False)
class PendingCall:
    """A call that has not finished.

    Attributes:
        draft: What to send, or None once it has been sent.
        task_id: None until the root has accepted the task.
    """

    number: int
    definition: Definition
    function: Function
    draft: Draft | None
    future: CallFuture[Any]
    task_id: TaskId | None = None


def unwrap_call(
    function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> tuple[Callable[..., Any], Sequence[Any], Mapping[str, Any]]:
    """Return a call's function and all of its arguments, including those of a ``partial`` and a method's object."""
    if isinstance(function, functools.partial):
        return unwrap_call(function.func, (*function.args, *args), {**function.keywords, **kwargs})
    if inspect.ismethod(function) and not isinstance(function.__self__, type):
        return function.__func__, (function.__self__, *args), kwargs
    return function, args, kwargs


def describe_function(definition: Definition, *, is_local: bool) -> Function:
    codec = Codec(
        classes=find_classes(definition.function, with_module=is_local or not definition.is_task),
        keeps_tuples=bool(definition.keeps_tuples),
    )
    return Function(
        name=definition.name,
        codec=codec,
        is_task=definition.is_task,
        is_local=is_local,
        warns_of_tuples=definition.keeps_tuples is None,
    )


class CallBuilder:
    """The builder of one job's calls."""

    def __init__(self, *, is_local: bool, is_spot_checked: bool, may_fork: bool = False) -> None:
        self._may_fork: Final = may_fork
        self._is_local: Final = is_local
        self._is_checked: Final = is_spot_checked
        self._numbers: Final = itertools.count()
        self._files: Final[set[InputFile]] = set()
        #: By the identity of a function, which its definition keeps alive.
        self._known: Final[dict[int, tuple[Definition, Function]]] = {}
        self._has_reported_unread = False
        self._has_reported_path = False

    def add_file(self, file: InputFile) -> InputFile:
        """Record that a file was uploaded to this job."""
        self._files.add(file)
        return file

    def draft(self, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Draft:
        """Check a function, and encode its arguments.

        Raises:
            ConfigurationError: Workers cannot run the function.
            UnsupportedValue: An argument cannot be sent.
        """
        function, args, kwargs = unwrap_call(function, args, kwargs)
        if id(function) not in self._known:
            definition = _define(function, is_local=self._is_local)
            if not self._is_local or (definition.is_task and not self._may_fork):
                _report_guarded_globals(definition)
            self._known[id(function)] = definition, describe_function(definition, is_local=self._is_local)
        definition, described = self._known[id(function)]
        arguments = described.codec.encode_arguments(definition.name, args, kwargs, Encoding.JSON_IF_SMALL)
        for file in arguments.inputs:
            if file not in self._files:
                raise UnsupportedValue(f"{file.name} was uploaded to another pool", hint="call this pool's put()")
        if arguments.has_changed_tuples:
            described.report_changed_tuples()
        if not (self._is_local or self._has_reported_path):
            self._report_own_path(definition, arguments)
        return Draft(definition=definition, function=described, arguments=arguments)

    def check_comparable(self, definition: Definition) -> None:
        """Raise ``ConfigurationError`` if the job has spot checks, which a function would fail."""
        if self._is_checked and not definition.is_deterministic:
            raise ConfigurationError(
                f"{definition.name}() cannot be spot-checked, because it is not declared deterministic",
                hint="if equal arguments always give equal results, use @swarm.task(deterministic=True)",
            )

    def build(self, draft: Draft) -> PendingCall:
        """Give a call its number and its future."""
        if draft.arguments.inputs and draft.estimate_task_bytes() > MAX_TASK_BYTES:
            raise UnsupportedValue(
                f"{len(draft.arguments.inputs)} files are too many for one call of {draft.definition.name}()",
                hint="put them in one directory, and upload that",
            )
        future: CallFuture[Any] = CallFuture(self._report_unread)
        return PendingCall(next(self._numbers), draft.definition, draft.function, draft, future)

    def _report_unread(self, error: BaseException) -> None:
        if not self._has_reported_unread:
            self._has_reported_unread = True
            _log.warning("A call failed, and its result was never read: %s. Other calls may have failed too.", error)

    def _report_own_path(self, definition: Definition, arguments: Encoded) -> None:
        path = next(filter(os.path.exists, arguments.paths), None)
        if path is not None:
            self._has_reported_path = True
            _log.warning(
                "%s() gets the path %r, but its content stays on this machine.\n"
                "A worker looks for it on its own disk. To send it, pass pool.put(path).",
                definition.name,
                str(path),
            )


def _report_guarded_globals(definition: Definition) -> None:
    if definition.location.main_file:
        for name in list_guarded_globals(definition.function):
            _log.warning(
                '%s() reads %s, which is changed under if __name__ == "__main__".\n'
                "Workers do not run that block, so pass the value as an argument.",
                definition.name,
                name,
            )


def _define(function: Callable[..., Any], *, is_local: bool) -> Definition:
    """Return a function's definition, or raise ``ConfigurationError`` if no worker could import the function."""
    name = getattr(function, "__qualname__", None)
    definition = get_definition(function)
    if name is None or (definition is None and not _is_importable(define_plain(function))):
        raise ConfigurationError(
            f"workers cannot import {name or function}, because it is not a function at the top level of a module",
            hint="lambdas and closures need pickle, which the pool does not use\n"
            "define a function at the top level, and bind its arguments with functools.partial",
        )
    if definition is None:
        # On other machines, a call must survive the loss of a worker.
        definition = attrs.evolve(define_plain(function), attempts=1 if is_local else None)
    elif not name.isidentifier():
        raise ConfigurationError(
            f"workers cannot import {name}(), because it is not at the top level of its module",
            hint="move it out of the enclosing function or class; if it is a decorator's wrapper, use functools.wraps",
        )
    if definition.location.module in MAIN_NAMES and not is_local:
        raise ConfigurationError(
            f"workers cannot import {name}(), because it was not defined in a file",
            hint="move it to a module and import it; in a notebook, start its cell with: %%writefile tasks.py",
        )
    return definition


def _is_importable(definition: Definition) -> bool:
    """Return whether a function is what its name refers to."""
    location = definition.location
    first, *others = location.name.split(".")
    try:
        if location.main_file is None:
            found = getattr(sys.modules[location.module], first)
        else:
            found = get_globals(definition.function)[first]
        found = functools.reduce(getattr, others, found)
    except (KeyError, AttributeError):
        return False
    return found is definition.function or (inspect.ismethod(found) and found == definition.function)
