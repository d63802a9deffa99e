"""Validation, comparison and display of binary results, without their classes, NumPy, pandas or Arrow."""

from __future__ import annotations

import functools
import hashlib
from typing import Any, Final

import msgspec

from swarm.content.call_json import dump_json
from swarm.content.calls import RESULT_KEY
from swarm.content.serialization.json_forms import JSON_TAGS, convert_node, convert_scalars
from swarm.content.serialization.layout import MARKER, READ_ERRORS, RESULT_TAG, read_record, split_pairs, split_record
from swarm.errors import MalformedInput

#: A larger head takes too long to parse, so its record is compared byte for byte.
MAX_DIGESTED_HEAD_BYTES: Final = 4_000_000
#: Up to this size, bytes are digested in base64, as in a JSON record.
_MAX_BASE64_BYTES: Final = 3_000_000

_check_syntax: Final = msgspec.msgpack.Decoder(msgspec.Raw).decode


def is_binary(record: bytes) -> bool:
    return record[:1] == MARKER


def is_well_formed(record: bytes) -> bool:
    """Check a binary record's sizes and the syntax of its head, without building values or reading buffers."""
    try:
        head, _ = split_record(record)
        _check_syntax(head)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return False
    return True


def digest_record(record: bytes) -> str:
    """Return a digest of a binary result that ignores the order of sets and dictionaries.

    If JSON can hold the value, this is the digest of its JSON record with sorted keys, so that results in both
    encodings can be compared. A malformed record equals only its copies.
    """
    try:
        head, buffers = split_record(record)
        if len(head) <= MAX_DIGESTED_HEAD_BYTES:
            build = functools.partial(_canonicalize, uses_base64=len(buffers) <= _MAX_BASE64_BYTES)
            (value,) = convert_scalars(read_record(record, RESULT_TAG, build), _mark)
            record = _dump({RESULT_KEY: value})
    except READ_ERRORS:
        pass
    return hashlib.sha256(record).hexdigest()


def to_json_record(record: bytes) -> dict[str, Any]:
    """Convert a binary result to ``{"result": VALUE}``, in which the value has only JSON's types.

    Raises:
        MalformedInput: The record is not a valid result.
    """
    try:
        (value,) = convert_scalars(read_record(record, RESULT_TAG, convert_node))
    except READ_ERRORS as exc:
        raise MalformedInput(f"invalid encoded value: {exc!s:.300}") from exc
    return {RESULT_KEY: value}


def _canonicalize(tag: str, items: list[Any], buffer: memoryview, *, uses_base64: bool) -> object:
    """Return a node's form in the JSON encoding if it has one, and otherwise its hash."""
    items = convert_scalars(items, _mark)
    if tag == "dict" and not set(map(type, items[: len(items) // 2])) <= {str}:
        items = sorted(map(_hash, split_pairs(items)))
    elif tag in ("set", "frozenset"):
        items = sorted(map(_hash, items))
    elif tag in JSON_TAGS and (uses_base64 or not buffer):
        return convert_node(tag, items, buffer)
    return _mark(_hash([tag, items, hashlib.sha256(buffer).hexdigest()]))


def _mark(text: str) -> object:
    """Return a form that no value has in the JSON encoding."""
    return {"$dict": text}


def _hash(document: object) -> str:
    return hashlib.sha256(_dump(document)).hexdigest()


def _dump(document: object) -> bytes:
    return dump_json(document, sort_keys=True)
