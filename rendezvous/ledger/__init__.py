"""The ledger: the authoritative record of every task, with one group-committing writer and concurrent readers.

Within the root, it imports only ``errors``. Applications take part in its transactions through ``hooks``.
"""
