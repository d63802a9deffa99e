"""Read-only diagnosis of failed batches. Each intent is already satisfied, invalid, or due for a retry.

A dry run (``eth_call``) identifies an invalid item from the contract's custom error, and is then repeated without that
item. The only item in a batch is blamed even if the error does not name it. No item is blamed for insufficient funds.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from rendezvous.chain import escrow
from rendezvous.chain.compose import Balances, chain_task, channels_of, compose, count_halvings, is_met
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.escrow import ChainTask, ContractError, TaskState
from rendezvous.chain.view import ChainView
from rendezvous.ledger.money.ops import Intent, IntentKind, ItemOutcome, NextStep, Transaction
from swarm.eth.vouchers import Channel
from swarm.model import Address

#: Initial retry delay for an invalid intent, and its multiplier per attempt.
RETRY_S: Final = 15.0
RETRY_FACTOR: Final = 4
#: The delay after an unexplained revert doubles up to this many times, to 16 minutes. Each retry costs gas.
MAX_REVERT_DOUBLINGS: Final = 6
#: Error messages that nodes use for insufficient funds.
_INSUFFICIENT_FUNDS: Final = ("insufficient funds", "doesn't have enough funds")


async def took_effect(chain: PayerOnChain, transaction: Transaction, view: ChainView) -> bool:
    """Return True if any attempt of this transaction emitted a contract event."""
    logs = await chain.logs(max(0, transaction.signed_block), view.head)
    hashes = {attempt.hash for attempt in transaction.attempts}
    return any(log["transactionHash"] in hashes for log in logs)


async def fetch_channels(chain: PayerOnChain, intents: Sequence[Intent], view: ChainView) -> dict[Address, Channel]:
    """Fetch the intents' channels at the latest final block.

    A channel has at most one open funding, so none of our unconfirmed transactions can add to it.
    """
    return await chain.channels(channels_of(intents), max(0, view.final))


async def diagnose(chain: PayerOnChain, intents: Sequence[Intent], view: ChainView) -> list[ItemOutcome]:
    """Return an outcome for each intent in a failed batch.

    Node errors propagate, so no intent is blamed for them.
    """
    balances = Balances(wallet_wei=view.wallet_wei, escrow_wei=view.escrow_wei)
    channels = await fetch_channels(chain, intents, view)
    task_intents = [intent for intent in intents if intent.is_for_task]
    tasks = await chain.tasks(map(chain_task, task_intents), max(0, view.final))
    done = {intent.n for intent, task in zip(task_intents, tasks, strict=True) if _is_satisfied(intent, task)}
    done |= {intent.n for intent in intents if is_met(intent, balances, channels)}
    outcomes = [already_satisfied(intent) for intent in intents if intent.n in done]
    remaining = [intent for intent in intents if intent.n not in done]
    while remaining:
        error = await _dry_run(chain, remaining, balances, view, channels)
        if error is None:
            return outcomes + [ItemOutcome(n=intent.n, verdict=NextStep.AGAIN) for intent in remaining]
        invalid = remaining if len(remaining) == 1 and not _is_funds_error(error) else _named_by(error, remaining)
        if not invalid:
            return outcomes + [_postpone(intent, error) for intent in remaining]
        outcomes += [_blame(intent, error) for intent in invalid]
        remaining = [intent for intent in remaining if intent not in invalid]
    return outcomes


async def diagnose_revert(
    chain: PayerOnChain, intents: Sequence[Intent], view: ChainView, *, earlier_reverts: int
) -> list[ItemOutcome]:
    """Return an outcome for each intent in a batch that was mined and reverted.

    If the dry run finds nothing wrong, as after running out of gas, the same batch would probably revert again. It is
    therefore delayed and split.
    """
    outcomes = await diagnose(chain, intents, view)
    if any(outcome.verdict is not NextStep.AGAIN or outcome.note for outcome in outcomes):
        return outcomes
    return [
        ItemOutcome(
            n=intent.n,
            verdict=NextStep.DELAYED,
            note="its transaction reverted, although a dry run succeeds",
            retry_after_s=RETRY_S * 2 ** min(earlier_reverts, MAX_REVERT_DOUBLINGS),
            halvings=count_halvings(intent, batch_items=len(intents)),
        )
        for intent in intents
    ]


async def _dry_run(
    chain: PayerOnChain,
    intents: Sequence[Intent],
    balances: Balances,
    view: ChainView,
    channels: Mapping[Address, Channel],
) -> ContractError | str | None:
    """Simulate the batch. Return its error, or None if it would succeed."""
    call = compose(intents, balances, sender=chain.payer, timestamp=view.timestamp, channels=channels)
    if len(call.intents) < len(intents):
        return "insufficient funds"
    error = await chain.dry_run(call.data, value_wei=call.value_wei)
    return None if error is None else escrow.decode_error(error.data) or error.message


def is_empty_wallet(message: str) -> bool:
    """Return True if a node's error message reports insufficient funds."""
    return any(phrase in message.lower() for phrase in _INSUFFICIENT_FUNDS)


def _is_satisfied(intent: Intent, task: ChainTask) -> bool:
    if intent.kind is IntentKind.CREATE:
        # The task may even be settled, if the ledger was restored from a backup that predates its funding.
        return (
            task.reward_wei == intent.amount_wei if task.state is TaskState.OPEN else task.state is not TaskState.NONE
        )
    if intent.kind is IntentKind.COMPLETE:
        return task.state is TaskState.PAID  # if another worker got the reward, the import of its event corrects this
    return task.state in (TaskState.FAILED, TaskState.REFUNDED)


def _named_by(error: ContractError | str, intents: Sequence[Intent]) -> list[Intent]:
    """Return the intents whose task or channel appears in the error."""
    if isinstance(error, str):
        return []
    return [
        intent
        for intent in intents
        if (intent.is_for_task and chain_task(intent) == error.task)
        or (intent.payee is not None and intent.payee == error.payee)
    ]


def _is_funds_error(error: ContractError | str) -> bool:
    return is_empty_wallet(error) if isinstance(error, str) else error.name == "InsufficientBalance"


def already_satisfied(intent: Intent) -> ItemOutcome:
    """Return the outcome for an intent that is already satisfied."""
    return ItemOutcome(n=intent.n, verdict=NextStep.DONE)


def _blame(intent: Intent, error: ContractError | str) -> ItemOutcome:
    retry_after_s = RETRY_S * RETRY_FACTOR**intent.tries
    return ItemOutcome(n=intent.n, verdict=NextStep.NAMED, note=str(error), retry_after_s=retry_after_s)


def _postpone(intent: Intent, error: ContractError | str) -> ItemOutcome:
    if _is_funds_error(error):
        return ItemOutcome(n=intent.n, verdict=NextStep.AGAIN, note=str(error), retry_after_s=RETRY_S)
    return ItemOutcome(n=intent.n, verdict=NextStep.DELAYED, note=str(error), retry_after_s=RETRY_S, halvings=1)
