"""A module that empties its table whenever it is imported."""

import contextlib
import sqlite3


def execute(statement):
    with contextlib.closing(sqlite3.connect("rows.sqlite", isolation_level=None)) as database:
        return database.execute(statement).fetchall()


def insert(item):
    execute(f"INSERT INTO rows VALUES ({item.number})")


execute("DROP TABLE IF EXISTS rows")
execute("CREATE TABLE rows (number)")
