"""The pickles of values that a standard pool's processes inherit or import, and so never pickle.

An ordinary pickle changes the order of a set, and copies a NaN, which ``x is np.nan`` and ``x in values`` can tell.
Only ``persistent_id`` can replace these types, but workers of earlier releases cannot load its opcode. Each ID is
therefore the replacement itself with a marker, and the opcodes from that marker on are exchanged afterwards.
"""

from __future__ import annotations

import math
import os
import pickle
import sys
from collections.abc import Callable, Iterable, Mapping
from importlib.machinery import PathFinder
from typing import Any, Final

from swarm.dropin.encoding.pickling import MAIN
from swarm.dropin.guest.layers import set_global
from swarm.dropin.pickles.bulk import BulkPickler
from swarm.dropin.pickles.set_order import needs_table, reduce_set

__all__: list[str] = []

#: It is random, so that no data contains it. Its last byte keeps its length the same.
_MARKER_BYTES: Final = os.urandom(11) + b"\1"
_MARKER: Final = int.from_bytes(_MARKER_BYTES, "little")
_END_OF_ID: Final = pickle.LONG1 + bytes([12]) + _MARKER_BYTES + pickle.TUPLE2 + pickle.MEMOIZE + pickle.BINPERSID
#: This leaves only the replacement on the stack. It has the same length, and also adds one entry to the memo.
_PADDING: Final = pickle.LONG1 + bytes([13]) + bytes(13) + pickle.MEMOIZE + pickle.POP
#: A worker has NumPy only if calls use it.
_FIND_NAN: Final = "__import__(name).nan if name in sys.modules or finder.find_spec(name) else float('nan')"


class _Replacement:
    """The reduction of a value. It keeps that alive, so that its ID stays unique."""

    def __init__(self, value: Any) -> None:
        self.value: Final = value
        self.reduction: Final = _reduce_nan(value) if type(value) is float else reduce_set(value)


class InheritedPickler(BulkPickler):
    """A pickler of a layer's steps, or of an initializer.

    Args:
        is_main_pickled: The standard pool pickles the main module's globals too, as loky does.
    """

    def __init__(
        self,
        known: Mapping[str, object],
        inspect: Callable[[Any], None] | None = None,
        *,
        is_main_pickled: bool = False,
    ) -> None:
        self._is_main_pickled: Final = is_main_pickled
        self._is_inherited = True
        self._replacements: Final[dict[int, _Replacement]] = {}
        #: The sets that need none, by their IDs. Many objects may refer to one.
        self._ordinary_sets: Final[dict[int, object]] = {}
        super().__init__(known, inspect)

    def dumps_all(self, values: Iterable[object], prefix: bytes = b"", suffix: bytes = b"") -> bytes:
        data = super().dumps_all(values, prefix, suffix)
        return data.replace(_END_OF_ID, _PADDING) if self._replacements else data

    def dump(self, step: Any) -> None:
        function, args = step
        self._is_inherited = not (self._is_main_pickled and function is set_global and args[0] == MAIN)
        self._sorts_constants = function is not set_global
        super().dump(step)

    def clear_memo(self) -> None:
        super().clear_memo()
        self._is_ordinary.clear()
        self._ordinary_sets.clear()
        self._replacements.clear()

    def persistent_id(self, value: Any) -> tuple[_Replacement, int] | None:
        kind = type(value)
        may_differ = kind is set or kind is frozenset or (kind is float and math.isnan(value))
        if not (may_differ and self._is_inherited) or id(value) in self._ordinary_sets:
            return None
        if id(value) not in self._replacements:
            if kind is not float and not needs_table(value):
                self._ordinary_sets[id(value)] = value
                return None
            self._replacements[id(value)] = _Replacement(value)
        return self._replacements[id(value)], _MARKER

    def reducer_override(self, value: Any) -> Any:
        return value.reduction if type(value) is _Replacement else super().reducer_override(value)


def _reduce_nan(value: float) -> tuple[object, ...]:
    for module in ("math", "numpy"):
        if value is getattr(sys.modules.get(module), "nan", None):
            return eval, (_FIND_NAN, {"name": module, "finder": PathFinder, "sys": sys})
    return pickle.loads, (pickle.dumps(value),)
