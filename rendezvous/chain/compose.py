"""Intents into one call of the contract, as far as they can be paid for; and which of them are true already. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import attrs

from rendezvous.chain import escrow
from rendezvous.money.ops import Intent, IntentKind
from swarm.eth.vouchers import Channel, chain_task_id
from swarm.model import Address, Wei

#: Items of one transaction (`escrow.md` §7: measured ceilings with a margin).
BATCH_MOST: Final[Mapping[str, int]] = {
    "create": 500,
    "settle": 200,
    "deposit": 1,
    "withdraw": 1,
    "fund": 500,
    "exit": 1_000,
    "close": 1_000,
    "payout": 150,
}
#: A task's deadline is long: what it buys the worker is that money leaves by a verdict, not by the clock. 90 days.
DEADLINE_S: Final = 90 * 86_400
#: What is about a channel: whether it is met is read there before it is signed.
CHANNEL_KINDS: Final = frozenset({IntentKind.FUND, IntentKind.EXIT, IntentKind.CLOSE, IntentKind.PAYOUT})


@attrs.frozen(kw_only=True)
class Purse:
    """What can be spent: the wallet's ether, and the balance in the contract, less what is under way."""

    wallet_wei: Wei
    escrow_wei: Wei


@attrs.frozen
class Composed:
    """A call to the contract for some intents, in the order of the call's items.

    Args:
        value_wei: the ether that goes along.
        draw_wei: what it takes from the balance in the contract.
    """

    intents: tuple[Intent, ...]
    data: bytes
    value_wei: Wei = attrs.field(default=0, kw_only=True)
    draw_wei: Wei = attrs.field(default=0, kw_only=True)


def batches(queued: Sequence[Intent], *, by: float) -> list[tuple[Intent, ...]]:
    """What may share a transaction: full batches, and those with an intent made by then; that of the oldest first."""
    groups: dict[tuple[str, Wei, int], list[Intent]] = {}
    for intent in queued:
        reward_wei = intent.amount_wei if intent.kind is IntentKind.CREATE else 0
        most = max(1, BATCH_MOST[intent.kind.slot] >> intent.delays)
        batch = groups.setdefault((intent.kind.slot, reward_wei, most), [])
        if len(batch) < most:
            batch.append(intent)
    return [
        tuple(batch)
        for (_slot, _reward_wei, most), batch in groups.items()
        if len(batch) >= most or min(intent.created_at for intent in batch) <= by
    ]


def channels_of(intents: Iterable[Intent]) -> list[Address]:
    """Whose channels have to be known before something is said of these intents."""
    return [_payee(intent) for intent in intents if intent.kind in CHANNEL_KINDS]


def is_met(intent: Intent, purse: Purse, channels: Mapping[Address, Channel]) -> bool:
    """Whether a balance or channel is as an intent about it wants it already."""
    if intent.kind is IntentKind.DEPOSIT:
        return purse.escrow_wei >= intent.amount_wei
    if intent.kind not in CHANNEL_KINDS:
        return False
    channel = channels[_payee(intent)]
    if intent.kind is IntentKind.FUND:
        return channel.held_wei >= intent.amount_wei
    if intent.kind is IntentKind.PAYOUT:
        return not channel.due_wei(intent.amount_wei)
    closing = channel.exit_at != 0
    # Nothing locked is nothing to take back; and a funding ends an exit: whoever asked for that must ask again.
    return not channel.locked_wei or (closing if intent.kind is IntentKind.EXIT else not closing)


def compose(
    intents: Sequence[Intent],
    purse: Purse,
    *,
    sender: Address,
    timestamp: int,
    channels: Mapping[Address, Channel],
) -> Composed:
    """The call that makes these intents true, or those of them that can be paid for.

    Args:
        intents: of one kind, or settling ones; creates of one reward. None is met.
        purse: what can be spent.
        sender: who calls.
        timestamp: of the newest block, Unix seconds.
        channels: those that the intents are about, as a final block has them.
    """
    first = intents[0]
    match first.kind:
        case IntentKind.CREATE:
            chosen, paid = _affordable([(each, each.amount_wei) for each in intents], purse)
            tasks = [chain_task(each) for each in chosen]
            return Composed(chosen, escrow.call("createBatch", tasks, first.amount_wei, timestamp + DEADLINE_S), **paid)
        case IntentKind.FUND:
            missing_wei = {each.n: each.amount_wei - channels[_payee(each)].held_wei for each in intents}
            chosen, paid = _affordable([(each, missing_wei[each.n]) for each in intents], purse)
            return Composed(
                chosen, escrow.call("fund", [(_payee(each), missing_wei[each.n]) for each in chosen]), **paid
            )
        case IntentKind.EXIT:
            return Composed(tuple(intents), escrow.call("startExit", channels_of(intents)))
        case IntentKind.CLOSE:
            return Composed(tuple(intents), escrow.call("finishExit", channels_of(intents)))
        case IntentKind.PAYOUT:
            owed = [(_payee(each), each.amount_wei, bytes.fromhex(each.output or "")) for each in intents]
            return Composed(tuple(intents), escrow.call("settleBatch", owed))
        case IntentKind.DEPOSIT:
            return Composed(tuple(intents), escrow.call("deposit"), value_wei=first.amount_wei - purse.escrow_wei)
        case IntentKind.WITHDRAW:
            data = escrow.call("withdraw", first.payee or sender, first.amount_wei)
            return Composed(tuple(intents), data, draw_wei=first.amount_wei)
        case IntentKind.COMPLETE | IntentKind.FAIL:
            # by payee: consecutive items of one are one payment
            ordered = tuple(sorted(intents, key=lambda each: (each.payee or "", each.n)))
            return Composed(ordered, escrow.call("completeBatch", list(map(_completion, ordered))))


def _affordable(priced: Iterable[tuple[Intent, Wei]], purse: Purse) -> tuple[tuple[Intent, ...], dict[str, Wei]]:
    """Those intents that there is money for, and where it is taken from: the balance in the contract goes first."""
    escrow_wei = max(0, purse.escrow_wei)
    left_wei = escrow_wei + max(0, purse.wallet_wei)
    total_wei, chosen = 0, []
    for intent, price_wei in priced:
        if total_wei + price_wei <= left_wei:
            total_wei += price_wei
            chosen.append(intent)
    draw_wei = min(total_wei, escrow_wei)
    return tuple(chosen), {"value_wei": total_wei - draw_wei, "draw_wei": draw_wei}


def chain_task(intent: Intent) -> bytes:
    """The id that the contract knows an intent's task by."""
    return chain_task_id(intent.task or "", intent.generation or 0)


def _payee(intent: Intent) -> Address:
    return intent.payee or escrow.NO_ADDRESS


def _completion(intent: Intent) -> tuple[bytes, Address, bytes, bool]:
    """The verdict on one task: task, assignee, output, success."""
    if intent.kind is IntentKind.FAIL:
        return chain_task(intent), escrow.NO_ADDRESS, bytes(32), False
    output = escrow.output_digest(intent.output) if intent.output else bytes(32)
    return chain_task(intent), _payee(intent), output, True
