"""Uploads of a job's inputs.

A large file is read twice: once to compute its CIDs, and once to send the blocks that the root lacks. Every request can
be repeated, so an upload continues after a root's restart.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

import attrs

from swarm.client.connection import Connection
from swarm.content.manifest import ContentRef
from swarm.errors import ConfigurationError, UnsupportedValue
from swarm.ipfs.car import CAR_TYPE, encode_car
from swarm.ipfs.cid import LEAF_BYTES, is_raw, iter_blocks, raw_cid
from swarm.ipfs.trees import TreeArchive
from swarm.model import Cid, JobId
from swarm.protocol.inputs import MAX_INPUT_BYTES, InputBlocks, MissingBlocks
from swarm.wire import MAX_CONTENTS_PER_CALL, encode

#: A request may have 4 MiB, which must leave room for the nodes that link the leaves.
LEAVES_PER_REQUEST: Final = 3
#: An input of up to this size fits in one request with its only node.
_MAX_WHOLE_BYTES: Final = 4 * LEAF_BYTES - 1024


@attrs.frozen
class _Source:
    """A value, a file or the archive of a directory. ``read`` takes an offset and a size."""

    name: str
    size_bytes: int
    read: Callable[[int, int], bytes]
    #: None if the source cannot change.
    has_changed: Callable[[], bool] | None = None


@attrs.define
class _Layout:
    """A file's blocks.

    Attributes:
        leaves: The offset of each distinct leaf.
        nodes: Children come before their parents.
        kept: The leaves themselves, if they fit in one request.
    """

    root: Cid = ""
    size_bytes: int = 0
    leaves: dict[Cid, int] = attrs.field(factory=dict)
    nodes: list[tuple[Cid, bytes]] = attrs.field(factory=list)
    kept: dict[Cid, bytes] = attrs.field(factory=dict)


def upload_input(
    connection: Connection, job: JobId, source: Path | bytes, members: Container[str] | None = None
) -> ContentRef:
    """Upload an input. See ``Client.upload_input``, and ``TreeArchive`` for ``members``."""
    with _open_source(source, members) as opened:
        _check_size(opened.name, opened.size_bytes)
        layout = _scan(opened)
        if layout.size_bytes != opened.size_bytes or (opened.has_changed and opened.has_changed()):
            raise _build_changed_error(opened.name)
        return _upload(connection, job, opened, layout)


def refuse_outward_links(top: Path) -> None:
    """Raise ``ConfigurationError`` if a link below a directory leads out of it."""
    real_top = os.path.realpath(top)
    for parent, directories, files in os.walk(top):
        for link in filter(Path.is_symlink, (Path(parent, name) for name in (*directories, *files))):
            if link.exists() and not link.resolve().is_relative_to(real_top):
                message = f"{top} was not sent, because {link} links to {link.resolve()}"
                raise ConfigurationError(message, hint="to send the target too, upload a copy from cp -rL")


@contextlib.contextmanager
def _open_source(source: Path | bytes, members: Container[str] | None) -> Iterator[_Source]:
    if isinstance(source, bytes):
        yield _Source("the value", len(source), lambda offset, size_bytes: source[offset : offset + size_bytes])
        return
    before = os.stat(source)
    if stat.S_ISDIR(before.st_mode):
        archive = TreeArchive(source, members)
        yield _Source(str(source), archive.size_bytes, archive.read, archive.has_changed)
        return
    if not stat.S_ISREG(before.st_mode):
        raise UnsupportedValue(f"{source} is not a regular file or a directory", hint="save it as a file first")
    with open(source, "rb") as file:

        def read(offset: int, size_bytes: int) -> bytes:
            file.seek(offset)
            return file.read(size_bytes)

        def has_changed() -> bool:
            after = os.fstat(file.fileno())
            return (after.st_size, after.st_mtime_ns) != (before.st_size, before.st_mtime_ns)

        yield _Source(str(source), before.st_size, read, has_changed)


def _check_size(name: str, size_bytes: int) -> None:
    if size_bytes > MAX_INPUT_BYTES:
        raise UnsupportedValue(
            f"{name} has {size_bytes:,} bytes; the limit for an input is {MAX_INPUT_BYTES:,}",
            hint="split it into smaller files",
        )


def _build_changed_error(name: str) -> ConfigurationError:
    return ConfigurationError(f"{name} changed while it was being uploaded", hint="upload it once it is complete")


def _scan(source: _Source) -> _Layout:
    """Split a source into blocks. Reading stops soon after its size, even if it keeps growing."""
    layout = _Layout()
    pieces = (source.read(offset, LEAF_BYTES) for offset in range(0, source.size_bytes + 1, LEAF_BYTES))
    for cid, block in iter_blocks(pieces):
        layout.root = cid
        if is_raw(cid):
            layout.leaves.setdefault(cid, layout.size_bytes)
            layout.size_bytes += len(block)
            if source.size_bytes <= _MAX_WHOLE_BYTES:
                layout.kept[cid] = block
        else:
            layout.nodes.append((cid, block))
    return layout


def _upload(connection: Connection, job: JobId, source: _Source, layout: _Layout) -> ContentRef:
    def read_leaf(cid: Cid) -> tuple[Cid, bytes]:
        if cid in layout.kept:
            return cid, layout.kept[cid]
        leaf = source.read(layout.leaves[cid], LEAF_BYTES)
        if source.has_changed is not None and raw_cid(leaf) != cid:
            raise _build_changed_error(source.name)
        return cid, leaf

    missing = list(layout.leaves)
    if layout.size_bytes <= _MAX_WHOLE_BYTES or len(missing) <= LEAVES_PER_REQUEST:  # asking would save little
        upload_blocks(connection, job, layout.root, [*map(read_leaf, missing), *layout.nodes])
    else:
        missing = reuse_blocks(connection, job, layout.root, dict.fromkeys(missing, LEAF_BYTES))
        for blocks in _group_blocks(missing, read_leaf, layout.nodes):
            upload_blocks(connection, job, layout.root, blocks)
    return ContentRef(layout.root, layout.size_bytes)


def reuse_blocks(connection: Connection, job: JobId, root: Cid, sizes: Mapping[Cid, int]) -> list[Cid]:
    """Add the leaves that the root has to an input, and return the others."""
    cids = list(sizes)
    missing: list[Cid] = []
    for start in range(0, len(cids), MAX_CONTENTS_PER_CALL):
        batch = tuple(cids[start : start + MAX_CONTENTS_PER_CALL])
        leaf_bytes = sum(sizes[cid] for cid in (*missing, *batch)) // (len(missing) + len(batch))
        body = encode(InputBlocks(batch, len(missing), leaf_bytes))
        missing += connection.call("POST", f"/v1/jobs/{job}/inputs/{root}/reuse", MissingBlocks, body=body).cids
    return missing


def upload_blocks(connection: Connection, job: JobId, root: Cid, blocks: Collection[tuple[Cid, bytes]]) -> None:
    body = b"".join(encode_car(blocks))
    connection.send("POST", f"/v1/jobs/{job}/inputs/{root}", body=body, headers={"Content-Type": CAR_TYPE})


def _group_blocks(
    leaves: list[Cid], read: Callable[[Cid], tuple[Cid, bytes]], nodes: Iterable[tuple[Cid, bytes]]
) -> Iterator[Collection[tuple[Cid, bytes]]]:
    """Yield the blocks of each request. The nodes go last, because the root requires their children."""
    while len(leaves) > LEAVES_PER_REQUEST:
        yield [read(cid) for cid in leaves[:LEAVES_PER_REQUEST]]
        leaves = leaves[LEAVES_PER_REQUEST:]
    yield [*map(read, leaves), *nodes]
