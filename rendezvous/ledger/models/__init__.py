"""Ledger operations, rows and read views."""
