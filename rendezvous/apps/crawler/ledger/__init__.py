"""The crawler's part of the ledger: the frontier, site logins, field statistics and repairs.

It runs in the ledger's transactions, through ``hooks``, so that a page's links commit with its task.
"""
