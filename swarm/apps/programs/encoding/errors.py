"""The exception of a failed call, as the standard pools would raise it.

The worker's report is untrusted. It can only select among the exception classes that the caller has imported, and none
of their constructors runs.
"""

from __future__ import annotations

import abc
import contextlib
import functools
import itertools
import linecache
import os
import re
import sys
from collections.abc import Callable, Iterator
from concurrent.futures.process import _RemoteTraceback
from types import FunctionType, MethodType
from typing import TYPE_CHECKING, Any, Final

import msgspec

from swarm.apps.functions.exceptions import Describer, create_exception, list_imported_classes, make_encodable
from swarm.apps.functions.guest import add_remedy
from swarm.apps.programs.encoding.result_classes import check_class, write_state
from swarm.content.call_reports import Raised, Report
from swarm.content.call_values import Rejection
from swarm.content.dropin_format import ERROR_COPY
from swarm.content.locations import MAIN_NAMES
from swarm.content.serialization.codec import Codec, Encoding
from swarm.errors import MalformedInput
from swarm.executors.tracebacks import read_message
from swarm.system.text.terminal import escape_line, escape_text
from swarm.system.text.uncaught import escape_when_uncaught
from swarm.wire import MAX_REPORT_BYTES

if TYPE_CHECKING:
    from swarm.client.results import Result

#: A report also has the message, the state and the traceback, and encodes the copy in base64 twice.
_MAX_COPY_BYTES: Final = MAX_REPORT_BYTES // 8
_NO_FILES: Final[dict[Any, Any]] = {}
_FRAME: Final = re.compile(r'File "(?P<path>.*)", line (?P<line>[0-9]{1,9}), in ')


def attach_copy(error: BaseException, pack: Callable[[object], object]) -> None:
    """Let an exception on the worker keep the arguments and attributes that only ``pack_result`` can send."""
    vars(error).pop(ERROR_COPY, None)  # the same instance may be raised again
    with contextlib.suppress(Exception):  # pickling may raise anything; restore_exception names what is missing
        record = Codec().encode_result(pack(error), Encoding.JSON_IF_SMALL).data
        if len(record) <= _MAX_COPY_BYTES:
            vars(error)[ERROR_COPY] = record


def describe_error(error: BaseException, *, is_sent: bool) -> str:
    """Return the report of a call that fails without failing its task."""
    if is_sent:
        add_remedy(error)
    return msgspec.json.encode(Report(Describer(Codec(), None).describe(error))).decode()


def restore_exception(
    result: Result, report: Report, *, unpack: Callable[[object], object] | None = None
) -> BaseException:
    """Return the exception that a call raised. ``unpack`` reverses the ``pack`` of ``attach_copy``."""
    if report.error is None:
        raise ValueError(f"task {result.task} did not report an exception")
    error = _restore(report.error, unpack)
    text = escape_text("\n".join(_format_traceback(report.error)))
    cause = _RemoteTraceback(f'\n"""\n{text}\n"""')  # type: ignore[arg-type]
    object.__setattr__(error, "__cause__", cause)  # the class may be frozen
    escape_when_uncaught(error)
    return error


def _restore(raised: Raised, unpack: Callable[[object], object] | None = None) -> BaseException:
    try:
        args, state = Codec().decode_arguments(raised.state, _NO_FILES.__getitem__)
    except MalformedInput:
        args = None
        state = {}
    own_notes = state.pop("__notes__", None)
    notes = [note for note in own_notes if type(note) is str] if type(own_notes) is list else []
    error = _read_copy(state.pop(ERROR_COPY, None), unpack)
    if error is None:
        error, differences = _rebuild(raised, args, state)
        notes += map(escape_line, differences)
    if notes:
        vars(error)["__notes__"] = notes
    return error


def _read_copy(record: object, unpack: Callable[[object], object] | None) -> BaseException | None:
    if unpack is not None and type(record) is bytes:
        with contextlib.suppress(MalformedInput):  # the rest of the report still describes the exception
            error = unpack(Codec().decode_result(record))
            if isinstance(error, BaseException):
                return error
    return None


def _rebuild(raised: Raised, args: list[Any] | None, state: dict[str, Any]) -> tuple[BaseException, list[str]]:
    """Return an exception, and notes on how it differs from the original."""
    missing = set(raised.attributes) - {*state, ERROR_COPY, "__notes__"}
    if args is None or raised.lacks_arguments:
        missing.add("args")
    if raised.members:
        args = [raised.message.rpartition(" (")[0], [_restore(member) for member in raised.members]]
    arguments = (raised.message,) if args is None else tuple(args)
    error = _create_nearest(raised, arguments)
    rejected = _set_attributes(error, state)
    kind = type(error)
    module, name = _get_class_name(raised)
    notes = []
    is_same_class = not raised.classes or kind in list_imported_classes(Raised(classes=raised.classes[:1], message=""))
    if not is_same_class:
        notes.append(f"{module}.{name} is not imported or cannot be rebuilt. Catch {kind.__qualname__} instead.")
    if isinstance(kind.__str__, FunctionType):  # a worker must not make it run
        has_same_message = not (missing or rejected or raised.is_shortened)
    else:
        has_same_message = make_encodable(read_message(error)) == raised.message
    if not (is_same_class and has_same_message):
        error = _create_substitute(kind, raised, arguments)
        rejected = _set_attributes(error, state)
        notes.append("This exception has a substitute class, which keeps the original name and message.")
    if raised.is_shortened:
        notes.append("This exception was too large to send. Only its class and the start of its message were kept.")
    elif missing | rejected:
        notes.append(f"These parts of the exception were not restored: {', '.join(sorted(missing | rejected))}")
    return error, notes


def _create_nearest(raised: Raised, args: tuple[Any, ...]) -> BaseException:
    for kind in list_imported_classes(raised):
        with contextlib.suppress(Exception):  # the class is unsafe, or rejects the arguments
            check_class(kind, ())
            error: BaseException = create_exception(kind, args)
            return error
    return Exception(*args) if ("builtins", "Exception") in raised.classes else BaseException(*args)


def _create_substitute(base: type, raised: Raised, args: tuple[Any, ...]) -> BaseException:
    module, name = map(escape_line, _get_class_name(raised))
    namespace = {"__module__": module, "__qualname__": name, "__str__": lambda _: raised.message}
    base = next(one for one in base.__mro__ if issubclass(one, BaseException) and not _has_subclass_hook(one))
    derive = functools.partial(type, name.rpartition(".")[2])
    try:
        error: BaseException = create_exception(derive((base,), namespace), args, base)
    except Exception:  # noqa: BLE001 -- a class may refuse subclasses with any error
        error = create_exception(derive((Exception,), namespace), args, Exception)
    return error


def _has_subclass_hook(kind: type) -> bool:
    return type(kind) not in (type, abc.ABCMeta) or isinstance(kind.__init_subclass__, MethodType)


def _set_attributes(error: BaseException, state: dict[str, Any]) -> set[str]:
    """Set attributes, and return the names of those that were rejected."""
    rejected = set()
    for name, value in state.items():
        try:
            write_state(error, {name: value})
        except (Rejection, AttributeError, KeyError, OverflowError, TypeError):
            rejected.add(name)
    return rejected


def _get_class_name(raised: Raised) -> tuple[str, str]:
    return raised.classes[0] if raised.classes else ("builtins", "BaseException")


def _format_traceback(raised: Raised) -> Iterator[str]:
    if raised.cause is not None:
        yield from _format_traceback(raised.cause)
        yield "\nThe above exception led to the following exception:\n"  # a report merges causes and contexts
    yield "Traceback (most recent call last):"
    yield from _format_frames(raised.frames)
    module, name = _get_class_name(raised)
    if module not in ("builtins", *MAIN_NAMES):
        name = f"{module}.{name}"
    yield f"{name}: {raised.message}" if raised.message else name
    for member in raised.members:
        yield from (f"  | {line}" for line in _format_traceback(member))


def _format_frames(lines: tuple[str, ...]) -> Iterator[str]:
    for line, following in itertools.pairwise((*lines, "")):
        frame = _FRAME.match(line)
        yield f"  {line}"
        if frame is None or following.startswith(" ") or not _is_script(frame["path"]):
            continue
        if source := linecache.getline(frame["path"], int(frame["line"])).strip():
            yield f"    {source}"


def _is_script(path: str) -> bool:
    """Return whether a path is that of the main script. A worker must not make the caller read any other file."""
    script = getattr(sys.modules["__main__"], "__file__", None)
    return script is not None and path in (script, os.path.abspath(script))
