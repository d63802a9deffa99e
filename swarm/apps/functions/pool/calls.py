"""The checks and the encoding that ``submit`` applies to a call before it returns."""

from __future__ import annotations

import functools
import inspect
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import attrs
import msgspec

from swarm.apps.functions.definitions import Definition, define_plain, get_definition, get_globals
from swarm.apps.functions.pool.futures import CallFuture
from swarm.apps.functions.pool.log import POOL_LOG
from swarm.apps.functions.pool.routes import Route
from swarm.apps.functions.state import stamp_settings
from swarm.client.results import Result
from swarm.content.call_groups import join_arguments
from swarm.content.call_values import InputFile
from swarm.content.calls import MAX_INLINE_BYTES
from swarm.content.scalars import MAX_VALUE_BYTES
from swarm.content.serialization.codec import Encoded
from swarm.errors import ConfigurationError, UnsupportedValue
from swarm.model import TaskId
from swarm.system.text.sizes import format_bytes
from swarm.wire import MAX_TASK_BYTES

#: Every task repeats the initializer, so larger arguments of it are uploaded once.
MAX_INLINE_INITARGS_BYTES: Final = 256
#: The most that a task takes beside its arguments and files.
_TASK_OVERHEAD_BYTES: Final = 2048


@attrs.define(kw_only=True, eq=False)
class Draft:
    """A function and its encoded arguments. The pool's swarm completes it, and may replace its route."""

    definition: Definition
    route: Route
    arguments: Encoded
    #: The stamps of the settings that the thread had when it first submitted the function.
    settings: Mapping[str, str] | None = None
    initializer: Draft | None = None
    max_calls_per_child: int | None = None
    summary: str | None = None
    avoids: tuple[str, ...] = ()
    #: These are set for a ``Group``.
    size: int | None = None
    limit_s: float | None = None
    #: The attempts that the call has used in a group.
    failed_attempts: int = 0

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
        replaced: Its earlier tasks, if it has been repeated.
        withdrawn: A task that the pool has cancelled, in order to repeat it.
        on_stored: Called with each of its tasks, once the root has accepted that.
        deliver: Finishes its future, instead of its route.
    """

    number: int
    definition: Definition
    route: Route
    draft: Draft | None
    future: CallFuture[Any]
    task_id: TaskId | None = None
    replaced: tuple[TaskId, ...] = ()
    withdrawn: TaskId | None = None
    on_stored: Callable[[TaskId], None] | None = None
    deliver: Callable[[PendingCall, Result], None] | None = None


def join_drafts(draft: Draft, arguments: Sequence[Encoded]) -> Draft:
    """Return a copy of a draft for the arguments of one call, or for those of a group."""
    if len(arguments) == 1:
        return attrs.evolve(draft, arguments=arguments[0])
    if sum(len(one.data) for one in arguments) > MAX_VALUE_BYTES // 2:
        raise UnsupportedValue(
            f"the arguments of a chunk of {draft.definition.name}() exceed {format_bytes(MAX_VALUE_BYTES // 2)}",
            hint="use a smaller chunksize, or pass a shared input with pool.put(path)",
        )
    joined = Encoded(
        data=join_arguments([one.data for one in arguments]),
        is_binary=True,
        inputs=tuple(dict.fromkeys(file for one in arguments for file in one.inputs)),
        paths=next((one.paths for one in arguments if one.paths), ()),
    )
    return attrs.evolve(draft, arguments=joined, size=len(arguments))


def unwrap_call(
    function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> tuple[Callable[..., Any], Sequence[Any], Mapping[str, Any]]:
    """Return a call's function and all of its arguments, including those of a ``partial`` and a method's object."""
    if isinstance(function, functools.partial):
        return unwrap_call(function.func, (*function.args, *args), {**function.keywords, **kwargs})
    if inspect.ismethod(function) and not isinstance(function.__self__, type):
        return function.__func__, (function.__self__, *args), kwargs
    return function, args, kwargs


class CallBuilder:
    """The builder of one job's calls."""

    def __init__(self, open_route: Callable[[Definition], Route], *, is_spot_checked: bool) -> None:
        self._open_route: Final = open_route
        self._is_checked: Final = is_spot_checked
        self._lock: Final = threading.Lock()
        self._next_number = 0
        self._files: Final[set[InputFile]] = set()
        #: By the identity of a function, which its definition keeps alive.
        self._known: Final[dict[int, tuple[Definition, Route, Mapping[str, str]]]] = {}
        self._has_reported_unread = False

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
            definition = _define(function)
            self._known[id(function)] = definition, self._open_route(definition), stamp_settings()
        definition, route, settings = self._known[id(function)]
        arguments = route.encode_arguments(args, kwargs)
        for file in arguments.inputs:
            if file not in self._files:
                raise UnsupportedValue(f"{file.name} was uploaded to another pool", hint="call this pool's put()")
        return Draft(definition=definition, route=route, arguments=arguments, settings=settings)

    def check_comparable(self, definition: Definition) -> None:
        """Raise ``ConfigurationError`` if the job has spot checks, which a function would fail."""
        if self._is_checked and not definition.is_deterministic:
            raise ConfigurationError(
                f"{definition.name}() cannot be spot-checked, because it is not declared deterministic",
                hint="if equal arguments always give equal results, use @swarm.task(deterministic=True)",
            )

    def reserve_numbers(self, count: int) -> int:
        """Return the first of some consecutive numbers for calls."""
        with self._lock:
            self._next_number += count
            return self._next_number - count

    def build(self, draft: Draft, number: int | None = None) -> PendingCall:
        """Give a call its future, and its number unless it has one."""
        if draft.arguments.inputs and draft.estimate_task_bytes() > MAX_TASK_BYTES:
            raise UnsupportedValue(
                f"{len(draft.arguments.inputs)} files are too many for one call of {draft.definition.name}()",
                hint="put them in one directory, and upload that",
            )
        number = self.reserve_numbers(1) if number is None else number
        return PendingCall(number, draft.definition, draft.route, draft, self.create_future())

    def create_future(self) -> CallFuture[Any]:
        return CallFuture(self._report_unread)

    def _report_unread(self, error: BaseException) -> None:
        if not self._has_reported_unread:
            self._has_reported_unread = True
            POOL_LOG.warning(
                "A call failed, and its result was never read: %s. Other calls may have failed too.", error
            )


def _define(function: Callable[..., Any]) -> Definition:
    """Return a function's definition, or raise ``ConfigurationError`` if no worker could import the function."""
    name = getattr(function, "__qualname__", None)
    definition = get_definition(function)
    if name is None or (definition is None and not _is_importable(define_plain(function))):
        raise ConfigurationError(
            f"workers cannot import {name or function}, because it is not a function at the top level of a module",
            hint="for lambdas and closures, use swarm.ProcessPoolExecutor or swarm python\n"
            "or define a function at the top level, and bind its arguments with functools.partial",
        )
    if definition is None:
        return define_plain(function)
    if not name.isidentifier():
        raise ConfigurationError(
            f"workers cannot import {name}(), because it is not at the top level of its module",
            hint="move it out of the enclosing function or class; if it is a decorator's wrapper, use functools.wraps",
        )
    if not _is_importable(definition):
        raise ConfigurationError(
            f"workers cannot import {definition.name}(), because that name now refers to something else",
            hint="give each function its own name, and do not assign to that name again",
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
