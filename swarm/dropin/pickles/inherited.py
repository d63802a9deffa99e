"""The pickles of values that a standard pool's processes inherit or import, and so never pickle.

An ordinary pickle changes the order of a set, and copies a NaN, which ``x is np.nan`` and ``x in values`` can tell.
Only ``persistent_id`` can replace these types, but workers of earlier releases cannot load its opcode. Each ID is
therefore the replacement itself with a marker, and the opcodes from that marker on are exchanged afterwards.
"""

from __future__ import annotations

import io
import math
import os
import pickle
import sys
from collections.abc import Callable, Iterable, Mapping
from importlib.machinery import PathFinder
from typing import Any, Final

from swarm.dropin.encoding.definitions import Reduced
from swarm.dropin.encoding.pickling import MAIN
from swarm.dropin.guest.layers import set_global
from swarm.dropin.pickles.bulk import BulkPickler
from swarm.dropin.pickles.constants import Constants
from swarm.dropin.pickles.set_order import reduce_set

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

    def __init__(self, value: object, reduction: tuple[object, ...]) -> None:
        self.value: Final = value
        self.reduction: Final = reduction


class _StepPickler(BulkPickler):
    def dump(self, step: Any) -> None:
        self._sorts_constants = step[0] is not set_global
        super().dump(step)


class InheritedPickler(_StepPickler):
    """A pickler of a layer's steps."""

    def __init__(self, known: Mapping[str, object], inspect: Callable[[Any], None] | None = None) -> None:
        self._replacements: Final[dict[int, _Replacement]] = {}
        self._constants: Final = Constants()
        #: The sets that need none, by their IDs. Many objects may refer to one.
        self._ordinary_sets: Final[dict[int, object]] = {}
        super().__init__(known, inspect)

    def dumps_all(self, values: Iterable[object], prefix: bytes = b"", suffix: bytes = b"") -> bytes:
        data = super().dumps_all(values, prefix, suffix)
        return data.replace(_END_OF_ID, _PADDING) if self._replacements else data

    def persistent_id(self, value: Any) -> tuple[_Replacement, int] | None:
        kind = type(value)
        may_differ = kind is set or kind is frozenset or (kind is float and math.isnan(value))
        if not may_differ or id(value) in self._ordinary_sets:
            return None
        if id(value) not in self._replacements:
            reduction = _reduce_nan(value) if kind is float else reduce_set(value)
            if reduction is None:
                self._ordinary_sets[id(value)] = value
                return None
            self._replacements[id(value)] = _Replacement(value, reduction)
        return self._replacements[id(value)], _MARKER

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if kind is _Replacement:
            return value.reduction
        reduced = super().reducer_override(value)
        if reduced is not NotImplemented:
            return reduced
        if issubclass(kind, (set, frozenset)) and kind not in self.dispatch_table:
            return reduce_set(value) or NotImplemented
        return self._constants.reduce(value) or NotImplemented


class LokyPickler(_StepPickler):
    """A pickler of layers for loky, whose processes unpickle the main module's globals, but import the others.

    The two kinds share no objects. Imported globals therefore have their own memo, in a second unpickler.
    """

    def __init__(self, known: Mapping[str, object], inspect: Callable[[Any], None] | None = None) -> None:
        self._imported: Final = InheritedPickler(known, inspect)
        self._file: Final = Reduced(io.BytesIO, ())
        self._unpickler: Final = Reduced(pickle.Unpickler, (self._file,))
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
