"""Outlines of results: plain copies of their first parts, which the program cannot change afterwards."""

from __future__ import annotations

import array
import collections
import datetime
import decimal
import enum
import numbers
import reprlib
from collections.abc import Iterable, Mapping
from pathlib import PurePath
from typing import Any, Final, NamedTuple

from swarm.content.recent_types import SENTINELS, TEMPLATES

#: Of a text or a file, only this much is compared.
MAX_TEXT_BYTES: Final = 100_000
_MAX_PARTS: Final = 5000
_MAX_ELEMENTS: Final = 100_000
_MAX_DEPTH: Final = 8
#: The members of a larger dictionary or tuple are probably all of one kind.
_MAX_FIELDS: Final = 8
_SHOWN_AS_TEXT: Final = (enum.Enum, PurePath, complex, datetime.date, datetime.time, datetime.timedelta, *SENTINELS)


class Container(NamedTuple):
    """The outlines of a value's members, by a label such as ``['name']``.

    Attributes:
        summary: Stands for the members when two containers have different labels.
        is_record: Each member has a meaning of its own.
    """

    members: dict[str, Outline]
    summary: str
    is_record: bool


class Array(NamedTuple):
    """The first elements of a NumPy array of numbers."""

    shape: tuple[int, ...]
    elements: Any


class Binary(NamedTuple):
    """Data that is not text. Its bytes may depend on a date, a compressor or rounding, so only its size is kept."""

    size_bytes: int


Outline = Container | Array | Binary | bool | int | float | str | None


def outline_value(value: object) -> Outline:
    return _Builder().build(value, _MAX_DEPTH)


def outline_data(start: bytes, size_bytes: int) -> Outline:
    """Return the outline of a file or of some bytes, given their first ``MAX_TEXT_BYTES``."""
    if size_bytes > len(start):
        start = start.rpartition(b"\n")[0]
    try:
        text = start.decode()
    except UnicodeDecodeError:
        return Binary(size_bytes)
    return Binary(size_bytes) if "\0" in text else outline_value(text)


class _Builder:
    def __init__(self) -> None:
        self._parts_left = _MAX_PARTS
        self._elements_left = _MAX_ELEMENTS

    def build(self, value: Any, depth: int) -> Outline:
        self._parts_left -= 1
        library = type(value).__module__.partition(".")[0]
        if library == "numpy" and hasattr(value, "dtype"):
            return self._build_array(value, depth)
        if isinstance(value, _SHOWN_AS_TEXT):
            return str(value)
        if value is None or isinstance(value, int):
            return value
        if isinstance(value, numbers.Real | decimal.Decimal):
            return float(value)
        if isinstance(value, str):
            return self._build_text(value[:MAX_TEXT_BYTES])
        if isinstance(value, bytes | bytearray):
            return outline_data(bytes(value[:MAX_TEXT_BYTES]), len(value))
        if library == "pandas" and hasattr(value, "to_numpy"):
            return self._build_table(value, depth)
        return self._build_members(value, depth - 1) if depth else type(value).__name__

    def _build_table(self, table: Any, depth: int) -> Outline:
        """Return the outline of a pandas object, without its index."""
        if hasattr(table, "columns"):
            return self._collect(((f"[{_show_key(name)}]", column) for name, column in table.items()), depth)
        if not hasattr(table, "__len__"):
            return str(table)
        rows = getattr(table, "iloc", table)[: max(1, self._parts_left)]  # converting all of them could take seconds
        return self.build(rows.to_numpy(), depth)

    def _build_array(self, value: Any, depth: int) -> Outline:
        if hasattr(value, "filled"):  # it is masked
            return self._build_array(value.ravel()[:_MAX_ELEMENTS].filled(), depth)
        if not value.ndim:
            item = value.item()
            return str(item) if type(item).__module__ == "numpy" else self.build(item, depth)  # a long double stays one
        if value.dtype.kind not in "biufc":
            return self.build(value.flat[:_MAX_PARTS].tolist(), depth)
        elements = value.flat[: self._elements_left]  # this is a copy
        self._elements_left -= elements.size
        return Array(value.shape, elements.ravel())

    def _build_text(self, text: str) -> Outline:
        if "Traceback (most recent call last):" in text:  # its frames show the pool, and a worker's paths
            return text.splitlines()[-1]
        lines = text.splitlines()
        if len(lines) < 2:
            return text
        labelled = ((f", line {number}", line) for number, line in enumerate(lines, 1))
        return Container(self._collect(labelled, 0).members, f"{len(lines):,} lines", is_record=False)

    def _build_members(self, value: Any, depth: int) -> Outline:
        if isinstance(value, tuple) and hasattr(value, "_fields"):
            return self._collect(((f".{name}", one) for name, one in zip(value._fields, value, strict=True)), depth)
        if isinstance(value, Mapping):
            return self._collect(((f"[{_show_key(key)}]", one) for key, one in value.items()), depth)
        if isinstance(value, TEMPLATES):
            return self._collect(((".strings", value.strings), (".values", value.values)), depth)
        if isinstance(value, set | frozenset):
            value = sorted(map(_show_key, value)) if len(value) <= _MAX_PARTS else [len(value)]
        if isinstance(value, list | tuple | collections.deque | array.array):
            container = self._collect(((f"[{index}]", one) for index, one in enumerate(value)), depth)
            is_record = container.is_record and isinstance(value, tuple)
            return Container(container.members, f"{len(value):,} items", is_record)
        # Private attributes are often caches, which depend on how the value has travelled.
        names = [*getattr(value, "__dict__", ()), *getattr(type(value), "__slots__", ())]
        return self._collect(((f".{name}", getattr(value, name, None)) for name in names if name[0] != "_"), depth)

    def _collect(self, items: Iterable[tuple[str, Any]], depth: int) -> Container:
        members = {}
        for label, member in items:
            if self._parts_left <= 0:
                break
            members[label] = self.build(member, depth)
        return Container(members, " ".join(sorted(members)), is_record=len(members) <= _MAX_FIELDS)


def _show_key(key: object) -> str:
    return repr(key) if isinstance(key, str | int) else reprlib.repr(key)
