"""The deletion of what a stopped worker can do without."""

from __future__ import annotations

import time
from contextlib import closing
from pathlib import Path

import trio

from swarm.ipfs.blocks import BlockStore
from swarm.model import Cid
from swarm.protocol.identity import lock_directory
from swarm.system.process.retention import delete_tree
from swarm.worker.checkpoints import CHECKPOINTS_DIRECTORY, delete_checkpoint
from swarm.worker.copies import COPIES_DIRECTORY
from swarm.worker.inputs.service import INPUTS_DIRECTORY
from swarm.worker.metering import CHILDREN_DIRECTORY, delete_files
from swarm.worker.outbox.journal import open_journal
from swarm.worker.outbox.pending import referenced_cids
from swarm.worker.run import BLOCKS_DIRECTORY, JOURNAL_FILE


def delete_caches(directory: Path) -> None:
    """Delete inputs, checkpoints and delivered results. Keys, vouchers and undelivered results stay.

    Raises:
        DirectoryLocked: A worker uses the directory.
        SwarmError: The journal or the block store cannot be opened, so all results stay.
    """
    with lock_directory(directory):
        delete_tree(directory / INPUTS_DIRECTORY)
        for checkpoint in list((directory / CHECKPOINTS_DIRECTORY).glob("*/")):
            delete_checkpoint(checkpoint)
        delete_tree(directory / CHECKPOINTS_DIRECTORY)
        delete_files(directory / CHILDREN_DIRECTORY)
        journal_file = directory / JOURNAL_FILE
        if journal_file.exists() and (undelivered := trio.run(_list_undelivered, journal_file)):
            with closing(BlockStore(directory / BLOCKS_DIRECTORY, max_bytes=None)) as blocks:
                blocks.collect(undelivered, min_age_s=0.0)
        else:
            delete_tree(directory / BLOCKS_DIRECTORY)
            delete_tree(directory / COPIES_DIRECTORY)


async def _list_undelivered(path: Path) -> set[Cid]:
    async with open_journal(path, clock=time.time) as journal:
        journal.clear_accepted()  # their content is about to go
        return referenced_cids(journal)
