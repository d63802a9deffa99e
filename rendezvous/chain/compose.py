"""Pure functions that batch intents into contract calls, within the available funds."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import attrs

from rendezvous.chain import escrow
from rendezvous.ledger.money.ops import Intent, IntentKind
from swarm.eth.vouchers import Channel, chain_task_id
from swarm.model import Address, Wei

#: Items per transaction: the measured maximums, less a safety margin.
MAX_BATCH_ITEMS: Final[Mapping[str, int]] = {
    "create": 500,
    "settle": 200,
    "deposit": 1,
    "withdraw": 1,
    "fund": 500,
    "exit": 1_000,
    "close": 1_000,
    "payout": 150,
}
#: A long deadline assures the worker that a reward leaves escrow by an explicit settlement, not by a timeout.
DEADLINE_S: Final = 90 * 86_400
#: One funding locks at most 1/n of the free ether for future tasks, so that other workers can still be funded.
ADVANCE_DIVISOR: Final = 4
#: Kinds of intent that are checked against their channel's state before signing.
CHANNEL_KINDS: Final = frozenset({IntentKind.FUND, IntentKind.EXIT, IntentKind.CLOSE, IntentKind.PAYOUT})


@attrs.frozen(kw_only=True)
class Balances:
    """Spendable funds in the wallet and in escrow, excluding amounts committed to pending transactions."""

    wallet_wei: Wei
    escrow_wei: Wei
    #: The most that channels may lock for future tasks, if that is limited.
    spare_wei: Wei | None = None


@attrs.frozen
class Composed:
    """A contract call and its intents, in the order of the call's items.

    Args:
        value_wei: The ether sent with the call.
        draw_wei: The amount taken from the escrow balance.
    """

    intents: tuple[Intent, ...]
    data: bytes
    value_wei: Wei = attrs.field(default=0, kw_only=True)
    draw_wei: Wei = attrs.field(default=0, kw_only=True)


def batches(queued: Sequence[Intent], *, by: float, tasks_by: float = math.inf) -> list[tuple[Intent, ...]]:
    """Group intents into batches, oldest first.

    A batch is returned only if it is full or contains an intent created at or before ``by``. For the fundings and
    settlements of tasks, ``tasks_by`` applies too.
    """
    groups: dict[tuple[str, Wei, int], list[Intent]] = {}
    for intent in queued:
        reward_wei = intent.amount_wei if intent.kind is IntentKind.CREATE else 0
        limit = _find_batch_limit(intent)
        batch = groups.setdefault((intent.kind.slot, reward_wei, limit), [])
        if len(batch) < limit:
            batch.append(intent)
    ready = []
    for (_slot, _reward_wei, limit), batch in groups.items():
        due_by = min(by, tasks_by) if batch[0].is_for_task else by
        if len(batch) >= limit or min(intent.created_at for intent in batch) <= due_by:
            ready.append(tuple(batch))
    return ready


def _find_batch_limit(intent: Intent, *, halvings: int = 0) -> int:
    return max(1, MAX_BATCH_ITEMS[intent.kind.slot] >> (intent.delays + halvings))


def count_halvings(intent: Intent, *, batch_items: int) -> int:
    """Return how often to halve an intent's batch limit, so that its next batch is at most half as large as this one.

    A batch of 125 fundings is far below the limit of 500, so it takes three halvings to reach 62.
    """
    halvings = 1
    while _find_batch_limit(intent, halvings=halvings) > math.ceil(batch_items / 2):
        halvings += 1
    return halvings


def channels_of(intents: Iterable[Intent]) -> list[Address]:
    """Return the payees whose channel state is needed to evaluate these intents."""
    return [_payee(intent) for intent in intents if intent.kind in CHANNEL_KINDS]


def is_met(intent: Intent, balances: Balances, channels: Mapping[Address, Channel]) -> bool:
    """Return True if a deposit or channel intent is already satisfied."""
    if intent.kind is IntentKind.DEPOSIT:
        return balances.escrow_wei >= intent.amount_wei
    if intent.kind not in CHANNEL_KINDS:
        return False
    channel = channels[_payee(intent)]
    if intent.kind is IntentKind.FUND:
        return channel.held_wei >= intent.amount_wei
    if intent.kind is IntentKind.PAYOUT:
        return not channel.due_wei(intent.amount_wei)
    closing = channel.exit_at != 0
    # An empty channel has nothing to reclaim. Funding cancels an exit, which must then be requested again.
    return not channel.locked_wei or (closing if intent.kind is IntentKind.EXIT else not closing)


def compose(
    intents: Sequence[Intent],
    balances: Balances,
    *,
    sender: Address,
    timestamp: int,
    channels: Mapping[Address, Channel],
) -> Composed:
    """Build the call that executes these intents, or as many of them as the funds cover.

    Args:
        intents: Unsatisfied intents of one slot. Task fundings must all have the same reward.
        balances: The spendable funds.
        sender: The calling account.
        timestamp: The latest block's Unix time.
        channels: The state of the intents' channels at a final block.
    """
    first = intents[0]
    match first.kind:
        case IntentKind.CREATE:
            chosen, amounts = _affordable([(intent, intent.amount_wei) for intent in intents], balances)
            tasks = [chain_task(intent) for intent in chosen]
            return Composed(
                chosen, escrow.call("createBatch", tasks, first.amount_wei, timestamp + DEADLINE_S), **amounts
            )
        case IntentKind.FUND:
            return _compose_top_ups(intents, balances, channels)
        case IntentKind.EXIT:
            return Composed(tuple(intents), escrow.call("startExit", channels_of(intents)))
        case IntentKind.CLOSE:
            return Composed(tuple(intents), escrow.call("finishExit", channels_of(intents)))
        case IntentKind.PAYOUT:
            owed = [(_payee(intent), intent.amount_wei, bytes.fromhex(intent.output or "")) for intent in intents]
            return Composed(tuple(intents), escrow.call("settleBatch", owed))
        case IntentKind.DEPOSIT:
            return Composed(tuple(intents), escrow.call("deposit"), value_wei=first.amount_wei - balances.escrow_wei)
        case IntentKind.WITHDRAW:
            data = escrow.call("withdraw", first.payee or sender, first.amount_wei)
            return Composed(tuple(intents), data, draw_wei=first.amount_wei)
        case IntentKind.COMPLETE | IntentKind.FAIL:
            # Sort by payee: the contract merges consecutive items for one payee into a single payment.
            ordered = tuple(sorted(intents, key=lambda intent: (intent.payee or "", intent.n)))
            return Composed(ordered, escrow.call("completeBatch", list(map(_completion, ordered))))


def _compose_top_ups(intents: Sequence[Intent], balances: Balances, channels: Mapping[Address, Channel]) -> Composed:
    """Fund channels. Their debts come first, smallest first, and future tasks get only a part of what is left."""
    missing_wei = {intent.n: intent.amount_wei - channels[_payee(intent)].held_wei for intent in intents}
    debts_wei = {intent.n: max(0, intent.owed_wei - channels[_payee(intent)].held_wei) for intent in intents}
    available_wei = max(0, balances.escrow_wei) + max(0, balances.wallet_wei)
    spare_wei = max(0, available_wei - sum(debts_wei.values()))
    if balances.spare_wei is not None:
        spare_wei = min(spare_wei, balances.spare_wei)
    advance_wei = spare_wei // (ADVANCE_DIVISOR * len(intents))
    top_ups = []
    for intent in sorted(intents, key=lambda intent: debts_wei[intent.n]):
        amount_wei = min(missing_wei[intent.n], debts_wei[intent.n] + advance_wei, available_wei)
        if amount_wei < missing_wei[intent.n]:
            # Part of a reward covers no voucher. A debt may consist of other rewards, so it is not rounded.
            covered_wei = debts_wei[intent.n] if amount_wei >= debts_wei[intent.n] else 0
            amount_wei -= (amount_wei - covered_wei) % (intent.reward_wei or 1)
        if amount_wei > 0:
            top_ups.append((intent, amount_wei))
            available_wei -= amount_wei
    chosen, amounts = _affordable(top_ups, balances)
    data = escrow.call("fund", [(_payee(intent), amount_wei) for intent, amount_wei in top_ups])
    return Composed(chosen, data, **amounts)


def sum_moved_wei(call: Composed, channels: Mapping[Address, Channel]) -> Wei:
    """Return the ether that a call locks, pays or releases."""
    moved_wei = call.value_wei + call.draw_wei
    for intent in call.intents:
        if intent.kind.slot == "settle":
            moved_wei += intent.amount_wei
        elif intent.kind is IntentKind.PAYOUT:
            moved_wei += channels[_payee(intent)].due_wei(intent.amount_wei)
        elif intent.kind in (IntentKind.EXIT, IntentKind.CLOSE):
            moved_wei += channels[_payee(intent)].locked_wei
    return moved_wei


def _affordable(priced: Iterable[tuple[Intent, Wei]], balances: Balances) -> tuple[tuple[Intent, ...], dict[str, Wei]]:
    """Return the affordable intents and how to split their cost. The escrow balance is spent first."""
    escrow_wei = max(0, balances.escrow_wei)
    available_wei = escrow_wei + max(0, balances.wallet_wei)
    total_wei, chosen = 0, []
    for intent, price_wei in priced:
        if total_wei + price_wei <= available_wei:
            total_wei += price_wei
            chosen.append(intent)
    draw_wei = min(total_wei, escrow_wei)
    return tuple(chosen), {"value_wei": total_wei - draw_wei, "draw_wei": draw_wei}


def chain_task(intent: Intent) -> bytes:
    """Return the on-chain ID of an intent's task."""
    if intent.task is None:
        return bytes.fromhex(intent.key.removeprefix("0x"))
    return chain_task_id(intent.task, intent.generation or 0)


def _payee(intent: Intent) -> Address:
    return intent.payee or escrow.NO_ADDRESS


def _completion(intent: Intent) -> tuple[bytes, Address, bytes, bool]:
    """Return the contract's ``Completion`` struct: task, assignee, output, success."""
    if intent.kind is IntentKind.FAIL:
        return chain_task(intent), escrow.NO_ADDRESS, bytes(32), False
    output = escrow.output_digest(intent.output) if intent.output else bytes(32)
    return chain_task(intent), _payee(intent), output, True
