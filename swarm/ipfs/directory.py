"""UnixFS directories. Sharded (HAMT) directories are not supported."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from swarm.errors import MalformedInput
from swarm.ipfs.cid import (
    FILE_TYPE,
    LINK_HASH,
    LINK_NAME,
    NODE_DATA,
    NODE_LINK,
    cid_from_bytes,
    dag_pb_cid,
    encode_link,
)
from swarm.ipfs.protobuf import encode_field, read_fields
from swarm.model import Cid

_TYPE_DIRECTORY: Final = 1
_DATA: Final = encode_field(FILE_TYPE, _TYPE_DIRECTORY)


class Entry(NamedTuple):
    """A file or directory, with the total size of its blocks (Tsize in dag-pb)."""

    cid: Cid
    total_bytes: int


def encode_directory(entries: Mapping[str, Entry]) -> tuple[Entry, bytes]:
    """Return a directory's own entry and its block."""
    links = (encode_link(entry.cid, entry.total_bytes, name=name) for name, entry in sorted(entries.items()))
    block = b"".join(links) + encode_field(NODE_DATA, _DATA)
    return Entry(dag_pb_cid(block), len(block) + sum(entry.total_bytes for entry in entries.values())), block


def parse_directory(block: bytes) -> dict[str, Cid]:
    """Return a directory's CIDs by name. The names are untrusted, and must not be used as paths.

    Raises:
        MalformedInput: The block is not a directory.
    """
    fields = [*read_fields(block)]
    if fields[-1:] != [(NODE_DATA, _DATA)]:
        raise MalformedInput("not a UnixFS directory")
    entries: dict[str, Cid] = {}
    for number, link in fields[:-1]:
        values = dict(read_fields(link)) if number == NODE_LINK and isinstance(link, bytes) else {}
        binary, name = values.get(LINK_HASH), values.get(LINK_NAME)
        if not (isinstance(binary, bytes) and isinstance(name, bytes)):
            raise MalformedInput("a directory entry has no name or no CID")
        entries[name.decode(errors="replace")] = cid_from_bytes(binary)
    if len(entries) != len(fields) - 1:
        raise MalformedInput("two directory entries have the same name")
    return entries
