"""The JSON form of each node of a binary record. It is meant for other programs, and is never decoded."""

from __future__ import annotations

import array
import itertools
import math
import sys
from base64 import b64decode
from collections.abc import Callable
from typing import Any, Final

from swarm.content.call_values import convert_bytes, convert_integer, escape_dict
from swarm.content.serialization.layout import split_pairs

#: The nodes that the JSON encoding can hold too.
JSON_TAGS: Final = frozenset({"list", "dict", "bytes", "int"})
_SEQUENCE_TAGS: Final = frozenset({"list", "tuple", "set", "frozenset"})
#: These are shown as their first part.
_WRAPPER_TAGS: Final = frozenset(
    {"date", "time", "datetime", "decimal", "uuid", "path", "posix_path", "windows_path", "zone"}
    | {"deque", "counter", "defaultdict", "namespace", "argparse_namespace", "numpy.str", "numpy.bytes"}
    | {"pandas.index", "pandas.range_index", "pandas.strings", "frozendict", "template"}
)
#: These are shown as objects with a key for each part.
_PART_NAMES: Final = {
    "complex": ("real", "imag"),
    "timedelta": ("days", "seconds", "microseconds"),
    "fraction": ("numerator", "denominator"),
    "range": ("start", "stop", "step"),
    "slice": ("start", "stop", "step"),
    "interpolation": ("value", "expression", "conversion", "format_spec"),
    "numpy.seed": ("entropy", "spawn_key", "pool_size", "n_children_spawned"),
    "pandas.frame": ("columns", "index", "data", "attrs"),
    "pandas.series": ("data", "index", "name", "attrs"),
    "pandas.multi_index": ("levels", "codes", "names"),
    "pandas.categorical": ("codes", "categories", "ordered"),
    "pandas.datetimes": ("data", "tz"),
    "pandas.timestamp": ("data", "tz"),
    **dict.fromkeys(["pandas.booleans", "pandas.integers", "pandas.floats"], ("data", "mask")),
}
#: The ``array`` module's code for each NumPy type that it has.
_TYPE_CODES: Final = {
    "b1": "B",
    **{f"i{array.array(code).itemsize}": code for code in "bhiq"},
    **{f"u{array.array(code).itemsize}": code for code in "BHIQ"},
    "f4": "f",
    "f8": "d",
    "M8": "q",
    "m8": "q",
}
_NON_FINITE: Final = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}


def convert_scalars(items: list[Any], wrap: Callable[[str], object] = str) -> list[Any]:
    """Replace the numbers that JSON cannot hold, in place. ``wrap`` receives the name of a non-finite float."""
    for index, item in enumerate(items):
        if type(item) is int:
            items[index] = convert_integer(item)
        elif type(item) is float and not math.isfinite(item):
            items[index] = wrap(_NON_FINITE[str(item)])
    return items


def convert_node(tag: str, items: list[Any], buffer: memoryview) -> object:
    """Return a node's JSON form. Its children must already have theirs."""
    convert_scalars(items)
    if tag in _SEQUENCE_TAGS:
        return items
    if tag in _WRAPPER_TAGS:
        return items[0]
    if tag in _PART_NAMES:
        return dict(zip(_PART_NAMES[tag], items, strict=True))
    match tag, items:
        case "dict" | "ordered_dict", _:
            return _convert_mapping(items)
        case "bytes" | "bytearray", []:
            return convert_bytes(buffer)
        case "int", []:
            return convert_integer(int.from_bytes(buffer, signed=True))
        case "str", []:
            return str(buffer, errors="surrogatepass").encode(errors="backslashreplace").decode()
        case "instance", [_, _, state]:
            return state
        case "numpy.scalar", [dtype]:
            return _convert_array(dtype, [], None, buffer)
        case "numpy.array", [dtype, list(shape), objects]:
            return _convert_array(dtype, shape, objects, buffer)
        case "pandas.arrow", [["large_string"], list(nulls), [offsets, text], _]:
            return _read_strings(nulls, b64decode(offsets["data"]["$bytes"]), b64decode(text["data"]["$bytes"]))
        case "pandas.na" | "pandas.nat", []:
            return None
    return {f"${tag}": items}


def _convert_mapping(items: list[Any]) -> object:
    pairs = list(split_pairs(items))
    if all(type(key) is str for key, _ in pairs):
        mapping = dict(pairs)
        if len(mapping) == len(pairs):  # a date and a string may have the same form
            return escape_dict(mapping)
    return [list(pair) for pair in pairs]


def _convert_array(dtype: object, shape: list[Any], data: Any, buffer: memoryview) -> object:
    if data is None:
        data = _read_numbers(dtype, buffer)
    if data is None:
        return {"dtype": dtype, "shape": shape, "data": convert_bytes(buffer)}
    has_unit = isinstance(dtype, str) and dtype[1:2] in ("M", "m")
    if has_unit or len(shape) > 1:
        return {"dtype": dtype, "shape": shape, "data": data}
    return data if shape else data[0]


def _read_numbers(dtype: object, buffer: memoryview) -> list[Any] | None:
    if type(dtype) is not str or (code := _TYPE_CODES.get(dtype[1:].partition("[")[0])) is None:
        return None
    numbers = array.array(code)
    numbers.frombytes(buffer)
    if (dtype[0] == ">") != (sys.byteorder == "big"):
        numbers.byteswap()
    if dtype[1] == "b":
        return list(map(bool, numbers))
    return convert_scalars(numbers.tolist())


def _read_strings(nulls: list[Any], offsets: bytes, text: bytes) -> list[str | None]:
    strings: list[str | None] = []
    for start, end in itertools.pairwise(array.array("q", offsets)):
        if not 0 <= start <= end:
            raise ValueError("a column has overlapping strings")
        strings.append(text[start:end].decode())
    strings.reverse()
    return [None if is_null else strings.pop() for is_null in nulls]
