"""The index of an S3 store (see ``swarm.ipfs.pack_index``). The ledger's writer never touches these tables."""

from __future__ import annotations

from sqlalchemy import Column, Double, ForeignKey, Index, Integer, LargeBinary, String, Table

from rendezvous.ledger.db.schema import Number, metadata

#: At most one row. ``term`` is the ledger's term when the index was last checked, or null until the first root starts.
pack_bucket = Table(
    "pack_bucket",
    metadata,
    Column("n", Number, primary_key=True, autoincrement=False),
    Column("id", String, nullable=False),
    Column("url", String, nullable=False),
    Column("term", Number),
)

packs = Table(
    "packs",
    metadata,
    Column("id", Number, primary_key=True, autoincrement=False),
    Column("size_bytes", Number, nullable=False),
)

pack_blocks = Table(
    "pack_blocks",
    metadata,
    Column("cid", LargeBinary, primary_key=True),
    Column("pack", Number, ForeignKey("packs.id"), nullable=False),
    Column("start", Integer, nullable=False),
    Column("length", Integer, nullable=False),
    Column("size_bytes", Integer, nullable=False),
    Column("used_at", Double, nullable=False),
    Index("pack_blocks_by_pack", "pack", "start", "length"),
)
