"""A worker's copies of deleted jobs."""

import contextlib
import random
from types import SimpleNamespace

import trio

from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import LEAF_BYTES
from swarm.wire.jobs import DeletedJobs
from swarm.worker.copies import JobCopies
from swarm.worker.inputs.service import open_cache
from swarm.worker.outbox.journal import open_journal
from swarm.worker.outbox.storage import Storage


async def test_only_content_that_nothing_else_needs_is_dropped_after_a_restart(tmp_path, autojump_clock):
    leaf = random.Random(1).randbytes(LEAF_BYTES)
    contents = [leaf + b"old", leaf + b"new", b"shared", b"unreported", b"unlisted"]
    with contextlib.closing(BlockStore(tmp_path / "blocks", max_bytes=None)) as blocks:
        storage = Storage(blocks, owed=lambda: [unreported])
        cids = [ref.cid for ref in await storage.store_all(1, *contents)]
        old, new, shared, unreported, _ = cids
        storage.release(1)
        for cid in (old, shared):
            (tmp_path / "inputs" / cid).mkdir(parents=True)
        cache = open_cache(tmp_path, 10**9, blocks, storage)

        async def follow(copies, *deleted):
            async def list_deleted(cursor):
                if cursor:
                    scope.cancel()
                return DeletedJobs(deleted, 1)

            with trio.CancelScope() as scope:
                await copies.run(SimpleNamespace(list_deleted_jobs=list_deleted), lambda: 0)

        async with open_journal(None, clock=trio.current_time) as journal:
            copies = JobCopies(tmp_path, blocks, storage, cache, journal)
            copies.add("old", [old, shared, unreported])
            copies.add("new", [new, shared])
            await follow(copies)
            await follow(JobCopies(tmp_path, blocks, storage, cache, journal), "old")

        assert [blocks.read(cid) for cid in cids] == [None, *contents[1:]]
        assert (old in cache, shared in cache) == (False, True)


async def test_deletions_are_listed_again_after_a_restore(tmp_path, autojump_clock):
    cursors = []

    async def list_deleted(cursor):
        cursors.append(cursor)
        return DeletedJobs((), 7)

    with contextlib.closing(BlockStore(tmp_path, max_bytes=None)) as blocks, trio.move_on_after(100):
        copies = JobCopies(tmp_path, blocks, Storage(blocks, owed=list), None, None)
        await copies.run(SimpleNamespace(list_deleted_jobs=list_deleted), lambda: len(cursors) // 2)

    assert cursors == [0, 7, 0, 7]


async def test_a_short_lived_worker_reads_every_page_of_deletions(tmp_path, autojump_clock):
    cursors = []

    async def list_deleted(cursor):
        cursors.append(cursor)
        return DeletedJobs(("job",), cursor + 1) if cursor < 2 else DeletedJobs((), cursor)

    with contextlib.closing(BlockStore(tmp_path, max_bytes=None)) as blocks, trio.move_on_after(10):
        await JobCopies(tmp_path, blocks, Storage(blocks, owed=list), None, None).run(
            SimpleNamespace(list_deleted_jobs=list_deleted), lambda: 0
        )

    assert cursors == [0, 1, 2]
