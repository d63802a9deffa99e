"""What the program has registered for its classes and functions, and the copies of them that would be inexact."""

from __future__ import annotations

import abc
import inspect
import sys
from collections.abc import Callable, Iterable, Iterator
from types import FunctionType
from typing import Any, Final

from swarm.apps.programs import reasons
from swarm.apps.programs.encoding.definitions import build_registration, has_exact_copy, is_dispatcher
from swarm.apps.programs.encoding.pickling import MAIN
from swarm.apps.programs.imitation.uses import Action, list_all_uses
from swarm.apps.programs.pickles.own_modules import is_own
from swarm.apps.programs.pickles.reducers import list_own_reducers
from swarm.apps.programs.pickles.search import Search
from swarm.apps.programs.pickles.state import Step
from swarm.apps.programs.reasons import Obstacle


class Definitions:
    """The classes and functions that a search has found.

    Args:
        refuse: Gets the description of a difference.
    """

    def __init__(self, search: Search, refuse: Callable[[Obstacle], None]) -> None:
        self._search: Final = search
        self._refuse: Final = refuse
        self._registered: Final[set[tuple[int, int]]] = set()

    def check_copies(self, redefined: Iterable[str] = ()) -> None:
        for kind in self._search.list_classes():
            if kind.__module__ == MAIN and not has_exact_copy(kind):
                self._refuse(reasons.UNCOPIED_ENUM.about(kind.__qualname__))
            if kind.__module__ == MAIN and (_has_opaque_metaclass(kind) or _is_registered(kind)):
                self._refuse(reasons.LIBRARY_CLASS.about(kind.__qualname__))
        for name in redefined:
            self._refuse(reasons.REDEFINED_CLASS.about(name))
        for name in sorted(self._search.class_setups):
            self._refuse(reasons.CLASS_SETUP.about(name))

    def check_reducers(self) -> None:
        """Check for a reducer that results may need. Workers do not use ``ForkingPickler``."""
        classes = self._search.list_classes()
        for kind in list_own_reducers():
            if kind in classes or not is_own(kind.__module__):
                self._refuse(reasons.REDUCER.about(kind.__qualname__))

    def list_registrations(self) -> Iterator[Step]:
        """Yield the steps that repeat new registrations with abstract classes and with generic functions."""
        for owner, *args in (*self._list_virtual_subclasses(), *self._list_implementations()):
            if (id(owner), id(args[0])) not in self._registered:
                self._registered.add((id(owner), id(args[0])))
                self._search.pickle_part((owner, args))
                yield build_registration(owner, *args)

    def _list_virtual_subclasses(self) -> Iterator[tuple[Any, ...]]:
        own = {id(kind) for kind in self._search.list_classes() if is_own(kind.__module__)}
        for base in _list_abstract_classes() if own else ():
            registry, *_ = abc._get_dump(base)  # type: ignore[attr-defined]
            kinds = [kind for reference in registry if id(kind := reference()) in own]
            if kinds and self._is_imported(base):
                yield from ((base, kind) for kind in sorted(kinds, key=repr))

    def _is_imported(self, base: type) -> bool:
        """Return whether workers get a class from a module that they have. A copy brings its own registrations."""
        packages = {module.partition(".")[0] for module in self._search.modules} | sys.stdlib_module_names
        return base.__module__.partition(".")[0] in packages

    def _list_implementations(self) -> Iterator[tuple[Any, ...]]:
        functions: list[Any] = self._search.list_scanned()
        for function in functions:
            if is_dispatcher(function) and function.__module__ != MAIN and is_own(function.__module__):
                for kind, one in function.registry.items():
                    if kind.__module__ == MAIN or (type(one) is FunctionType and one.__module__ == MAIN):
                        yield function, kind, one


def _has_opaque_metaclass(kind: type) -> bool:
    """Return whether a library's metaclass may keep a part of a class elsewhere. It sees only a copy's empty body."""
    for metaclass in inspect.getmro(type(kind)):
        members = vars(metaclass)
        if _is_standard(metaclass) or "__dataclass_transform__" in members:  # such a class holds its own fields
            continue
        if any(type(getattr(metaclass, name)) is FunctionType for name in members.keys() & {"__new__", "__init__"}):
            return True
    return False


def _is_registered(kind: type) -> bool:
    """Return whether a library's ``__init_subclass__`` changes a global, or a container that classes share."""
    for base in kind.__mro__[1:]:
        hook = getattr(vars(base).get("__init_subclass__"), "__func__", None)
        if type(hook) is not FunctionType or _is_standard(base):
            continue
        for use in list_all_uses(hook.__code__):
            is_inherited = use.path[0] == hook.__code__.co_varnames[0] and use.path[-1] not in vars(kind)
            if use.action in (Action.ASSIGN, Action.CHANGE) and not use.is_local:
                return True
            if use.action is Action.CHANGE and is_inherited:
                return True
    return False


def _is_standard(kind: type) -> bool:
    return kind.__module__.partition(".")[0] in (*sys.stdlib_module_names, "typing_extensions")


def _list_abstract_classes() -> list[type]:
    classes = [object]
    visited: set[int] = set()
    for kind in classes:
        new = [one for one in type.__subclasses__(kind) if id(one) not in visited]
        visited.update(map(id, new))
        classes += new
    return [kind for kind in classes if issubclass(type(kind), abc.ABCMeta)]
