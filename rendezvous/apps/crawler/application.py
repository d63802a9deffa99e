"""The crawler's entry in the table of applications."""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from typing import TYPE_CHECKING, Any

from rendezvous.application import RootApplication
from rendezvous.apps.crawler.ledger.hooks import CrawlerHooks

if TYPE_CHECKING:
    from rendezvous.api.http.request import Route
    from rendezvous.api.resources import ApiServer
    from rendezvous.api.services import ApplicationServices, RootParts


class CrawlerApplication(RootApplication):
    """Crawls, robots.txt, logins, the checks of extracted rows, and the outputs of schedules."""

    ledger_hooks = CrawlerHooks()

    def list_routes(self) -> Sequence[Route]:
        from rendezvous.apps.crawler.api.routes import ROUTES

        return ROUTES

    def create_services(self, root: RootParts, /) -> ApplicationServices:
        from rendezvous.apps.crawler.services import CrawlerServices

        return CrawlerServices(root)

    def list_background_tasks(self, server: ApiServer, /) -> Sequence[Coroutine[Any, Any, None]]:
        from rendezvous.apps.crawler.deliveries import Deliverer
        from rendezvous.apps.crawler.services import CrawlerServices

        crawler = server.apps.get(CrawlerServices)
        return crawler.guard_fields(), Deliverer(server, crawler.export_directory).run()
