"""Copies of sets that iterate in the order of their originals.

A set's order depends on its history, which a pickle omits. After ``enumerate(VOCABULARY)``, a worker would therefore
have other numbers than the program and its forks. The drop-ins' tasks name ``create_set`` and ``fill_set``.
"""

from __future__ import annotations

import functools
import itertools
import operator
import reprlib
import weakref
from collections.abc import Iterator, Sequence
from typing import Any, ClassVar, Final

#: The original members of each copy, and those that ``pop()`` has not reached, by its ID. A program's subclass would
#: see an attribute.
_orders: Final[dict[int, tuple[Sequence[object], Iterator[object]]]] = {}


class OrderedCopy:
    """The base of the copies' classes. Members that are added come last. A copy of a copy has the ``plain_type``."""

    __slots__ = ()
    plain_type: ClassVar[Any]

    def __iter__(self) -> Iterator[object]:
        plain: Any = super()
        members, _ = _orders.get(id(self), ((), ()))
        added = itertools.chain.from_iterable(map(plain.difference, [members]))
        ordered = itertools.chain(filter(plain.__contains__, members), added)
        # The standard iterator raises its error if the size changes. It also ends the loop before a needless search.
        return map(operator.itemgetter(1), zip(plain.__iter__(), ordered, strict=False))

    @reprlib.recursive_repr("set(...)")
    def __repr__(self) -> str:
        members = ", ".join(map(repr, self))  # from Python 3.13, the standard method ignores __iter__
        if not members:
            return super().__repr__()
        return f"{{{members}}}" if self.plain_type is set else f"{type(self).__name__}({{{members}}})"

    def __reduce__(self) -> tuple[object, ...]:
        return self.plain_type, *super().__reduce__()[1:]


class _OrderedFrozenSet(OrderedCopy, frozenset[Any]):
    __slots__ = ()


class _OrderedSet(OrderedCopy, set[Any]):
    __slots__ = ()

    def pop(self) -> object:
        _, remaining = _orders.get(id(self), ((), ()))
        for member in filter(super().__contains__, remaining):
            super().remove(member)
            return member
        return super().pop()


def create_set(kind: type, members: Sequence[object]) -> object:
    """Return an instance of a subclass of ``kind`` that has the same name, and iterates in the order of ``members``."""
    copy = _derive_class(kind)(list(members))
    _orders[id(copy)] = members, iter(members)
    weakref.finalize(copy, _orders.pop, id(copy))
    return copy


def fill_set(copy: set[object], members: Sequence[object]) -> None:
    """Fill an empty result of ``create_set``. Its members may then refer to it."""
    copy.update(members)
    _orders[id(copy)] = members, iter(members)


@functools.cache
def _derive_class(kind: Any) -> Any:
    ordered = _OrderedSet if issubclass(kind, set) else _OrderedFrozenSet
    bases = (ordered,) if kind in (set, frozenset) else (kind, ordered)  # a subclass keeps its own methods
    names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__}
    return type(kind)(kind.__name__, bases, {"__slots__": (), "plain_type": kind, **names})
