"""The hooks of function calls in the ledger."""

from __future__ import annotations

from rendezvous.apps.functions.ledger.code_senders import AllowCode, DenyCode, allow_code, deny_code, fail_denied_tasks
from rendezvous.ledger.hooks import Handlers, LedgerHooks, one_by_one
from rendezvous.ledger.state.transaction import Transaction


class FunctionHooks(LedgerHooks):
    """Keeps the permissions to send code, and fails the calls of requesters who have lost theirs."""

    def load_handlers(self) -> Handlers:
        return {AllowCode: one_by_one(allow_code), DenyCode: one_by_one(deny_code)}

    def sweep(self, tx: Transaction) -> bool:
        return fail_denied_tasks(tx)
