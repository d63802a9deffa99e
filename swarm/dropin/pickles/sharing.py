"""The search for mutable objects that several globals share.

Each global has its own digest, which stays the same if a copy replaces such an object. Calls can tell the difference,
so ``--resume`` compares this too. A joint pickle would be slower, and would also depend on which strings are shared.
"""

from __future__ import annotations

import array
import contextlib
import functools
import gc
import itertools
import os
import pickle
import sys
import types
from collections.abc import Collection, Iterable, Iterator, Mapping
from types import FunctionType, GetSetDescriptorType
from typing import Any, Final

from swarm.dropin.encoding.pickling import list_hooks
from swarm.dropin.forks import DIGEST_LIMITS, Fork, call_in_fork
from swarm.dropin.pickles.digests import digest_exact
from swarm.dropin.pickles.own_modules import is_own
from swarm.dropin.pickles.snapshot import Global, Snapshot

__all__: list[str] = []

#: Sharing one of these matters only if it leads to a mutable object.
_HOLDERS: Final = (
    tuple,
    frozenset,
    classmethod,
    staticmethod,
    property,
    FunctionType,
    types.MethodType,
    types.BuiltinMethodType,
    types.MethodWrapperType,
)
_SKIPPED: Final = (
    type,
    types.NoneType,
    types.ModuleType,
    types.FrameType,
    types.MemberDescriptorType,
    GetSetDescriptorType,
)
#: The references to an object that has one owner: that owner, the list of its level, and ``getrefcount``'s argument.
_UNSHARED_REFERENCES: Final = 3


class Sharing:
    """The sharing between the globals that a state has found.

    Args:
        snapshot: That of the state.
        pickles_here: The state runs the hooks of pickle in this process. Some libraries' hooks hang in a fork.

    Attributes:
        digest: It is empty if they share nothing, and random if the search has failed.
    """

    def __init__(self, snapshot: Snapshot, *, pickles_here: bool) -> None:
        self.digest = b""
        self._snapshot: Final = snapshot
        self._pickles_here: Final = pickles_here
        self._examined: Final[set[Global]] = set()
        self._mutable: Final[set[Global]] = set()

    def update(self, values: Mapping[Global, object], branch: Fork | None) -> None:
        """Search again if there are new globals. ``branch`` has pickled them, and so has copied their pages already."""
        try:
            new = [key for key, value in values.items() if key not in self._examined and _has_mutable(value)]
            if new:
                self._mutable.update(new)
                kept = set(filter(self._snapshot.is_kept, self._mutable))
                others = [values[key] for key in sorted(self._mutable - kept)]
                self.digest = self._search_kept(sorted(kept), branch) + self._search_present(others)
        except Exception:  # noqa: BLE001 -- a fork can fail, and a metaclass may raise anything
            self.digest = os.urandom(16)
        self._examined.update(values)

    def _search_kept(self, keys: list[Global], branch: Fork | None) -> bytes:
        if len(keys) <= 1:
            return b""
        if branch is None:
            keeper = self._snapshot.keep()
            digest: bytes | None = keeper.call(None, functools.partial(_digest_kept, may_run_hooks=False), keys)
            if digest is not None:
                return digest
            branch = keeper.branch()
        return bytes(branch.call(DIGEST_LIMITS, functools.partial(_digest_kept, may_run_hooks=True), keys))

    def _search_present(self, values: list[object]) -> bytes:
        if len(values) <= 1:
            return b""
        digest = _digest_values(values, may_run_hooks=self._pickles_here)
        if digest is not None:
            return digest
        return bytes(call_in_fork(lambda: _digest_values(values, may_run_hooks=True), DIGEST_LIMITS))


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


def _digest_values(values: Iterable[object], *, may_run_hooks: bool) -> bytes | None:
    """Return the digest of the places at which different values have one object, or nothing if there are none.

    A *place* is a number in breadth-first order. Handling a whole level at once keeps most loops in C. The result is
    None if a class has its own pickling, and that may not run in this process.
    """
    first_places: dict[int, int] = {}
    visited = []  # otherwise, a hook's temporary object could pass its ID on to another
    pairs = array.array("q")
    count = 0
    for value in values:
        start = count
        level = _list_roots(value)
        while kinds := _find_kinds(level):
            level = _select(level, kinds)
            may_be_shared = map(_UNSHARED_REFERENCES.__lt__, map(sys.getrefcount, level))
            for index in list(itertools.compress(itertools.count(), may_be_shared)):
                first = first_places.setdefault(id(level[index]), count + index)
                if first == count + index:
                    visited.append(level[index])
                    continue
                if first < start and (not issubclass(type(level[index]), _HOLDERS) or _has_mutable(level[index])):
                    pairs.extend((first, count + index))
                level[index] = None
            count += len(level)
            with_hooks = {kind for kind in kinds if list_hooks(kind) and not issubclass(kind, _HOLDERS)}
            if with_hooks and not may_run_hooks:
                return None
            level = [*_list_members(level, kinds - with_hooks), *_iter_states(_select(level, with_hooks))]
    return digest_exact(pairs.tobytes()) if pairs else b""


def _digest_kept(snapshot: Snapshot, keys: Iterable[Global], *, may_run_hooks: bool) -> bytes | None:
    return _digest_values(map(snapshot.get_value, keys), may_run_hooks=may_run_hooks)


def _find_kinds(values: list[Any]) -> set[type]:
    """Return the types of the values that may be or contain mutable objects. Others are hashed by their content."""
    kinds: set[Any] = {kind for kind in set(map(type, values)) if not issubclass(kind, _SKIPPED)}
    return {
        kind
        for kind in kinds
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
    containers = kinds - {FunctionType}
    for one in _select(level, set(filter(_has_plain_dict, containers))):
        object.__getattribute__(one, "__dict__")  # Python creates it on demand, which would change the places
    members = gc.get_referents(*_select(level, containers))
    for function in filter(_is_own, _select(level, kinds & {FunctionType})):
        members += (function.__defaults__, function.__kwdefaults__, function.__closure__, *vars(function).values())
    for one in _select(level, kinds & {getattr(sys.modules.get("numpy"), "ndarray", None)}):
        members.append(one.base)  # arrays hide their references from the collector
        if one.dtype.hasobject:
            members.append(one.ravel().tolist())
    return members


def _iter_states(values: Iterable[object]) -> Iterator[object]:
    """Yield what the pickles of some objects would contain. Their hooks omit caches, which can differ between runs."""
    for value in values:
        with contextlib.suppress(Exception):  # a __reduce__ method may raise anything
            reduced = value.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
            yield from reduced[1:3]  # the arguments and the state
            yield from map(list, filter(None, reduced[3:5]))  # the items of a list or a dictionary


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
