"""Checks of extracted data: the field guard, reviews of runs, and selector repairs.

It may import the ledger, ``store`` and ``alerts``. The rules themselves are in the crawler's ``policy``.
"""
