"""The part of the wallet and the gas limits that the root's commitments leave, at the last known price.

The scheduler grants paid tasks only from this part (``ledger.money.headroom``). Transactions that no worker is
waiting for must fit in it too, so that they never take what an earned reward needs.

A task may end up alone in its transactions, so it is counted with their whole cost. Batches cost about a third of
that, and the difference is free again as soon as they are signed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from rendezvous.chain.compose import Composed
from rendezvous.chain.contract import add_gas_margin
from rendezvous.chain.gas_limits import GasBudget
from rendezvous.chain.planner import Shortage, describe_limit, describe_low_funds
from rendezvous.chain.view import AlertCondition, ChainView, OutboxRules
from rendezvous.ledger.money.commitments import Commitments
from rendezvous.ledger.money.gas import round_up_to_gwei
from rendezvous.ledger.money.headroom import (
    COLLATERAL,
    FUNDS,
    GAS,
    REQUESTER,
    UNECONOMIC_GAS,
    WALLET,
    Cost,
    Need,
    describe_requester_limit,
    find_short_limit,
)
from rendezvous.ledger.money.ops import Backlog, Hold, Intent, IntentKind, Limit, LimitsSet, TaskCosts, TxState
from swarm.eth.gas import COMPLETE_BASE_GAS, COMPLETE_GAS, GasPrice, estimate_single_transactions
from swarm.model import Wei

#: More than the contract can hold.
_UNLIMITED_WEI: Final = 2**96
#: A node's estimate, from which the gas limit follows, can exceed the gas that a call uses.
_OVERESTIMATE: Final = 1.25
#: The contract pays only if this much gas is left. A node's estimate includes it, although it is not used.
_PUSH_CHECK_GAS: Final = 76_000


def price_tasks(price: GasPrice) -> TaskCosts:
    """Return the most that each of a task's transactions costs."""
    funding, settlement, top_up = estimate_single_transactions(storage_scale=price.storage_scale)
    largest_gas = max(funding.gas, settlement.gas, top_up.gas)
    estimate = max(round(largest_gas * _OVERESTIMATE), COMPLETE_BASE_GAS + COMPLETE_GAS + _PUSH_CHECK_GAS)
    fee_wei = price.base_fee_wei + price.tip_wei
    return TaskCosts(
        funding_wei=round_up_to_gwei(price.compute_fees(funding)),
        settlement_wei=round_up_to_gwei(price.compute_fees(settlement)),
        top_up_wei=round_up_to_gwei(price.compute_fees(top_up)),
        estimate_wei=round_up_to_gwei(estimate * fee_wei),
        margin_wei=round_up_to_gwei((add_gas_margin(estimate) - largest_gas) * fee_wei),
    )


class Affordability:
    """The ether and gas that are left of each limit.

    Args:
        backlog: The sender's transactions, spending and requesters.
        commitments: The rewards whose transactions are not signed yet.
        view: The chain's last known state.
        price: The last known price.
        rules: The operator's settings.
        funded_ahead: The tasks in escrow that have not been granted.
    """

    def __init__(
        self,
        backlog: Backlog,
        commitments: Commitments,
        *,
        view: ChainView,
        price: GasPrice,
        rules: OutboxRules,
        funded_ahead: Mapping[Need, int],
    ) -> None:
        self._commitments: Final = commitments
        self._costs: Final = price_tasks(price)
        self._left_wei: Final[Counter[str]] = Counter()
        self._holds: Final[dict[str, Hold]] = {}
        self._conditions: Final[dict[str, AlertCondition]] = {}
        self._add_funds(backlog, view, price)
        self._add_gas_limits(backlog, GasBudget(rules, backlog, base_fee_wei=price.base_fee_wei))
        in_flight = [intent for tx in backlog.transactions for intent in tx.intents]
        self._left_wei.subtract(self._sum_amounts(commitments.needs))
        self._left_wei.subtract(self._sum_amounts(self._count_debts([*in_flight, *backlog.queued])))
        being_funded = (each for each in in_flight if each.kind is IntentKind.CREATE and self._find_need(each))
        ahead = Counter(Need(Cost.FUNDED, each.amount_wei, each.owner) for each in being_funded) + Counter(funded_ahead)
        #: The gas for settling the tasks that were funded ahead, which further fundings must leave.
        self._kept_wei: Final = self._sum_amounts(ahead)

    # ── limits ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _add_funds(self, backlog: Backlog, view: ChainView, price: GasPrice) -> None:
        wallet_wei, escrow_wei = view.wallet_wei, view.escrow_wei
        for tx in backlog.transactions:
            if tx.nonce >= view.nonce and tx.state is not TxState.FINAL:
                wallet_wei -= tx.value_wei + tx.gas * tx.attempts[-1].fee_at(price.base_fee_wei)
                escrow_wei -= tx.draw_wei
        shortage = describe_low_funds(backlog.sender.address)
        self._add(FUNDS, wallet_wei + max(0, escrow_wei), shortage)
        self._add(WALLET, wallet_wei, shortage)

    def _add_gas_limits(self, backlog: Backlog, budget: GasBudget) -> None:
        costs = self._costs
        transaction_wei = max(costs.funding_wei, costs.settlement_wei, costs.top_up_wei) + costs.margin_wei
        for name, is_economic in ((GAS, True), (UNECONOMIC_GAS, False)):
            self._left_wei[name] = _UNLIMITED_WEI
            for ceiling in budget.list_ceilings(is_economic=is_economic):
                shortage = describe_limit(ceiling, cost_wei=transaction_wei)
                if ceiling.period == "day":
                    self._add(name, ceiling.left_wei, shortage)
                elif transaction_wei > ceiling.left_wei:
                    self._add(name, 0, shortage)
                    break
        for owner, allowance in backlog.allowances.items():
            left_wei = budget.find_left_wei(owner)
            self._left_wei[REQUESTER + owner] = left_wei
            self._holds[REQUESTER + owner] = describe_requester_limit(
                owner,
                allowance.daily_gas_wei,
                spent_wei=allowance.daily_gas_wei - left_wei,
                oldest_at=backlog.gas_use.oldest_at_by_owner.get(owner),
            )

    def _add(self, name: str, left_wei: Wei, shortage: Shortage) -> None:
        self._left_wei[name] = left_wei
        self._holds[name] = shortage.hold
        self._conditions[name] = shortage.condition

    def _count_debts(self, intents: Iterable[Intent]) -> Counter[Need]:
        owners = {intent.payee: intent.owner for intent in intents if intent.kind is IntentKind.FUND}
        debts = self._commitments.debts_wei.items()
        return Counter(Need(Cost.UNCOVERED, debt_wei, owners.get(payee)) for payee, debt_wei in debts)

    def _sum_amounts(self, needs: Mapping[Need, int]) -> Counter[str]:
        total: Counter[str] = Counter()
        for need, count in needs.items():
            for name, amount_wei in need.list_amounts(self._costs).items():
                total[name] += count * amount_wei
        return total

    def build_update(self) -> LimitsSet | None:
        """Return the journal entry that brings the stored limits up to date, or None if they are."""
        stored = self._commitments.limits
        left_wei = {name: 0 for name in stored if name.startswith(COLLATERAL)} | dict(self._left_wei)
        left_wei |= {COLLATERAL + payee: wei for payee, wei in self._commitments.collateral_wei.items()}
        changed = {}
        for name, wei in left_wei.items():
            reserved_wei = stored[name].reserved_wei if name in stored else 0
            hold = self._holds.get(name) or Hold(message="", hint="")
            limit = Limit(total_wei=reserved_wei + wei, reserved_wei=reserved_wei, hold=hold)
            if limit != stored.get(name):
                changed[name] = limit
        if not changed and self._costs == self._commitments.costs:
            return None
        return LimitsSet(costs=self._costs, limits=changed)

    # ── transactions ──────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def has_commitments(self) -> bool:
        return bool(self._commitments.needs or self._commitments.debts_wei)

    def find_spare_wei(self, *, top_ups: int) -> Wei:
        """Return the ether that a batch of top-ups may lock for future tasks, after its own gas."""
        gas_wei = top_ups * self._costs.top_up_wei + self._costs.margin_wei
        return max(0, self._left_wei[FUNDS] - self._kept_wei[FUNDS] - gas_wei)

    def select(self, queued: Sequence[Intent]) -> list[Intent]:
        """Return the intents that may be signed: first those that workers wait for, then the others that fit."""
        return self._allocate(queued)[0]

    def list_holds(self, queued: Sequence[Intent]) -> dict[str, Hold]:
        """Return the limits that intents or tasks are waiting for, by name."""
        names = self._allocate(queued)[1]
        for need in self._commitments.waiting:
            names.append(find_short_limit(need.list_amounts(self._costs), self._left_wei.__getitem__, self._costs))
        return {name: self._holds[name] for name in names if name in self._holds}

    def list_conditions(self, holds: Iterable[str]) -> list[AlertCondition]:
        """Return the alert conditions of these limits. A requester's limit is no problem of the operator's."""
        return [self._conditions[name] for name in holds if name in self._conditions]

    def sum_unreserved(self, call: Composed) -> dict[str, Wei]:
        """Return what a call takes from the limits, beyond what the commitments have reserved for it."""
        needs = Counter(filter(None, map(self._find_need, call.intents)))
        amounts = self._sum_amounts(needs)
        if call.intents[0].kind is IntentKind.CREATE:  # a task's settlement is reserved when it is granted
            amounts -= self._sum_amounts({need._replace(cost=Cost.FUNDED): count for need, count in needs.items()})
        if call.intents[0].kind is IntentKind.FUND:
            debts_wei = sum(self._commitments.debts_wei.get(intent.payee or "", 0) for intent in call.intents)
            amounts[FUNDS] += max(0, call.value_wei + call.draw_wei - debts_wei)
        return dict(+amounts)

    def _allocate(self, queued: Sequence[Intent]) -> tuple[list[Intent], list[str | None]]:
        """Return the intents that may be signed, and the names of the limits that exclude the others."""
        needs = {intent.n: self._find_need(intent) for intent in queued}
        selected = sorted((each for each in queued if needs[each.n] is None), key=lambda each: each.can_wait)
        left_wei = self._left_wei.copy()
        refused: dict[Need, str | None] = {}

        def add_if_affordable(intent: Intent) -> None:
            need = needs[intent.n]
            if need is None or need in refused:
                return
            amounts = need.list_amounts(self._costs)
            if name := find_short_limit(amounts, left_wei.__getitem__, self._costs):
                refused[need] = name
            else:
                left_wei.subtract(amounts)
                selected.append(intent)

        for intent in queued:
            if intent.kind is IntentKind.FAIL:
                add_if_affordable(intent)
        left_wei.subtract(self._kept_wei)
        for intent in queued:
            if intent.kind is not IntentKind.FAIL:
                add_if_affordable(intent)
        return selected, list(refused.values())

    def _find_need(self, intent: Intent) -> Need | None:
        """Return an intent's cost, or None if it is a commitment or the operator's own request."""
        if intent.kind is IntentKind.FUND and intent.payee not in self._commitments.debts_wei:
            return Need(Cost.UNCOVERED, 0, intent.owner)
        if intent.kind is IntentKind.FAIL:
            return Need(Cost.FUNDED, intent.amount_wei, intent.owner)
        if intent.kind is IntentKind.CREATE and intent.can_wait and not intent.is_promised:
            return Need(Cost.UNFUNDED, intent.amount_wei, intent.owner)
        return None
