"""The entry of functions in the table of applications."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from rendezvous.application import RootApplication
from rendezvous.apps.functions.ledger.hooks import FunctionHooks

if TYPE_CHECKING:
    from rendezvous.api.http.request import Route
    from rendezvous.api.services import ApplicationServices, RootParts


class FunctionsApplication(RootApplication):
    """Function calls, their output, and the permission to send code."""

    ledger_hooks = FunctionHooks()

    def list_routes(self) -> Sequence[Route]:
        from rendezvous.apps.functions.api.routes import ROUTES

        return ROUTES

    def create_services(self, root: RootParts, /) -> ApplicationServices:
        from rendezvous.apps.functions.services import FunctionServices

        return FunctionServices(root)
