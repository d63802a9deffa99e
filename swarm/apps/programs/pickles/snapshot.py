"""The program's globals as they are when a pool is created, and their pickling outside of its process.

Pickling can run the program's code, exhaust the memory or overflow the stack. A *keeper* is a fork that preserves the
values. It pickles only harmless ones itself, and leaves the others to its *branches*.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import gc
import inspect
import itertools
import sys
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple, cast

from swarm.apps.programs import reasons
from swarm.apps.programs.encoding.definitions import is_named_type
from swarm.apps.programs.encoding.pickling import (
    CLASS_IDS,
    MAIN,
    is_definition,
    is_filled_cache,
    is_harmless,
    track_class,
)
from swarm.apps.programs.forks import Fork, ForkFailed, Keeper, Limits, call_in_fork
from swarm.apps.programs.guest.layers import set_global
from swarm.apps.programs.imitation.class_setups import find_class_setup
from swarm.apps.programs.pickles.inherited import InheritedPickler, LokyPickler, StepPickler
from swarm.apps.programs.pickles.own_modules import is_own, list_own_modules
from swarm.apps.programs.pickles.restrictions import check_portable, is_own_file
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.content.dropin_format import RUNNER

#: A function that pickles a value. Its other arguments are those of ``Pickler``.
Form = Callable[[Any, Mapping[str, object], Callable[[Any], None]], Any]


class Global(NamedTuple):
    """A global of one of the program's modules, or an attribute of a class or function there."""

    module: str
    name: str

    def __str__(self) -> str:
        return self.name if self.module == MAIN else f"{self.module}.{self.name}"


#: It stands for the pool's initializer and its arguments. Workers keep them out of the program's modules.
INITIALIZER: Final = Global(RUNNER.module, "the initializer")


class Reading(NamedTuple):
    """The outcome of pickling a value.

    Attributes:
        result: What the form has returned, or an exception.
        modules: The modules of the objects in the value. Those that are in it themselves are true.
        definitions: The marks of the program's functions and classes in it.
        class_setups: The results of ``find_class_setup`` for its objects.
    """

    result: Any
    modules: dict[str, bool]
    definitions: list[tuple[int, int]]
    class_setups: set[str]
    took_s: float = 0.0


class Snapshot:
    """The bindings of the program's own modules. The states of a pool share it.

    Attributes:
        initializer: The pool's initializer and its arguments, if it has one.
        filled_caches: The IDs of the globals that have cached results.
        is_main_pickled: See ``LokyPickler``.
        is_inherited: The keeper has the values that the own lane's forks have.
        is_reforked: The pool replaces its processes, so later ones inherit later values.
    """

    def __init__(self, *, is_main_pickled: bool) -> None:
        self.is_main_pickled: Final = is_main_pickled
        self.namespaces: Final = {name: _copy_globals(name) for name in list_own_modules()}
        self.filled_caches: Final = {
            id(one) for names in self.namespaces.values() for one in filter(is_filled_cache, names.values())
        }
        self.initializer: object = None
        self.keeper: Keeper | None = None
        self.is_inherited = False
        self.is_reforked = False
        self._recursion_limit: Final = min(sys.getrecursionlimit(), 10**6)
        self._values: Final[dict[int, object]] = {}
        self._known: Final[dict[str, object]] = {}
        self._pickler: StepPickler | None = None

    def create_pickler(self, known: Mapping[str, object], inspect: Callable[[Any], None] | None = None) -> StepPickler:
        """Return a pickler for the values that the pool's processes start with."""
        if self.is_main_pickled:
            return LokyPickler(known, inspect)
        return InheritedPickler(known, inspect)

    def keep(self) -> Keeper:
        self.keeper = self.keeper or Keeper(self)
        return self.keeper

    def release(self) -> None:
        self._values.clear()
        for namespace in self.namespaces.values():
            namespace.clear()
        self.initializer = None
        if self.keeper is not None:
            self.keeper.close()

    def list_known(self, key: Global) -> Mapping[str, object]:
        """Return the globals that the pickle of one may refer to by name."""
        if key.module == MAIN:
            return collections.ChainMap({key.name: None}, self.namespaces[MAIN])
        return self.namespaces[MAIN]

    def is_kept(self, key: Global) -> bool:
        """Return whether the keeper has a global. It lacks one that was bound later."""
        if self.keeper is None:
            return False
        return bool(self.keeper.call(None, Snapshot._has, key)) if "." in key.name else self._has(key)

    def read(self, key: Global, value: object, form: Form, limits: Limits, branch: Callable[[], Fork]) -> Reading:
        """Pickle a global as the keeper has it, or raise ``ForkFailed``. ``branch`` returns a branch of the keeper."""
        if self.keeper is None and not is_harmless(value, self.list_known(key), check_portable):
            self.keep()
        if not self.is_kept(key):
            return self.read_present(key, value, form, limits)
        request = (key, form, list_class_ids())
        reading: Reading | None = self.keep().call(None, Snapshot._read_harmless, *request)
        return reading or branch().call(limits, Snapshot._read, *request)

    def read_present(self, key: Global, value: object, form: Form, limits: Limits) -> Reading:
        """Pickle a global as the program has it now, or raise ``ForkFailed``."""
        known = self.list_known(key)
        if is_harmless(value, known, check_portable):
            return _record(value, known, form)
        return cast(Reading, call_in_fork(lambda: _record(value, known, form), limits))

    def find_definitions(self, reading: Reading, value: object) -> list[object]:
        """Return this process's definitions for the marks of a value. Calls stay here if it has freed one."""
        if not self._values:
            self._values.update((id(one), one) for names in self.namespaces.values() for one in list(names.values()))
        found = {mark: self._values.get(mark[0]) for mark in reading.definitions}
        missing = {mark for mark, one in found.items() if one is None}
        # Arrays hide their objects from the collector, but searching the whole heap is slow.
        candidates = itertools.chain(list_referents(value), _list_all_definitions())
        while missing:
            one = next(candidates, self)
            if one is self:
                raise NeedsThisMachine(reasons.FREED_DEFINITION)
            if _mark(one) in missing:
                found[_mark(one)] = one
                missing.remove(_mark(one))
        for one in found.values():
            if issubclass(type(one), type):
                track_class(one)
        return list(found.values())

    def dump(
        self, keys: list[Global], known: Collection[str], class_ids: Mapping[int, str], prefix: bytes, suffix: bytes
    ) -> bytes:
        """Return the steps that assign some globals, between others. One branch does this for all layers of a state."""
        _class_ids.update(class_ids)
        self._known.update((name, self.namespaces[MAIN].get(name)) for name in known)
        sys.setrecursionlimit(2 * self._recursion_limit)  # a replaced set adds levels to the first, ordinary pickle
        self._pickler = self._pickler or self.create_pickler(self._known, _adopt_id)
        return self._pickler.dumps_all([(set_global, (*key, self.get_value(key))) for key in keys], prefix, suffix)

    def _read_harmless(self, key: Global, form: Form, class_ids: Mapping[int, str]) -> Reading | None:
        if is_harmless(self.get_value(key), self.list_known(key), check_portable):
            return self._read(key, form, class_ids)
        return None

    def _read(self, key: Global, form: Form, class_ids: Mapping[int, str]) -> Reading:
        _class_ids.update(class_ids)
        return _record(self.get_value(key), self.list_known(key), form)

    def _has(self, key: Global) -> bool:
        with contextlib.suppress(Exception):  # a descriptor may raise anything
            self.get_value(key)
            return True
        return False

    def get_value(self, key: Global) -> object:
        if key == INITIALIZER:
            return self.initializer
        first, *path = key.name.split(".")
        if not path:
            return self.namespaces[key.module][first]
        owner = functools.reduce(getattr, path[:-1], self.namespaces[key.module][first])
        if f"{owner.__qualname__}.{path[-1]}" != key.name:  # its name is bound to another object
            raise KeyError(key)
        if path[-1] in ("__defaults__", "__kwdefaults__"):
            return getattr(inspect.unwrap(owner), path[-1])
        return vars(owner)[path[-1]]


#: In a fork, the result of the program's ``list_class_ids``.
_class_ids: Final[dict[int, str]] = {}


def list_class_ids() -> dict[int, str]:
    """Return the IDs by which a worker recognises two copies as one class, by the class's address."""
    return {id(reference()): one for reference, one in CLASS_IDS.data.copy().items()}


def _adopt_id(value: Any) -> None:
    if id(value) in _class_ids and issubclass(type(value), type):
        CLASS_IDS[value] = _class_ids[id(value)]


def _record(value: object, known: Mapping[str, object], form: Form) -> Reading:
    reading = Reading(None, {}, [], set())

    def note(one: Any) -> None:
        check_portable(one)
        _adopt_id(one)
        if setup := find_class_setup(one):
            reading.class_setups.add(setup)
        if issubclass(type(one), ModuleType):
            reading.modules[one.__name__] = True
            return
        is_named = is_definition(one) or is_named_type(one)
        module = getattr(one if is_named else type(one), "__module__", None)
        if isinstance(module, str):
            reading.modules.setdefault(module, False)
        home = one.__globals__.get("__name__") if type(one) is FunctionType else module
        if is_named and (is_own(str(module)) or is_own(str(home))):
            reading.definitions.append(_mark(one))

    started_at = time.thread_time()
    try:
        return reading._replace(result=form(value, known, note), took_s=time.thread_time() - started_at)
    except (MemoryError, OSError):  # a fork lacks the program's open files
        raise ForkFailed from None
    except NeedsThisMachine as exc:
        return reading._replace(result=exc)
    except Exception as exc:  # noqa: BLE001 -- a __reduce__ method may raise anything, which may have no pickle
        return reading._replace(result=TypeError(str(exc)))


def _mark(value: Any) -> tuple[int, int]:
    """Return what identifies an object in the program and in its forks. An address alone may have been reused."""
    return id(value), hash(value.__code__) if type(value) is FunctionType else id(type(value))


def _list_all_definitions() -> Iterator[object]:
    yield from list(filter(is_definition, gc.get_objects()))  # the whole list would form a cycle with this generator


def list_referents(value: object) -> Iterator[object]:
    """Yield a value and the containers and definitions within it, without running any of their code."""
    pending: list[Any] = [value]
    visited = set()
    for one in pending:
        if id(one) in visited or issubclass(type(one), ModuleType | FrameType):
            continue
        visited.add(id(one))
        yield one
        if type(one) is FunctionType:
            visited.update((id(one.__globals__), id(one.__builtins__)))  # type: ignore[attr-defined, unused-ignore]
        if not issubclass(type(one), type) or is_own(str(one.__module__)):
            pending += filter(gc.is_tracked, gc.get_referents(one))


def _copy_globals(module: str) -> dict[str, Any]:
    """Copy a module's globals, apart from files. Those are never sent, and a copy would keep them from being closed."""
    return {name: value for name, value in dict(vars(sys.modules[module])).items() if not is_own_file(value)}
