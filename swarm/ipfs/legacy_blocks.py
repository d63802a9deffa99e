"""Block directories of earlier releases, with one file per block and small blocks in ``small.sqlite``."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import structlog

from swarm.errors import ConfigurationError, ContentMismatch, MalformedInput
from swarm.ipfs.cid import parse_cid, verify_block
from swarm.ipfs.frames import CompressedBlock, compress
from swarm.ipfs.small_blocks import SmallBlocks
from swarm.model import Cid

log = structlog.get_logger()

SMALL_FILE: Final = "small.sqlite"
#: The two CID characters that name a block's subdirectory.
_SHARD: Final = slice(-3, -1)


class LegacyBlocks:
    """A reader for the old layout. It finds no blocks in a directory that has been upgraded."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._small_path = directory / SMALL_FILE
        self._small = SmallBlocks(self._small_path) if self._small_path.exists() else None
        self._is_damaged = False

    def close(self) -> None:
        if self._small is not None:
            self._small.close()

    def exists(self) -> bool:
        return self._small is not None or any(self._files())

    def cids(self) -> Iterator[Cid]:
        """Yield all CIDs, possibly with duplicates."""
        yield from (path.name for path in self._files())
        if self._small is not None:
            try:
                yield from self._small.cids()
            except ConfigurationError:
                self._is_damaged = True
                yield from self._small.indexed_cids()

    def get_compressed(self, cids: Collection[Cid]) -> dict[Cid, CompressedBlock]:
        """Read and verify blocks, omitting missing and corrupt ones."""
        blocks = {}
        for cid, data in self._read(cids):
            try:
                verify_block(cid, data)
            except (ContentMismatch, MalformedInput):
                log.warning("block_rotted", cid=cid, size_bytes=len(data))
            else:
                blocks[cid] = CompressedBlock(cid, len(data), compress(data))
        return blocks

    def _read(self, cids: Collection[Cid]) -> Iterator[tuple[Cid, bytes]]:
        if self._small is not None:
            yield from self._small.get(cids).items()
        for cid in cids:
            with suppress(FileNotFoundError):
                yield cid, (self._directory / cid[_SHARD] / cid).read_bytes()

    def remove(self) -> None:
        """Delete the old layout, except for unrelated files and a damaged database."""
        self.close()
        if self._small is not None and (self._is_damaged or self._small.damaged):
            log.warning("damaged_file_kept", file=str(self._small_path.rename(f"{self._small_path}.damaged")))
        self._small_path.unlink(missing_ok=True)
        for path in self._files():
            path.unlink()
        for path in self._directory.glob("incoming/baf*"):
            path.unlink()
        for path in [*self._directory.glob("??/"), self._directory / "incoming"]:
            with suppress(OSError):  # missing or not empty
                path.rmdir()

    def _files(self) -> Iterator[Path]:
        for shard in self._directory.glob("??/"):
            for path in shard.iterdir():
                with suppress(MalformedInput):
                    parse_cid(path.name)
                    if path.name[_SHARD] == shard.name:
                        yield path


def check_not_in_use(directory: Path) -> None:
    """Raise ``ConfigurationError`` if an earlier release has the directory open. An upgrade would lose its writes."""
    if not (directory / SMALL_FILE).exists():
        return
    try:
        with closing(sqlite3.connect(directory / SMALL_FILE, timeout=0)) as connection:
            connection.execute("PRAGMA journal_mode=DELETE")  # only the sole connection can leave WAL mode
    except sqlite3.Error as exc:
        if exc.sqlite_errorcode == sqlite3.SQLITE_BUSY:  # SmallBlocks reports any other error
            raise ConfigurationError(
                f"cannot upgrade {directory} while an earlier version is using it", hint="stop that process first"
            ) from exc
