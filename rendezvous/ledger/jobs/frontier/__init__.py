"""The crawl frontier, used by the operations in ``rendezvous.ledger.jobs.crawl``.

``visit`` processes a fetched page and passes its links through the other modules:

1. ``deduplication`` drops links and pages that the crawl has already seen.
2. ``guards`` flags links that may lead into a crawler trap.
3. ``quotas`` limits the number of requests for flagged links.
4. ``queue`` turns each link into a task, or records why it was skipped.
"""
