"""Separate pickles whose objects keep their identity. ``swarm.apps.programs.guest.layers`` loads them."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from swarm.apps.programs.encoding.pickling import Pickler, Reducer, is_definition
from swarm.apps.programs.pickles.bulk import BulkPickler
from swarm.content.scalars import SCALAR_TYPES

#: An earlier pickle of up to this size costs little if a first attempt pickles its objects again.
_MAX_REPEATED_BYTES: Final = 8000
_WITHOUT_IDENTITY: Final = SCALAR_TYPES | {bytes, tuple}


class Pickled:
    """A value's pickle. It refers to the objects that it shares with earlier ones, so that they keep their identity.

    A reference is the position of an earlier pickle, and an index in its memo, or None for its whole value.

    Args:
        unshared: An object within the value that no earlier pickle can have.
    """

    def __init__(
        self,
        value: object,
        earlier: Sequence[Pickled],
        known: Mapping[str, object],
        inspect: Callable[[Any], None],
        reduce_argument: Reducer | None = None,
        *,
        unshared: object = None,
    ) -> None:
        self._value: Final = value
        self._reduce_argument: Final = reduce_argument
        self._earlier: Final[Sequence[Pickled]] = earlier
        # Looking up each object is slow, and few arguments share any with their function or with a small part.
        has_large = any(len(one.data) > _MAX_REPEATED_BYTES for one in earlier[1:])
        if not has_large:
            self._dump(BulkPickler(known, inspect))
        if has_large or any(map(self._overlaps, earlier)):
            self._dump(_ReferringPickler(known, inspect, earlier, unshared))

    @functools.cached_property
    def references(self) -> dict[int, int | None]:
        """The index of each object whose identity matters, by ID."""
        memo = self._pickler.memo.copy()
        found = {key: index for key, (index, one) in memo.items() if _has_identity(one)}
        return found | {id(self._value): None}

    def _overlaps(self, other: Pickled) -> bool:
        return len(other.references) > 1 and not other.references.keys().isdisjoint(self._pickler.memo.copy())

    def _dump(self, pickler: Pickler) -> None:
        for other in self._earlier:
            pickler._cells.update(other._pickler._cells)
        pickler.reduce_argument = self._reduce_argument
        self._pickler: Pickler = pickler
        self.data = pickler.dumps(self._value)


class _ReferringPickler(BulkPickler):
    """A pickler that indexes the objects of earlier pickles lazily, because indexing is slower than pickling."""

    def __init__(
        self, known: Mapping[str, object], inspect: Callable[[Any], None], earlier: Sequence[Pickled], unshared: object
    ) -> None:
        self._earlier: Final = list(enumerate(earlier))
        self._values: Final = {id(other._value): (position, None) for position, other in reversed(self._earlier)}
        self._unshared: Final = unshared
        super().__init__(known, inspect)

    def persistent_id(self, value: object) -> tuple[int, int | None] | None:
        key = id(value)
        if type(value) in _WITHOUT_IDENTITY or value is self._unshared:
            return self._values.get(key)
        for position, other in self._earlier:
            if value is other._value:
                return position, None
            if key in other.references:
                return position, other.references[key]
        return None


def _has_identity(value: Any) -> bool:
    if type(value) in _WITHOUT_IDENTITY:
        return False
    return not is_definition(value) or "<" in getattr(value, "__qualname__", "")
