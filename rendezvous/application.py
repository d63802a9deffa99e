"""The interface through which an application extends the root. ``rendezvous.apps.table`` lists the applications."""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from typing import TYPE_CHECKING, Any

from rendezvous.ledger.hooks import LedgerHooks

if TYPE_CHECKING:
    from rendezvous.api.http.request import Route
    from rendezvous.api.resources import ApiServer
    from rendezvous.api.services import ApplicationServices, RootParts


class RootApplication:
    """An application's half in the root. By default, it adds nothing.

    Commands that only open the ledger use it too, so a subclass imports its endpoints and services inside its methods.
    """

    #: The application's part in the ledger's transactions.
    ledger_hooks: LedgerHooks = LedgerHooks()

    def list_routes(self) -> Sequence[Route]:
        """Return the application's endpoints."""
        return ()

    def create_services(self, _root: RootParts, /) -> ApplicationServices | None:
        """Create the application's state for one run of a root. Handlers find it with ``server.apps.get``."""
        return None

    def list_background_tasks(self, _server: ApiServer, /) -> Sequence[Coroutine[Any, Any, None]]:
        """Return the coroutines to run until the root stops. A backup that is being inspected runs none."""
        return ()
