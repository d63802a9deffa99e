"""The JSON text of calls' values, byte for byte as orjson writes it.

Stored results and digests have those bytes. Programs and child processes cannot use orjson itself, because its wheels
for new versions of Python need a recent glibc.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

#: The end of a float from 1e16 on, which orjson writes as ``1e+16``. A string may have the same characters.
_LARGE_FLOAT: Final = re.compile(rb"e[0-9]{2,3}(?:[,\]}]|\Z)")
_POSITIVE_EXPONENT: Final = re.compile(rb"e(?=[0-9])")

_encode: Final = msgspec.json.Encoder().encode
_encode_sorted: Final = msgspec.json.Encoder(order="sorted").encode


def dump_json(document: object, *, sort_keys: bool = False) -> bytes:
    """Serialize a document that has only JSON's types, and no integer beyond 64 bits."""
    data = _encode_sorted(document) if sort_keys else _encode(document)
    if _LARGE_FLOAT.search(data) is None:
        return data
    return _add_signs(data)


def _add_signs(data: bytes) -> bytes:
    """Give each positive exponent its sign. This runs no Python code per number or string."""
    # JSON has no raw control characters, so they can stand for the escapes that would hide a string's end.
    parts = data.replace(b"\\\\", b"\0").replace(b'\\"', b"\1").split(b'"')
    outside_strings = b'"'.join(parts[::2])
    parts[::2] = _POSITIVE_EXPONENT.sub(b"e+", outside_strings).split(b'"')
    return b'"'.join(parts).replace(b"\1", b'\\"').replace(b"\0", b"\\\\")
