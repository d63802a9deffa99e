"""The crawl frontier, used by the operations in ``rendezvous.apps.crawler.ledger.operations``.

It may import ``ledger.tasks`` and the lower layers.

Pages are processed in batches. ``pages`` does the work that needs no write lock, and ``batch`` holds the state that the
pages share, so that it is read and written once.

``visit`` processes each page in turn and passes its links through the other modules:

1. ``deduplication`` drops links and pages that the crawl has already seen.
2. ``guards`` flags links that may lead into a crawler trap.
3. ``quotas`` limits the number of requests for flagged links.
4. ``queue`` turns each link into a task, or records why it was skipped.

The requests that a crawl's options ask for go from ``steps`` straight to ``queue``.
"""
