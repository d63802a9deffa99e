"""Uploads of large inputs in requests of a few blocks, so that the broker never holds a whole one."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator, Sequence
from typing import IO, TYPE_CHECKING, Final

from swarm.content.manifest import ContentRef
from swarm.ipfs.cid import LEAF_BYTES, Link, link_leaves, raw_cid
from swarm.ipfs.trees import MAX_INPUT_BYTES
from swarm.model import Cid, JobId

if TYPE_CHECKING:
    from swarm.client.client import Client

#: Up to this size, a further copy of a pickle costs less than the requests that would avoid it.
MAX_COPIED_BYTES: Final = 8 * LEAF_BYTES
#: A request may have 4 MiB.
_REQUEST_BYTES: Final = 2 * LEAF_BYTES


def upload_pickle(client: Client, job: JobId, data: bytes) -> ContentRef:
    """Upload a pickle, with the same blocks as ``Client.upload_input``."""
    if not MAX_COPIED_BYTES < len(data) <= MAX_INPUT_BYTES:  # the client rejects one that is too large
        return client.upload_input(job, data)
    return upload_file(client, job, io.BytesIO(data))[0]


def upload_file(client: Client, job: JobId, file: IO[bytes]) -> tuple[ContentRef, list[Link]]:
    """Upload all of an open file, and return its reference and its leaves."""
    file.seek(0)
    links = [Link(raw_cid(leaf), len(leaf)) for leaf in iter(lambda: file.read(LEAF_BYTES), b"")]
    offsets = {link.cid: index * LEAF_BYTES for index, link in enumerate(links)}

    def read_missing(missing: set[Cid]) -> Iterator[tuple[Cid, bytes]]:
        for cid in sorted(missing, key=offsets.__getitem__):
            file.seek(offsets[cid])
            yield cid, file.read(LEAF_BYTES)

    return upload_leaves(client, job, links, read_missing, lambda *_: None), links


def upload_archive(client: Client, job: JobId, leaves: Sequence[bytes]) -> ContentRef:
    """Upload an archive whose leaves are in memory."""
    if len(leaves) == 1:
        return client.upload_input(job, leaves[0])
    links = [Link(raw_cid(leaf), len(leaf)) for leaf in leaves]
    blocks = {link.cid: leaf for link, leaf in zip(links, leaves, strict=True)}
    return upload_leaves(client, job, links, lambda missing: ((cid, blocks[cid]) for cid in missing), lambda *_: None)


def upload_leaves(
    client: Client,
    job: JobId,
    leaves: Sequence[Link],
    read_missing: Callable[[set[Cid]], Iterator[tuple[Cid, bytes]]],
    report: Callable[[int, int], None],
) -> ContentRef:
    """Upload the leaves that the root lacks, and their nodes. ``report`` gets the bytes sent and their total."""
    root, nodes = link_leaves(leaves)
    sizes = {leaf.cid: leaf.size_bytes for leaf in leaves}
    missing = set(client._reuse_blocks(job, root, sizes))
    total_bytes = sum(sizes[cid] for cid in missing)
    batch: list[tuple[Cid, bytes]] = []
    sent_bytes = 0
    done_bytes = 0
    for cid, block in read_missing(missing):
        batch.append((cid, block))
        done_bytes += len(block)
        if done_bytes - sent_bytes > _REQUEST_BYTES:
            client._upload_blocks(job, root, batch)
            batch = []
            sent_bytes = done_bytes
            report(done_bytes, total_bytes)
    if batch or nodes:
        client._upload_blocks(job, root, batch + nodes)
    return ContentRef(root, sum(leaf.size_bytes for leaf in leaves))
