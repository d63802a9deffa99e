"""The exception that a caller gets for a failed call: a ``TaskError`` that also has the original exception's class.

The worker's report is untrusted. It can only select among the classes that the caller has imported, and none of their
constructors runs.
"""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Iterator
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Final

import attrs

from swarm.apps.functions.exceptions import create_exception, list_imported_classes, list_slots
from swarm.client.results import Result
from swarm.content.call_reports import Raised, Report
from swarm.content.serialization.codec import Codec
from swarm.errors import MalformedInput, TaskError
from swarm.executors.tracebacks import mask_message
from swarm.model import Reason
from swarm.stored_text import split_exception
from swarm.system.text.terminal import escape_line
from swarm.system.text.uncaught import escape_when_uncaught

#: Generators and asyncio treat these as signals, not as errors.
_SIGNALS: Final = (StopIteration, StopAsyncIteration)
_OWN_ATTRIBUTES: Final = ("function", "task", "reason", "message", "type_name", "traceback", "hint")
_NO_FILES: Final[dict[Any, Any]] = {}
_OMITTED: Final = "_swarm_omitted"
_MESSAGE: Final = "_swarm_message"


@attrs.frozen(kw_only=True)
class ErrorBuilder:
    """A builder of one function's errors.

    Attributes:
        is_task: The error describes itself as a ``TaskError``. Otherwise, it has the original name and message.
        escapes_text: The report does not come from the caller's own processes.
    """

    function: str
    codec: Codec
    is_task: bool
    escapes_text: bool

    def build(self, result: Result, report: Report) -> TaskError:
        """Return the error for a failed call."""
        reason = result.reason or result.status.value
        detail = escape_line(result.detail or "")
        if reason != Reason.EXECUTOR_ERROR:
            return self._build_failure(TaskError(self.function, result.task, reason, detail), report)
        name, message, frames = split_exception(detail)
        raised = report.error
        if raised is not None and not raised.members:
            message = self._read_message(raised)
        error = TaskError(self.function, result.task, reason, message, type_name=name or None, traceback=tuple(frames))
        if raised is not None:
            error = self._rebuild(raised, error)
        if self.is_task and not error.args:  # a TaskError always has args[0]
            object.__setattr__(error, "args", (str(error),))
        return error

    def _build_failure(self, error: TaskError, report: Report) -> TaskError:
        reason = error.reason
        if reason == Reason.SETUP_FAILED or (reason == Reason.CRASHED and not self.is_task):
            error = _assemble(BrokenProcessPool, is_task=True, args=error.args, state=_list_state(error))
        if reason == Reason.RUN_TOO_LONG and self.is_task:
            error.add_note("To allow more time, use @swarm.task(timeout=SECONDS).")
        if report.error is not None:
            error.__cause__ = self._rebuild(report.error)
        return error

    def _read_message(self, raised: Raised) -> str:
        if self.is_task:  # a TaskError's message is one line that is safe to log
            return escape_line(mask_message(raised.message, None, os.environ))
        return self._escape(raised.message)

    def _rebuild(self, raised: Raised, failure: TaskError | None = None) -> Any:
        """Return an exception with its causes. Only the outermost one is also a ``TaskError``."""
        name = self._escape(raised.classes[0][1]) if raised.classes else "BaseException"
        message = self._escape(raised.message)
        args, state = self._read_state(raised)
        notes = state.pop("__notes__", None)
        members = [self._rebuild(member) for member in raised.members]
        args = (message.rpartition(" (")[0], members) if members else args
        is_task = failure is not None and (self.is_task or not _keeps_class(raised))
        omitted = set(raised.attributes) - {*state, "__notes__", *dir(Exception), *(_OWN_ATTRIBUTES if is_task else ())}
        state |= {_MESSAGE: message, _OMITTED: omitted}
        if failure is not None:
            state = state | _list_state(failure) if is_task else _list_state(failure) | state
        error = _assemble_first(raised, name, is_task=is_task, is_failure=failure is not None, args=args, state=state)
        error.__notes__ = _note_lost_class(error, raised) + self._list_notes(raised, notes, omitted)
        if isinstance(error, SyntaxError) and self.escapes_text:
            _escape_syntax_error(error)
        if raised.cause is not None:
            error.__cause__ = self._rebuild(raised.cause)
        if self.escapes_text:  # a traceback may also show the attributes, which keep their values
            escape_when_uncaught(error)
        return error

    def _list_notes(self, raised: Raised, own_notes: object, omitted: set[str]) -> list[str]:
        notes = [self._escape(note) for note in own_notes if type(note) is str] if type(own_notes) is list else []
        if raised.is_shortened:
            notes.append("This exception was too large to send. Its arguments, attributes and causes were left out.")
        elif missing := sorted(omitted) + (["some arguments"] if raised.lacks_arguments else []):
            notes.append(f"These parts of the exception were not sent: {self._escape(', '.join(missing))}")
        if raised.frames:
            lines = map(self._escape, raised.frames)
            notes.append("\n  ".join(("Traceback on the worker (most recent call last):", *lines)))
        return notes

    def _read_state(self, raised: Raised) -> tuple[tuple[Any, ...], dict[str, Any]]:
        try:
            args, attributes = self.codec.decode_arguments(raised.state, _NO_FILES.__getitem__)
        except MalformedInput:
            return (self._escape(raised.message),), {}
        names = (name for name in attributes if name == "__notes__" or not name.startswith("__"))
        return tuple(args), {name: attributes[name] for name in names}

    def _escape(self, text: str) -> str:
        return escape_line(text) if self.escapes_text else text


def _get_attribute(error: Exception, name: str) -> object:
    """Look up an attribute. One that was not sent must not be mistaken for its class's default."""
    if name in object.__getattribute__(error, "__dict__").get(_OMITTED, ()):
        raise AttributeError(f"the exception's attribute {name!r} could not be sent from the worker")
    return object.__getattribute__(error, name)


def _keeps_class(raised: Raised) -> bool:
    names = {name for module, name in raised.classes if module == "builtins"}
    return "Exception" in names and not any(signal.__name__ in names for signal in _SIGNALS)


def _escape_syntax_error(error: SyntaxError) -> None:
    """Escape the fields that a traceback prints instead of the message."""
    for field in ("msg", "filename", "text"):
        if (text := getattr(error, field)) is not None:
            setattr(error, field, escape_line(str(text).rstrip("\n")))
    error.lineno = error.lineno if type(error.lineno) is int else None
    error.offset = error.end_offset = error.end_lineno = None


def _list_state(error: TaskError) -> dict[str, Any]:
    return {name: getattr(error, name) for name in _OWN_ATTRIBUTES} | {_MESSAGE: str(error)}


def _list_known_classes(raised: Raised) -> Iterator[type[Exception]]:
    for found in list_imported_classes(raised):
        if issubclass(found, Exception) and not issubclass(found, _SIGNALS):
            yield found


def _note_lost_class(error: Exception, raised: Raised) -> list[str]:
    for original in _list_known_classes(raised):
        if not isinstance(error, original):
            kept = type(error).__bases__[0].__qualname__
            return [f"`except {original.__qualname__}` does not match, as that class cannot be rebuilt. Catch {kept}."]
    return []


def _assemble_first(raised: Raised, name: str, **options: Any) -> Any:
    for original in _list_known_classes(raised):
        with contextlib.suppress(Exception):  # the class is final, or rejects the arguments
            return _assemble(original, name=name, **options)
    return _assemble(Exception, name=name, **options)


def _assemble(
    original: type[Exception],
    *,
    is_task: bool,
    args: tuple[Any, ...],
    state: dict[str, Any],
    name: str = "",
    is_failure: bool = True,
) -> Any:
    """Create an instance of a class that is derived from ``original``."""
    derived = _derive(original, "" if is_task else name, is_failure)  # type: ignore[arg-type]  # a class is hashable
    error = create_exception(derived, args, original)
    vars(error).update({key: value for key, value in state.items() if not callable(getattr(derived, key, None))})
    for key, slot in list_slots(original).items():
        if key in state:
            slot.__set__(error, state[key])
    return error


@functools.lru_cache(maxsize=256)
def _derive(original: type[Exception], name: str, is_failure: bool) -> type[Exception]:
    """Return a subclass that is called ``name``, or that presents itself as ``TaskError`` if the name is empty."""

    def reduce(error: Exception) -> tuple[object, ...]:
        options: dict[str, Any] = {"is_task": not name, "name": name, "is_failure": is_failure, "args": error.args}
        return functools.partial(_assemble, original, state=vars(error), **options), ()

    namespace: dict[str, Any] = {
        "__module__": original.__module__ if name else TaskError.__module__,
        "__qualname__": name or TaskError.__name__,
        "__str__": lambda error: vars(error)[_MESSAGE],
        "__bool__": lambda _: True,  # Future.result() would not raise a false one
        "__reduce__": reduce,
        "__getattribute__": _get_attribute,
        "__getattr__": _get_attribute,  # the original's may need state that its constructor sets
    }
    if not name:
        namespace |= dict.fromkeys(_OWN_ATTRIBUTES)  # hides a descriptor such as UnicodeError.reason
    bases: tuple[type, ...] = (original,)
    if is_failure and not issubclass(original, TaskError):
        bases = (TaskError,) if issubclass(TaskError, original) else (original, TaskError)
    return type(namespace["__qualname__"].rpartition(".")[2], bases, namespace)
