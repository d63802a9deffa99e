"""Alembic's entry: run the migrations on the connection that ``migrate`` hands over."""

from typing import Any

from alembic import context
from sqlalchemy import Connection, Table, event, inspect

applied = context.config.attributes.get("applied")


def drop_left_over(table: Table, connection: Connection, **_: Any) -> None:
    """Make room for a new table.

    An earlier version that was gone back to put its own tables back on PostgreSQL, and left those it doesn't know.
    Another program's table, which has other columns, stays: then the migration ends with an error.
    """
    found = inspect(connection)
    if found.has_table(table.name) and {one["name"] for one in found.get_columns(table.name)} >= {
        *table.columns.keys()
    }:
        connection.exec_driver_sql(f'DROP TABLE "{table.name}"')


context.configure(
    connection=context.config.attributes["connection"],
    on_version_apply=lambda step, **_: applied(step.up_revision_id) if applied else None,
)
event.listen(Table, "before_create", drop_left_over)
try:
    with context.begin_transaction():
        context.run_migrations()
finally:
    event.remove(Table, "before_create", drop_left_over)
