"""The write transaction and the state that it caches.

It may import ``ledger.db``, ``ledger.models`` and ``policy``.
"""
