"""The pickles of values that a standard pool's processes inherit or import, and so never pickle.

An ordinary pickle changes the order of a set, and copies a NaN, which ``x is np.nan`` and ``x in values`` can tell.
Only ``persistent_id`` can replace these types. Each ID is a tuple of the replacement, which the unpickler unpacks.
"""

from __future__ import annotations

import io
import math
import operator
import pickle
import random
import sys
from collections.abc import Callable, Iterable, Mapping
from importlib.machinery import PathFinder
from typing import Any, Final

from swarm.apps.programs.encoding.definitions import Reduced
from swarm.apps.programs.encoding.pickling import MAIN
from swarm.apps.programs.guest.layers import set_global
from swarm.apps.programs.pickles.bulk import BulkPickler
from swarm.apps.programs.pickles.constants import Constants
from swarm.content.ordered_sets import create_set, fill_set

#: A worker has NumPy only if calls use it.
_FIND_NAN: Final = "__import__(name).nan if name in sys.modules or finder.find_spec(name) else float('nan')"
#: Shuffling this many members in all takes about 20 ms, and finds the order of nearly every short literal.
_MAX_SHUFFLED_MEMBERS: Final = 50_000


class _Replacement:
    """The reduction of a value. It keeps that alive, so that its ID stays unique."""

    def __init__(self, value: object, reduction: tuple[object, ...]) -> None:
        self.value: Final = value
        self.reduction: Final = reduction


class StepPickler(BulkPickler):
    """A pickler of a layer's steps."""

    _is_exact = True
    _is_global = False

    def dump(self, step: Any) -> None:
        self._is_global = step[0] is set_global
        super().dump(step)

    def reduce_literal(self, literal: frozenset[object]) -> object:
        return literal if self._is_global else super().reduce_literal(literal)


class InheritedPickler(StepPickler):
    def __init__(self, known: Mapping[str, object], inspect: Callable[[Any], None] | None = None) -> None:
        self._replacements: Final[dict[int, _Replacement]] = {}
        self._constants: Final = Constants()
        #: The sets that need none, by their IDs. Many objects may refer to one.
        self._ordinary_sets: Final[dict[int, object]] = {}
        super().__init__(known, inspect)

    def persistent_id(self, value: Any) -> tuple[_Replacement] | None:
        kind = type(value)
        may_differ = kind is set or kind is frozenset or (kind is float and math.isnan(value))
        if not may_differ or id(value) in self._ordinary_sets:
            return None
        if id(value) not in self._replacements:
            reduction = _reduce_nan(value) if kind is float else _reduce_set(value)
            if reduction is None:
                self._ordinary_sets[id(value)] = value
                return None
            self._replacements[id(value)] = _Replacement(value, reduction)
        return (self._replacements[id(value)],)

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if kind is _Replacement:
            return value.reduction
        reduced = super().reducer_override(value)
        if reduced is not NotImplemented:
            return reduced
        if not issubclass(kind, (set, frozenset)) or kind in self.dispatch_table:
            return self._constants.reduce(value) or NotImplemented
        return _reduce_set(value) or NotImplemented

    def reduce_literal(self, literal: frozenset[object]) -> object:
        """Prefer a plain set with the same order, because the sets that some code builds from it inherit its layout."""
        members = _find_insertion_order(literal) if self._is_global else None
        if members is None:
            return super().reduce_literal(literal)
        # A code object rebuilds a set whose strings are not interned.
        return Reduced(frozenset, ([Reduced(sys.intern, (one,)) if type(one) is str else one for one in members],))


class LokyPickler(StepPickler):
    """A pickler of layers for loky, whose processes unpickle the main module's globals, but import the others.

    The two kinds share no objects. Imported globals therefore have their own memo, in a second unpickler.
    """

    def __init__(self, known: Mapping[str, object], inspect: Callable[[Any], None] | None = None) -> None:
        self._imported: Final = InheritedPickler(known, inspect)
        self._file: Final = Reduced(io.BytesIO, ())
        # The pickle builds the class, so that stored tasks need no further name of this package.
        kind = Reduced(type, ("Unpickler", (pickle.Unpickler,), {"persistent_load": operator.itemgetter(0)}))
        self._unpickler: Final = Reduced(operator.call, (kind, self._file))
        super().__init__(known, inspect)

    def dump(self, step: Any) -> None:
        function, args = step
        if function is not set_global or args[0] == MAIN:
            super().dump(step)
            return
        data = self._imported.dumps(step)
        super().dump((id, (self._unpickler,)))  # this adds it and its file to the memo
        self.fast = True  # the memo must not keep the data
        super().dump((io.BytesIO.__init__, (self._file, data)))
        super().dump(Reduced(pickle.Unpickler.load, (self._unpickler,)))
        super().dump((io.BytesIO.__init__, (self._file, b"")))
        self.fast = False


def _reduce_nan(value: float) -> tuple[object, ...]:
    for module in ("math", "numpy"):
        if value is getattr(sys.modules.get(module), "nan", None):
            return eval, (_FIND_NAN, {"name": module, "finder": PathFinder, "sys": sys})
    return pickle.loads, (pickle.dumps(value),)


def _reduce_set(value: set[Any] | frozenset[Any]) -> tuple[object, ...] | None:
    """Reduce a set, or return None if its standard pickle keeps its order, or if its class decides that."""
    kind: Any = type(value)
    base: Any = set if issubclass(kind, set) else frozenset
    if any(getattr(kind, name) is not getattr(base, name) for name in ("__iter__", "__reduce__", "__reduce_ex__")):
        return None
    members = tuple(list(value))  # noqa: C414 -- tuple() may collect garbage, and so switch threads, while it iterates
    member_kinds: set[Any] = set(map(type, members))
    if all(one.__hash__ is object.__hash__ for one in member_kinds):
        return None  # the order depends on addresses, and so differs in each run too
    if _have_same_order(set(members), members):
        return None
    if kind is set:
        return create_set, (set, ()), members, None, None, fill_set
    return create_set, (kind, members), value.__getstate__()


def _find_insertion_order(literal: frozenset[object]) -> list[object] | None:
    members = list(literal)
    generator = random.Random(0)  # noqa: S311 -- each run must send the same pickle
    for _ in range(_MAX_SHUFFLED_MEMBERS // (len(members) + 1)):
        if _have_same_order(frozenset(members), literal):
            return members
        generator.shuffle(members)
    return None


def _have_same_order(first: Iterable[object], second: Iterable[object]) -> bool:
    return all(map(operator.is_, first, second))
