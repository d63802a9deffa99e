"""The pool of subprocesses that parse pages, so that a slow page cannot block a worker.

Within the crawler, it imports only ``extract``.
"""
