"""The replacement of each NaN in a record's arrays with one bit pattern, for spot checks.

Honest workers may differ in these bits: 0/0 has its sign set on x86, but not on ARM. A root need not have NumPy, so
many floats are processed at once as one large integer.
"""

from __future__ import annotations

import math
import re
from typing import Any, Final

from swarm.content.serialization.layout import READ_ERRORS, count_items, find_buffers

_ARRAY_TAGS: Final = frozenset({"numpy.array", "numpy.scalar"})
#: The size of each float in a NumPy type, and their number.
_FLOAT_TYPES: Final = {"f2": (2, 1), "f4": (4, 1), "f8": (8, 1), "c8": (4, 2), "c16": (8, 2)}
_FRACTION_BITS: Final = {2: 10, 4: 23, 8: 52}
#: At every size, a NaN's most significant byte is one of these.
_FIRST_BYTE_OF_NAN: Final = re.compile(rb"[\x7c-\x7f\xfc-\xff]")
#: This keeps each operation short, so that other threads get the GIL.
_FLOATS_PER_CHUNK: Final = 16_384
#: A dtype can describe millions of fields in a few bytes. Each field that is visited therefore costs about the bytes
#: that it takes in an ordinary record, each float costs one, and a record can spend its size and a little more.
_FIELD_COST: Final = 16
_BASE_BUDGET: Final = 50_000


def normalize_nans(record: bytes) -> bytes:
    """Return a record whose arrays have only NumPy's default NaN. It is unchanged if it is malformed or too complex."""
    try:
        normalizer = _Normalizer(record)
        for dtype, start, size_bytes in find_buffers(record, _ARRAY_TAGS):
            item_bytes = _measure_dtype(dtype)
            if size_bytes % item_bytes:
                return record
            normalizer.visit(dtype, range(start, start + size_bytes, item_bytes), item_bytes)
    except (*READ_ERRORS, RecursionError):
        return record
    return bytes(normalizer.data)


def _measure_dtype(dtype: Any) -> int:
    """Return the size of an item. Any positive size will do for a type without floats."""
    match dtype:
        case str():
            return math.prod(_FLOAT_TYPES.get(dtype[1:], ()))
        case [base, list(shape)]:
            return _measure_dtype(base) * count_items(shape)
        case [_, _, _, int(size_bytes), _] if size_bytes > 0:
            return size_bytes
    raise ValueError("an array has an unsupported dtype")


class _Normalizer:
    """A copy of a record, and the work that may still be spent on it."""

    def __init__(self, record: bytes) -> None:
        self.data = bytearray(record)
        self._budget = _BASE_BUDGET + len(record)

    def visit(self, dtype: Any, positions: range, room_bytes: int) -> None:
        """Normalize the items that start at some positions, each of which has ``room_bytes`` to itself."""
        self._spend(_FIELD_COST)
        item_bytes = _measure_dtype(dtype)
        if item_bytes > room_bytes:
            raise ValueError("a field exceeds its item")
        match dtype:
            case str() if dtype[1:] in _FLOAT_TYPES:
                width, _ = _FLOAT_TYPES[dtype[1:]]
                for offset in range(0, item_bytes, width):
                    self._visit_floats(_shift(positions, offset), width, is_big_endian=dtype[0] == ">")
            case [base, _]:
                self._visit_subarrays(base, positions, range(0, item_bytes, _measure_dtype(base)))
            case [_, formats, offsets, _, _]:
                for field, offset in zip(formats, offsets, strict=True):
                    self.visit(field, _shift(positions, offset), item_bytes - offset)

    def _visit_subarrays(self, base: Any, positions: range, offsets: range) -> None:
        shorter, longer = sorted((positions, offsets), key=len)
        for distance in shorter:
            self.visit(base, _shift(longer, distance), offsets.step)

    def _visit_floats(self, positions: range, width: int, *, is_big_endian: bool) -> None:
        self._spend(len(positions))
        for first in range(0, len(positions), _FLOATS_PER_CHUNK):
            chunk = positions[first : first + _FLOATS_PER_CHUNK]
            # Each slice selects one byte of every float, starting with the most significant.
            slices = [slice(chunk.start + byte, chunk.stop + byte, chunk.step) for byte in range(width)]
            if not is_big_endian:
                slices.reverse()
            if _FIRST_BYTE_OF_NAN.search(self.data[slices[0]]) is None:
                continue
            floats = bytearray(len(chunk) * width)
            for byte, selection in enumerate(slices):
                floats[byte::width] = self.data[selection]
            normalized = _replace_nans(floats, width)
            for byte, selection in enumerate(slices):
                self.data[selection] = normalized[byte::width]

    def _spend(self, cost: int) -> None:
        self._budget -= cost
        if self._budget < 0:
            raise ValueError("the record's dtypes are too complex")


def _shift(positions: range, distance: int) -> range:
    if distance < 0:
        raise ValueError("a field has a negative offset")
    return range(positions.start + distance, positions.stop + distance, positions.step)


def _replace_nans(floats: bytearray, width: int) -> bytes:
    """Replace the NaNs among consecutive big-endian floats."""
    sign_bit = 8 * width - 1
    magnitude_mask = (1 << sign_bit) - 1
    fraction_mask = (1 << _FRACTION_BITS[width]) - 1
    default_nan = magnitude_mask - fraction_mask // 2
    ones = int.from_bytes((1).to_bytes(width) * (len(floats) // width))  # multiplying by it repeats a bit pattern
    values = int.from_bytes(floats)
    # Only a magnitude above that of infinity carries into the sign bit.
    sums = (values & (ones * magnitude_mask)) + ones * fraction_mask
    nans = (sums >> sign_bit) & ones
    values -= values & (nans * int.from_bytes(b"\xff" * width))
    values += nans * default_nan
    return values.to_bytes(len(floats))
