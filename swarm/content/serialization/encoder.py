"""The encoder of binary records."""

from __future__ import annotations

import contextlib
import copy
import enum
import os
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from pathlib import Path, PurePath
from typing import Any, Final

from swarm.content.call_values import (
    MAX_DEPTH,
    InputFile,
    Rejection,
    TooDeep,
    TooLarge,
    count_characters,
    name_type,
    suggest_lossless_conversion,
)
from swarm.content.calls import MAX_INLINE_BYTES
from swarm.content.ordered_sets import OrderedCopy
from swarm.content.recent_types import SENTINELS
from swarm.content.scalars import SCALAR_TYPES
from swarm.content.serialization import instances, registry
from swarm.content.serialization.classes import is_rebuildable
from swarm.content.serialization.files import File
from swarm.content.serialization.layout import ARGUMENTS_TAG, NO_BUFFER, ROW_PADDING, ROWS_TAG, Position, RecordWriter

#: The number of paths that are collected for the warning about the caller's files.
_MAX_PATHS: Final = 16
#: A shorter list is written faster one item at a time.
_MIN_ROWS: Final = 8

#: Adds the position of an item to a rejection.
_Locate = Callable[[Rejection, int], None]


class Encoder:
    """An encoder of one record. Its methods raise ``Rejection``.

    Attributes:
        inputs: The handles of uploaded files among the arguments.
        files: The index of each file in the result.
        paths: The first few paths.
    """

    def __init__(self, classes: Mapping[str, type], *, keeps_tuples: bool, is_result: bool, sorts_sets: bool) -> None:
        self.inputs: list[InputFile] = []
        self.files: dict[Path, int] = {}
        self.paths: list[PurePath] = []
        self._keys = {kind: key for key, kind in classes.items()}
        self._keeps_tuples = keeps_tuples
        self._is_result = is_result
        self._sorts_sets = sorts_sets
        self._writer = RecordWriter()
        self._argument_ends: list[Position] = []

    def encode(self, tag: str, values: Sequence[object], locate: _Locate) -> bytes:
        self._write_node(tag, values, MAX_DEPTH + 1, keep_before=None if self._keeps_tuples else 0, locate=locate)
        return self._writer.finish()

    def list_parts(self) -> tuple[tuple[int, int], ...]:
        return self._writer.list_parts(self._argument_ends)

    def _write(self, value: Any, depth: int, keeps_tuples: bool) -> None:
        kind = type(value)
        if kind is list or kind is tuple:
            self._write_sequence(value, depth, keeps_tuples)
        elif kind is dict or kind is OrderedDict:
            self._write_mapping(value, depth, keeps_tuples or kind is OrderedDict)
        elif kind is set or kind is frozenset:
            self._write_node(kind.__name__, _sort_if_possible(value) if self._sorts_sets else list(value), depth)
        elif issubclass(kind, OrderedCopy):
            self._write(copy.copy(value), depth, keeps_tuples)
        elif kind in self._keys:
            self._write_instance(value, depth)
        elif kind in SENTINELS and value in self._keys:
            self._writer.add("instance", [self._keys[value], "", value.__name__])
        elif kind is InputFile:
            self._write_input(value)
        elif isinstance(value, File):
            self._write_file(value)
        else:
            self._write_converted(value, depth)

    def _write_node(
        self,
        tag: str,
        items: Sequence[Any],
        depth: int,
        *,
        buffer: memoryview = NO_BUFFER,
        keep_before: int | None = None,
        locate: _Locate | None = None,
    ) -> None:
        """Write a node after its children. From the index ``keep_before`` on, tuples become lists."""
        if depth <= 0 and items:
            raise TooDeep
        kinds = set(map(type, items))
        if self._write_if_flat(tag, items, kinds, buffer):
            return
        scalars = list(items)
        slots = []
        is_call = tag == ARGUMENTS_TAG
        for index, item in enumerate(items):
            if type(item) in SCALAR_TYPES and not (is_call and _is_long_text(item)) and _fits_messagepack(item):
                continue
            try:
                self._write(item, depth - 1, keep_before is None or index < keep_before)
            except Rejection as rejection:
                if locate is not None:
                    locate(rejection, index)
                raise
            scalars[index] = None
            slots.append(index)
            if is_call:
                self._argument_ends.append(self._writer.position)
        self._check_room(scalars, has_text=str in kinds)
        self._writer.add(tag, scalars, slots, buffer)

    def _write_if_flat(self, tag: str, items: Sequence[Any], kinds: set[type], buffer: memoryview = NO_BUFFER) -> bool:
        """Write a node and return True if it needs no children. This runs no Python code per item."""
        if not kinds <= SCALAR_TYPES:
            return False
        self._check_room(items, has_text=str in kinds)
        try:
            self._writer.add(tag, items, (), buffer)
        except (OverflowError, UnicodeEncodeError):
            return False
        return True

    def _write_if_rows(self, rows: list[Any], keeps_tuples: bool) -> bool:
        """Write a list as one node and return True if its items are flat containers of one type and size."""
        kind = type(rows[0])
        if kind not in (list, tuple, dict) or set(map(type, rows)) != {kind} or len(set(map(len, rows))) != 1:
            return False
        width = len(rows[0])
        parts: Iterable[Iterable[object]] = rows
        if kind is dict:
            width *= 2
            parts = chain.from_iterable(zip(rows, map(dict.values, rows), strict=True))
        if width * len(rows) > self._writer.free_bytes:
            raise TooLarge
        changes_tuples = kind is tuple and not keeps_tuples
        items = ["list" if changes_tuples else kind.__name__, width, ROW_PADDING * len(rows)]
        items.extend(chain.from_iterable(parts))
        return width > 0 and self._write_if_flat(ROWS_TAG, items, set(map(type, items)))

    def _check_room(self, scalars: Sequence[object], *, has_text: bool) -> None:
        """Reject a node before it is serialized, because many items may refer to one long string."""
        least_bytes = len(scalars)
        if has_text:
            least_bytes += count_characters(scalars)
        if least_bytes > self._writer.free_bytes:
            raise TooLarge

    def _write_sequence(self, value: Sequence[Any], depth: int, keeps_tuples: bool) -> None:
        if type(value) is list and len(value) >= _MIN_ROWS and depth > 1 and self._write_if_rows(value, keeps_tuples):
            return
        if keeps_tuples:
            self._write_node(type(value).__name__, value, depth, locate=Rejection.add_key)
            return
        self._write_node("list", value, depth, keep_before=0, locate=Rejection.add_key)

    def _write_mapping(self, value: dict[Any, Any], depth: int, keeps_tuples: bool) -> None:
        items = [*value, *value.values()]

        def locate(rejection: Rejection, index: int) -> None:
            if index < len(value):
                rejection.steps.append(".keys()")
            else:
                rejection.add_key(items[index - len(value)])

        tag = "dict" if type(value) is dict else "ordered_dict"
        self._write_node(tag, items, depth, keep_before=None if keeps_tuples else len(value), locate=locate)

    def _write_instance(self, value: Any, depth: int) -> None:
        kind = type(value)
        header = [self._keys[kind], instances.describe_class(kind)]
        if isinstance(value, enum.Enum):
            self._write_node("instance", [*header, instances.get_member_key(value)], depth)
            return
        attributes = instances.get_attributes(value)

        def locate(rejection: Rejection, _: int) -> None:
            if rejection.steps:
                rejection.steps[-1] = "." + rejection.steps[-1].strip("[']")

        self._write_node("instance", [*header, attributes], depth, locate=locate)

    def _write_input(self, value: InputFile) -> None:
        if self._is_result:
            raise Rejection("is a handle from pool.put(), which cannot be returned", "return swarm.File(path)")
        self.inputs.append(value)
        self._writer.add("input", (value.cid, value.size_bytes, value.name, value.is_directory, *value.hidden))

    def _write_file(self, value: File) -> None:
        if not self._is_result or value.path is None:
            raise Rejection("is a swarm.File, which only a function can send", "save it, and pass pool.put(path)")
        if not os.path.isfile(value.path):
            raise Rejection(
                f"is a swarm.File, but {value.name!r} is missing or is not a regular file",
                "keep the file until the function has returned; to return a directory, archive it",
            )
        index = self.files.setdefault(value.path, len(self.files))
        self._writer.add("file", [value.name, index])

    def _write_converted(self, value: object, depth: int) -> None:
        conversion = registry.find_by_type(type(value))
        if conversion is None:
            raise Rejection(f"has the unsupported type {name_type(type(value))}", _suggest_conversion(value))
        if isinstance(value, PurePath) and len(self.paths) < _MAX_PATHS:
            self.paths.append(value)
        try:
            parts = conversion.split(value)
        except (ArithmeticError, NotImplementedError, TypeError, ValueError) as exc:
            raise Rejection(f"cannot be converted: {exc}", "convert it to built-in types") from exc
        if conversion.signature[-1:] == (memoryview,):
            self._write_node(conversion.tag, parts[:-1], depth, buffer=parts[-1])
        else:
            self._write_node(conversion.tag, parts, depth)


def _is_long_text(scalar: object) -> bool:
    """Return whether an argument needs a node of its own, so that calls can share it."""
    return type(scalar) is str and len(scalar) > MAX_INLINE_BYTES


def _fits_messagepack(scalar: Any) -> bool:
    if type(scalar) is int:
        return -(2**63) <= scalar < 2**64
    if type(scalar) is str and not scalar.isascii():
        try:
            scalar.encode()
        except UnicodeEncodeError:
            return False
    return True


def _sort_if_possible(items: set[Any] | frozenset[Any]) -> list[Any]:
    """Sort a set, so that even a record that is too large to be parsed for its digest ignores the hash seed."""
    with contextlib.suppress(TypeError, ValueError, ArithmeticError):
        return sorted(items)
    return list(items)


def _suggest_conversion(value: Any) -> str:
    kind = type(value)
    if is_rebuildable(kind):
        return f"annotate the function's parameter or return value with {kind.__qualname__}"
    if kind in SENTINELS:
        return f"annotate the function's parameter or return value with {value.__name__}"
    if callable(value):
        return "functions and classes cannot be sent; pass a name, and look it up in the function"
    if hint := suggest_lossless_conversion(value):
        return hint
    return "convert it to built-in types, or to a dataclass that the function's annotations name"
