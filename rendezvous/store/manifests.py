"""Reading of the manifests of accepted results. ``verify`` checks those that workers report."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection
from typing import NamedTuple

from rendezvous.store.port import RootStore
from swarm.content.manifest import Manifest, decode_manifest
from swarm.errors import MalformedInput
from swarm.model import Cid
from swarm.wire import MAX_MANIFEST_BYTES


class LoadedManifests(NamedTuple):
    """The blocks that were found, and those of them that are valid manifests."""

    blocks: dict[Cid, bytes]
    valid: dict[Cid, Manifest]


async def load_manifests(store: RootStore, results: Collection[Cid], *, recover: bool = False) -> LoadedManifests:
    """Load a batch of manifests, and decode them in a thread. See ``RootStore.get_many`` for recovery."""
    if not results:
        return LoadedManifests({}, {})
    blocks = await store.get_many(results, recover=recover)
    return LoadedManifests(blocks, await asyncio.to_thread(_decode_valid, blocks))


async def load_manifest(store: RootStore, result: Cid) -> Manifest:
    """Load one manifest. Raise ``MalformedInput`` or ``ContentMismatch`` if it is missing or damaged."""
    return decode_manifest(await store.read(result, MAX_MANIFEST_BYTES) or b"")


def _decode_valid(blocks: dict[Cid, bytes]) -> dict[Cid, Manifest]:
    manifests = {}
    for cid, body in blocks.items():
        with contextlib.suppress(MalformedInput):
            manifests[cid] = decode_manifest(body)
    return manifests
