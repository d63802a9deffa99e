"""The crawler's part of the ledger: the frontier, site logins, field statistics and repairs.

It is here because a page's links commit with its task. It may import ``ledger.tasks`` and the lower layers.
"""
