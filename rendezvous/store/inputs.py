"""The storage of jobs' inputs.

Whoever knows a block's CID may read it from the store, and a Kubo node even serves it to any peer. Each block of an
input is therefore encrypted, and stored under the CID of the result. The key depends on the swarm's key, the owner and
the block, so all roots share it and an owner's repeated uploads are stored once.

Blocks are recorded in the ledger before they are stored. A garbage collection that misses the record then spares the
block for being recent.

A private root has its inputs in ``PrivateBlocks`` instead. Its jobs end with its process, so it keeps inputs only to
save their next upload. One that arrives in a single request costs less to send again, and later roots consider it lost.
A local swarm keeps a pool's single-request inputs in ``TransientBlocks``, because only that pool can run their calls.
Both kinds of block are *plain*: the ledger records them under their own CIDs, and backups and exports omit them.
"""

from __future__ import annotations

import asyncio
import contextlib
import hmac
from collections.abc import Collection
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from rendezvous.ledger.jobs.inputs import AddInputBlocks, InputBlock, StoredBlock
from rendezvous.ledger.ledger import Ledger
from rendezvous.store.port import RootStore
from rendezvous.store.private_blocks import PrivateBlocks, TransientBlocks
from rendezvous.store.recent_blocks import RecentBlocks
from rendezvous.store.space import has_room
from swarm.errors import MalformedInput, StoreFull
from swarm.ipfs.cid import LEAF_BYTES, is_raw, links, raw_cid, verify_block
from swarm.ipfs.frames import CompressedBlock, wrap
from swarm.model import Cid, JobId, Refusal, RefusalCode
from swarm.protocol.inputs import MAX_INPUT_BYTES

#: Each key encrypts one message, so the nonce can be constant.
_NONCE: Final = bytes(12)
#: Checking for blocks in Kubo reads them, so this bounds the time and memory of one check.
_CHECKED_BLOCKS: Final = 32


class InputStore:
    """The inputs in a root's store.

    Args:
        seed: The swarm's secret key.

    Attributes:
        private: A private root's place for its inputs.
        transient: A local swarm's place for the inputs of each job that ends with its program.
    """

    def __init__(self, ledger: Ledger, store: RootStore, seed: bytes) -> None:
        self._ledger = ledger
        self._store = store
        self._key = hmac.digest(seed, b"task-swarm inputs", "sha256")
        self._recent = RecentBlocks()
        self.private: PrivateBlocks | None = None
        self.transient: dict[JobId, TransientBlocks] = {}

    async def add(
        self,
        job: JobId,
        owner: str,
        input_cid: Cid | None,
        blocks: Collection[tuple[Cid, bytes]],
        *,
        is_output: bool = False,
    ) -> Refusal | None:
        """Verify and store blocks of an input. Without its CID, each block is an input of its own.

        With ``is_output``, they are a failed call's output, which nobody can upload again.

        Raises:
            ContentMismatch: A block does not match its CID. Plain leaves are not checked.
            MalformedInput: A block is not part of a file, or the file is too large.
            StoreFull: There is not enough space.
        """
        if refusal := await self.check_space(job, sum(len(data) for _, data in blocks)):
            return refusal
        names, sealed, children = await asyncio.to_thread(
            self._prepare, job, owner, input_cid, blocks, is_output=is_output
        )
        stored = {cid: InputBlock(names[cid], len(data)) for cid, data in blocks}
        refusal = await self._ledger.call(AddInputBlocks(job=job, input=input_cid, blocks=stored, children=children))
        if refusal is None:
            if sealed:
                await self._store.put_verified(sealed)
            for cid, data in blocks:
                self._recent.add(names[cid], data)
        return refusal

    async def reuse(self, job: JobId, owner: str, input_cid: Cid, cids: Collection[Cid]) -> list[Cid] | Refusal:
        """Add the leaves that the owner has already uploaded to an input, and return the others."""
        leaves = [cid for cid in cids if is_raw(cid)]
        # The plain blocks of a local swarm count as lost, because this job may outlast their program.
        lost = set(leaves if self.private is None else await asyncio.to_thread(self.private.list_missing, leaves))
        stored = await self._ledger.read(lambda reader: reader.find_uploaded_blocks(owner, leaves, lost=lost))
        if refusal := await self._ledger.call(AddInputBlocks(job=job, input=input_cid, blocks=stored)):
            return refusal
        contents = [(one.stored, None) for cid, one in stored.items() if one.stored != cid]
        for start in range(0, len(contents), _CHECKED_BLOCKS):
            lost.update(await self._store.missing(contents[start : start + _CHECKED_BLOCKS]))
        return [cid for cid in cids if cid not in stored or stored[cid].stored in lost]

    async def check_limit(self, owner: str, leaves: int) -> Refusal | None:
        """Reject an upload before its first block if it cannot fit within the owner's storage limit."""
        limit = await self._ledger.read(lambda reader: reader.find_storage_limit(owner), brief=True)
        if limit is None or not leaves:
            return None
        return limit.check((leaves - 1) * LEAF_BYTES)  # the last leaf may be almost empty

    async def check_space(self, job: JobId, size_bytes: int) -> Refusal | None:
        """Reject an upload that would fill the store, and so stall every job until its own is deleted."""

        async def fits() -> bool:
            return await has_room(self._ledger, await self._store.capacity(), job, size_bytes)

        if not size_bytes or await fits() or (await self._store.free_space() and await fits()):
            return None
        return Refusal(
            RefusalCode.STORE_FULL,
            "the root's store has no room for this input; delete old jobs with swarm rm, or give the root more space",
        )

    async def read(self, cid: Cid, block: StoredBlock) -> bytes | None:
        """Return a block as it was uploaded, or None if it has been lost."""
        if (recent := self._recent.take(block.stored)) is not None:
            return recent
        if block.stored == cid:
            return await asyncio.to_thread(self._read_plain, cid)
        if (data := self._unseal(cid, block, await self._store.get_unverified(block.stored))) is not None:
            return data  # decryption has authenticated it
        return self._unseal(cid, block, await self._store.get(block.stored))

    async def read_small(self, job: JobId, cids: Collection[Cid], max_bytes: int) -> dict[Cid, bytes | None]:
        """Return those of a job's small inputs that can be read without waiting for another server."""
        blocks = await self._ledger.read(lambda reader: reader.find_small_inputs(job, cids, max_bytes), brief=True)
        found = {cid: self._recent.take(block.stored) for cid, block in blocks.items()}
        for cid, block in blocks.items():
            if found[cid] is None and block.stored == cid:
                found[cid] = self._read_plain(cid)  # it is too small to be worth a thread
        missing = {block.stored: cid for cid, block in blocks.items() if found[cid] is None}
        if missing and self._store.is_local:
            sealed = await self._store.get_many(missing)
            found |= {cid: self._unseal(cid, blocks[cid], sealed.get(stored)) for stored, cid in missing.items()}
        return found

    def _read_plain(self, cid: Cid) -> bytes | None:
        if self.private is not None:
            return self.private.read(cid)
        copies = (blocks.read(cid) for blocks in list(self.transient.values()))
        return next((data for data in copies if data is not None), None)

    def _unseal(self, cid: Cid, block: StoredBlock, sealed: bytes | None) -> bytes | None:
        if sealed is None:
            return None
        try:
            return ChaCha20Poly1305(self._derive_key(block.owner, cid)).decrypt(_NONCE, sealed, None)
        except InvalidTag:  # the ledger was copied to a root with another key
            return None

    def _prepare(
        self, job: JobId, owner: str, input_cid: Cid | None, blocks: Collection[tuple[Cid, bytes]], *, is_output: bool
    ) -> tuple[dict[Cid, Cid], list[CompressedBlock], frozenset[Cid]]:
        """Return each block's stored name, the encrypted blocks for the store, and the CIDs that the blocks link to."""
        children = _list_children(blocks)
        cids = {cid for cid, _ in blocks}
        is_whole = input_cid is None or cids >= {input_cid, *children}
        if not is_output and self._add_plain(job, blocks, is_whole=is_whole):
            return {cid: cid for cid in cids}, [], children
        sealed = {cid: self._seal(owner, cid, data) for cid, data in blocks}
        return {cid: block.cid for cid, block in sealed.items()}, list(sealed.values()), children

    def _add_plain(self, job: JobId, blocks: Collection[tuple[Cid, bytes]], *, is_whole: bool) -> bool:
        """Write blocks outside the store if they belong there, and return whether they have been written."""
        transient = self.transient.get(job) if self.private is None else self.private.transient
        with contextlib.suppress(OSError, StoreFull):  # the store can free space, and explains a full disk
            if is_whole and transient is not None:
                transient.add(blocks)
                return True
            if self.private is not None:
                self.private.add_kept(blocks)
                return True
        return False

    def _seal(self, owner: str, cid: Cid, data: bytes) -> CompressedBlock:
        verify_block(cid, data)
        encrypted = ChaCha20Poly1305(self._derive_key(owner, cid)).encrypt(_NONCE, data, None)
        return CompressedBlock(raw_cid(encrypted), len(encrypted), wrap(encrypted))

    def _derive_key(self, owner: str, cid: Cid) -> bytes:
        return hmac.digest(self._key, f"{cid} {owner}".encode(), "sha256")


def _list_children(blocks: Collection[tuple[Cid, bytes]]) -> frozenset[Cid]:
    """Check the sizes of an input's blocks, and return the CIDs that they link to."""
    children: set[Cid] = set()
    for cid, data in blocks:
        if not is_raw(cid):
            verify_block(cid, data)
        if len(data) > LEAF_BYTES:
            raise MalformedInput(f"the block {cid} has more than {LEAF_BYTES} bytes")
        linked = links(cid, data)
        if sum(link.size_bytes for link in linked) > MAX_INPUT_BYTES:
            raise MalformedInput(f"the input has more than {MAX_INPUT_BYTES} bytes")
        children.update(link.cid for link in linked)
    return frozenset(children)
