"""The interception of file functions in the program's own processes, where an audit hook would slow down ``id()``."""

from __future__ import annotations

import atexit
import contextlib
import copyreg
import functools
import gc
import io
import sys
from collections.abc import Callable, Collection
from types import BuiltinFunctionType, CellType, FrameType, FunctionType, ModuleType
from typing import Any, Final

from swarm.apps.functions.file_events import AUDITED, FILE_EVENTS
from swarm.apps.functions.file_recorder import UNAUDITED, FileRecorder, find_functions
from swarm.apps.functions.wrappers import Announcer, declare_support, is_library

#: The functions that can append to a file. They stay wrapped when recording stops.
_APPENDERS: Final = ("open", "system")
#: The import system and the recorder test many paths with these.
_UNWRAPPED: Final = (("posix", "access"), ("posix", "stat"))
#: A module's namespace, a name in it, and the function that it had.
Binding = tuple[dict[str, Any], str, Any]

FUNCTIONS: Final = find_functions([*AUDITED, *UNAUDITED])
_IDS: Final = frozenset(map(id, FUNCTIONS.values()))
_FILE_IO_ID: Final = id(io.FileIO)
_HOLDERS: Final = (CellType, classmethod, functools.partial, staticmethod)
_MAX_MEMBERS: Final = 100
_MAX_VALUES: Final = 5000

#: The libraries that have been searched, and what was found. A fork inherits these results.
_searched: Final[set[str]] = set()
_found: Final[list[Binding]] = []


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
        bindings, has_others = _find_bindings()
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


def search_libraries() -> dict[str, dict[str, Any]]:
    """Search the libraries that are new, and return the namespaces of the program's own modules.

    Call this before a fork. In the child, the search would copy most pages of the libraries' memory.
    """
    return _search_modules(len(sys.modules), id(next(reversed(sys.modules.values()))))


@functools.lru_cache(maxsize=1)
def _search_modules(_count: int, _latest: int) -> dict[str, dict[str, Any]]:
    """Do the search. The arguments change with every import, and serve only as the key of the cache."""
    own = {}
    for name in sys.modules.keys() - _searched:
        module = sys.modules.get(name)
        if not issubclass(type(module), ModuleType):
            continue
        namespace = object.__getattribute__(module, "__dict__")  # a lazy module must not load
        path = namespace.get("__file__")
        is_own = isinstance(path, str) and not is_library(path) and name.partition(".")[0] != "swarm"
        if is_own or name in ("__main__", "__mp_main__"):
            own[name] = namespace
        else:
            _searched.add(name)
            _found.extend(_list_bindings(namespace))
            if name == "numpy.lib._datasource":  # loadtxt() takes open() from a table
                _found.extend(_list_bindings(getattr(namespace.get("_file_openers"), "_file_openers", {})))
    return own


def _find_bindings() -> tuple[list[Binding], bool]:
    """Return the bindings of all modules, and whether the program also holds a function in some other way."""
    own = {**search_libraries(), "__main__": vars(sys.modules["__main__"])}
    namespaces = {id(namespace): namespace for namespace in own.values()}
    for value in list(own["__main__"].values()):
        if type(value) is FunctionType and value.__module__ in own:  # after spawn, the module has only a copy
            namespaces[id(value.__globals__)] = value.__globals__
    bindings = list(_found)
    values: list[Any] = []
    for namespace in namespaces.values():
        bindings += _list_bindings(namespace)
        values += (value for name, value in list(namespace.items()) if id(value) not in _IDS and name != "__builtins__")
    return bindings, _holds_function(values, own)


def _list_bindings(namespace: dict[str, Any]) -> list[Binding]:
    return [(namespace, name, value) for name, value in namespace.copy().items() if id(value) in _IDS]


def _holds_function(values: list[Any], modules: Collection[str]) -> bool:
    """Return whether one of the functions is in a default argument, a closure, a small container or an attribute."""
    limit = len(values) + _MAX_VALUES
    visited = set()
    for value in values:
        if id(value) in _IDS or id(value) == _FILE_IO_ID:
            return True
        if len(values) < limit and id(value) not in visited:
            visited.add(id(value))
            values += _list_members(value, modules)
    return False


def _list_members(value: Any, modules: Collection[str]) -> Collection[Any]:
    kind = type(value)
    if kind is FunctionType:
        return (value.__defaults__, value.__kwdefaults__, value.__closure__) if value.__module__ in modules else ()
    if issubclass(kind, type):
        return (*vars(value).values(), *value.__bases__) if getattr(value, "__module__", "") in modules else ()
    if issubclass(kind, dict | list | tuple | set) and len(value) > _MAX_MEMBERS:
        return ()
    if issubclass(kind, (dict, list, tuple, *_HOLDERS)) or getattr(kind, "__module__", "") in modules:
        return gc.get_referents(value)
    return ()


atexit.register(_search_modules.cache_clear)  # it would delay the finalisers of the script's globals
