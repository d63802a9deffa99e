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

_WORD_BYTES: Final = struct.calcsize("P")
#: Offsets in CPython's ``PySetObject``. The finger is the slot at which ``pop()`` starts.
_MASK_OFFSET: Final = object.__basicsize__ + 2 * _WORD_BYTES
_TABLE_OFFSET: Final = object.__basicsize__ + 3 * _WORD_BYTES
_FINGER_OFFSET: Final = object.__basicsize__ + 5 * _WORD_BYTES
#: A slot has a key and its hash.
_SLOT: Final = struct.Struct("Pn")
_REMOVED_HASH: Final = -1

#: The number of slots, the members, their slots, the slots of removed members, and the finger.
_Table = tuple[int, Sequence[object], Sequence[int], Sequence[int], int]


def reduce_set(value: set[Any] | frozenset[Any]) -> tuple[object, ...] | None:
    """Reduce a set, or return None if its standard pickle keeps its order, or if no pickle can."""
    kind: Any = type(value)
    if kind.__reduce__ not in (set.__reduce__, frozenset.__reduce__) or kind.__reduce_ex__ is not object.__reduce_ex__:
        return None
    members = tuple(list(value))  # noqa: C414 -- tuple() may collect garbage, and so switch threads, while it iterates
    if not _needs_table(value, members) or (table := _read_table(value, members)) is None:
        return None
    if kind is set:
        return set, (), table, None, None, _FILL  # a member may refer to the set
    return _BUILD, (kind, _FILL, table), value.__getstate__()


def _needs_table(value: object, members: tuple[object, ...]) -> bool:
    kinds: set[Any] = set(map(type, members))
    if all(kind.__hash__ is object.__hash__ for kind in kinds):
        return False  # the order depends on addresses, and so differs in each run too
    if type(value) not in (set, frozenset) or _view_field(value, _FINGER_OFFSET).value:
        return True
    copy = set(members)
    return sys.getsizeof(copy) != sys.getsizeof(value) or not all(map(operator.is_, copy, members))


def _view_field(value: object, offset: int) -> Any:
    import ctypes  # few programs need it

    return ctypes.c_ssize_t.from_address(id(value) + offset)


def _copy_slots(value: object) -> bytes:
    """Return the memory of a set's table, or nothing if another thread has just changed its size.

    A resize frees the table, so one call of ``next()`` checks the size, follows the pointer and copies. It holds the
    GIL throughout, because it runs no bytecode or audit hook, and allocates nothing that starts a garbage collection.
    """
    import ctypes

    table = ctypes.POINTER(ctypes.c_char).from_address(id(value) + _TABLE_OFFSET)
    mask = _view_field(value, _MASK_OFFSET)
    expected = mask.value
    spans = {expected: slice((expected + 1) * _SLOT.size)}
    checked_span = map(spans.get, map(getattr, [mask], ["value"]), [slice(0)])
    return bytes(next(map(operator.getitem, [table], checked_span)))


def _read_table(value: object, members: tuple[object, ...]) -> _Table | None:
    """Return a set's table, or None if it no longer has these members. In a cycle, a list would still be incomplete."""
    data = _copy_slots(value)
    keys = {}
    removed = []
    for slot, (key, key_hash) in enumerate(_SLOT.iter_unpack(data)):
        if key_hash == _REMOVED_HASH:
            removed.append(slot)
        elif key:
            keys[slot] = key
    if list(keys.values()) != list(map(id, members)):
        return None
    return len(data) // _SLOT.size, members, list(keys), removed, _view_field(value, _FINGER_OFFSET).value


def _fill(target: set[object], table: _Table) -> None:
    """Reserve the slots with numbers, which are their own hashes. Each member then takes the only free one."""
    size, members, slots, removed, finger = table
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
    if finger:
        import ctypes

        fields = (ctypes.c_ssize_t * 6).from_address(id(target) + object.__basicsize__)
        fields[-1] = finger  # the worker's words may have another size than those of _FINGER_OFFSET


def _build(kind: type[Any], fill: Callable[[set[object], _Table], None], table: _Table) -> object:
    """Create a frozen set or an instance of a subclass, and refill it as a plain set, which has the same fields."""
    import ctypes
    from sys import intern

    # A code object rebuilds a constant whose strings are not interned.
    members = [intern(member) if kind is frozenset and type(member) is str else member for member in table[1]]
    target = kind(list(members))
    class_field = ctypes.c_void_p.from_address(id(target) + object.__basicsize__ - ctypes.sizeof(ctypes.c_void_p))
    if type(target) is kind:  # __new__() may return anything
        try:
            class_field.value = id(set)
            target.clear()
            fill(target, (table[0], members, *table[2:]))
        finally:
            class_field.value = id(kind)
    return target


# Workers of earlier releases lack this module. These copies are sent with their code, and have no globals.
_FILL: Final = FunctionType(_fill.__code__, {"__name__": "builtins"})
_BUILD: Final = FunctionType(_build.__code__, {"__name__": "builtins"})
