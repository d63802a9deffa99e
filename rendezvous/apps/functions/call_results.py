"""Comparison of the results of function calls. ``swarm.content.calls`` describes their format."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from typing import Final

import orjson

from rendezvous.ledger.models.ops import DoneItem
from rendezvous.store.manifests import load_manifest
from rendezvous.store.port import RootStore
from rendezvous.store.records import read_record
from swarm.content.call_groups import GroupResult, decode_group
from swarm.content.manifest import decode_manifest
from swarm.content.serialization import records as binary
from swarm.content.serialization.nans import normalize_nans
from swarm.errors import ContentMismatch, MalformedInput
from swarm.ipfs.cid import build

#: Parsing blocks the event loop for up to 0.1 s per MB, and takes up to 30 times the size in memory. A thread would not
#: help, because the parser holds the GIL.
MAX_PARSED_BYTES: Final = 4_000_000


async def compute_digest(store: RootStore, item: DoneItem) -> str | None:
    """Return the digest by which a call's value and files are compared, or None if they are unreadable."""
    try:
        manifest = decode_manifest(item.manifest) if item.manifest else await load_manifest(store, item.cid)
    except (ContentMismatch, MalformedInput):
        return None
    digest = await _digest_value(store, item)
    files = [file.cid for outcome in manifest.outcomes for file in outcome.attachments]
    if digest is None or not files:
        return digest
    return hashlib.sha256(" ".join([digest, *files]).encode()).hexdigest()


async def _digest_value(store: RootStore, item: DoneItem) -> str | None:
    """Return the digest of a call's record, whatever the bits of its NaNs. That of a large one is a CID."""
    record = item.inline_record
    if record is None and item.call_record is not None:
        record = await read_record(store, item.call_record)
    if record is None:
        return None
    with contextlib.suppress(MalformedInput):  # such a record equals only its copies
        if (group := decode_group(record)) is not None:
            return await _digest_group(group)
    return await _digest_call(record)


async def _digest_group(group: GroupResult) -> str:
    """Digest each call's value, or the fact that it has failed. Output and tracebacks may differ between workers."""
    digest = hashlib.sha256()
    for span in group.spans:
        if span.failure is not None:
            digest.update(b"failed ")
        for record in span.records:
            digest.update(f"{await _digest_call(record)} {span.files} ".encode())
            await asyncio.sleep(0)
    return digest.hexdigest()


async def _digest_call(record: bytes) -> str:
    if binary.is_binary(record):
        record = await asyncio.to_thread(normalize_nans, record)
    if len(record) > MAX_PARSED_BYTES:
        return (await asyncio.to_thread(build, record)).root
    return digest_record(record)


def digest_record(record: bytes) -> str:
    """Return a digest that distinguishes 1, 1.0 and true, but ignores spacing and the order of keys."""
    if binary.is_binary(record):
        return binary.digest_record(record)
    with contextlib.suppress(orjson.JSONDecodeError, orjson.JSONEncodeError):  # such a record equals only its copies
        record = orjson.dumps(orjson.loads(record), option=orjson.OPT_SORT_KEYS)
    return hashlib.sha256(record).hexdigest()
