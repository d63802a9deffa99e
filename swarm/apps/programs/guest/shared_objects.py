"""The check whether calls have changed the objects that their chunk shares. See ``SharedChunk``."""

from __future__ import annotations

import contextlib
import copyreg
import enum
import gc
import hashlib
import pickle
import sys
from collections.abc import Sequence
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

from swarm.apps.functions.wrappers import is_library
from swarm.apps.programs.encoding.pickling import MAIN, Pickler, is_definition, list_hooks
from swarm.apps.programs.guest.layers import CallReader


class _Snapshot(NamedTuple):
    """A value's digest, and the mutable objects within it by their IDs."""

    digest: bytes
    objects: dict[int, object]


class _Inspector(Pickler):
    """A pickler that takes an object's attributes instead of running the program's hooks, which may have effects."""

    has_found_hooks = False

    def reducer_override(self, value: Any) -> Any:
        if not is_pickled_by_program(type(value)):
            return super().reducer_override(value)
        self.has_found_hooks = True
        return object, (), gc.get_referents(value)


def is_pickled_by_program(kind: type) -> bool:
    """Return whether a class has a hook or a registered reducer that belongs to no library."""
    hooks = [*list_hooks(kind), copyreg.dispatch_table.get(kind)]
    return any(type(hook) is FunctionType and not _is_installed(hook) for hook in hooks)


def _is_installed(hook: FunctionType) -> bool:
    return is_library(hook.__code__.co_filename) or str(hook.__module__).startswith("swarm.")


def runs_program_hooks(value: object) -> bool:
    """Return whether pickling a value would run the program's code."""
    inspector = _Inspector(vars(sys.modules[MAIN]), file=SimpleNamespace(write=id))
    with contextlib.suppress(Exception):  # packing the value reports that
        inspector.dump(value)
    return inspector.has_found_hooks


def is_mutable(value: object) -> bool:
    """Return whether an object itself can change. Those that cannot are hashed by value, and have no attributes."""
    kind = type(value)
    if value is None or is_definition(value) or issubclass(kind, (enum.Enum, ModuleType)):
        return False
    has_slots = bool(getattr(kind, "__slots__", ())) and kind.__module__.split(".")[0] not in sys.stdlib_module_names
    return kind.__hash__ in (None, object.__hash__) or bool(kind.__dictoffset__) or has_slots


def is_unchanged(reader: CallReader, count: int, results: Sequence[object]) -> bool:
    """Return whether later calls may get new copies of a reader's first parts.

    No result may refer to these copies either, because it would have to show the changes of later calls.
    """
    try:
        copies = reader.copy_parts(count)
        digest = _take_snapshot(copies).digest
        if _take_snapshot(copies).digest != digest:  # pickling would change the objects that are still in use
            return False
        used = _take_snapshot(reader.list_parts(count))
        return used.digest == digest and used.objects.keys().isdisjoint(_take_snapshot(results).objects)
    except Exception:  # noqa: BLE001 -- a __reduce__ method may raise anything
        return False


def is_returned(reader: CallReader, count: int, results: Sequence[object]) -> bool:
    """Return whether some results may refer to a reader's first parts."""
    try:
        objects = _take_snapshot(tuple(results)).objects
        return bool(objects) and not objects.keys().isdisjoint(_take_snapshot(reader.list_parts(count)).objects)
    except Exception:  # noqa: BLE001 -- as above
        return True


def _take_snapshot(value: object) -> _Snapshot:
    digest = hashlib.sha256()
    file = SimpleNamespace(write=lambda data: digest.update(pickle.PickleBuffer(data).raw()))
    pickler = _Inspector(vars(sys.modules[MAIN]), file=file)
    pickler.dump(value)
    owners = [_find_owner(one) for _, one in pickler.memo.copy().values() if is_mutable(one)]
    return _Snapshot(digest.digest(), {id(one): one for one in owners})


def _find_owner(value: Any) -> object:
    """Return the object that has the memory of an array, or any other value itself."""
    while hasattr(type(value), "__array_interface__") and getattr(value, "base", None) is not None:
        value = value.base
    return value
