"""The planning of one attempt: the largest call that fits a block, the wallet and the requesters' gas limits."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from rendezvous.chain.compose import Balances, Composed, compose, is_met, sum_moved_wei
from rendezvous.chain.contract import MAX_GAS, PayerOnChain, add_gas_margin, choose_gas_limit
from rendezvous.chain.failed_batches import is_empty_wallet
from rendezvous.chain.fees import HEADROOM, Fees
from rendezvous.chain.gas_limits import DEFAULT_TRANSACTION_WEI, Ceiling, GasBudget
from rendezvous.chain.replacement import Offer
from rendezvous.chain.view import AlertCondition, ChainAlertCode, ChainView
from rendezvous.ledger.money.gas import describe_spending
from rendezvous.ledger.money.ops import Hold, Intent, Plan
from swarm.errors import RpcError
from swarm.eth.amounts import format_eth, show_wei
from swarm.eth.json_rpc import is_execution_error
from swarm.eth.vouchers import Channel
from swarm.model import Address, Wei

_NO_OP: Final = Composed((), b"")


@attrs.frozen(kw_only=True)
class Draft:
    """An attempt that is ready to be signed."""

    call: Composed
    fees: Fees
    plan: Plan


@attrs.frozen(kw_only=True)
class FailedCall:
    """A call that the contract would reject."""

    intents: tuple[Intent, ...]
    message: str


@attrs.frozen(kw_only=True)
class Shortage:
    """A lack of ether or gas, described for the operator and for requesters."""

    condition: AlertCondition
    hold: Hold


@attrs.frozen(kw_only=True)
class Planner:
    """A planner for one nonce.

    Args:
        chain: Contract queries for the sender.
        view: The chain's current state.
        offer: The fees per gas.
        balances: The funds that other pending transactions leave.
        channels: The state of the intents' channels.
        budget: The gas that the limits leave.
    """

    chain: PayerOnChain
    view: ChainView
    offer: Offer
    balances: Balances
    channels: Mapping[Address, Channel]
    budget: GasBudget

    async def plan(self, intents: Sequence[Intent]) -> Draft | FailedCall | Shortage:
        """Plan a call for as many of a batch's intents as possible. If none is left to do or allowed, it is a no-op."""
        intents = [intent for intent in intents if not is_met(intent, self.balances, self.channels)]
        call = self._compose(intents, self.balances)
        shortage = describe_low_funds(self.chain.payer) if len(call.intents) < len(intents) else None
        while call.intents or shortage is None:
            estimate = await self._estimate(call)
            if isinstance(estimate, FailedCall):
                return describe_low_funds(self.chain.payer) if is_empty_wallet(estimate.message) else estimate
            if estimate is None:
                call = self._compose(halve(call.intents), self.balances)
                continue
            gas = choose_gas_limit(estimate, block_gas=self.view.block_gas)
            allowed = self.budget.select(call.intents, cost_wei=gas * self.offer.least_fee_wei)
            if len(allowed) < len(call.intents):
                call = self._compose(allowed, self.balances)
                continue
            missing_wei = call.value_wei + gas * self.offer.least_fee_wei - self.balances.wallet_wei
            if missing_wei > 0:
                shortage = describe_low_funds(self.chain.payer)
                call = self._economise(call, missing_wei)
                continue
            priced = self._price(call, estimate=estimate, gas=gas)
            if isinstance(priced, Draft):
                return priced
            shortage = describe_limit(priced, cost_wei=gas * self.offer.least_fee_wei)
            call = self._compose(_keep_earned(call.intents), self.balances)
        return shortage

    def _compose(self, intents: Sequence[Intent], balances: Balances) -> Composed:
        if not intents:
            return _NO_OP
        return compose(
            intents, balances, sender=self.chain.payer, timestamp=self.view.timestamp, channels=self.channels
        )

    async def _estimate(self, call: Composed) -> int | FailedCall | None:
        """Return a call's gas, or None if it has several items and is too large for the chain or a limit."""
        can_split = len(call.intents) > 1
        try:
            estimate = await self.chain.estimate_gas(call.data, value_wei=call.value_wei)
        except RpcError as exc:
            if not is_execution_error(exc):
                raise
            # Nodes let a dry run use more gas than a block has.
            if can_split and await self.chain.dry_run(call.data, value_wei=call.value_wei) is None:
                return None
            return FailedCall(intents=call.intents, message=exc.message)
        gas = add_gas_margin(estimate)
        max_gas = min(MAX_GAS, self.view.block_gas)
        if can_split and (gas > max_gas or self.budget.is_too_large(gas * self.offer.least_fee_wei)):
            return None
        return estimate

    def _economise(self, call: Composed, missing_wei: Wei) -> Composed:
        """Return a call that sends less ether or, failing that, uses less gas."""
        cheaper = self._compose(call.intents, attrs.evolve(self.balances, wallet_wei=call.value_wei - missing_wei))
        if cheaper.intents and cheaper.value_wei < call.value_wei:
            return cheaper
        return self._compose(halve(call.intents), self.balances)

    def _price(self, call: Composed, *, estimate: int, gas: int) -> Draft | Ceiling:
        """Lower the maximum fee to what the wallet and the limits allow, or return the limit that prevents that."""
        offer, moved_wei = self.offer, sum_moved_wei(call, self.channels)
        is_economic = estimate * (self.view.base_fee_wei + offer.tip_wei) <= moved_wei
        max_costs_wei = [self.balances.wallet_wei - call.value_wei, *self.budget.list_max_costs_wei(call.intents)]
        if is_economic:  # it has no default ceiling, but the maximum fee of a last replacement needs one
            max_costs_wei.append(max(moved_wei + DEFAULT_TRANSACTION_WEI, gas * HEADROOM * offer.least_fee_wei))
        ceiling = self.budget.find_ceiling(is_economic=is_economic)
        if ceiling is not None:
            if gas * offer.least_fee_wei > ceiling.left_wei:
                return ceiling
            max_costs_wei.append(ceiling.left_wei)
        max_fee_wei = min(offer.max_fee_wei, min(max_costs_wei) // gas)
        plan = Plan(
            items=tuple(intent.n for intent in call.intents),
            gas=gas,
            market_tip_wei=offer.market_tip_wei,
            is_economic=is_economic,
            owners=dict(Counter(intent.owner for intent in call.intents if intent.owner is not None)),
        )
        return Draft(call=call, fees=Fees(max_fee_wei=max_fee_wei, tip_wei=offer.tip_wei), plan=plan)


def halve(intents: Sequence[Intent]) -> Sequence[Intent]:
    return intents[: len(intents) // 2]


def _keep_earned(intents: Sequence[Intent]) -> Sequence[Intent]:
    """Return a smaller batch that workers are waiting for."""
    earned = [intent for intent in intents if not intent.can_wait]
    return earned if len(earned) < len(intents) else halve(earned)


def describe_low_funds(address: Address) -> Shortage:
    return Shortage(
        condition=AlertCondition(
            ChainAlertCode.WALLET_EMPTY,
            f"the wallet {address} has insufficient funds for the rewards and gas that are due",
            f"send ether to {address}; payments resume automatically",
        ),
        hold=Hold(
            message="paid tasks are waiting, because the root's wallet has too little ether to fund them",
            hint=f"they continue when the operator sends ether to {address}",
        ),
    )


def describe_limit(ceiling: Ceiling, *, cost_wei: Wei) -> Shortage:
    limit = f"limit of {show_wei(ceiling.limit_wei)} per {ceiling.period}"
    message = f"sending is paused: the next transaction's gas ({format_eth(cost_wei)}) could exceed the {limit}"
    hint = f"payments resume when the limit allows, or when the root is restarted with a higher {ceiling.option}"
    outlook = f"a transaction needs up to {format_eth(cost_wei)}; the tasks continue when gas prices fall"
    if ceiling.period == "day":
        outlook = describe_spending(ceiling.spent_wei, ceiling.oldest_at)
    return Shortage(
        condition=AlertCondition(ChainAlertCode.GAS_LIMIT, message, hint),
        hold=Hold(
            message=f"paid tasks are waiting, because their gas could exceed the root's {limit}",
            hint=f"{outlook}; the operator can raise the limit with {ceiling.option}",
        ),
    )
