"""The metadata and helpers shared by all table definitions."""

from __future__ import annotations

from typing import Any, Final

from sqlalchemy import (
    BigInteger,
    Column,
    Connection,
    Index,
    Integer,
    MetaData,
    String,
    Table,
    event,
    text,
)

__all__ = ["Number", "metadata", "partial", "version"]

metadata = MetaData()

#: Alembic's record of the current revision.
version = Table("alembic_version", metadata, Column("version_num", String(32), primary_key=True))

#: SQLite only treats a primary key as the rowid if its type is exactly INTEGER.
Number: Final = BigInteger().with_variant(Integer, "sqlite")


def partial(name: str, *columns: Any, where: str) -> Index:
    """Define a partial index for both databases."""
    index = Index(name, *columns)

    # Passing ``postgresql_where`` here would import that dialect at every start, which takes 70 ms.
    @event.listens_for(index, "before_create")
    def add_condition(_index: Index, connection: Connection, **_: object) -> None:
        index.dialect_options[connection.dialect.name]["where"] = text(where)

    return index
