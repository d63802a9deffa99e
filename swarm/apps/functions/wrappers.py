"""Wrappers around Python's own functions, and the search for the code that has called them.

An audit hook would slow down unrelated operations, such as ``id()``, and could not tell whether a file was found.
"""

from __future__ import annotations

import functools
import os
import pkgutil
import re
import sys
from collections.abc import Callable, Collection, Iterator
from types import FrameType, MethodType
from typing import Any, Final

#: A word of a shell's command, and the operator that redirects output to it.
SHELL_WORD: Final = re.compile(r"""(?:(>>?) *)?('[^']+'|"[^"]+"|[^\s'"=<>|;&()]+)""")
SCRIPT_SUFFIXES: Final = (".jl", ".js", ".m", ".pl", ".py", ".r", ".sh")
#: These modules act for their caller. Other standard modules have files of their own, as ``mimetypes`` does.
_INTERMEDIARIES: Final = frozenset(
    {"_collections_abc", "bz2", "codecs", "collections", "configparser", "dbm", "fileinput", "genericpath", "glob"}
    | {"gzip", "lzma", "os", "pathlib", "posixpath", "shelve", "shutil", "subprocess", "tarfile", "zipfile"}
    | {"getpass", "gettext", "netrc"}
)
#: These functions of theirs expect paths to be missing, or are observed as a whole.
_PROBES: Final = frozenset({"_select_from", "makedirs", "realpath", "resolve", "which"})
#: These try one program after another, and do without them.
_PROGRAM_PROBERS: Final = ("ctypes", "platform", "uuid")
_LIBRARY_DIRECTORY: Final = os.path.dirname(os.__file__)
_OWN_MODULES: Final = (
    *(__name__, "swarm.apps.functions.guest", "swarm.apps.functions.in_place", "swarm.apps.functions.observer"),
    *("swarm.apps.functions.file_recorder", "swarm.apps.functions.sandbox_recorder"),
    *("swarm.apps.functions.reporter", "swarm.apps.functions.supervised"),
    *("swarm.apps.functions.pool_observer", "swarm.apps.functions.supervisor.roles"),
    *("swarm.apps.programs.guest.hooks", "swarm.apps.programs.guest.local_recorder"),
)
#: What ``inspect`` reads from a built-in function or from one that is written in Python.
_ATTRIBUTES: Final = (
    *functools.WRAPPER_ASSIGNMENTS,
    *("__self__", "__text_signature__", "__closure__", "__code__", "__defaults__", "__globals__", "__kwdefaults__"),
)
#: What a callback may raise for unusual arguments. That must not change what the function does.
_UNUSUAL: Final = (LookupError, OSError, TypeError, ValueError)


class Wrapper:
    """A function that reports its outcome. Like a built-in one, it does not become a method in a class.

    To ``isinstance`` and ``inspect``, it is the original. Pylint, for example, examines ``open`` in that way.

    Args:
        on_error: Gets an ``OSError``, followed by the arguments.
        on_result: Gets the result, followed by the arguments.
    """

    def __init__(
        self, function: Any, on_error: Callable[..., None], on_result: Callable[..., None] | None = None
    ) -> None:
        self.function = function
        self._on_error = on_error
        self._on_result = on_result
        self.original: Final = getattr(function, "__wrapped__", function)
        functools.update_wrapper(self, self.original, _ATTRIBUTES)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return type(self.original)

    def __repr__(self) -> str:
        return repr(self.original)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        try:
            result = self.function(*args, **kwargs)
        except BaseException as exc:
            if isinstance(exc, OSError) and kwargs.get("dir_fd") is None:
                _notify(self._on_error, exc, *args, **kwargs)
            hide_frame(exc)
            raise
        if self._on_result is not None:
            try:  # noqa: SIM105 -- calling _notify would double the cost for each file
                self._on_result(result, *args, **kwargs)
            except _UNUSUAL:
                pass
        return result

    def __reduce__(self) -> tuple[object, ...]:
        module = self.function.__module__
        module = "os" if module == "posix" else module.lstrip("_")
        return pkgutil.resolve_name, (f"{module}:{self.function.__name__}",)


class Announcer(Wrapper):
    """A function that passes its arguments to a callback before it runs."""

    def __init__(self, function: Any, on_call: Callable[..., None]) -> None:
        super().__init__(function, on_call)
        self._on_call = on_call

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        try:  # noqa: SIM105 -- calling _notify would double the cost
            self._on_call(*args, **kwargs)
        except _UNUSUAL:
            pass
        try:
            return self.function(*args, **kwargs)
        except BaseException as exc:
            hide_frame(exc)
            raise


class MethodWrapper(Wrapper):
    """A method that reports its outcome."""

    def __get__(self, instance: object, _owner: type | None = None) -> Any:
        return self if instance is None else MethodType(self, instance)


def watch_method(owner: object, name: str, on_call: Callable[..., None]) -> None:
    method = getattr(owner, name)

    @functools.wraps(method)
    def watched(*args: Any, **kwargs: Any) -> Any:
        _notify(on_call, *args, **kwargs)
        try:
            return method(*args, **kwargs)
        except BaseException as exc:
            hide_frame(exc)
            raise

    setattr(owner, name, watched)


def watch_failures(owner: object, name: str, on_failure: Callable[..., None]) -> None:
    """Pass a method's arguments to a function whenever it raises an exception."""
    method = getattr(owner, name)

    @functools.wraps(method)
    def watched(*args: Any, **kwargs: Any) -> Any:
        try:
            return method(*args, **kwargs)
        except Exception as exc:
            _notify(on_failure, *args, **kwargs)
            hide_frame(exc)
            raise

    setattr(owner, name, watched)


def _notify(callback: Callable[..., None], /, *args: Any, **kwargs: Any) -> None:
    try:  # noqa: SIM105 -- a context manager costs more than most callbacks
        callback(*args, **kwargs)
    except _UNUSUAL:
        pass


def hide_frame(error: BaseException) -> None:
    """Remove a wrapper from an exception's traceback."""
    if error.__traceback__ is not None:
        error.__traceback__ = error.__traceback__.tb_next


def replace_everywhere(wrappers: Collection[Wrapper]) -> None:
    """Replace functions in all loaded modules, except in those that the import system uses."""
    by_function = {id(wrapper.original): wrapper for wrapper in wrappers}
    for wrapper in wrappers:
        inner = wrapper
        while isinstance(inner, Wrapper):  # a module may hold an earlier wrapper of the same function
            inner = inner.function
            by_function[id(inner)] = wrapper
    for module_name, module in list(sys.modules.items()):
        if module_name in ("_io", "posix"):
            continue
        for name, value in list(getattr(module, "__dict__", {}).items()):
            if id(value) in by_function:
                setattr(module, name, by_function[id(value)])
    declare_support(wrappers)


def declare_support(wrappers: Collection[Wrapper]) -> None:
    """Add wrappers to the sets in which ``os`` lists the abilities of their functions."""
    for functions in (os.supports_dir_fd, os.supports_effective_ids, os.supports_fd, os.supports_follow_symlinks):
        functions.update(wrapper for wrapper in wrappers if wrapper.original in functions)


def iter_frames() -> Iterator[FrameType]:
    """Yield the frames of the stack that are not the observer's, innermost first."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if frame.f_globals.get("__name__") not in _OWN_MODULES:
            yield frame
        frame = frame.f_back


def find_caller() -> FrameType | None:
    """Return the frame on whose behalf a function runs, or None if nobody has asked for that."""
    for frame in iter_frames():
        package = get_package(frame)
        if package not in _INTERMEDIARIES:
            return frame
        is_probe = frame.f_code.co_name in _PROBES and not frame.f_locals.get("strict")
        if is_probe or (package == "glob" and frame.f_code.co_name != "glob"):
            return None
    return None


def find_direct_caller() -> FrameType:
    """Return the frame that has called the innermost wrapper, even if that is an observer's."""
    frame = sys._getframe(1)
    has_wrapper = False
    while frame.f_back is not None and (frame.f_globals is globals() or not has_wrapper):
        has_wrapper |= frame.f_globals is globals()
        frame = frame.f_back
    return frame


def probes_programs(caller: FrameType) -> bool:
    """Return whether some code only tries a program. Libraries do that on import."""
    return get_package(caller) in _PROGRAM_PROBERS or any(
        frame.f_code.co_name == "_find_and_load" for frame in iter_frames()
    )


def is_library(path: str) -> bool:
    """Return whether a file belongs to Python or to a package."""
    return "/site-packages" in path or "/dist-packages" in path or _LIBRARY_DIRECTORY in path or "<frozen" in path


def get_package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]
