"""The crawl frontier, used by the operations in ``rendezvous.ledger.jobs.crawl``.

``visit`` evaluates a fetched page, ``guards`` decides which of its links are suspicious, ``quotas`` rations requests
for those, and ``queue`` turns each link into a task or records why it was skipped.
"""
