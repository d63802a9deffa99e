"""Limits on the cost of gas: per transaction, per day, and per requester and day.

A final transaction counts with its fee, and any other with the most that any of its attempts can cost.

The default limits exist to stop waste, so they apply only to *uneconomic* transactions, whose gas costs more than the
ether that they move. A limit that the operator sets applies to all.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

import attrs

from rendezvous.chain.view import OutboxRules
from rendezvous.ledger.models.admin_ops import AllowanceView
from rendezvous.ledger.money.ops import Backlog, Intent, TxState
from swarm.model import Wei

#: Enough for the largest batch at 3 gwei per gas.
DEFAULT_TRANSACTION_WEI: Final = 5 * 10**16
DEFAULT_DAILY_WEI: Final = 10**17


@attrs.frozen(kw_only=True)
class Ceiling:
    """The most that the next transaction's gas may cost, and the limit that determines it."""

    left_wei: Wei
    limit_wei: Wei
    period: str
    #: The gas that counts against a daily limit, and the time of its oldest final fee.
    spent_wei: Wei = 0
    oldest_at: float | None = None

    @property
    def option(self) -> str:
        return f"--max-gas-per-{self.period}"


class GasBudget:
    """The gas that the limits leave for the next transaction.

    Args:
        rules: The operator's settings.
        backlog: The sender's work, spending and requesters.
        replaced_nonce: The nonce that is being planned. Only one of its attempts can be mined, so none counts.
        base_fee_wei: If given, pending transactions count with their cost at this base fee.
    """

    def __init__(
        self,
        rules: OutboxRules,
        backlog: Backlog,
        *,
        replaced_nonce: int | None = None,
        base_fee_wei: Wei | None = None,
    ) -> None:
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
                cost_wei = plan.gas * (attempt.max_fee_wei if base_fee_wei is None else attempt.fee_at(base_fee_wei))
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
        return min(self.list_ceilings(is_economic=is_economic), key=lambda ceiling: ceiling.left_wei, default=None)

    def list_ceilings(self, *, is_economic: bool) -> list[Ceiling]:
        """Return the limits that apply to a transaction: per transaction, then per day."""
        per_transaction_wei = self._rules.max_transaction_gas_wei
        per_day_wei = self._rules.max_daily_gas_wei
        spent_wei = self._total_wei
        oldest_at = min(self._backlog.gas_use.oldest_at_by_owner.values(), default=None)
        if not is_economic and per_transaction_wei is None:
            per_transaction_wei = DEFAULT_TRANSACTION_WEI
        if not is_economic and per_day_wei is None:
            per_day_wei = DEFAULT_DAILY_WEI
            spent_wei = self._uneconomic_wei
            oldest_at = self._backlog.gas_use.oldest_uneconomic_at
        ceilings = []
        if per_transaction_wei is not None:
            ceilings.append(Ceiling(left_wei=per_transaction_wei, limit_wei=per_transaction_wei, period="transaction"))
        if per_day_wei is not None:
            left_wei = max(0, per_day_wei - spent_wei)
            ceilings.append(
                Ceiling(
                    left_wei=left_wei, limit_wei=per_day_wei, period="day", spent_wei=spent_wei, oldest_at=oldest_at
                )
            )
        return ceilings

    # ── requesters' limits ────────────────────────────────────────────────────────────────────────────────────────

    def select(self, intents: Sequence[Intent], *, cost_wei: Wei) -> list[Intent]:
        """Return the intents of a batch with this cost that their requesters' limits allow."""
        item_wei = -(-cost_wei // max(1, len(intents)))
        used = Counter(intent.owner for intent in intents if not intent.can_wait)
        selected = []
        for intent in intents:
            if intent.owner is not None and intent.can_wait:
                if (used[intent.owner] + 1) * item_wei > self.find_left_wei(intent.owner):
                    continue
                used[intent.owner] += 1
            selected.append(intent)
        return selected

    def list_max_costs_wei(self, intents: Sequence[Intent]) -> list[Wei]:
        """Return the most that a batch may cost under the limit of each requester whose items can wait."""
        counts = Counter(intent.owner for intent in intents)
        limited = {intent.owner for intent in intents if intent.can_wait}
        return [self.find_left_wei(owner) * len(intents) // counts[owner] for owner in limited if owner is not None]

    def find_left_wei(self, owner: str) -> Wei:
        """Return the rest of a requester's limit, which is negative if earned rewards have exceeded it."""
        allowance = self._backlog.allowances.get(owner) or AllowanceView(owner=owner, granted_wei=0, spent_wei=0)
        return allowance.daily_gas_wei - self._by_owner[owner]
