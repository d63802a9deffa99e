"""The Alembic environment, which runs migrations on the connection supplied by ``migrate``."""

from typing import Any

from alembic import context
from sqlalchemy import Connection, Table, event, inspect

from rendezvous.ledger.db.tables import metadata

applied = context.config.attributes.get("applied")


def drop_leftover_table(table: Table, connection: Connection, **_: Any) -> None:
    """Drop a leftover table that a migration is about to create.

    After a downgrade on PostgreSQL, the older version restores its own tables but leaves newer ones in place. A table
    with different columns belongs to another program: it is left alone, and the migration fails.
    """
    inspector = inspect(connection)
    if not inspector.has_table(table.name):
        return
    latest = metadata.tables.get(table.name, table)
    expected = {*table.columns.keys()} & {*latest.columns.keys()}  # later migrations drop the other columns
    if expected <= {column["name"] for column in inspector.get_columns(table.name)}:
        cascade = "CASCADE" if connection.dialect.name == "postgresql" else ""  # other leftovers may reference it
        connection.exec_driver_sql(f'DROP TABLE "{table.name}" {cascade}')


context.configure(
    connection=context.config.attributes["connection"],
    on_version_apply=lambda step, **_: applied(step.up_revision_id) if applied else None,
)
event.listen(Table, "before_create", drop_leftover_table)
try:
    with context.begin_transaction():
        context.run_migrations()
finally:
    event.remove(Table, "before_create", drop_leftover_table)
