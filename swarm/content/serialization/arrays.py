"""The conversions of NumPy's arrays, scalars and seed sequences.

An array is sent in C order, with every bit of its values. The padding of a structured array is zeroed, because it may
hold uninitialized memory, or the fields that a selection such as ``users[["name"]]`` left out.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from typing import Any, Final

import numpy as np

from swarm.content.call_values import MAX_VALUE_BYTES, Rejection, TooLarge
from swarm.content.serialization.conversions import Conversion
from swarm.content.serialization.layout import count_items

#: This excludes objects, types without a size, and long doubles, whose format depends on the processor.
_SIMPLE_DTYPE: Final = re.compile(
    r"[<>|](b1|[iu][1248]|f[248]|c8|c16|[SUV][1-9][0-9]{0,8}|[Mm]8(\[([1-9][0-9]{0,8})?[A-Za-z]{1,2}\])?)"
)
_OBJECTS: Final = "object"
_STRINGS: Final = "string"
_BYTES_HINT: Final = "send its .tobytes() and its shape, and rebuild it with numpy.frombuffer()"
#: Mixing a seed takes quadratic time. NumPy's default is 4 words, and a seed usually has 128 bits.
_MAX_POOL_WORDS: Final = 256
_MAX_SEED_BITS: Final = 2**16


def _describe_dtype(dtype: Any) -> object:
    """Return a dtype as a string, ``[BASE, SHAPE]`` or ``[NAMES, FORMATS, OFFSETS, SIZE, IS_ALIGNED]``."""
    if dtype.subdtype is not None:
        return [_describe_dtype(dtype.base), list(dtype.shape)]
    if dtype.names is None:
        return dtype.str
    formats = [_describe_dtype(dtype[name]) for name in dtype.names]
    offsets = [dtype.fields[name][1] for name in dtype.names]
    return [list(dtype.names), formats, offsets, dtype.itemsize, dtype.isalignedstruct]


def _build_dtype(description: object) -> Any:
    match description:
        case str() if _SIMPLE_DTYPE.fullmatch(description):
            return np.dtype(description)
        case [base, list(shape)]:
            base_dtype = _build_dtype(base)
            if 0 < count_items(shape) * base_dtype.itemsize <= MAX_VALUE_BYTES:
                return np.dtype((base_dtype, tuple(shape)))
        case [list(names), list(formats), list(offsets), int(size), bool(is_aligned)]:
            dtypes = [_build_dtype(field) for field in formats]
            if 0 < sum(dtype.itemsize for dtype in dtypes) <= size <= MAX_VALUE_BYTES:
                fields = {"names": names, "formats": dtypes, "offsets": offsets, "itemsize": size}
                return np.dtype(fields, align=is_aligned)
    raise ValueError("an array has an unsupported dtype")


def _list_fields(array: Any) -> Iterator[Any]:
    """Yield a view of each innermost field of a structured array, or the array itself."""
    if array.dtype.names is None:
        yield array
        return
    for name in array.dtype.names:
        yield from _list_fields(array[name])


def _pack(array: Any) -> Any:
    """Return an array in C order and with zeroed padding. An ordinary array is not copied."""
    if array.dtype.names is None and array.flags.c_contiguous:
        return array
    copy = np.zeros(array.shape, array.dtype)
    for target, source in zip(_list_fields(copy), _list_fields(array), strict=True):
        target[...] = source
    return copy


def _check_text(array: Any) -> Any:
    for field in _list_fields(array):
        if field.dtype.kind == "U" and field.size:
            code_points = np.ascontiguousarray(field).view(field.dtype.str[0] + "u4")
            if code_points.max() > sys.maxunicode:
                raise Rejection("has invalid text", _BYTES_HINT)
    return array


def _suggest_conversion(dtype: Any) -> str:
    if dtype.kind == "T":
        return "convert it with .astype(object)"
    return "send each field as an array of its own" if dtype.hasobject else _BYTES_HINT


def _split_array(array: Any) -> list[object]:
    dtype = array.dtype
    shape = list(array.shape)
    if dtype.kind == "O" or (dtype.kind == "T" and dtype == np.dtype("T")):
        if array.size > MAX_VALUE_BYTES:
            raise TooLarge
        return [_OBJECTS if dtype.kind == "O" else _STRINGS, shape, array.ravel().tolist(), memoryview(b"")]
    description = _describe_dtype(dtype)
    try:
        is_supported = _build_dtype(description) == dtype and dtype.metadata is None
    except ValueError:
        is_supported = False
    if not is_supported:
        raise Rejection(f"has the unsupported dtype {dtype}", _suggest_conversion(dtype))
    if array.nbytes > MAX_VALUE_BYTES:
        raise TooLarge
    data = _check_text(_pack(array)).reshape(-1).view(np.uint8)
    return [description, shape, None, memoryview(data)]


def _build_array(description: object, shape: list[Any], items: list[Any] | None, data: memoryview) -> Any:
    count = count_items(shape)
    if items is not None:
        if len(items) != count:
            raise ValueError("an array's items do not match its shape")
        if description == _STRINGS and set(map(type, items)) <= {str}:
            return np.array(items, "T").reshape(shape)
        return np.fromiter(items, object, count).reshape(shape)
    dtype = _build_dtype(description)
    if dtype.subdtype is not None or count * dtype.itemsize != len(data):
        raise ValueError("an array's data does not match its shape")
    return _check_text(np.frombuffer(data, np.uint8).copy().view(dtype).reshape(shape))


def _split_scalar(scalar: Any) -> list[object]:
    description, _, _, data = _split_array(np.asarray(scalar))
    return [description, data]


def _build_scalar(description: object, data: memoryview) -> object:
    return _build_array(description, [], None, data)[()]


def _check_seed(entropy: Any, spawn_key: Any, pool_size: int) -> None:
    bits = 0
    for part in (entropy, spawn_key):
        is_sequence = isinstance(part, list | tuple) or (isinstance(part, np.ndarray) and part.ndim == 1)
        for number in part if is_sequence else [part]:
            if not isinstance(number, int | np.integer):
                raise Rejection("has a seed that is not made of integers", "use an integer or a list of integers")
            bits += max(int(number).bit_length(), 32)
    if bits > _MAX_SEED_BITS or pool_size > _MAX_POOL_WORDS:
        raise Rejection("has too large a seed or pool", "use a seed of 128 bits and the default pool size")


def _split_seed(seed: Any) -> list[object]:
    _check_seed(seed.entropy, seed.spawn_key, seed.pool_size)
    return [seed.entropy, seed.spawn_key, seed.pool_size, seed.n_children_spawned]


def _build_seed(entropy: Any, spawn_key: tuple[int, ...], pool_size: int, child_count: int) -> object:
    _check_seed(entropy, spawn_key, pool_size)
    return np.random.SeedSequence(entropy, spawn_key=spawn_key, pool_size=pool_size, n_children_spawned=child_count)


_SCALAR_TYPES: Final = {np.dtype(code).type for code in "?bhilqBHILQefdFDMmV"}

CONVERSIONS: Final = (
    Conversion(
        "numpy.array", np.ndarray, ((str, list), list, (list, type(None)), memoryview), _split_array, _build_array
    ),
    *(
        Conversion("numpy.scalar", kind, ((str, list), memoryview), _split_scalar, _build_scalar)
        for kind in _SCALAR_TYPES
    ),
    # An array would drop their trailing NUL characters.
    Conversion("numpy.str", np.str_, (str,), lambda value: [str.__str__(value)], np.str_),
    Conversion("numpy.bytes", np.bytes_, (bytes,), lambda value: [bytes.__bytes__(value)], np.bytes_),
    Conversion("numpy.seed", np.random.SeedSequence, (object, tuple, int, int), _split_seed, _build_seed),
)
