"""The dag-pb node through which one recursive pin protects a batch of blocks in Kubo.

A pin costs Kubo several fsyncs, and five times as much CPU as storing a block. The node's data marks it as ours and
records the swarm and the time of the write, because ``dag/import`` cannot name a pin.

Each link is named after a block's CID, but points to the raw CID with the same hash. Kubo stores and collects blocks by
hash, so this protects a file's inner node even if its children have not been uploaded yet.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Mapping
from typing import Final, NamedTuple

from swarm.errors import MalformedInput
from swarm.ipfs.cid import (
    LINK_HASH,
    LINK_NAME,
    LINK_TOTAL,
    NODE_DATA,
    NODE_LINK,
    Codec,
    cid_bytes,
    format_cid,
    parse_cid,
)
from swarm.ipfs.protobuf import encode_field, read_fields
from swarm.model import Cid

LABEL: Final = re.compile(rb"task-swarm/batch/([0-9]+\.[0-9]+)/[0-9a-f]{32}(?:/(.+))?")


class Batch(NamedTuple):
    """The sizes of some blocks in bytes, and the Unix time at which they were stored."""

    sizes: Mapping[Cid, int]
    put_at: float
    #: The swarm that stored the blocks, if known.
    network_id: str = ""


def to_raw_cid(cid: Cid) -> Cid:
    """Return the raw CID with the same hash."""
    parsed = parse_cid(cid)
    return cid if parsed.codec is Codec.RAW else format_cid(Codec.RAW, parsed.digest)


def encode_batch(batch: Batch) -> bytes:
    """Encode a batch with a random suffix, so that a write never shares a pin that a sweep is about to remove."""
    links = (
        encode_field(LINK_HASH, cid_bytes(to_raw_cid(cid)))
        + encode_field(LINK_NAME, cid.encode())
        + encode_field(LINK_TOTAL, size_bytes)
        for cid, size_bytes in sorted(batch.sizes.items())
    )
    label = f"task-swarm/batch/{batch.put_at:.6f}/{secrets.token_hex(16)}"
    if batch.network_id:
        label += f"/{batch.network_id}"
    return b"".join(encode_field(NODE_LINK, link) for link in links) + encode_field(NODE_DATA, label.encode())


def decode_batch(node: bytes) -> Batch | None:
    """Decode a batch. Return None for any other block."""
    sizes: dict[Cid, int] = {}
    try:
        *links, data = (value for _, value in read_fields(node) if isinstance(value, bytes))
        if (label := LABEL.fullmatch(data)) is None:
            return None
        for link in links:
            match [value for _, value in read_fields(link)]:
                case [_, bytes(name), int(size_bytes)]:
                    sizes[name.decode()] = size_bytes
                case _:
                    return None
        return Batch(sizes, float(label[1]), (label[2] or b"").decode())
    except (MalformedInput, ValueError):
        return None
