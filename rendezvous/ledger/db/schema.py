"""What the ledger's tables have in common, those of ``rendezvous.money`` too."""

from __future__ import annotations

from typing import Any, Final

from sqlalchemy import (
    BigInteger,
    Column,
    Index,
    Integer,
    MetaData,
    String,
    Table,
    text,
)

__all__ = ["Number", "metadata", "partial", "version"]

metadata = MetaData()

#: Which migration was the last; Alembic's own table.
version = Table("alembic_version", metadata, Column("version_num", String(32), primary_key=True))

#: SQLite's rowid alias must be called INTEGER.
Number: Final = BigInteger().with_variant(Integer, "sqlite")


def partial(name: str, *columns: Any, where: str) -> Index:
    """An index of the rows that meet a condition."""
    return Index(name, *columns, sqlite_where=text(where), postgresql_where=text(where))
