"""The search for mutable objects that several globals share.

Each global has its own digest, which stays the same if a copy replaces such an object. Calls can tell the difference,
so ``--resume`` compares this too. A joint pickle would be slower, and would also depend on which strings are shared.
"""

from __future__ import annotations

import array
import gc
import itertools
import os
import sys
from collections.abc import Collection, Iterable, Mapping
from types import FrameType, FunctionType, GetSetDescriptorType, MemberDescriptorType, MethodType, ModuleType
from typing import Any, Final

from swarm.dropin.encoding.pickling import list_hooks
from swarm.dropin.forks import DIGEST_LIMITS, Fork
from swarm.dropin.pickles.digests import digest_exact
from swarm.dropin.pickles.snapshot import INITIALIZER, Global, Snapshot, is_own

__all__: list[str] = []

#: Sharing one of these matters only if it leads to a mutable object.
_HOLDERS: Final = (tuple, frozenset, FunctionType, MethodType, classmethod, staticmethod, property)
_SKIPPED: Final = (type, ModuleType, FrameType, GetSetDescriptorType, MemberDescriptorType)
#: The references to an object that has one owner: that owner, the list of its level, and ``getrefcount``'s argument.
_UNSHARED_REFERENCES: Final = 3


class Sharing:
    """The sharing between the globals that a state has found, and its initializer.

    Attributes:
        digest: It is empty if they share nothing, and random if the search has failed.
    """

    def __init__(self, snapshot: Snapshot) -> None:
        self.digest = b""
        self._snapshot: Final = snapshot
        self._examined: Final[set[Global]] = set()
        self._mutable: Final[set[Global]] = set()

    def update(self, values: Mapping[Global, object], branch: Fork | None) -> None:
        """Search again if there are new globals. ``branch`` has pickled them, and so has copied their pages already."""
        values = {INITIALIZER: self._snapshot.initializer, **values}
        try:
            new = [key for key, value in values.items() if key not in self._examined and _has_mutable(value)]
            if new:
                self._mutable.update(new)
                self.digest = self._search(values, branch)
        except Exception:  # noqa: BLE001 -- a fork can fail, and a metaclass may raise anything
            self.digest = os.urandom(16)
        self._examined.update(values)

    def _search(self, values: Mapping[Global, object], branch: Fork | None) -> bytes:
        digest = b""
        kept = set(filter(self._snapshot.is_kept, self._mutable))
        others = self._mutable - kept
        if len(kept) > 1:
            fork = branch or self._snapshot.keep()
            digest += fork.call(DIGEST_LIMITS if branch else None, _digest_kept, sorted(kept))
        if len(others) > 1:
            digest += _digest_values(values[key] for key in sorted(others))
        return digest


def _has_mutable(value: object) -> bool:
    """Return whether a value is or contains a mutable object."""
    visited: set[int] = set()
    level = _list_roots(value)
    while kinds := _find_kinds(level):
        if not all(issubclass(kind, _HOLDERS) for kind in kinds):
            return True
        holders = {id(one): one for one in _select(level, kinds) if id(one) not in visited}
        visited.update(holders)
        level = _list_members(list(holders.values()), kinds)
    return False


def _digest_values(values: Iterable[object]) -> bytes:
    """Return the digest of the places at which different values have one object, or nothing if there are none.

    A *place* is a number in breadth-first order. Handling a whole level at once keeps most loops in C.
    """
    first_places: dict[int, int] = {}
    pairs = array.array("q")
    count = 0
    for value in values:
        start = count
        level = _list_roots(value)
        while kinds := _find_kinds(level):
            level = _select(level, kinds)
            may_be_shared = map(_UNSHARED_REFERENCES.__lt__, map(sys.getrefcount, level))
            for index in list(itertools.compress(itertools.count(), may_be_shared)):
                place = count + index
                first = first_places.setdefault(id(level[index]), place)
                if first < start and (not issubclass(type(level[index]), _HOLDERS) or _has_mutable(level[index])):
                    pairs.extend((first, place))
                if first != place:
                    level[index] = None  # its members have been visited
            count += len(level)
            level = _list_members(level, kinds)
    return digest_exact(pairs.tobytes()) if pairs else b""


def _digest_kept(snapshot: Snapshot, keys: Iterable[Global]) -> bytes:
    return _digest_values(map(snapshot.get_value, keys))


def _find_kinds(values: list[Any]) -> set[type]:
    """Return the types of the values that may be or contain mutable objects. Others are hashed by their content."""
    kinds: set[Any] = {kind for kind in set(map(type, values)) if not issubclass(kind, _SKIPPED)}
    return {
        kind
        for kind in kinds - {type(None)}
        if issubclass(kind, _HOLDERS) or kind.__hash__ in (None, object.__hash__) or _is_own(kind)
    }


def _list_roots(value: object) -> list[object]:
    if issubclass(type(value), type) and _is_own(value):
        return [
            member
            for name, member in vars(value).items()
            if type(member) is FunctionType or not name.startswith(("__", "_abc_"))
        ]
    return [value]


def _list_members(level: list[Any], kinds: set[type]) -> list[object]:
    # A library's hooks leave caches out of its pickles, and those can differ between runs.
    containers = {kind for kind in kinds - {FunctionType} if _is_own(kind) or not list_hooks(kind)}
    for one in _select(level, set(filter(_has_plain_dict, containers))):
        object.__getattribute__(one, "__dict__")  # Python creates it on demand, which would change the places
    members = gc.get_referents(*(level if containers == kinds else _select(level, containers)))
    for function in filter(_is_own, _select(level, kinds & {FunctionType})):
        members += (function.__defaults__, function.__kwdefaults__, function.__closure__, *vars(function).values())
    return members


def _has_plain_dict(kind: type) -> bool:
    """Return whether a type's instances have a ``__dict__`` that can be read without running a proxy's code."""
    descriptors = (vars(base)["__dict__"] for base in kind.__mro__ if "__dict__" in vars(base))
    return bool(kind.__dictoffset__) and type(next(descriptors, None)) is GetSetDescriptorType


def _select(values: list[Any], kinds: Collection[type]) -> list[Any]:
    if not kinds:
        return []
    return list(itertools.compress(values, map(kinds.__contains__, map(type, values))))


def _is_own(definition: Any) -> bool:
    return is_own(str(definition.__module__))
