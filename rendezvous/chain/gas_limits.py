"""Limits on the cost of gas: per transaction, per day, and per requester and day.

A final transaction counts with its fee, and any other with the most that any of its attempts can cost.

The default limits exist to stop waste, so they apply only to *uneconomic* transactions, whose gas costs more than the
ether that they move. A limit that the operator sets applies to all.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from fractions import Fraction
from typing import Final

import attrs

from rendezvous.chain.view import OutboxRules
from rendezvous.ledger.models.admin_ops import AllowanceView
from rendezvous.money.ops import OPERATOR, Backlog, Hold, Intent, IntentKind, TxState
from swarm.eth.amounts import show_wei
from swarm.formatting.shell import quote
from swarm.model import Wei

__all__: list[str] = []

#: Enough for the largest batch at 3 gwei per gas.
DEFAULT_TRANSACTION_WEI: Final = 5 * 10**16
DEFAULT_DAILY_WEI: Final = 10**17
#: The part of a requester's limit that fundings may use. Settling a task takes half as much gas as funding it.
FUNDING_SHARE: Final = Fraction(2, 3)
#: Upper bounds on a batch's gas limit, for use before the node has estimated it.
_ITEM_GAS: Final = {IntentKind.CREATE: 32_000, IntentKind.FAIL: 14_000}
_BATCH_GAS: Final = 120_000


@attrs.frozen(kw_only=True)
class Ceiling:
    """The most that the next transaction's gas may cost, and the limit that determines it."""

    left_wei: Wei
    limit_wei: Wei
    period: str

    @property
    def option(self) -> str:
        return f"--max-gas-per-{self.period}"


class GasBudget:
    """The gas that the limits leave for the next transaction.

    Args:
        rules: The operator's settings.
        backlog: The sender's work, spending and requesters.
        replaced_nonce: The nonce that is being planned. Only one of its attempts can be mined, so none counts.
    """

    def __init__(self, rules: OutboxRules, backlog: Backlog, *, replaced_nonce: int | None = None) -> None:
        self._rules: Final = rules
        self._backlog: Final = backlog
        self._by_owner: Final = Counter(backlog.gas_use.by_owner)
        self._total_wei = self._by_owner.total()
        self._uneconomic_wei = backlog.gas_use.uneconomic_wei
        for tx in backlog.transactions:
            if tx.state is TxState.FINAL or tx.nonce == replaced_nonce:
                continue
            shares: Counter[str] = Counter()
            total_wei = uneconomic_wei = 0
            for attempt in tx.attempts:
                plan = tx.plan_of(attempt)
                cost_wei = plan.gas * attempt.max_fee_wei
                shares |= Counter(plan.divide(cost_wei))
                total_wei = max(total_wei, cost_wei)
                if not plan.is_economic:
                    uneconomic_wei = max(uneconomic_wei, cost_wei)
            self._by_owner.update(shares)
            self._total_wei += total_wei
            self._uneconomic_wei += uneconomic_wei

    # ── the operator's limits ─────────────────────────────────────────────────────────────────────────────────────

    def is_too_large(self, cost_wei: Wei) -> bool:
        """Return True if this cost alone exceeds a configured limit, so that the batch must be split.

        Splitting every batch for the default limits would use them up while prices are high.
        """
        limits = (self._rules.max_transaction_gas_wei, self._rules.max_daily_gas_wei)
        return any(limit_wei is not None and cost_wei > limit_wei for limit_wei in limits)

    def find_ceiling(self, *, is_economic: bool) -> Ceiling | None:
        """Return the lowest limit on a transaction, if any applies."""
        per_transaction_wei = self._rules.max_transaction_gas_wei
        per_day_wei = self._rules.max_daily_gas_wei
        spent_wei = self._total_wei
        if not is_economic and per_transaction_wei is None:
            per_transaction_wei = DEFAULT_TRANSACTION_WEI
        if not is_economic and per_day_wei is None:
            per_day_wei = DEFAULT_DAILY_WEI
            spent_wei = self._uneconomic_wei
        ceilings = []
        if per_transaction_wei is not None:
            ceilings.append(Ceiling(left_wei=per_transaction_wei, limit_wei=per_transaction_wei, period="transaction"))
        if per_day_wei is not None:
            ceilings.append(Ceiling(left_wei=max(0, per_day_wei - spent_wei), limit_wei=per_day_wei, period="day"))
        return min(ceilings, key=lambda ceiling: ceiling.left_wei, default=None)

    # ── requesters' limits ────────────────────────────────────────────────────────────────────────────────────────

    def select(self, intents: Sequence[Intent], *, cost_wei: Wei) -> list[Intent]:
        """Return the intents of a batch with this cost that their requesters' limits allow."""
        item_wei = -(-cost_wei // max(1, len(intents)))
        return self._select(intents, item_wei=dict.fromkeys(IntentKind, item_wei), batch_wei=0)

    def list_max_costs_wei(self, intents: Sequence[Intent]) -> list[Wei]:
        """Return the most that a batch may cost under the limit of each requester whose items can wait."""
        counts = Counter(intent.owner for intent in intents)
        limited = {(intent.owner, intent.kind) for intent in intents if intent.can_wait}
        return [
            (self._limit_for_kind_wei(owner, kind) - self._by_owner[owner]) * len(intents) // counts[owner]
            for owner, kind in limited
            if owner is not None
        ]

    def select_queued(self, fee_wei: Wei) -> list[Intent]:
        """Return the queued intents that their requesters' limits allow at this fee per gas."""
        item_wei = {kind: gas * fee_wei for kind, gas in _ITEM_GAS.items()}
        return self._select(self._backlog.queued, item_wei=item_wei, batch_wei=_BATCH_GAS * fee_wei)

    def _select(self, intents: Sequence[Intent], *, item_wei: dict[IntentKind, Wei], batch_wei: Wei) -> list[Intent]:
        used = Counter(self._by_owner)
        for intent in intents:
            if intent.owner is not None and not intent.can_wait:
                used[intent.owner] += item_wei.get(intent.kind, 0)
        selected = []
        for intent in intents:
            if intent.owner is not None and intent.can_wait:
                limit_wei = self._limit_for_kind_wei(intent.owner, intent.kind)
                if used[intent.owner] + item_wei[intent.kind] + batch_wei > limit_wei:
                    continue
                used[intent.owner] += item_wei[intent.kind]
            selected.append(intent)
        return selected

    def find_holds(self, fee_wei: Wei) -> dict[str, Hold]:
        """Return the requesters whose paid tasks must wait at this fee per gas."""
        holds = {}
        selected = {intent.n for intent in self.select_queued(fee_wei)}
        unfunded = [each for each in self._backlog.queued if each.kind is IntentKind.CREATE and each.n not in selected]
        for owner in {intent.owner for intent in unfunded if intent.owner is not None}:
            holds[owner] = self._describe_hold(owner, includes_funded=False)
        for owner, used_wei in self._by_owner.items():
            if owner != OPERATOR and used_wei >= self._limit_wei(owner):
                holds[owner] = self._describe_hold(owner, includes_funded=True)
        return holds

    def _limit_wei(self, owner: str) -> Wei:
        allowance = self._backlog.allowances.get(owner) or AllowanceView(owner=owner, granted_wei=0, spent_wei=0)
        return allowance.daily_gas_wei

    def _limit_for_kind_wei(self, owner: str, kind: IntentKind) -> Wei:
        return int(self._limit_wei(owner) * (FUNDING_SHARE if kind is IntentKind.CREATE else 1))

    def _describe_hold(self, owner: str, *, includes_funded: bool) -> Hold:
        return Hold(
            message=f"paid tasks are waiting, because their gas could exceed {owner}'s limit of "
            f"{show_wei(self._limit_wei(owner))} a day",
            hint=f"they continue when the limit allows; the operator can raise it with: swarm-root keys allowance "
            f"{quote(owner)} --gas AMOUNT",
            includes_funded=includes_funded,
        )
