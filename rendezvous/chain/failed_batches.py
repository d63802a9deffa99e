"""What becomes of the intents of a batch that failed: true already, to blame, or to be tried again. It only reads.

A dry run of the batch (``eth_call``) names the bad item by the contract's custom error; without it the rest is run
again. An item that is alone in its batch needs no name. What is the wallet's fault is nobody's.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from rendezvous.chain import escrow
from rendezvous.chain.compose import Purse, chain_task, channels_of, compose, is_met
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.escrow import ChainTask, ContractError, TaskState
from rendezvous.chain.view import ChainView
from rendezvous.money.ops import Intent, IntentKind, ItemOutcome, Transaction, Verdict
from swarm.errors import RpcSaid
from swarm.eth.json_rpc import is_execution_error
from swarm.eth.vouchers import Channel
from swarm.model import Address

#: An intent that was named waits before it is tried again, seconds; four times as long at each further try.
RETRY_S: Final = 15.0
RETRY_FACTOR: Final = 4
#: Node's words for an empty wallet.
_EMPTY: Final = ("insufficient funds", "doesn't have enough funds")


class Judge:
    """Judges batches of one payer's."""

    def __init__(self, chain: PayerOnChain) -> None:
        self._chain: Final = chain

    async def took_effect(self, transaction: Transaction, view: ChainView) -> bool:
        """Whether an event of the contract comes from an attempt of this transaction."""
        logs = await self._chain.logs(max(0, transaction.signed_block), view.head)
        ours = {attempt.hash for attempt in transaction.attempts}
        return any(each["transactionHash"] in ours for each in logs)

    async def channels(self, intents: Sequence[Intent], view: ChainView) -> dict[Address, Channel]:
        """The channels that these intents are about, on a final block.

        Of a channel there is one open funding at most, so nothing of ours that isn't final adds to it.
        """
        return await self._chain.channels(channels_of(intents), max(0, view.final))

    async def cure(self, intents: Sequence[Intent], view: ChainView) -> list[ItemOutcome]:
        """What becomes of each intent of a batch that failed; where the node can't say, none is to blame for that."""
        purse = Purse(wallet_wei=view.wallet_wei, escrow_wei=view.escrow_wei)
        channels = await self.channels(intents, view)
        about = [intent for intent in intents if intent.task is not None]
        found = await self._chain.tasks(map(chain_task, about), max(0, view.final))
        done = {intent.n for intent, task in zip(about, found, strict=True) if _is_settled(intent, task)}
        done |= {intent.n for intent in intents if is_met(intent, purse, channels)}
        outcomes = [true_already(intent) for intent in intents if intent.n in done]
        left = [intent for intent in intents if intent.n not in done]
        while left:
            error = await self._dry_run(left, purse, view, channels)
            if error is None:
                return outcomes + [ItemOutcome(n=intent.n, verdict=Verdict.AGAIN) for intent in left]
            bad = left if len(left) == 1 and not _is_about_money(error) else _named_by(error, left)
            if not bad:
                return outcomes + [_later(intent, error) for intent in left]
            outcomes += [_named(intent, error) for intent in bad]
            left = [intent for intent in left if intent not in bad]
        return outcomes

    async def _dry_run(
        self, intents: Sequence[Intent], purse: Purse, view: ChainView, channels: Mapping[Address, Channel]
    ) -> ContractError | str | None:
        """What the chain would say to this batch now; None where it would take it."""
        call = compose(intents, purse, sender=self._chain.payer, timestamp=view.timestamp, channels=channels)
        if len(call.intents) < len(intents):
            return "insufficient funds"
        request = {"from": self._chain.payer, "to": self._chain.contract, "data": "0x" + call.data.hex()}
        try:
            await self._chain.rpc.call("eth_call", {**request, "value": hex(call.value_wei)}, "latest")
        except RpcSaid as fault:
            if not is_execution_error(fault):
                raise
            return escrow.decode_error(fault.data) or fault.message
        return None


def is_empty_wallet(words: str) -> bool:
    """Whether a node says that the wallet can't pay."""
    return any(each in words.lower() for each in _EMPTY)


def _is_settled(intent: Intent, task: ChainTask) -> bool:
    """Whether the contract has a task as an intent about it wants it already."""
    if intent.kind is IntentKind.CREATE:
        # or settled since: this ledger was restored from a backup of before it was funded
        return (
            task.reward_wei == intent.amount_wei if task.state is TaskState.OPEN else task.state is not TaskState.NONE
        )
    if intent.kind is IntentKind.COMPLETE:
        return task.state is TaskState.PAID
    return task.state in (TaskState.FAILED, TaskState.REFUNDED)


def _named_by(error: ContractError | str, intents: Sequence[Intent]) -> list[Intent]:
    """Those intents whose task or channel an error names."""
    if isinstance(error, str):
        return []
    return [
        intent
        for intent in intents
        if (intent.task is not None and chain_task(intent) == error.task)
        or (intent.payee is not None and intent.payee == error.payee)
    ]


def _is_about_money(error: ContractError | str) -> bool:
    """Whether it is the wallet's fault, not the item's."""
    return is_empty_wallet(error) if isinstance(error, str) else error.name == "InsufficientBalance"


def true_already(intent: Intent) -> ItemOutcome:
    """The verdict on what is true already."""
    return ItemOutcome(n=intent.n, verdict=Verdict.DONE)


def _named(intent: Intent, error: ContractError | str) -> ItemOutcome:
    retry_after_s = RETRY_S * RETRY_FACTOR**intent.tries
    return ItemOutcome(n=intent.n, verdict=Verdict.NAMED, note=str(error), retry_after_s=retry_after_s)


def _later(intent: Intent, error: ContractError | str) -> ItemOutcome:
    verdict = Verdict.AGAIN if _is_about_money(error) else Verdict.DELAYED
    return ItemOutcome(n=intent.n, verdict=verdict, note=str(error), retry_after_s=RETRY_S)
