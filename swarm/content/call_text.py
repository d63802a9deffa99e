"""A call as short text, such as ``fit(3, k=2)``.

The arguments are untrusted. They are only parsed: no module is imported and no object is rebuilt.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from pathlib import PosixPath, PurePosixPath
from typing import Any, Final, NamedTuple

import msgspec

from swarm.content.call_values import from_json
from swarm.content.calls import MAX_INLINE_BYTES, Call
from swarm.content.manifest import ContentRef
from swarm.content.scalars import SCALAR_TYPES
from swarm.content.serialization.layout import ARGUMENTS_TAG, read_record, split_pairs
from swarm.errors import MalformedInput
from swarm.system.text.sizes import format_bytes
from swarm.system.text.terminal import escape_line

MAX_CALL_CHARS: Final = 120
_MAX_VALUE_CHARS: Final = 40
_MAX_ITEMS: Final = 6
_MAX_DEPTH: Final = 3
#: Base64 makes inline arguments a third larger. Only a client other than ``Pool`` sends more.
_MAX_PARSED_CHARS: Final = 2 * MAX_INLINE_BYTES
_BRACKETS: Final = {"list": ("[", "]"), "tuple": ("(", ")"), "set": ("{", "}"), "frozenset": ("{", "}")}
#: The nodes whose first item is their value as text.
_TEXT_TAGS: Final = frozenset({"date", "time", "datetime", "decimal", "uuid", "path", "posix_path", "windows_path"})


class _Summary(NamedTuple):
    """A value that is described instead of shown."""

    text: str


class _Container(NamedTuple):
    """A container in binary arguments. The items of a dictionary are pairs."""

    tag: str
    items: list[Any]


def format_call(spec: Mapping[str, Any]) -> str | None:
    """Return the call in a task's spec as one line of up to ``MAX_CALL_CHARS``, or None if the spec is not a call."""
    try:
        call = msgspec.convert(spec, Call)
    except (msgspec.ValidationError, RecursionError):
        return None
    name = _cut(escape_line(call.function.rpartition(".")[2]), _MAX_VALUE_CHARS)
    if call.summary is not None:
        return _cut(name + escape_line(call.summary[:MAX_CALL_CHARS]), MAX_CALL_CHARS)
    return f"{name}({_cut(escape_line(_format_arguments(call)), MAX_CALL_CHARS - len(name) - 2)})"


def summarize_arguments(args: Any, kwargs: Any) -> str:
    """Return ``Call.summary`` for a call's arguments. None of the program's code runs."""
    text = "…"
    if type(args) in (list, tuple) and type(kwargs) is dict:
        parts = list(map(_format_object, args[:MAX_CALL_CHARS]))
        parts += [f"{name}={_format_object(value)}" for name, value in kwargs.items()]
        text = _cut(", ".join(parts), MAX_CALL_CHARS // 2).encode(errors="backslashreplace").decode()
    return f"({text})"


def _format_object(value: Any) -> str:
    kind = type(value)
    if kind in (PosixPath, PurePosixPath):  # the end of a path tells calls apart
        text = str(value)
        return repr(text if len(text) <= _MAX_VALUE_CHARS else f"…{text[1 - _MAX_VALUE_CHARS :]}")
    if kind in SCALAR_TYPES:
        return _format_value(value, 0)
    if kind in (list, tuple) and len(value) <= _MAX_ITEMS and SCALAR_TYPES.issuperset(map(type, value)):
        return _format_container(kind.__name__, value, 1)
    return f"<{kind.__name__}>"


def _format_arguments(call: Call) -> str:
    if call.group is not None:
        return f"<{call.group.size:,} calls>"
    if isinstance(call.arguments, ContentRef):
        return f"<{format_bytes(call.arguments.size_bytes)} of arguments>"
    if len(call.arguments) > _MAX_PARSED_CHARS:
        return f"<{format_bytes(len(call.arguments))} of arguments>"
    try:
        args, kwargs = _parse_binary(call.arguments) if call.is_base64 else _parse_json(call.arguments)
    except (MalformedInput, msgspec.DecodeError, ValueError, IndexError, TypeError, RecursionError):
        return "<invalid arguments>"
    # Each argument takes at least one character, so later ones would be cut anyway.
    parts = [_format_value(value, _MAX_DEPTH) for value in args[:MAX_CALL_CHARS]]
    parts += [f"{name}={_format_value(value, _MAX_DEPTH)}" for name, value in kwargs[:MAX_CALL_CHARS]]
    return ", ".join(parts)


def _parse_json(text: str) -> tuple[list[Any], list[tuple[str, Any]]]:
    match from_json(msgspec.json.decode(text), lambda file: _Summary(f"file {file.name}")):
        case [list(args), dict(kwargs)]:
            return args, list(kwargs.items())
    raise ValueError("expected [ARGS, KWARGS]")


def _parse_binary(text: str) -> tuple[list[Any], list[tuple[str, Any]]]:
    *values, keywords = read_record(base64.b64decode(text, validate=True), ARGUMENTS_TAG, _build_node)
    if not isinstance(keywords, _Container) or not all(isinstance(name, str) for name in keywords.items):
        raise ValueError("expected a list of keywords")
    count = max(len(values) - len(keywords.items), 0)
    return values[:count], list(zip(keywords.items, values[count:], strict=True))


def _build_node(tag: str, items: list[Any], buffer: memoryview) -> object:
    if tag in _BRACKETS:
        return _Container(tag, items)
    match tag, items:
        case "dict" | "ordered_dict", _:
            return _Container("dict", list(split_pairs(items)))
        case "bytes" | "bytearray", _:
            return bytes(buffer)
        case "input", [_, _, str(name), *_]:
            return _Summary(f"file {name}")
        case "instance", [str(name), *_]:
            return _Summary(name.replace(":", ".").rpartition(".")[2])
        case "numpy.array", [_, _Container() as shape, *_]:
            return _Summary(f"array {_format_container('tuple', shape.items, 1)}")
        case _, [str(text), *_] if tag in _TEXT_TAGS:
            return _Summary(f"{tag} {text}")
    return _Summary(tag)


def _format_value(value: object, depth: int) -> str:
    match value:
        case _Summary():
            return f"<{_cut(value.text, _MAX_VALUE_CHARS)}>"
        case _Container():
            return _format_container(value.tag, value.items, depth)
        case list():
            return _format_container("list", value, depth)
        case dict():
            return _format_container("dict", list(value.items()), depth)
        case bytes():
            return f"<{format_bytes(len(value))}>"
        case str():
            return repr(_cut(value, _MAX_VALUE_CHARS))
        case int() if abs(value) >= 10**_MAX_VALUE_CHARS:
            return f"<int of {value.bit_length():,} bits>"
    return repr(value)


def _format_container(tag: str, items: list[Any], depth: int) -> str:
    if len(items) <= _MAX_ITEMS and depth > 0:
        text = _join_items(tag, items, depth - 1)
        if len(text) <= _MAX_VALUE_CHARS:
            return text
    return f"<{tag} of {len(items):,}>"


def _join_items(tag: str, items: list[Any], depth: int) -> str:
    if tag == "dict":
        pairs = (f"{_format_value(key, depth)}: {_format_value(value, depth)}" for key, value in items)
        return "{" + ", ".join(pairs) + "}"
    opening, closing = _BRACKETS[tag]
    if opening == "{" and not items:
        return f"{tag}()"
    if tag == "tuple" and len(items) == 1:
        closing = ",)"
    return opening + ", ".join(_format_value(item, depth) for item in items) + closing


def _cut(text: str, max_chars: int) -> str:
    return text if len(text) <= max_chars else text[: max_chars - 1] + "…"
