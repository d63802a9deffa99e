"""The ledger hooks of the applications in ``table``, for commands that open a ledger without importing the API."""

from typing import Final

from rendezvous.apps.crawler.ledger.hooks import CrawlerHooks
from rendezvous.apps.functions.ledger.hooks import FunctionHooks
from rendezvous.ledger.hooks import LedgerHooks

LEDGER_HOOKS: Final[tuple[LedgerHooks, ...]] = (FunctionHooks(), CrawlerHooks())
