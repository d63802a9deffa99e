"""All that a swarm needs in another directory, and a root's data directory out of such a copy.

A backup is taken while the root runs, and again into the same directory, where only new blocks are written. It has the
small files of the data directory, the ledger as of one moment, and all blocks that it names: the ledger is read first
and takes its place last, so that a backup that is cut off leaves the earlier one whole. A restore fills a new
directory, and no root starts there before it is done. What a root is started with is its operator's to keep.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from itertools import islice
from pathlib import Path
from typing import Final

from sqlalchemy.engine import Engine

from rendezvous.directory import LEDGER_COPY, SWARM_KEY, RootDirectory, find_directory
from rendezvous.ledger.backup import back_up, restore
from rendezvous.ledger.db.errors import name_of
from rendezvous.ledger.db.migrate import look
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.collect import unneeded
from swarm.errors import ConfigurationError, LedgerUnavailable
from swarm.model import Cid
from swarm.protocol.identity import LOCK_FILE, lock_directory, write_private
from swarm.storage.blocks import BlockStore

__all__ = ["back_up_all", "restore_all"]

#: Blocks that are read at once: 64 MiB at most.
BLOCKS_AT_ONCE: Final = 32
#: What stands in the place of a ledger's copy while a directory is filled.
_BEGUN: Final = b""

Batches = Iterable[Sequence[Cid]]
#: Shows how far the blocks are, of so many batches, as ``click.progressbar`` does.
Progress = Callable[[Batches, int], AbstractContextManager[Batches]]


def _silent(batches: Batches, length: int) -> AbstractContextManager[Batches]:
    del length
    return nullcontext(batches)


def back_up_all(directory: RootDirectory, engine: Engine, target: Path, *, progress: Progress = _silent) -> int:
    """Make a backup, or bring it up to date; the root may be running.

    Args:
        directory: the root's.
        engine: its ledger.
        target: the backup's directory.
        progress: see ``Progress``.

    Returns:
        How many blocks were written.

    Raises:
        ConfigurationError: the target is something else, or can't be written.
        DirectoryLocked: another backup is being written there.
        LedgerUnavailable: the ledger can't be read.
    """
    if target.exists() and any(target.iterdir()) and not (target / LOCK_FILE).exists():
        raise ConfigurationError(f"{target} holds other files", hint="name a new directory for the backup")
    with lock_directory(target):
        if (target / SWARM_KEY).exists():
            if not (target / LEDGER_COPY).exists():
                raise ConfigurationError(f"{target} is a root's data directory", hint="name a new directory")
            if (target / SWARM_KEY).read_bytes() != (directory.path / SWARM_KEY).read_bytes():
                raise ConfigurationError(f"{target} has the backup of another swarm", hint="name a new directory")
        else:
            write_private(target / LEDGER_COPY, _BEGUN)
        copy = target / f"{LEDGER_COPY}.new"
        copy.unlink(missing_ok=True)
        back_up(engine, copy)
        written, gone = _copy(directory.path, target, engine, progress)
        os.replace(copy, target / LEDGER_COPY)
        if gone:
            blocks = BlockStore(target / "blocks", max_bytes=None, sync=False)
            # What a result needs the root has lost: this is its last copy. So is all where nobody knows what is needed.
            with suppress(ConfigurationError, LedgerUnavailable):
                for cid in asyncio.run(unneeded(gone, blocks, LedgerReader(engine))):
                    blocks.delete(cid)
    return written


def restore_all(backup: Path, data: Path, engine: Engine, *, progress: Progress = _silent) -> None:
    """Make a data directory of a backup. One that was cut off goes on where it was.

    Args:
        backup: the backup's directory.
        data: the new directory.
        engine: the new ledger, which has no tables.
        progress: see ``Progress``.

    Raises:
        ConfigurationError: there is no backup, or something where it should go; nothing is overwritten.
        DirectoryLocked: a root, or another restore, uses the directory.
        LedgerUnavailable: the ledger can't be written.
    """
    copy = backup / LEDGER_COPY
    if not copy.exists() or copy.stat().st_size == len(_BEGUN):
        raise ConfigurationError(
            f"{backup} is no whole backup of a root",
            hint="swarm-root backup makes one; a copy of the ledger alone comes back by swarm-root migrate restore",
        )
    # What stands there after _BEGUN. It names the ledger, so that no other one is taken for that which was empty.
    filling, filled = (f"{state} {name_of(engine.url)}".encode() for state in ("filling", "filled"))
    with lock_directory(data):
        state = data / LEDGER_COPY
        so_far = state.read_bytes() if state.exists() else None
        if so_far not in (_BEGUN, filling, filled):
            if any(entry.name != LOCK_FILE for entry in data.iterdir()):
                raise ConfigurationError(f"{data} isn't empty", hint="name a new directory with --data")
            write_private(state, _BEGUN)
        if so_far != filled:
            if so_far != filling and look(engine).present is not None:
                state.unlink()
                raise ConfigurationError(
                    f"the ledger at {name_of(engine.url)} has tables already",
                    hint="name an empty database; swarm-root migrate restore replaces the ledger alone",
                )
            write_private(state, filling)
            restore(engine, copy)
            write_private(state, filled)
        _copy(backup, data, engine, progress)
        find_directory(data).keep_former()
        state.unlink()


def _copy(source: Path, target: Path, ledger: Engine, progress: Progress) -> tuple[int, list[Cid]]:
    """Copy files and blocks; how many blocks were new, and which ones only the target has."""
    for file in _files(source, ledger):
        write_private(target / file.name, file.read_bytes())
    if not (source / "blocks").exists():
        return 0, []
    there, here = (BlockStore(path / "blocks", max_bytes=None, sync=False) for path in (source, target))
    # Before the others are copied: a block that the root deletes meanwhile is named by the ledger's copy.
    gone = [cid for batch in _batches(here.cids()) for cid in set(batch) - there.sizes(batch).keys()]
    written, count = 0, sum(1 for _ in _batches(there.cids()))
    with progress(_batches(there.cids()), count) as shown:
        for batch in shown:
            new = there.get_many(set(batch) - here.sizes(batch).keys())
            here.put_many([*new.items()])
            written += len(new)
    os.sync()  # once, instead of for each
    return written, gone


def _batches(cids: Iterator[Cid]) -> Iterator[list[Cid]]:
    while batch := list(islice(cids, BLOCKS_AT_ONCE)):
        yield batch


def _files(directory: Path, ledger: Engine) -> Iterator[Path]:
    """The small files: not the lock, the ledger and its copies, what is half-written, and what is only remembered."""
    name = Path(ledger.url.database or "").name  # with --ledger it may be another one than ledger.sqlite
    left_out = (".", "ledger.", "robots.", f"{name}-", f"{name}.before-")
    for path in directory.iterdir():
        if path.is_file() and path.name not in (LOCK_FILE, name) and not path.name.startswith(left_out):
            yield path
