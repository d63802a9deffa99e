"""Helpers that manipulate a block directory directly."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from random import Random

from swarm.ipfs.cid import raw_cid
from swarm.ipfs.legacy_blocks import SMALL_FILE
from swarm.ipfs.packs import decode_records

SMALL_SCHEMA = """
PRAGMA page_size=16384; PRAGMA auto_vacuum=INCREMENTAL; PRAGMA journal_mode=WAL; PRAGMA user_version=1;
CREATE TABLE blocks (
    n INTEGER PRIMARY KEY, cid TEXT NOT NULL UNIQUE, put_at REAL NOT NULL,
    size_bytes INTEGER NOT NULL, data BLOB NOT NULL
);
"""


def corrupt_block(directory: Path, cid: str) -> None:
    """Overwrite a block in every pack below a directory."""
    for pack in directory.rglob("*.pack"):
        content = pack.read_bytes()
        for block in decode_records(content):
            if block.cid == cid:
                pack.write_bytes(content.replace(block.frame, bytes(len(block.frame))))


def write_legacy_blocks(directory: Path) -> dict[str, bytes]:
    """Create 2 MB of blocks in the old layout. Some are files, some are rows, and some are both."""
    blocks = [(raw_cid(data), data) for data in map(Random(0).randbytes, [10_000] * 200)]
    for cid, data in blocks[:10]:
        (directory / cid[-3:-1]).mkdir(parents=True, exist_ok=True)
        (directory / cid[-3:-1] / cid).write_bytes(data)
    with closing(sqlite3.connect(directory / SMALL_FILE)) as small, small:
        small.executescript(SMALL_SCHEMA)
        rows = [(cid, len(data), data) for cid, data in blocks[5:]]
        small.executemany("INSERT INTO blocks (cid, put_at, size_bytes, data) VALUES (?, 0, ?, ?)", rows)
    return dict(blocks)
