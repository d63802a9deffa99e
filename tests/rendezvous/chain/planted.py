"""Bugs of the outbox that are planted into a simulated life, to show that the simulation finds them."""

from __future__ import annotations

import copy
from enum import StrEnum

from rendezvous.chain.fees import Fees
from rendezvous.chain.outbox import Outbox
from rendezvous.ledger.db.writer import Sql
from rendezvous.money import journal
from rendezvous.money.ops import Signed, Transaction, TxState


class Bug(StrEnum):
    """What is wrong."""

    #: The sender's epoch doesn't stand in the WHERE of what signs: a paused holder that wakes signs.
    STALE_SIGN = "stale_sign"
    #: What is sent again takes a new nonce, instead of being the bytes that were sent before.
    RESEND_NEW_NONCE = "resend_new_nonce"


_SOUND = (journal.HOLD_SENDER, journal.TAKE_NONCE)


def plant(bug: Bug | None) -> type[Outbox]:
    """Plant a bug into this process, or take out the one before; the sender that goes with it."""
    held, nonce = map(_without_epoch, _SOUND) if bug is Bug.STALE_SIGN else _SOUND
    journal.HOLD_SENDER, journal.TAKE_NONCE = held, nonce  # type: ignore[misc]
    return _ResendsAnew if bug is Bug.RESEND_NEW_NONCE else Outbox


def _without_epoch(statement: Sql) -> Sql:
    condition = "epoch = ?"
    assert condition in statement.sqlite
    changed = copy.copy(statement)
    changed.sqlite = statement.sqlite.replace(condition, "? IS NOT NULL")  # type: ignore[misc]
    return changed


class _ResendsAnew(Outbox):
    async def _resend(self, transaction: Transaction) -> bool:
        if transaction.state is TxState.SIGNED:  # it is sent for the first time
            return await super()._resend(transaction)
        nonce, last = self._book.sender.next_nonce, transaction.attempts[-1]
        fees = Fees(max_fee_wei=last.max_fee_wei, tip_wei=last.tip_wei)
        entry = Signed(
            nonce=nonce,
            data=transaction.data,
            value_wei=transaction.value_wei,
            draw_wei=transaction.draw_wei,
            gas=transaction.gas,
            block=self._view.head,
            attempt=self._attempt(
                0, nonce, transaction.data, value_wei=transaction.value_wei, gas=transaction.gas, fees=fees
            ),
            items=(),
        )
        return await self._store_and_send(entry)
