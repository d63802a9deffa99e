"""The price of each attempt, which follows the market.

A mempool accepts a replacement only if its tip is higher, so each one uses up part of a limited range. A transaction
that is merely slow may use the lower part. The rest is kept for replacing one that the base fee has overtaken. The
last replacement offers the highest maximum fee that the limits allow, because no other can follow it.
"""

from __future__ import annotations

from typing import Final

import attrs

from rendezvous.chain.fees import HEADROOM, Fees, bump, first_fees, min_replacement, replacement_fees
from rendezvous.chain.view import ChainView, OutboxRules
from rendezvous.ledger.money.ops import Attempt, Plan, Transaction
from swarm.errors import RpcError
from swarm.eth.json_rpc import is_rate_limited, least_tip_wei
from swarm.model import Wei

#: The highest tip, as a multiple of the highest that the node has suggested or required for the transaction.
MAX_TIP_MULTIPLE: Final = 3
#: The same for a transaction that could be mined as it is.
SLOW_TIP_MULTIPLE: Final = 2
#: Errors meaning that the transaction may already be pending or mined. A lookup by hash decides.
_ALREADY_KNOWN: Final = ("known transaction", "already known", "nonce too low", "already imported")


@attrs.frozen(kw_only=True)
class Rejection:
    """A node's refusal of a transaction.

    Args:
        is_outbid: The mempool has another transaction with the same nonce.
        required_tip_wei: The minimum tip, if the node stated one.
    """

    is_outbid: bool = False
    required_tip_wei: Wei = 0


@attrs.frozen(kw_only=True)
class Offer:
    """The fees per gas for an attempt.

    Args:
        tip_wei: The priority fee.
        max_fee_wei: The maximum fee, if the wallet and the gas limits allow it.
        least_fee_wei: The lowest maximum fee that is worth signing.
        market_tip_wei: See ``Plan``.
    """

    tip_wei: Wei
    max_fee_wei: Wei
    least_fee_wei: Wei
    market_tip_wei: Wei


def read_rejection(error: RpcError, attempt: Attempt) -> Rejection | None:
    """Interpret a node's response to an attempt. Return None if it says nothing against the attempt itself."""
    message = error.message.lower()
    if is_rate_limited(error) or any(phrase in message for phrase in _ALREADY_KNOWN):
        return None
    required_tip_wei = least_tip_wei(error) or 0
    if "underpriced" in message and not attempt.tip_wei:
        required_tip_wei = max(required_tip_wei, 1)
    return Rejection(is_outbid="replacement transaction" in message, required_tip_wei=required_tip_wei)


def price_first(view: ChainView, rules: OutboxRules, *, required_tip_wei: Wei = 0) -> Offer | None:
    """Return the market's fees, or None if they exceed the operator's cap."""
    tip_wei = max(view.tip_wei, required_tip_wei)
    fees = first_fees(base_fee_wei=view.base_fee_wei, tip_wei=tip_wei, cap_wei=rules.max_fee_wei)
    if fees is None:
        return None
    return Offer(
        tip_wei=tip_wei,
        max_fee_wei=fees.max_fee_wei,
        least_fee_wei=view.base_fee_wei + tip_wei,
        market_tip_wei=tip_wei,
    )


def price_replacement(
    transaction: Transaction, view: ChainView, rules: OutboxRules, rejection: Rejection | None
) -> Offer | None:
    """Return the fees for a transaction's next attempt, or None if it must wait.

    Args:
        transaction: A transaction that is rejected or slow.
        view: The chain's current state.
        rules: The operator's settings.
        rejection: The node's response to the last attempt, if it refused it.
    """
    last = transaction.attempts[-1]
    market = price_first(view, rules, required_tip_wei=rejection.required_tip_wei if rejection else 0)
    if market is None:
        return None
    market = attrs.evolve(market, market_tip_wei=max(market.tip_wei, transaction.plan_of(last).market_tip_wei))
    rivals = [attempt for attempt in transaction.attempts if attempt.hash in view.known]
    if rejection is not None and not rivals:
        return _outbid_lost(last, market, view, rules) if rejection.is_outbid else market
    if rejection is None or rejection.is_outbid:
        rivals.append(last)  # a private mempool does not show what it has accepted
    rival = Fees(
        max_fee_wei=max(attempt.max_fee_wei for attempt in rivals), tip_wei=max(attempt.tip_wei for attempt in rivals)
    )
    return _outbid(rival, market, view, rules)


def _outbid(rival: Fees, market: Offer, view: ChainView, rules: OutboxRules) -> Offer | None:
    is_underpriced = rival.max_fee_wei < view.base_fee_wei + min(rival.tip_wei, market.tip_wei)
    multiple = MAX_TIP_MULTIPLE if is_underpriced else SLOW_TIP_MULTIPLE
    fees = replacement_fees(
        rival,
        base_fee_wei=view.base_fee_wei,
        tip_wei=market.tip_wei,
        cap_wei=rules.max_fee_wei,
        max_tip_wei=multiple * market.market_tip_wei,
    )
    if fees is None or (fees.tip_wei == rival.tip_wei and not is_underpriced):
        return None
    is_last = is_underpriced and min_replacement(fees.tip_wei) > MAX_TIP_MULTIPLE * market.market_tip_wei
    return Offer(
        tip_wei=fees.tip_wei,
        max_fee_wei=rules.max_fee_wei if is_last else fees.max_fee_wei,
        least_fee_wei=max(min_replacement(rival.max_fee_wei), market.least_fee_wei, fees.tip_wei),
        market_tip_wei=market.market_tip_wei,
    )


def _outbid_lost(last: Attempt, market: Offer, view: ChainView, rules: OutboxRules) -> Offer | None:
    """Double the fees to outbid a transaction that the ledger has lost. Its tip was within the same limit."""
    max_tip_wei = min(rules.max_fee_wei, bump(MAX_TIP_MULTIPLE * market.market_tip_wei))
    tip_wei = min(max_tip_wei, max(2 * last.tip_wei, market.tip_wei))
    max_fee_wei = min(rules.max_fee_wei, max(2 * last.max_fee_wei, HEADROOM * view.base_fee_wei + tip_wei))
    if tip_wei <= last.tip_wei and max_fee_wei <= last.max_fee_wei:
        return None
    least_fee_wei = min(max_fee_wei, max(bump(last.max_fee_wei), market.least_fee_wei, tip_wei))
    return Offer(
        tip_wei=tip_wei, max_fee_wei=max_fee_wei, least_fee_wei=least_fee_wei, market_tip_wei=market.market_tip_wei
    )


def is_repetition(transaction: Transaction, plan: Plan, fees: Fees) -> bool:
    """Return True if a plan is so close to the last attempt that a node would reject it for the same reason."""
    last = transaction.attempts[-1]
    previous = transaction.plan_of(last)
    return (
        len(plan.items) == len(previous.items)
        and fees.tip_wei <= last.tip_wei
        and _is_within_one_step(plan.gas, previous.gas)
        and _is_within_one_step(fees.max_fee_wei, last.max_fee_wei)
    )


def _is_within_one_step(first: int, second: int) -> bool:
    return max(first, second) <= bump(min(first, second))
