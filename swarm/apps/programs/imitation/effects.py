"""The state that a call reads from its process, and leaves there for later calls, as far as its source shows."""

from __future__ import annotations

import inspect
import random
from collections.abc import Iterable, Iterator, Mapping
from types import BuiltinMethodType, FunctionType, MethodType
from typing import Any, Final

from swarm.apps.programs.encoding.pickling import MAIN, is_definition
from swarm.apps.programs.imitation.stores import list_stores
from swarm.apps.programs.imitation.uses import Action, Use, get_namespace, list_function_uses
from swarm.apps.programs.pickles.own_modules import is_own
from swarm.apps.programs.pickles.search import GENERATOR_TYPES
from swarm.apps.programs.pickles.snapshot import Global

_SEEDING: Final = GENERATOR_TYPES | {"default_rng", "manual_seed", "seed"}
_METHOD_TYPES: Final = (MethodType, classmethod, staticmethod)


class Effects:
    """The effects of a function, including those of the program's functions and classes that it names.

    It may also call the functions among the objects that are ``passed`` to it.

    Attributes:
        read: The program's globals that it uses, apart from definitions.
        assigned: Those that it binds.
        changed: Those that it changes in place, also through their methods or by passing them to a function.
        draws: The modules from whose global generators it draws.
        has_seed: It seeds or creates a generator.
        functions: The function, and those of the program that it names.
    """

    def __init__(self, function: object, passed: Iterable[object] = ()) -> None:
        self.read: Final[set[Global]] = set()
        self.assigned: Final[set[Global]] = set()
        self.changed: Final[set[Global]] = set()
        self.draws: Final[set[str]] = set()
        self.functions: Final[set[FunctionType]] = set()
        self.has_seed = getattr(function, "__name__", None) in _SEEDING
        pending = [*list_functions(function), *(one for one in passed if type(one) is FunctionType)]
        while pending:
            function = pending.pop()
            if function not in self.functions and is_own(function.__globals__.get("__name__", "")):
                self.functions.add(function)
                for use in list_function_uses(function.__code__):
                    pending += list_functions(self._add(use, function.__globals__))
                    self.changed.update(list_passed_changes(use, function.__globals__))

    def _add(self, use: Use, namespace: Mapping[str, Any]) -> object:
        """Record a use, and return the program's object that it names."""
        module, path = use.locate(namespace)
        if not path:
            return None
        value = get_namespace(module).get(path[0])
        if use.action is Action.CALL and path[-1] in _SEEDING:
            self.has_seed = True
        elif generator := find_generator(value):
            self.draws.add(generator)
        if not is_own(module):
            return None
        key = Global(module, path[0])
        if path == ("globals",) and module != MAIN:  # a module of settings may update all of them in that way
            self.changed.update(Global(module, name) for name in list(get_namespace(module)))
        elif use.action is Action.ASSIGN and len(path) == 1:
            self.assigned.add(key)
        elif use.action in (Action.ASSIGN, Action.CHANGE) or changes_when_used(value):
            self.changed.add(key)
        elif not is_definition(get_namespace(module).get(path[0], get_namespace("builtins").get(path[0]))):
            self.read.add(key)
        return value


def list_passed_changes(use: Use, namespace: Mapping[str, Any]) -> Iterator[Global]:
    """Yield the program's globals that a call changes, and that it gets as its object or as arguments."""
    for store in list_stores(use, namespace) if use.action is Action.CALL else ():
        module, path = store.address
        if store.is_passed and is_own(module):
            yield Global(module, path[0])


def list_functions(value: Any) -> Iterator[FunctionType]:
    """Yield a function and those that it wraps, or the methods of a class or of an object."""
    if type(value) is MethodType:
        value = value.__self__
    if type(value) is FunctionType:
        yield value
    elif is_definition(value) or is_own(str(type(value).__module__)):
        for kind in inspect.getmro(value if issubclass(type(value), type) else type(value)):
            members = (one.__func__ if type(one) in _METHOD_TYPES else one for one in list(vars(kind).values()))
            yield from (member for member in members if type(member) is FunctionType)
    if is_definition(value) and (wrapped := getattr(value, "__wrapped__", value)) is not value:
        yield from list_functions(wrapped)


def find_generator(value: Any) -> str | None:
    """Return the module whose global generator a function, such as ``random.gauss``, belongs to."""
    # inspect.isroutine() would evaluate a lazy proxy.
    is_method = type(value) in (MethodType, BuiltinMethodType)
    owner = value.__self__ if is_method else None
    if owner is random._inst:
        return "random"
    if owner is not None and owner is get_namespace("numpy.random.mtrand").get("_rand"):
        return "numpy.random"
    return None


def changes_when_used(value: object) -> bool:
    return type(value).__name__ in GENERATOR_TYPES or hasattr(type(value), "__next__")
