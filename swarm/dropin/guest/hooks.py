"""The interception of file functions in the program's own processes, where an audit hook would slow down ``id()``."""

from __future__ import annotations

import contextlib
import copyreg
import functools
import io
import sys
from collections.abc import Callable
from types import BuiltinFunctionType, FrameType
from typing import Any, Final

from swarm.dropin.guest.bindings import FUNCTIONS, find_bindings
from swarm.functions.file_events import FILE_EVENTS
from swarm.functions.file_recorder import FileRecorder
from swarm.functions.wrappers import Announcer, declare_support

__all__: list[str] = []

#: The functions that can append to a file. They stay wrapped when recording stops.
_APPENDERS: Final = ("open", "system")
#: The import system and the recorder test many paths with these.
_UNWRAPPED: Final = (("posix", "access"), ("posix", "stat"))


class Hooks:
    """The wrappers that report to a recorder.

    Args:
        recorder: Gets the calls of the functions.
        is_program: Returns whether a frame belongs to the program, and not to a library.
    """

    def __init__(self, recorder: FileRecorder, is_program: Callable[[FrameType], bool]) -> None:
        self._recorder: Final = recorder
        self._is_program: Final = is_program
        self._replaced: Final[list[tuple[dict[str, Any], str, Announcer]]] = []
        self._may_audit = True

    def install(self, *, is_remote: bool) -> None:
        # A worker's observer may have replaced the functions since they were found.
        is_blind = is_remote and open is not FUNCTIONS["io.open"]
        wrappers: dict[Any, Any] = {
            function: self._recorder.wrap(name, function) for name, function in FUNCTIONS.items()
        }
        bindings, has_others = find_bindings()
        for namespace, name, function in bindings:
            if namespace.get(name) is function and (namespace.get("__name__"), name) not in _UNWRAPPED:
                namespace[name] = wrappers[function]
                self._replaced.append((namespace, name, wrappers[function]))
        declare_support(wrappers.values())
        # Otherwise, pickle refuses an original function, because its name leads to the wrapper.
        copyreg.pickle(BuiltinFunctionType, lambda function: wrappers.get(function, function).__reduce__())
        self._recorder.watch_commands()
        if has_others or is_blind:
            self._start_auditing()
        elif "FileIO" in vars(io):
            self._watch_file_class()

    def remove(self) -> None:
        """Restore the functions, apart from those that can append."""
        self._may_audit = False
        for namespace, name, wrapper in self._replaced:
            if namespace.get(name) is wrapper and wrapper.function.__name__ not in _APPENDERS:
                namespace[name] = wrapper.function

    def _watch_file_class(self) -> None:
        """Notice when the program looks up ``io.FileIO``. A wrapper around a class would break ``isinstance``."""
        file_class = vars(io).pop("FileIO")
        get_other = vars(io).get("__getattr__", functools.partial(object.__getattribute__, io))

        def get_attribute(name: str) -> Any:
            if name != "FileIO":
                return get_other(name)
            if self._is_program(sys._getframe(1)):
                self._start_auditing()
            return file_class

        vars(io)["__getattr__"] = get_attribute

    def _start_auditing(self) -> None:
        """Observe the functions that cannot be wrapped. This is a last resort."""
        recorder = self._recorder

        def audit(event: str, args: tuple[Any, ...]) -> None:  # a bound method would cost three times as much
            if event in FILE_EVENTS or event == "os.system":
                with contextlib.suppress(OSError, TypeError, ValueError):  # the function will fail
                    if event == "os.system":
                        recorder.note_command(args[0])
                    else:
                        recorder.note_event(event, args)

        if self._may_audit:
            self._may_audit = False
            sys.addaudithook(audit)
