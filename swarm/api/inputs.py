"""Uploads of a job's inputs.

A file is read twice: once to compute its CIDs, and once to send the blocks that the root lacks. Every request can be
repeated, so an upload continues after a root's restart.
"""

from __future__ import annotations

import io
import itertools
import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

import attrs

from swarm.api.connection import UNSUPPORTED_STATUSES, Connection
from swarm.content.car import CAR_TYPE, encode_car
from swarm.content.cid import LEAF_BYTES, is_raw, iter_blocks, raw_cid
from swarm.content.manifest import ContentRef
from swarm.errors import ApiError, ConfigurationError, UnsupportedValue
from swarm.model import Cid, JobId
from swarm.protocol.inputs import MAX_INPUT_BYTES, InputBlocks, MissingBlocks
from swarm.wire import MAX_CONTENTS_PER_CALL, encode

__all__: list[str] = []

#: A request may have 4 MiB, which must leave room for the nodes that link the leaves.
LEAVES_PER_REQUEST: Final = 3


@attrs.define
class _Layout:
    """A file's blocks: the offset of each distinct leaf, and the nodes, with children before parents."""

    root: Cid = ""
    size_bytes: int = 0
    leaves: dict[Cid, int] = attrs.field(factory=dict)
    nodes: list[tuple[Cid, bytes]] = attrs.field(factory=list)


def upload_input(connection: Connection, job: JobId, source: Path | bytes) -> ContentRef:
    """Upload an input. See ``Client.upload_input``."""
    if isinstance(source, bytes):
        _check_size("the value", len(source))
        return _upload(connection, job, io.BytesIO(source), _scan(io.BytesIO(source), len(source)), "the value")
    before = os.stat(source)
    if not stat.S_ISREG(before.st_mode):
        raise UnsupportedValue(f"{source} is not a regular file", hint="save it as a file, or as an archive, first")
    _check_size(str(source), before.st_size)
    with open(source, "rb") as file:
        layout = _scan(file, before.st_size)
        after = os.fstat(file.fileno())
        if not before.st_size == layout.size_bytes == after.st_size or before.st_mtime_ns != after.st_mtime_ns:
            raise _build_changed_error(str(source))
        return _upload(connection, job, file, layout, str(source))


def _check_size(name: str, size_bytes: int) -> None:
    if size_bytes > MAX_INPUT_BYTES:
        raise UnsupportedValue(
            f"{name} has {size_bytes:,} bytes; the limit for an input is {MAX_INPUT_BYTES:,}",
            hint="split it into smaller files",
        )


def _build_changed_error(name: str) -> ConfigurationError:
    return ConfigurationError(f"{name} changed while it was being uploaded", hint="upload it once it is complete")


def _scan(file: BinaryIO, size_bytes: int) -> _Layout:
    """Split a file into blocks. Reading stops soon after ``size_bytes``, even if the file keeps growing."""
    layout = _Layout()
    pieces = itertools.islice(iter(partial(file.read, LEAF_BYTES), b""), size_bytes // LEAF_BYTES + 1)
    for cid, block in iter_blocks(pieces):
        layout.root = cid
        if is_raw(cid):
            layout.leaves.setdefault(cid, layout.size_bytes)
            layout.size_bytes += len(block)
        else:
            layout.nodes.append((cid, block))
    return layout


def _upload(connection: Connection, job: JobId, file: BinaryIO, layout: _Layout, name: str) -> ContentRef:
    def read_leaf(cid: Cid) -> tuple[Cid, bytes]:
        file.seek(layout.leaves[cid])
        leaf = file.read(LEAF_BYTES)
        if raw_cid(leaf) != cid:
            raise _build_changed_error(name)
        return cid, leaf

    path = f"/v1/jobs/{job}/inputs/{layout.root}"
    try:
        missing = list(layout.leaves)
        if len(missing) > LEAVES_PER_REQUEST:  # otherwise, asking costs as much as sending
            missing = _find_missing(connection, path, missing)
        for blocks in _group_blocks(missing, read_leaf, layout.nodes):
            connection.send("POST", path, body=b"".join(encode_car(blocks)), headers={"Content-Type": CAR_TYPE})
    except ApiError as exc:
        if exc.status in UNSUPPORTED_STATUSES:
            connection.send("GET", f"/v1/jobs/{job}")  # raises if it is the job that does not exist
            exc.hint = "this root is too old for inputs; ask its operator to upgrade it"
        raise
    return ContentRef(layout.root, layout.size_bytes)


def _find_missing(connection: Connection, path: str, cids: list[Cid]) -> list[Cid]:
    missing: list[Cid] = []
    for start in range(0, len(cids), MAX_CONTENTS_PER_CALL):
        body = encode(InputBlocks(tuple(cids[start : start + MAX_CONTENTS_PER_CALL]), len(missing)))
        missing += connection.call("POST", f"{path}/reuse", MissingBlocks, body=body).cids
    return missing


def _group_blocks(
    leaves: list[Cid], read: Callable[[Cid], tuple[Cid, bytes]], nodes: Iterable[tuple[Cid, bytes]]
) -> Iterator[Collection[tuple[Cid, bytes]]]:
    """Yield the blocks of each request. The nodes go last, because the root requires their children."""
    while len(leaves) > LEAVES_PER_REQUEST:
        yield [read(cid) for cid in leaves[:LEAVES_PER_REQUEST]]
        leaves = leaves[LEAVES_PER_REQUEST:]
    yield [*map(read, leaves), *nodes]
