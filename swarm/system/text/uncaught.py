"""Escaping of the exceptions that Python prints by itself.

An exception from a worker must keep its text, because the program may compare or parse it. Its control characters are
therefore escaped only when Python reports it as uncaught.
"""

from __future__ import annotations

import contextlib
import sys
import threading
from collections.abc import Callable
from pathlib import PurePath
from types import FunctionType
from typing import Any, Final

from swarm.system.text.terminal import EscapedStream, escape_output

_HOOKS: Final = ((sys, "excepthook"), (sys, "unraisablehook"), (threading, "excepthook"))
#: Threads that fail at the same time must not restore each other's streams.
_lock: Final = threading.RLock()


class _ReportStream(EscapedStream):
    """A stream that keeps colours, which Python and some hooks add to a traceback."""

    def write(self, text: str) -> int:
        self.unescaped.write(escape_output(text))
        return len(text)


class _EscapingHook:
    """A hook that calls another one, and escapes what that writes to ``sys.stderr``."""

    def __init__(self, hook: Callable[..., object]) -> None:
        self._hook: Final = hook

    def __call__(self, *arguments: object) -> None:
        with _lock:
            stream: Any = None if sys.stderr is None else _ReportStream(sys.stderr)
            with contextlib.redirect_stderr(stream):
                self._hook(*arguments)


class _ExitMessage(str):
    """The message of a ``SystemExit``, which Python prints with ``str`` and without calling a hook."""

    __slots__ = ()

    def __str__(self) -> str:
        return escape_output(self)


def escape_when_uncaught(error: BaseException) -> None:
    """Make Python escape the report of an exception, also as the cause or a member of another one."""
    for module, name in _HOOKS:
        hook = getattr(module, name)
        if not isinstance(hook, _EscapingHook):  # the program may have replaced it since the last exception
            setattr(module, name, _EscapingHook(hook))
    if isinstance(error, SystemExit):
        _escape_exit_message(error)


def _escape_exit_message(error: SystemExit) -> None:
    code: object = error.code
    if isinstance(type(code).__str__, FunctionType) and not isinstance(code, PurePath):
        return  # a worker must not make the program's own __str__ run
    with contextlib.suppress(Exception):  # Python prints nothing either if there is no text
        message = str(code)
        if escape_output(message) != message:
            error.code = _ExitMessage(message)
