"""The comparison of libraries' public, plain variables with their values after the import.

Both values come from the program's process, so addresses and hash seeds cause no differences. The comparison runs no
code of the program or of a library.
"""

from __future__ import annotations

import atexit
import collections
import contextlib
import functools
import itertools
import operator
import os
import sys
import threading
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

from swarm.apps.programs.encoding.pickling import has_plain_namespace
from swarm.apps.programs.imitation.class_setups import record_class
from swarm.apps.programs.imitation.effects import list_functions
from swarm.apps.programs.imitation.library_sites import Variable, is_library
from swarm.apps.programs.imitation.uses import Action, get_namespace, list_function_uses, read_source
from swarm.apps.programs.pickles.own_modules import is_own
from swarm.content.scalars import SCALAR_TYPES

#: A variable with more is a table of data.
_MAX_ITEMS: Final = 1000
_MAX_CONTAINERS: Final = 50
_MAX_DEPTH: Final = 4
_CONTAINER_TYPES: Final = (dict, list, set)
_PLAIN_TYPES: Final = SCALAR_TYPES | {*_CONTAINER_TYPES, bytes, frozenset, tuple}

#: The values of each module's variables.
_bindings: Final[dict[str, dict[str, Any]]] = collections.defaultdict(dict)
#: The variable of each container within those, the container and its copy, by its ID.
_containers: Final[dict[int, tuple[Variable, Any, Any]]] = {}
#: The same for the attributes of libraries' own objects, such as ``reprlib.aRepr``. The copy has only the scalars.
_objects: Final[dict[int, tuple[Variable, dict[str, Any], dict[str, Any]]]] = {}
#: The modules that are being imported, each with the submodules that it may still change.
_pending: Final[dict[str, list[str]]] = {}


class _Finder:
    """An import hook that lets the later ones find a module, and wraps the ``exec_module`` method of its loader."""

    def __init__(self) -> None:
        #: The modules that it is looking for, each with its thread. Another hook may also ask all others.
        self._searches: Final[set[tuple[str, int]]] = set()

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: Any = None) -> ModuleSpec | None:
        search = name, threading.get_ident()
        if name.startswith("swarm.") or search in self._searches:
            return None
        self._searches.add(search)
        try:
            return self._ask_later_hooks(name, path, target)
        finally:
            self._searches.remove(search)

    def _ask_later_hooks(self, name: str, path: Sequence[str] | None, target: Any) -> ModuleSpec | None:
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if not hasattr(finder, "find_spec"):  # Python 3.11 also accepts an older protocol
                return None
            if (spec := finder.find_spec(name, path, target)) is not None:
                _watch_loader(spec.loader)
                return spec
        return None


def watch_imports() -> None:
    """Record the variables of the loaded modules, and those of later ones when their import ends."""
    sys.meta_path.insert(0, _Finder())
    atexit.register(_containers.clear)  # its copy of sys.modules would delay the finalisers of the script's globals
    atexit.register(_objects.clear)
    for module in list(sys.modules):
        _note_import(module)


def list_changed(unused: Container[str] = ()) -> list[Variable]:
    """Return the variables that have changed since their import, apart from those of some packages."""
    changed = []
    bindings = {name: one for name, one in _bindings.copy().items() if name.partition(".")[0] not in unused}
    for module, values in bindings.items():
        namespace = get_namespace(module)
        for name, old in values.copy().items():
            new = namespace.get(name, old)
            if new is not old and _is_option(old, new):
                changed.append(Variable(module, (name,), is_named=False))
    for variable, container, old in list(_containers.values()):
        if variable.module in bindings and _has_changed(container, old):
            changed.append(variable)
    changed += _list_changed_attributes(unused)
    return [one for one in dict.fromkeys(changed) if is_library(one) and "cache" not in one.path[0].lower()]


def select_settings(variables: Iterable[Variable]) -> Iterator[Variable]:
    """Drop the changes with which a library keeps its own state, such as a cache or ``mimetypes.inited``."""
    for variable in variables:
        if variable.is_named or not _is_managed(variable):
            yield variable
        elif _had_items(variable):
            yield variable._replace(may_grow=False)  # the items that it had from the start are options


def list_modules(variable: Variable) -> list[str]:
    """Return the loaded modules of a variable's package."""
    return [module for module in list(sys.modules) if module.partition(".")[0] == variable.module.partition(".")[0]]


def read_module(module: str) -> bytes:
    file = str(get_namespace(module).get("__file__"))
    return os.fsencode(read_source(file)) if file.endswith(".py") else b""


def _watch_loader(loader: Any) -> None:
    """Wrap a loader once, unless it is one of the classes that load built-in and frozen modules."""
    with contextlib.suppress(AttributeError):  # a namespace package has no loader
        if not isinstance(loader, type) and getattr(loader.exec_module, "func", None) is not _run_module:
            loader.exec_module = functools.partial(_run_module, loader.exec_module)


def _run_module(run: Callable[[ModuleType], None], module: ModuleType) -> None:
    name = getattr(getattr(module, "__spec__", None), "name", "")
    _pending.setdefault(name, [])
    try:
        run(module)
    except BaseException as exc:
        exc.__traceback__ = exc.__traceback__ and exc.__traceback__.tb_next  # hide this frame
        raise
    finally:
        _note_import(name)


def _note_import(module: str) -> None:
    finished = [module, *_pending.pop(module, ())]
    with contextlib.suppress(Exception):  # no import must fail because of this
        while module := module.rpartition(".")[0]:
            if module in _pending:
                _pending[module] += finished
                return
        for name in finished:
            if name not in _bindings and not name.startswith(("swarm.", "__")) and not is_own(name):
                _record(name)


def _record(module: str) -> None:
    for name, value in dict(get_namespace(module)).items():
        if issubclass(type(value), type):
            record_class(value)
        if name[0] == "_":
            continue
        if type(value) in _PLAIN_TYPES or issubclass(type(value), dict):
            _bindings[module][name] = value
            if type(value) not in SCALAR_TYPES:
                _record_items(Variable(module, (name,), is_named=False), value)
        elif str(type(value).__module__).partition(".")[0] == module.partition(".")[0]:
            _record_attributes(Variable(module, (name,), is_named=False), value)


def _record_attributes(variable: Variable, value: object) -> None:
    if id(value) in _objects or issubclass(type(value), type) or not has_plain_namespace(type(value)):
        return
    namespace = object.__getattribute__(value, "__dict__")
    scalars = {name: one for name, one in namespace.items() if name[0] != "_" and type(one) in SCALAR_TYPES}
    _objects[id(value)] = variable, namespace, scalars


def _list_changed_attributes(unused: Container[str]) -> Iterator[Variable]:
    for variable, namespace, scalars in list(_objects.values()):
        if variable.module.partition(".")[0] not in unused:
            for name, old in scalars.items():
                new = namespace.get(name, old)
                if new is not old and type(new) in SCALAR_TYPES:
                    yield variable._replace(path=(*variable.path, name))


def _record_items(variable: Variable, value: Any) -> None:
    pending = [value]
    for container in itertools.islice(pending, _MAX_CONTAINERS):
        if issubclass(type(container), dict) and dict.__len__(container) <= _MAX_ITEMS:
            items = dict(dict.items(container))  # the methods of a subclass may have effects
            _containers.setdefault(id(container), (variable, container, items))
            pending += [item for item in items.values() if type(item) in _CONTAINER_TYPES]
        elif type(container) in (list, set) and len(container) <= _MAX_ITEMS:
            _containers.setdefault(id(container), (variable, container, list(container)))


def _has_changed(container: Any, old: Any) -> bool:
    """Return whether a container has other plain items. Imports add classes and functions to many registries."""
    if type(old) is list:
        return not _are_identical(container, old) and _is_plain(container)
    if _are_identical(dict.values(container), old.values()):
        return False
    new = dict(dict.items(container))
    keys = filter(_is_plain, [*old, *new])
    return any(old.get(key) is not new.get(key) and _is_option(old.get(key), new.get(key)) for key in keys)


def _are_identical(first: Collection[object], second: Collection[object]) -> bool:
    return len(first) == len(second) and all(map(operator.is_, first, second))


def _is_option(old: object, new: object) -> bool:
    """Return whether a value replaces a plain default. Libraries replace None with objects that they create lazily."""
    return _is_plain(new if old is None else old)


def _is_plain(value: Any, depth: int = _MAX_DEPTH) -> bool:
    if type(value) not in _PLAIN_TYPES:
        return False
    if not depth or type(value) in (*SCALAR_TYPES, bytes):
        return True
    items = value.values() if type(value) is dict else value
    return all(_is_plain(item, depth - 1) for item in itertools.islice(items, _MAX_ITEMS))


def _had_items(variable: Variable) -> bool:
    """Return whether a variable is still a dictionary that had items after its import."""
    _, _, items = _containers.get(id(get_namespace(variable.module).get(variable.path[0])), (None, None, None))
    return type(items) is dict and bool(items)


@functools.cache
def _is_managed(variable: Variable) -> bool:
    """Return whether a function of a variable's own package changes it. A constructor only sets the default."""
    name = variable.path[-1]
    for module in list_modules(variable):
        if name.encode() not in read_module(module):
            continue
        for function in {one for member in list(get_namespace(module).values()) for one in list_functions(member)}:
            if len(variable.path) > 1 and function.__name__ == "__init__":
                continue
            if name in function.__code__.co_names and function.__module__ == module:
                uses = list_function_uses(function.__code__)
                if any(use.path[-1] == name and use.action in (Action.ASSIGN, Action.CHANGE) for use in uses):
                    return True
    return False
