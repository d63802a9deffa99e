"""The entry of functions in the table of applications."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from rendezvous.application import RootApplication
from rendezvous.apps.functions.ledger.code_senders import AllowCode, DenyCode, allow_code, deny_code, fail_denied_tasks
from rendezvous.apps.functions.ledger.judge import CallJudge
from rendezvous.ledger.hooks import Handlers, Judge, LedgerHooks, one_by_one
from rendezvous.ledger.policy.families import CALL, FamilyRules
from rendezvous.ledger.state.transaction import Transaction

if TYPE_CHECKING:
    from rendezvous.api.http.request import Route
    from rendezvous.api.services import ApplicationServices, RootParts


class FunctionHooks(LedgerHooks):
    """Judges calls, keeps the permissions to send code, and fails the calls of requesters who have lost theirs."""

    def load_handlers(self) -> Handlers:
        return {AllowCode: one_by_one(allow_code), DenyCode: one_by_one(deny_code)}

    def load_judge(self, family: FamilyRules) -> Judge | None:
        return CallJudge() if family is CALL else None

    def sweep(self, tx: Transaction) -> bool:
        return fail_denied_tasks(tx)


class FunctionsApplication(RootApplication):
    """Function calls, their output, and the permission to send code."""

    ledger_hooks = FunctionHooks()

    def list_routes(self) -> Sequence[Route]:
        from rendezvous.apps.functions.api.routes import ROUTES

        return ROUTES

    def create_services(self, root: RootParts, /) -> ApplicationServices:
        from rendezvous.apps.functions.services import FunctionServices

        return FunctionServices(root)
