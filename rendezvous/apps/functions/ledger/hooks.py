"""The hooks of function calls in the ledger."""

from __future__ import annotations

from rendezvous.ledger.hooks import LedgerHooks


class FunctionHooks(LedgerHooks):
    """Keeps the permissions to send code, and fails the calls of requesters who have lost theirs."""
