"""The search for mutable objects that several globals share.

Each global has its own digest, which stays the same if a copy replaces such an object. Calls can tell the difference,
so ``--resume`` compares this too. The search runs no code of the program or of a library.
"""

from __future__ import annotations

import array
import gc
import itertools
import logging
import os
import sys
import types
from collections.abc import Iterable, Mapping
from typing import Any, Final

from swarm.apps.programs.encoding.pickling import has_plain_namespace
from swarm.apps.programs.forks import Fork
from swarm.apps.programs.pickles.digests import digest_exact
from swarm.apps.programs.pickles.own_modules import is_own
from swarm.apps.programs.pickles.snapshot import Global, Snapshot
from swarm.content.recent_types import FROZEN_DICTS, LAZY_IMPORTS, SENTINELS

_METHODS: Final = (types.MethodType, types.BuiltinMethodType, types.MethodWrapperType, classmethod, staticmethod)
#: Sharing one of these matters only if it leads to a mutable object.
_HOLDERS: Final = (tuple, frozenset, *FROZEN_DICTS, property, types.FunctionType, *_METHODS)
_DESCRIPTORS: Final = (types.MemberDescriptorType, types.GetSetDescriptorType)
#: These lead to the state of the whole process, which differs between runs.
_SKIPPED: Final = (type, types.NoneType, types.ModuleType, types.FrameType, logging.Logger, *_DESCRIPTORS)
#: These are never changed, although they are hashed by identity.
_CONSTANTS: Final = (*LAZY_IMPORTS, *SENTINELS)
_PLACES_PER_VALUE: Final = 2**40


class Sharing:
    """The sharing between a state's globals. Its ``digest`` is empty if there is none, and random after a failure."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.digest = b""
        self._snapshot: Final = snapshot
        self._examined: Final[set[Global]] = set()
        self._mutable: Final[set[Global]] = set()

    def update(self, values: Mapping[Global, object], branch: Fork | None) -> None:
        """Search again if there are new globals. ``branch`` has pickled them, and so has copied their pages already."""
        try:
            new = [key for key in values.keys() - self._examined if _has_mutable(values[key])]
            self._examined.update(values)
            self._mutable.update(new)
            if new and len(self._mutable) > 1:
                kept = set(filter(self._snapshot.is_kept, self._mutable))
                self.digest = _digest_values([values[key] for key in sorted(self._mutable - kept)])
                if len(kept) > 1:
                    self.digest += (branch or self._snapshot.keep()).call(None, _digest_kept, sorted(kept))
        except Exception:  # noqa: BLE001 -- a fork can fail, and a metaclass may raise anything
            self.digest = os.urandom(16)


def _has_mutable(value: object) -> bool:
    """Return whether a value is or contains a mutable object."""
    visited: set[int] = set()
    level = _list_roots(value)
    while level and all(issubclass(kind, _HOLDERS) for kind in set(map(type, level))):
        holders = {id(one): one for one in level if id(one) not in visited}
        visited.update(holders)
        level = _list_members(list(holders.values()))
    return bool(level)


def _digest_kept(snapshot: Snapshot, keys: Iterable[Global]) -> bytes:
    return _digest_values(list(map(snapshot.get_value, keys)))


def _digest_values(values: list[object]) -> bytes:
    """Digest the places at which different values have one object. A *place* is a number in breadth-first order."""
    places: dict[int, int] = {}
    pairs = array.array("q")
    for number, value in enumerate(values if len(values) > 1 else ()):
        start = number * _PLACES_PER_VALUE
        count = itertools.count(start)
        level = _list_roots(value)
        while level:
            new = []
            for one, place in zip(level, count, strict=False):
                earlier = places.get(id(one), -1)
                if earlier < 0 or (earlier < start and issubclass(type(one), _HOLDERS)):
                    places[id(one)] = place
                    new.append(one)
                elif earlier < start:
                    pairs.extend((earlier, place))
            level = _list_members(new)
    return digest_exact(pairs.tobytes()) if pairs else b""


def _list_roots(value: object) -> list[object]:
    if issubclass(type(value), type) and _is_own(value):
        members = vars(value).items()
        return _select([one for name, one in members if callable(one) or not name.startswith(("__", "_abc_"))])
    return _list_members([value]) if type(value) is types.FunctionType else _select([value])


def _list_members(level: list[Any]) -> list[object]:
    with_namespace = set(filter(has_plain_namespace, set(map(type, level))))
    array_type = getattr(sys.modules.get("numpy"), "ndarray", None)
    members: list[object] = []
    for one in level:
        if type(one) in with_namespace:
            object.__getattribute__(one, "__dict__")  # Python creates it on demand, which would change the places
        if type(one) is array_type:  # arrays hide their references from the collector
            members += [one.base, *(one.flat if one.dtype.kind == "O" else ())]
        elif type(one) is not types.FunctionType:
            members += gc.get_referents(one)
        elif _is_own(one):
            members += (one.__defaults__, one.__kwdefaults__, one.__closure__, *vars(one).values())
    return _select(members)


def _select(values: list[Any]) -> list[object]:
    """Return the values that may be or contain mutable objects. Others are hashed by their content."""
    kinds = set(filter(_may_hold_state, set(map(type, values))))
    return [value for value in values if type(value) in kinds]


def _may_hold_state(kind: Any) -> bool:
    if issubclass(kind, _SKIPPED) or kind in _CONSTANTS:
        return False
    return issubclass(kind, _HOLDERS) or kind.__hash__ in (None, object.__hash__) or _is_own(kind)


def _is_own(definition: Any) -> bool:
    return is_own(str(definition.__module__))
