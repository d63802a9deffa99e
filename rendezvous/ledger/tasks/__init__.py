"""The task life cycle: submission, claims, the assignee check, reports and failures.

It may import ``ledger.state`` and the lower layers.
"""
