"""Backup and restore of a root's data directory and ledger.

A backup contains the directory's small files, a snapshot of the ledger and every block that the snapshot references. It
does not contain the root's command-line options. Backups are incremental and can run while the root is running. The
snapshot is taken first and moved into place last, so an interrupted backup leaves the previous one intact.

A restore writes to a new directory, in which no root can start until the restore is complete.
"""

from __future__ import annotations

import asyncio
import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Final

import orjson
from sqlalchemy.engine import Engine

from rendezvous.directory import LEDGER_COPY, REPLACED_FILE, SWARM_KEY, RootDirectory, find_directory
from rendezvous.ledger.backup import back_up, restore
from rendezvous.ledger.db.errors import name_of
from rendezvous.ledger.db.migrate import migration_state
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.collect import unneeded
from swarm.errors import ConfigurationError, LedgerUnavailable, StoreFull
from swarm.ipfs.blocks import COPY_BLOCKS, INDEX_FILE, BlockStore
from swarm.ipfs.index_file import IndexFile, SqliteDatabase
from swarm.ipfs.legacy_blocks import LegacyBlocks
from swarm.ipfs.pack_index import PackIndex, batched
from swarm.ipfs.pack_store import PackStore
from swarm.ipfs.packs import PackDirectory
from swarm.model import Cid
from swarm.protocol.identity import LOCK_FILE, lock_directory
from swarm.system.files.atomic import write_private
from swarm.system.files.sqlite_file import keep_readable

#: Placeholder content of the ledger snapshot file while a backup or restore is incomplete.
_INCOMPLETE: Final = b""
#: The file that holds the term and the last event ID of a backup's ledger, as JSON.
_POSITION_FILE: Final = f"{LEDGER_COPY}.position"
#: The file that holds the path of the data directory that was backed up.
_SOURCE_FILE: Final = f"{LEDGER_COPY}.source"

Batches = Iterable[Sequence[Cid]]
#: A progress reporter like ``click.progressbar``, called with the batches and their number.
Progress = Callable[[Batches, int], AbstractContextManager[Batches]]


def _no_progress(batches: Batches, length: int) -> AbstractContextManager[Batches]:
    del length
    return nullcontext(batches)


def back_up_all(directory: RootDirectory, engine: Engine, target: Path, *, progress: Progress = _no_progress) -> int:
    """Create or update a backup. The root may be running.

    Args:
        directory: The root's data directory.
        engine: The root's ledger.
        target: The backup directory.
        progress: Reports progress while blocks are copied.

    Returns:
        The number of blocks written.

    Raises:
        ConfigurationError: The target contains other data or a newer backup, or is not writable.
        DirectoryLocked: Another backup is writing to the target.
        LedgerUnavailable: The ledger cannot be read.
    """
    if target.exists() and any(target.iterdir()) and not (target / LOCK_FILE).exists():
        raise ConfigurationError(f"{target} contains other files", hint="choose a new directory for the backup")
    with lock_directory(target):
        if (target / SWARM_KEY).exists():
            if not (target / LEDGER_COPY).exists():
                raise ConfigurationError(f"{target} is a root's data directory", hint="choose a new directory")
            if (target / SWARM_KEY).read_bytes() != (directory.path / SWARM_KEY).read_bytes():
                raise ConfigurationError(f"{target} contains another swarm's backup", hint="choose a new directory")
        else:
            write_private(target / LEDGER_COPY, _INCOMPLETE)
        position = _read_position(engine)
        _check_not_newer(target, position, source=directory.path)
        snapshot = target / f"{LEDGER_COPY}.new"
        snapshot.unlink(missing_ok=True)
        back_up(engine, snapshot)
        written, obsolete = _copy(directory.path, target, engine, progress)
        os.replace(snapshot, target / LEDGER_COPY)
        write_private(target / _POSITION_FILE, orjson.dumps(position))
        write_private(target / _SOURCE_FILE, os.fsencode(directory.path.absolute()))
        if obsolete:
            # If the root has lost a block that a result still references, this is the last copy, so keep it. If the
            # references cannot be determined, keep everything.
            with _open_blocks(target) as blocks, suppress(ConfigurationError, LedgerUnavailable):
                blocks.delete_many(asyncio.run(unneeded(obsolete, blocks, LedgerReader(engine, hooks=()))))
                blocks.compact()
    return written


def _read_position(engine: Engine) -> list[int]:
    """Return two numbers that grow with a ledger's history. Each restore raises the first."""
    if migration_state(engine).present is None:
        return [0, 0]
    reader = LedgerReader(engine, hooks=())
    return [reader.term(), reader.last_event_id()]


def _check_not_newer(target: Path, position: list[int], *, source: Path) -> None:
    file = target / _POSITION_FILE
    if file.exists() and orjson.loads(file.read_bytes()) > position:
        raise ConfigurationError(
            f"the backup in {target} is newer than the root in {source}, which may be an outdated copy",
            hint="pass the current root's directory with --data, or back up to a new directory",
        )


def restore_all(
    backup: Path, data: Path, engine: Engine, *, progress: Progress = _no_progress, inspect: bool = False
) -> None:
    """Create a data directory from a backup, or resume an interrupted restore.

    Args:
        backup: The backup directory.
        data: The new data directory.
        engine: The new ledger, which must have no tables.
        progress: Reports progress while blocks are copied.
        inspect: Make a copy that never replaces the original root.

    Raises:
        ConfigurationError: The backup is incomplete or the destination is not empty. Nothing is overwritten.
        DirectoryLocked: A root or another restore is using the directory.
        LedgerUnavailable: The ledger cannot be written.
    """
    snapshot = backup / LEDGER_COPY
    if not snapshot.exists() or snapshot.stat().st_size == len(_INCOMPLETE):
        raise ConfigurationError(
            f"{backup} is not a complete backup of a root",
            hint="create one with swarm-root backup; for a ledger-only backup, use swarm-root migrate restore",
        )
    filling, filled = _build_markers(engine, inspect=inspect)
    with lock_directory(data):
        marker = data / LEDGER_COPY
        saved_state = marker.read_bytes() if marker.exists() else None
        existing = set(data.iterdir())
        if saved_state not in (_INCOMPLETE, filling, filled):
            if any(entry.name != LOCK_FILE for entry in existing):
                raise ConfigurationError(f"{data} is not empty", hint="choose a new directory with --data")
            write_private(marker, _INCOMPLETE)
        if saved_state != filled:
            try:
                if saved_state != filling:
                    _check_no_tables(engine)
                write_private(marker, filling)
                restore(engine, snapshot, takes_over=not inspect)
            except (ConfigurationError, LedgerUnavailable):
                # Unless the ledger may have been written, undo this attempt so that another ledger can be chosen.
                if saved_state != filling and (marker.read_bytes() != filling or _is_known_empty(engine)):
                    engine.dispose()
                    write_private(marker, _INCOMPLETE)
                    for created in set(data.iterdir()) - existing:
                        created.unlink()
                raise
            write_private(marker, filled)
        _copy(backup, data, engine, progress)
        _mark_copy(find_directory(data).save_ledger(name_of(engine.url)), inspect=inspect)
        marker.unlink()
    if not inspect:
        _mark_replaced(backup, data)


def _mark_replaced(backup: Path, data: Path) -> None:
    """Point the original directory to the restored one, if it is on this machine and belongs to the same swarm."""
    with suppress(OSError, ConfigurationError):
        original = Path(os.fsdecode((backup / _SOURCE_FILE).read_bytes()))
        if not original.samefile(data) and find_directory(original).seed == find_directory(data).seed:
            write_private(original / REPLACED_FILE, os.fsencode(data.absolute()))


def _build_markers(engine: Engine, *, inspect: bool) -> tuple[bytes, bytes]:
    """Return the markers of an incomplete restore. It can be resumed only with the same database and purpose."""
    target = name_of(engine.url)
    if inspect:
        target += " for inspection"
    return f"filling {target}".encode(), f"filled {target}".encode()


def _mark_copy(directory: RootDirectory, *, inspect: bool) -> None:
    if inspect:
        directory.mark_inspection()
    else:
        directory.mark_restored()


def _check_no_tables(engine: Engine) -> None:
    if migration_state(engine).present is not None:
        raise ConfigurationError(
            f"the ledger at {name_of(engine.url)} already has tables",
            hint="use an empty database, or replace only the ledger with swarm-root migrate restore",
        )


def _is_known_empty(engine: Engine) -> bool:
    try:
        return migration_state(engine).present is None
    except (ConfigurationError, LedgerUnavailable):
        return False


def _copy(source: Path, target: Path, ledger: Engine, progress: Progress) -> tuple[int, list[Cid]]:
    """Copy files and blocks. Return the number of new blocks, and the CIDs that exist only in the target."""
    for file in _list_small_files(source, ledger):
        write_private(target / file.name, file.read_bytes())
    if not (source / "blocks").exists():
        return 0, []
    with ExitStack() as stack:
        copy = stack.enter_context(_open_blocks(target))
        stores: list[PackStore | LegacyBlocks] = []
        obsolete: list[Cid] = []
        legacy = stack.enter_context(closing(LegacyBlocks(source / "blocks")))
        if (source / "blocks" / "packs").exists():
            stack.enter_context(keep_readable(source / "blocks" / INDEX_FILE))
            # Opening a BlockStore would upgrade the old layout, and a backup must not change its source.
            packed = stack.enter_context(_open_read_only(source) if legacy.exists() else _open_source(source))
            stores.append(packed)
            # List these first: the ledger snapshot may reference blocks that the root deletes during the copy.
            obsolete = [cid for batch in _batches([copy]) for cid in set(batch) - packed.sizes(batch).keys()]
        stores.append(legacy)
        written = 0
        with progress(_batches(stores), sum(1 for _ in _batches(stores))) as batches:
            for batch in batches:
                absent = set(batch) - copy.sizes(batch).keys()
                for store in stores:
                    if new := store.get_compressed(absent):
                        copy.put_compressed(new.values())
                        written += len(new)
                        absent -= new.keys()
    return written, obsolete


def _open_blocks(data: Path) -> closing[BlockStore]:
    return closing(BlockStore(data / "blocks", max_bytes=None))


def _open_source(data: Path) -> closing[BlockStore] | closing[PackStore]:
    """Open the blocks to copy. On a full disk, the index is not repaired, provided that it lists every pack."""
    try:
        return _open_blocks(data)
    except StoreFull:
        file, packs = data.absolute() / "blocks" / INDEX_FILE, PackDirectory(data / "blocks", sync=False)
        connect = partial(sqlite3.connect, f"{file.as_uri()}?mode=ro", uri=True, check_same_thread=False)
        with ExitStack() as stack:
            index = stack.enter_context(closing(PackIndex(SqliteDatabase(file, connect))))
            if not all(index.has_pack(pack) for pack, _ in packs.scan()):
                raise
            stack.pop_all()
        return closing(PackStore(packs, index, read_only=True))


def _open_read_only(data: Path) -> closing[PackStore]:
    index = PackIndex(IndexFile(data / "blocks" / INDEX_FILE, sync=False))
    return closing(PackStore(PackDirectory(data / "blocks", sync=False), index, read_only=True))


def _batches(stores: Iterable[PackStore | LegacyBlocks]) -> Iterator[list[Cid]]:
    return batched((cid for store in stores for cid in store.cids()), COPY_BLOCKS)


def _list_small_files(directory: Path, ledger: Engine) -> Iterator[Path]:
    """Yield the files to copy, excluding the lock, the ledger and its copies, temporary files and caches."""
    name = Path(ledger.url.database or "").name  # --ledger can override the default, ledger.sqlite
    excluded_prefixes = (".", "ledger.", "robots.", f"{name}-", f"{name}.before-")
    for path in directory.iterdir():
        if path.is_file() and path.name not in (LOCK_FILE, name) and not path.name.startswith(excluded_prefixes):
            yield path
