"""The conversion of a flat Arrow column to its type, a mask of its nulls, and the buffers of its other values.

These parts do not depend on the column's chunks, on its offset, or on what lies under its nulls.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa

from swarm.content.call_values import MAX_VALUE_BYTES, Rejection, TooLarge
from swarm.content.serialization.conversions import check_zone_key

_RAW: Final = np.dtype("V1")
_FEATHER_HINT: Final = "send the frame as bytes, with .to_feather() and pandas.read_feather(dtype_backend='pyarrow')"


def split_column(column: Any) -> list[object]:
    description = _describe_type(column.type)
    try:
        is_supported = _build_type(description) == column.type
    except ValueError:
        is_supported = False
    if not is_supported:
        raise Rejection(f"has the unsupported Arrow type {column.type}", _FEATHER_HINT)
    if column.nbytes > MAX_VALUE_BYTES:
        raise TooLarge
    nulls = column.is_null().to_numpy()
    values = pa.concat_arrays([pa.array([], column.type), *column.drop_null().chunks])
    try:
        values.validate(full=True)
    except pa.ArrowInvalid as exc:  # the receiver would reject it
        raise Rejection(f"has an invalid Arrow column: {exc}", _FEATHER_HINT) from None
    buffers = [np.frombuffer(buffer or b"", _RAW) for buffer in values.buffers()[1:]]
    return [description, nulls, buffers]


def build_column(description: list[Any], nulls: Any, buffers: list[Any]) -> Any:
    if nulls.dtype != bool or not all(type(buffer) is np.ndarray and buffer.dtype == _RAW for buffer in buffers):
        raise ValueError("an Arrow column has invalid buffers")
    count = len(nulls) - np.count_nonzero(nulls)
    values = pa.Array.from_buffers(
        _build_type(description), count, [None, *(pa.py_buffer(buffer.view(np.uint8)) for buffer in buffers)]
    )
    values.validate(full=True)
    if count == len(nulls):
        return values
    return values.take(pa.array(np.cumsum(~nulls) - 1, mask=nulls))


def _describe_type(kind: Any) -> list[Any]:
    if pa.types.is_timestamp(kind) and kind.tz is not None:
        return ["timestamp", kind.unit, kind.tz]
    if pa.types.is_decimal128(kind):
        return ["decimal", kind.precision, kind.scale]
    return [str(kind)]


def _build_type(description: list[Any]) -> Any:
    match description:
        case ["timestamp", str(unit), str(zone)]:
            return pa.timestamp(unit, check_zone_key(zone))
        case ["decimal", int(precision), int(scale)] if 0 <= scale <= precision:
            return pa.decimal128(precision, scale)
        # A null column has no buffers to limit its length, and views can refer to the same bytes many times.
        case [str(alias)] if alias.islower() and alias != "null" and "view" not in alias:
            return pa.type_for_alias(alias)
    raise ValueError("a column has an unsupported Arrow type")
