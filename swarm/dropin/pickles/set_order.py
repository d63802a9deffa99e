"""Copies of sets that keep their order.

A set's order depends on its history, which a pickle omits. After ``enumerate(VOCABULARY)``, a worker would therefore
have other numbers than the program and its forks. A copy that has each member in the same slot has the same order.
"""

from __future__ import annotations

import operator
import struct
import sys
from collections.abc import Callable, Sequence
from types import FunctionType
from typing import Any, Final

__all__: list[str] = []

#: The first fields of CPython's ``PySetObject``: the numbers of used slots and of members, the mask and the table.
_FIELDS: Final = struct.Struct("nnnP")
#: A slot has a key and its hash.
_SLOT: Final = struct.Struct("Pn")
_REMOVED_HASH: Final = -1

#: The number of slots, the members, their slots, and the slots of removed members.
_Table = tuple[int, Sequence[object], Sequence[int], Sequence[int]]


def needs_table(members: set[Any] | frozenset[Any]) -> bool:
    """Return whether a set has an order that can be kept, but that its standard pickle would lose."""
    kinds: set[Any] = set(map(type, members))
    if all(kind.__hash__ is object.__hash__ for kind in kinds):
        return False  # it depends on addresses, and so differs in each run too
    copy = set(iter(members))
    return sys.getsizeof(copy) != sys.getsizeof(members) or not all(map(operator.is_, copy, members))


def reduce_set(members: set[Any] | frozenset[Any]) -> tuple[object, ...]:
    if type(members) is frozenset:
        return _FREEZE, (_FILL, _read_table(members))
    return set, (), _read_table(members), None, None, _FILL  # a member may refer to the set


def _read_table(members: set[Any] | frozenset[Any]) -> _Table:
    import ctypes  # few programs need it

    _, _, mask, address = _FIELDS.unpack(ctypes.string_at(id(members) + object.__basicsize__, _FIELDS.size))
    slots = []
    removed = []
    for slot, (key, key_hash) in enumerate(_SLOT.iter_unpack(ctypes.string_at(address, (mask + 1) * _SLOT.size))):
        if key_hash == _REMOVED_HASH:
            removed.append(slot)
        elif key:
            slots.append(slot)
    return mask + 1, tuple(members), slots, removed  # in a cycle, a list would still be incomplete


def _fill(target: set[object], table: _Table) -> None:
    """Reserve the slots with numbers, which are their own hashes. Each member then takes the only free one."""
    size, members, slots, removed = table
    taken = {hash(member) // size for member in members}
    base = size * next(block for block in range(len(taken) + 1) if block not in taken)  # no member equals a number
    numbers = dict.fromkeys(base + slot for slot in (*slots, *removed))
    # A new set has eight slots. A dictionary of five or more keys enlarges it to over twice their number.
    count = max(5, size // 4) if size > 8 else 0
    for number in range(base, base + size):
        if len(numbers) >= count:
            break
        numbers[number] = None
    target.update(dict.fromkeys(list(numbers)[:count]), iter(numbers))
    for member, slot in zip(members, slots, strict=True):
        target.remove(base + slot)
        target.add(member)
    for number in numbers:  # difference_update() may rebuild the table
        target.discard(number)


def _freeze(fill: Callable[[set[object], _Table], None], table: _Table) -> object:
    """Build a set, and change its class. Both classes have the same fields, but ``frozenset()`` would move members."""
    import ctypes
    from sys import intern

    size, items, slots, removed = table
    # A code object rebuilds a constant whose strings are not interned.
    items = [intern(item) if type(item) is str else item for item in items]
    members: set[object] = set()
    fill(members, (size, items, slots, removed))
    class_address = id(members) + object.__basicsize__ - ctypes.sizeof(ctypes.c_void_p)
    ctypes.c_void_p.from_address(class_address).value = id(frozenset)
    return members


# Workers of earlier releases lack this module. These copies are sent with their code, and have no globals.
_FILL: Final = FunctionType(_fill.__code__, {"__name__": "builtins"})
_FREEZE: Final = FunctionType(_freeze.__code__, {"__name__": "builtins"})
