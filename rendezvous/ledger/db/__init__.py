"""Database access: engines, tables, migrations and the single writer."""
