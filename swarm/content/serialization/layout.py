"""The layout of a binary record: a prefix, a MessagePack head, and buffers.

The head is a flat list of nodes, in which a container follows its children. Parsing it therefore needs no recursion and
hashes no keys. Each node may own the next bytes of the buffers, so nothing can be referred to twice. The last node
holds the result or the arguments.
"""

from __future__ import annotations

import math
import struct
import sys
from collections.abc import Callable, Container, Iterator, Sequence
from itertools import pairwise
from typing import Any, Final

import msgspec

from swarm.content.call_values import MAX_DEPTH, MAX_VALUE_BYTES, TooLarge
from swarm.content.calls import MAX_INLINE_BYTES

#: Neither UTF-8 nor MessagePack uses this byte.
MARKER: Final = b"\xc1"
RESULT_TAG: Final = "result"
ARGUMENTS_TAG: Final = "arguments"
#: A list of flat containers of one type and size, as one node: ``[TAG, ITEMS_PER_ROW, PADDING, *ITEMS]``.
ROWS_TAG: Final = "rows"
#: The padding for each row. Without it, a record could expand to 100 times its size; with it, about as much as JSON.
ROW_PADDING: Final = "    "
_ROW_TAGS: Final = ("list", "tuple", "dict")

_VERSION: Final = 1
#: The marker, the version, and the sizes of the head and of the buffers.
_PREFIX: Final = struct.Struct(">cBII")
#: MessagePack's header of an array with a 32-bit length.
_ARRAY_HEADER: Final = struct.Struct(">BI")
_ARRAY_32: Final = 0xDD
#: The header of a short string is this plus its length.
_SHORT_STRING: Final = 0xA0
#: The last node, the list of arguments, and a leaf such as bytes are nodes too.
_MAX_NODE_DEPTH: Final = MAX_DEPTH + 3
NO_BUFFER: Final = memoryview(b"")
#: What reading a malformed record may raise.
READ_ERRORS: Final = (msgspec.DecodeError, ValueError, TypeError, LookupError, ArithmeticError)
_MAX_DIMENSIONS: Final = 64
#: These limit the memory that ``find_buffers`` takes for a record of any size.
_MAX_SEARCHED_NODES: Final = 1_000_000
_MAX_DESCRIPTION_BYTES: Final = 1_000_000
#: Each part can become an input of the call.
_MAX_PARTS: Final = 32

#: The offsets in a record's nodes and in its buffers.
Position = tuple[int, int]
_Scalar = bool | int | float | str | None
_Build = Callable[[str, list[Any], memoryview], Any]


class _Node(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    tag: str
    items: list[_Scalar]
    #: The positions in ``items`` that the preceding nodes fill.
    slots: tuple[int, ...]
    buffer_bytes: int


class _RawNode(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """A node whose lists, which may be long, are parsed only if they are needed."""

    tag: str
    items: msgspec.Raw
    slots: msgspec.Raw
    buffer_bytes: int


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_nodes: Final = msgspec.msgpack.Decoder(list[_Node]).decode
_decode_raw_nodes: Final = msgspec.msgpack.Decoder(list[_RawNode]).decode
_decode_items: Final[Callable[[msgspec.Raw], list[Any]]] = msgspec.msgpack.Decoder(list[_Scalar]).decode


class RecordWriter:
    """A record under construction. Buffers are not copied until ``finish``."""

    def __init__(self) -> None:
        self.free_bytes = MAX_VALUE_BYTES - _PREFIX.size - _ARRAY_HEADER.size
        self._nodes = bytearray()
        self._node_count = 0
        self._buffers: list[memoryview] = []
        self._buffer_bytes = 0
        #: The positions before and after each large node.
        self._large_nodes: list[Position] = []

    @property
    def position(self) -> Position:
        return len(self._nodes), self._buffer_bytes

    def add(self, tag: str, items: Sequence[object], slots: Sequence[int] = (), buffer: memoryview = NO_BUFFER) -> None:
        """Append a node.

        Raises:
            TooLarge: The record would exceed the limit.
            OverflowError: An integer is too large for MessagePack. The record is unchanged.
            UnicodeEncodeError: A string has a lone surrogate. The record is unchanged.
        """
        node = _encode((tag, items, slots, buffer.nbytes))
        size_bytes = len(node) + buffer.nbytes
        self.free_bytes -= size_bytes
        if self.free_bytes < 0:
            raise TooLarge
        if size_bytes > MAX_INLINE_BYTES:
            self._large_nodes += self.position, (len(self._nodes) + len(node), self._buffer_bytes + buffer.nbytes)
        self._nodes += node
        self._node_count += 1
        if buffer.nbytes:
            self._buffers.append(buffer)
            self._buffer_bytes += buffer.nbytes

    def list_parts(self, ends: Sequence[Position]) -> tuple[tuple[int, int], ...]:
        """Return the large ranges of the record that may recur in others, given the end of each argument."""
        cuts = [(0, 0), *ends]
        if len(self._large_nodes) <= _MAX_PARTS:  # such a node may recur within an argument that varies
            cuts = sorted(cuts + self._large_nodes)
        start = _PREFIX.size + _ARRAY_HEADER.size
        in_head = pairwise(start + offset for offset, _ in cuts)
        in_buffers = pairwise(start + len(self._nodes) + offset for _, offset in cuts)
        return tuple((low, high) for low, high in (*in_head, *in_buffers) if high - low > MAX_INLINE_BYTES)[:_MAX_PARTS]

    def finish(self) -> bytes:
        header = _ARRAY_HEADER.pack(_ARRAY_32, self._node_count)
        prefix = _PREFIX.pack(MARKER, _VERSION, len(header) + len(self._nodes), self._buffer_bytes)
        return b"".join([prefix, header, self._nodes, *self._buffers])


def split_record(record: bytes) -> tuple[memoryview, memoryview]:
    """Return a record's head and buffers without copying them, or raise ``ValueError``."""
    if not _PREFIX.size < len(record) <= MAX_VALUE_BYTES:
        raise ValueError("the record is too short or too long")
    marker, version, head_bytes, buffer_bytes = _PREFIX.unpack_from(record)
    if marker != MARKER or version != _VERSION:
        raise ValueError("the record has an unknown format")
    if _PREFIX.size + head_bytes + buffer_bytes != len(record):
        raise ValueError("the record does not have its declared size")
    body = memoryview(record)[_PREFIX.size :]
    return body[:head_bytes], body[head_bytes:]


def read_first_tag(record: bytes) -> str | None:
    """Return the tag of a binary record's first node, without parsing the rest. Other content has none."""
    start = _PREFIX.size + _ARRAY_HEADER.size + 1  # after the header of the node's own array
    if not record.startswith(MARKER) or len(record) <= start:
        return None
    length = record[start] - _SHORT_STRING
    return record[start + 1 : start + 1 + max(length, 0)].decode(errors="replace")


def locate_buffers(start: bytes) -> range:
    """Return the positions of the buffers that a record's first bytes declare. Other content has none."""
    if len(start) < _PREFIX.size or not start.startswith(MARKER):
        return range(0)
    _, _, head_bytes, buffer_bytes = _PREFIX.unpack_from(start)
    return range(_PREFIX.size + head_bytes, min(_PREFIX.size + head_bytes + buffer_bytes, MAX_VALUE_BYTES))


def read_record(record: bytes, last_tag: str, build: _Build) -> list[Any]:
    """Call ``build`` with the tag, items and buffer of each node, and return the items of the last one.

    Raises:
        msgspec.DecodeError: The head is not a list of nodes.
        ValueError: The record is otherwise malformed.
        IndexError: A node has no such slot.
    """
    head, buffers = split_record(record)
    nodes = _decode_nodes(head)
    if not nodes or nodes[-1].tag != last_tag:
        raise ValueError(f"the record does not hold the {last_tag} of a call")
    nodes.reverse()  # popping releases each node once it is built
    stack: list[Any] = []
    depths: list[int] = []
    offset = 0
    while True:
        node = nodes.pop()
        depth = _fill_slots(node, stack, depths) if node.slots else 1
        if not nodes:
            break
        buffer = NO_BUFFER
        if node.buffer_bytes:
            buffer = buffers[offset : offset + node.buffer_bytes]
            if len(buffer) != node.buffer_bytes:
                raise ValueError("a buffer is truncated")
            offset += node.buffer_bytes
        if node.tag == ROWS_TAG:
            stack.append(build("list", _build_rows(node, build), buffer))
            depth += 1
        else:
            stack.append(build(node.tag, node.items, buffer))
        depths.append(depth)
    if stack or offset != len(buffers):
        raise ValueError("the record has unused parts")
    return node.items


def find_buffers(record: bytes, tags: Container[str]) -> Iterator[tuple[Any, int, int]]:
    """Yield the first item, and the buffer's position and size, of each node that has one of the tags and a buffer.

    Only these nodes and their children, which must be lists, are parsed. This raises one of ``READ_ERRORS``.
    """
    head, buffers = split_record(record)
    if head[0] != _ARRAY_32 or int.from_bytes(head[1 : _ARRAY_HEADER.size]) > _MAX_SEARCHED_NODES:
        raise ValueError("the record has too many nodes")
    start = len(record) - len(buffers)
    preceding: list[_RawNode] = []
    for node in _decode_raw_nodes(head):
        if not 0 <= node.buffer_bytes <= len(record) - start:
            raise ValueError("a buffer is truncated")
        preceding.append(node)
        if node.buffer_bytes and node.tag in tags:
            items, _ = _pop_items(preceding, _MAX_DESCRIPTION_BYTES)
            yield items[0], start, node.buffer_bytes
        start += node.buffer_bytes


def _pop_items(nodes: list[_RawNode], free_bytes: int) -> tuple[list[Any], int]:
    """Remove the last node and its descendants. Return its items, and how much more may be parsed."""
    node = nodes.pop()
    free_bytes -= len(node.items) + len(node.slots)
    if free_bytes < 0:
        raise ValueError("the description of a buffer is too long")
    items = _decode_items(node.items)
    for slot in reversed(_decode_items(node.slots)):
        items[slot], free_bytes = _pop_items(nodes, free_bytes)
    return items, free_bytes


def count_items(shape: list[Any]) -> int:
    """Return the number of items in an array whose shape may be untrusted."""
    if len(shape) > _MAX_DIMENSIONS or not all(type(size) is int and 0 <= size <= sys.maxsize for size in shape):
        raise ValueError("an array has an invalid shape")
    return int(math.prod(shape))


def split_pairs(items: list[Any]) -> Iterator[tuple[Any, Any]]:
    """Return the pairs of a dictionary's node, which has all the keys and then all the values."""
    count = len(items) // 2
    return zip(items[:count], items[count:], strict=True)


def _fill_slots(node: _Node, stack: list[Any], depths: list[int]) -> int:
    """Move a node's children from the stack into its items, and return its depth."""
    count = len(node.slots)
    for slot, child in zip(node.slots, stack[-count:], strict=True):
        node.items[slot] = child
    depth = max(depths[-count:]) + 1
    if depth > _MAX_NODE_DEPTH:
        raise ValueError(f"the value is nested more than {MAX_DEPTH} levels deep")
    del stack[-count:], depths[-count:]
    return depth


def _build_rows(node: _Node, build: _Build) -> list[Any]:
    items = node.items
    match items[:3]:
        case [str(tag), int(width), str(padding)] if tag in _ROW_TAGS:
            if len(items) - 3 == width * (len(padding) // len(ROW_PADDING)):
                return [build(tag, items[start : start + width], NO_BUFFER) for start in range(3, len(items), width)]
    raise ValueError("a list has invalid rows")
