"""The crawler's hooks in the ledger. They import the frontier on first use, so that other jobs start sooner."""

from __future__ import annotations

from rendezvous.ledger.hooks import LedgerHooks


class CrawlerHooks(LedgerHooks):
    """Queues the links of pages, and adds the request options and cookies to grants."""
