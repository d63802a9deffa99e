"""Deliberate outbox bugs, used to prove that the simulation detects them."""

from __future__ import annotations

import copy
from enum import StrEnum
from typing import Any

from rendezvous.chain.compose import Composed
from rendezvous.chain.fees import Fees
from rendezvous.chain.outbox import Outbox
from rendezvous.chain.planner import Draft
from rendezvous.chain.replacement import Rejection
from rendezvous.chain.round import Round
from rendezvous.chain.signer import TransactionSigner
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.money import journal
from rendezvous.ledger.money.ops import Signed, Transaction, TxState


class Bug(StrEnum):
    """The available bugs."""

    #: The epoch check is missing, so a stale sender can still sign.
    STALE_SIGN = "stale_sign"
    #: A resend uses a new nonce instead of the stored bytes.
    RESEND_NEW_NONCE = "resend_new_nonce"


_ORIGINAL_SQL = (journal.HOLD_SENDER, journal.TAKE_NONCE)


def plant(bug: Bug | None) -> type[Outbox]:
    """Replace this process's injected bug with ``bug``, and return the outbox class to use."""
    held, nonce = map(_without_epoch, _ORIGINAL_SQL) if bug is Bug.STALE_SIGN else _ORIGINAL_SQL
    journal.HOLD_SENDER, journal.TAKE_NONCE = held, nonce  # type: ignore[misc]
    return _NewNonceOutbox if bug is Bug.RESEND_NEW_NONCE else Outbox


def _without_epoch(statement: Sql) -> Sql:
    condition = "epoch = ?"
    assert condition in statement.sqlite
    changed = copy.copy(statement)
    changed.sqlite = statement.sqlite.replace(condition, "? IS NOT NULL")  # type: ignore[misc]
    return changed


class _NewNonceOutbox(Outbox):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.signer.__class__ = _NewNonceSigner


class _NewNonceSigner(TransactionSigner):
    __slots__ = ()

    async def resend(self, current: Round, transaction: Transaction) -> Rejection | None:
        if transaction.state is TxState.SIGNED:  # first send
            return await super().resend(current, transaction)
        nonce, last = current.backlog.sender.next_nonce, transaction.attempts[-1]
        draft = Draft(
            call=Composed((), transaction.data, value_wei=transaction.value_wei),
            fees=Fees(max_fee_wei=last.max_fee_wei, tip_wei=last.tip_wei),
            plan=transaction.plan_of(last),
        )
        entry = Signed(
            nonce=nonce,
            data=transaction.data,
            value_wei=transaction.value_wei,
            draw_wei=transaction.draw_wei,
            gas=transaction.gas,
            block=current.view.head,
            attempt=self._attempt(0, nonce, draft),
            items=(),
        )
        await self._store_and_send(current, entry)
        return None
