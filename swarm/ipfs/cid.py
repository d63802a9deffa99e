"""CIDs and UnixFS files, compatible with Kubo's ``unixfs-v1-2025`` profile.

Only one CID form is accepted: version 1, base32, sha2-256, with the raw or dag-pb codec. A file of up to 1 MiB is a
single raw block. A larger file has 1 MiB leaves under dag-pb nodes of at most 1,024 links. The same bytes therefore
have the same CID everywhere. Blocks come from peers, so parsing is strict and bounded.
"""

from __future__ import annotations

import enum
import functools
import hashlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import attrs

from swarm.errors import ContentMismatch, MalformedInput
from swarm.ipfs.protobuf import encode_field, read_fields
from swarm.model import Cid

#: The leaf size of the ``unixfs-v1-2025`` profile.
LEAF_BYTES: Final = 1024 * 1024
#: The maximum number of links per node in that profile.
MAX_LINKS: Final = 1024
#: The block size limit of Kubo and Bitswap.
MAX_BLOCK_BYTES: Final = 2 * 1024 * 1024

#: Storing a block formats and parses its CID several times, at 10 µs each.
CID_CACHE_SIZE: Final = 1_024

SHA2_256: Final = b"\x12\x20"
CID_BYTES: Final = 36
CID_CHARACTERS: Final = 59
#: 36 bytes fill 57 base32 characters and three bits. The last two bits must be zero in the canonical form.
PADDING_MASK: Final = 0b11

# Field numbers of dag-pb (PBNode, PBLink) and of UnixFS (Data).
NODE_DATA, NODE_LINK = 1, 2
LINK_HASH, LINK_NAME, LINK_TOTAL = 1, 2, 3
FILE_TYPE, FILE_DATA, FILE_SIZE, FILE_BLOCK_SIZE, FILE_MODE, FILE_MTIME = 1, 2, 3, 4, 7, 8
TYPE_FILE: Final = 2


_ALPHABET: Final = "abcdefghijklmnopqrstuvwxyz234567"
#: Encoding ten bits at a time is over twice as fast as ``base64.b32encode``.
_PAIRS: Final = tuple(first + second for first in _ALPHABET for second in _ALPHABET)
_SHIFTS: Final = tuple(range(280, -1, -10))
#: Maps the base32 alphabet to the digits of ``int(..., 32)``, and all other bytes to an invalid digit.
_DIGITS: Final = "".join("0123456789abcdefghijklmnopqrstuv!"[_ALPHABET.find(chr(byte))] for byte in range(256)).encode()


class Codec(enum.IntEnum):
    """The multicodec code of a block's format."""

    #: File data.
    RAW = 0x55
    #: A node with links.
    DAG_PB = 0x70


@attrs.frozen
class ParsedCid:
    """A CID's codec and sha2-256 digest."""

    codec: Codec
    digest: bytes


@attrs.frozen
class Link:
    """A child of a file node, with the number of file bytes in its subtree."""

    cid: Cid
    size_bytes: int


@attrs.frozen(kw_only=True)
class FileNode:
    """A UnixFS file node. Its inline data, which older Kubo profiles use, precedes that of its links."""

    data: bytes
    links: tuple[Link, ...]
    size_bytes: int


@attrs.frozen
class Dag:
    """A file's root CID and all its blocks."""

    root: Cid
    blocks: Mapping[Cid, bytes]


# ── CIDs ──────────────────────────────────────────────────────────────────────────────────────────────────────────


@functools.lru_cache(maxsize=CID_CACHE_SIZE)
def format_cid(codec: Codec, digest: bytes) -> Cid:
    """Return the CID for a codec and a sha2-256 digest."""
    bits = int.from_bytes(bytes((1, codec)) + SHA2_256 + digest) << 2  # pad 288 bits to 58 characters
    return "b" + "".join([_PAIRS[bits >> shift & 1023] for shift in _SHIFTS])


def raw_cid(data: bytes) -> Cid:
    return format_cid(Codec.RAW, hashlib.sha256(data).digest())


def dag_pb_cid(block: bytes) -> Cid:
    return format_cid(Codec.DAG_PB, hashlib.sha256(block).digest())


#: The characters of a raw CID that do not depend on the digest.
_RAW_PREFIX: Final = format_cid(Codec.RAW, bytes(32))[:7]


@functools.lru_cache(maxsize=CID_CACHE_SIZE)
def parse_cid(text: str) -> ParsedCid:
    """Parse a CID. Alternative encodings are rejected so that CIDs can be compared as strings.

    Raises:
        MalformedInput: It is not a raw or dag-pb CIDv1 with sha2-256 in lowercase base32.
    """
    if len(text) != CID_CHARACTERS or not text.startswith("b") or not text.isascii() or text.lower() != text:
        raise MalformedInput("not a CIDv1 in base32 (59 characters starting with b)")
    try:
        bits = int(text.encode().translate(_DIGITS)[1:], 32)  # ten times as fast as base64.b32decode
    except ValueError as exc:
        raise MalformedInput("not a CID: invalid base32") from exc
    if bits & PADDING_MASK:
        raise MalformedInput("not a CID: the padding bits are not zero")
    return _parse_binary((bits >> 2).to_bytes(CID_BYTES, "big"))


def is_raw(cid: Cid) -> bool:
    """Return whether an already validated CID names a raw block."""
    return cid.startswith(_RAW_PREFIX)


def cid_bytes(cid: Cid) -> bytes:
    """Return the 36-byte binary form of a CID."""
    parsed = parse_cid(cid)
    return bytes((1, parsed.codec)) + SHA2_256 + parsed.digest


def cid_from_bytes(binary: bytes) -> Cid:
    """Return the string form of a binary CID.

    Raises:
        MalformedInput: The CID is not in the supported form.
    """
    parsed = _parse_binary(binary)
    return format_cid(parsed.codec, parsed.digest)


def verify_block(cid: Cid, data: bytes) -> None:
    """Verify a block against its CID.

    Raises:
        ContentMismatch: The hash differs.
        MalformedInput: The CID is invalid.
    """
    if hashlib.sha256(data).digest() != parse_cid(cid).digest:
        raise ContentMismatch(cid, f"a block of {len(data)} bytes does not match {cid}")


def _parse_binary(binary: bytes) -> ParsedCid:
    if len(binary) != CID_BYTES or binary[0] != 1 or binary[2:4] != SHA2_256:
        raise MalformedInput("not a CIDv1 with sha2-256")
    try:
        codec = Codec(binary[1])
    except ValueError as exc:
        raise MalformedInput(f"unsupported CID codec 0x{binary[1]:02x}; expected raw or dag-pb") from exc
    return ParsedCid(codec, binary[4:])


# ── building files ─ ──────────────────────────────────────────────────────────────────────────────────────────────


@attrs.frozen
class _Child:
    """A finished subtree: its CID, its file size, and the total size of its blocks (Tsize in dag-pb)."""

    cid: Cid
    size_bytes: int
    total_bytes: int


class FileBuilder:
    """A streaming UnixFS encoder that buffers only one leaf and the links of unfinished nodes.

    ``feed`` and ``finish`` yield (CID, block) pairs, children before parents, so the last pair is the root. The caller
    must exhaust both iterators.
    """

    def __init__(self) -> None:
        #: Set by ``finish``: the root CID, and the total size of all blocks (Tsize in dag-pb).
        self.root: Cid = ""
        self.total_bytes = 0
        self._leaf = bytearray()
        self._levels: list[list[_Child]] = [[]]

    def feed(self, piece: bytes) -> Iterator[tuple[Cid, bytes]]:
        """Add data of any length."""
        view = memoryview(piece)
        while view:
            chunk = view[: LEAF_BYTES - len(self._leaf)]
            view = view[len(chunk) :]
            if len(chunk) == LEAF_BYTES:
                yield from self._add_leaf(bytes(piece if len(piece) == LEAF_BYTES else chunk))
                continue
            self._leaf += chunk
            if len(self._leaf) == LEAF_BYTES:
                yield from self._finish_leaf()

    def cut(self) -> Iterator[tuple[Cid, bytes]]:
        """End the present leaf, even if it is not full."""
        if self._leaf:
            yield from self._finish_leaf()

    def finish(self) -> Iterator[tuple[Cid, bytes]]:
        """Flush the remaining leaf and nodes. A single leaf is its own root."""
        if self._leaf or not self._levels[0]:
            yield from self._finish_leaf()
        depth = 0
        while depth < len(self._levels) - 1 or len(self._levels[depth]) > 1:
            child, block = _encode_node(self._levels[depth])
            yield child.cid, block
            depth += 1
            yield from self._push(depth, child)
        (top,) = self._levels[depth]
        self.root, self.total_bytes = top.cid, top.total_bytes

    def _finish_leaf(self) -> Iterator[tuple[Cid, bytes]]:
        leaf = bytes(self._leaf)
        self._leaf.clear()
        return self._add_leaf(leaf)

    def _add_leaf(self, leaf: bytes) -> Iterator[tuple[Cid, bytes]]:
        cid = raw_cid(leaf)
        yield cid, leaf
        yield from self._push(0, _Child(cid, len(leaf), len(leaf)))

    def _push(self, depth: int, child: _Child) -> Iterator[tuple[Cid, bytes]]:
        """Add a child to the unfinished node at ``depth``, first emitting that node if it is full."""
        levels = self._levels
        while depth < len(levels) and len(levels[depth]) == MAX_LINKS:
            full, levels[depth] = levels[depth], [child]
            child, block = _encode_node(full)
            yield child.cid, block
            depth += 1
        if depth == len(levels):
            levels.append([])
        levels[depth].append(child)


def iter_blocks(pieces: Iterable[bytes]) -> Iterator[tuple[Cid, bytes]]:
    """Split a streamed file into (CID, block) pairs, children before parents. The last pair is the root."""
    builder = FileBuilder()
    for piece in pieces:
        yield from builder.feed(piece)
    yield from builder.finish()


def build(data: bytes) -> Dag:
    """Split an in-memory file into blocks, children before parents."""
    if len(data) <= LEAF_BYTES:  # the common case
        root = raw_cid(data)
        return Dag(root, {root: data})
    builder = FileBuilder()
    blocks = dict(builder.feed(data))
    blocks.update(builder.finish())
    return Dag(builder.root, blocks)


def link_leaves(leaves: Iterable[Link]) -> tuple[Cid, list[tuple[Cid, bytes]]]:
    """Return the root and the nodes of a file with one or more leaves of any size, children before parents."""
    builder = FileBuilder()
    nodes: list[tuple[Cid, bytes]] = []
    for leaf in leaves:
        nodes += builder._push(0, _Child(leaf.cid, leaf.size_bytes, leaf.size_bytes))
    nodes += builder.finish()
    return builder.root, nodes


def encode_link(cid: Cid, total_bytes: int, *, name: str = "") -> bytes:
    """Encode a link of a dag-pb node. ``total_bytes`` is the size of all blocks below it."""
    link = encode_field(LINK_HASH, cid_bytes(cid)) + encode_field(LINK_NAME, name.encode())
    return encode_field(NODE_LINK, link + encode_field(LINK_TOTAL, total_bytes))


def _encode_node(children: list[_Child]) -> tuple[_Child, bytes]:
    size_bytes = sum(child.size_bytes for child in children)
    encoded_links = b"".join(encode_link(child.cid, child.total_bytes) for child in children)
    file = encode_field(FILE_TYPE, TYPE_FILE) + encode_field(FILE_SIZE, size_bytes)
    file += b"".join(encode_field(FILE_BLOCK_SIZE, child.size_bytes) for child in children)
    block = encoded_links + encode_field(NODE_DATA, file)
    total_bytes = len(block) + sum(child.total_bytes for child in children)
    return _Child(dag_pb_cid(block), size_bytes, total_bytes), block


# ── parsing blocks  ───────────────────────────────────────────────────────────────────────────────────────────────


def links(cid: Cid, block: bytes) -> tuple[Link, ...]:
    """Return the children of a block. A raw block has none.

    Raises:
        MalformedInput: The block is neither raw nor a file node.
    """
    if parse_cid(cid).codec is Codec.RAW:
        return ()
    return parse_file_node(block).links


def parse_file_node(block: bytes) -> FileNode:
    """Parse a dag-pb block as a UnixFS file node.

    The sizes must be consistent and every link must cover at least one byte, so the root's size bounds a reader's work.

    Raises:
        MalformedInput: The block is not a file node, is inconsistent or exceeds a limit.
    """
    if len(block) > MAX_BLOCK_BYTES:
        raise MalformedInput(f"a node of {len(block)} bytes exceeds the limit of {MAX_BLOCK_BYTES}")
    children: list[Cid] = []
    file: bytes | None = None
    for number, value in read_fields(block):
        if number == NODE_LINK and isinstance(value, bytes):
            if len(children) == MAX_LINKS:
                raise MalformedInput(f"the node has more than {MAX_LINKS} links")
            children.append(_parse_link(value))
        elif number == NODE_DATA and isinstance(value, bytes) and file is None:
            file = value
        else:
            raise MalformedInput(f"unexpected field {number} in a dag-pb node")
    if file is None:
        raise MalformedInput("the dag-pb node is not a file")
    return _parse_file(file, children)


def _parse_link(message: bytes) -> Cid:
    binary: bytes | None = None
    for number, value in read_fields(message):
        if number == LINK_HASH and isinstance(value, bytes) and binary is None:
            binary = value
        elif not (number == LINK_NAME and value == b"") and not (number == LINK_TOTAL and isinstance(value, int)):
            raise MalformedInput(f"unexpected field {number} in a file link")
    if binary is None:
        raise MalformedInput("a link has no CID")
    return cid_from_bytes(binary)


def _parse_file(message: bytes, children: list[Cid]) -> FileNode:
    kind = size_bytes = None
    data = b""
    sizes: list[int] = []
    for number, value in read_fields(message):
        if number == FILE_BLOCK_SIZE and isinstance(value, int) and value > 0 and len(sizes) < len(children):
            sizes.append(value)
        elif number == FILE_TYPE and isinstance(value, int) and kind is None:
            kind = value
        elif number == FILE_SIZE and isinstance(value, int) and size_bytes is None:
            size_bytes = value
        elif number == FILE_DATA and isinstance(value, bytes) and not data:
            data = value
        elif number not in (FILE_MODE, FILE_MTIME):
            raise MalformedInput(f"unexpected or repeated field {number} in a UnixFS file")
    if kind != TYPE_FILE:
        raise MalformedInput(f"unsupported UnixFS node type {kind}; expected a file (2)")
    if len(sizes) != len(children):
        raise MalformedInput(f"the file node has {len(children)} links but {len(sizes)} sizes")
    if size_bytes != len(data) + sum(sizes):
        raise MalformedInput("the size of the file node is not the sum of its parts")
    return FileNode(data=data, links=tuple(map(Link, children, sizes)), size_bytes=size_bytes)
