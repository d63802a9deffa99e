"""The applications that a root runs. Front ends pass this table to the core."""

from typing import Final

from rendezvous.application import RootApplication
from rendezvous.apps.crawler.application import CrawlerApplication
from rendezvous.apps.functions.application import FunctionsApplication

APPLICATIONS: Final[tuple[RootApplication, ...]] = (FunctionsApplication(), CrawlerApplication())
LEDGER_HOOKS: Final = tuple(application.ledger_hooks for application in APPLICATIONS)
