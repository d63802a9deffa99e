"""The workers that are connected to this root: their sessions, status and free slots, in memory.

It may import the ledger.
"""
