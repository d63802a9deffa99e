"""One round of the outbox: what it starts from, and what it finds."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from rendezvous.chain.affordability import Affordability
from rendezvous.chain.planner import Shortage
from rendezvous.chain.view import AlertCondition, ChainAlertCode, ChainView, OutboxRules
from rendezvous.ledger.money import ops
from rendezvous.ledger.money.ops import Intent, TxState
from swarm.eth.amounts import show_wei
from swarm.model import Wei


@attrs.define(kw_only=True)
class Round:
    """The state of an outbox round, which is also its result.

    Attributes:
        affordability: None until the node has had the ledger's chain.
        offered: The batches that were signable when the round began.
        progressed: The round made progress, so another round may find more work.
        conditions: Conditions that block payments.
        suspect_nonces: The nonces that another program appears to have used. A freed nonce n appears as -1 - n.
    """

    backlog: ops.Backlog
    view: ChainView
    affordability: Affordability | None = None
    offered: Sequence[tuple[Intent, ...]] = ()
    progressed: bool = False
    conditions: tuple[AlertCondition, ...] = ()
    suspect_nonces: set[int] = attrs.field(factory=set)
    has_unknown_outcome: bool = False
    is_next_rejected: bool = False
    has_reorged: bool = False

    @property
    def pending(self) -> bool:
        """Whether intents or transactions are outstanding."""
        return bool(self.backlog.queued or self.backlog.holds) or not self._is_idle

    @property
    def _is_idle(self) -> bool:
        return all(tx.state is TxState.FINAL for tx in self.backlog.transactions)

    @property
    def affordable(self) -> Affordability:
        assert self.affordability is not None  # noqa: S101 -- nothing is planned on another chain
        return self.affordability

    def add_condition(self, code: ChainAlertCode, message: str, hint: str, *, urgent: bool = False) -> None:
        self.conditions += (AlertCondition(code, message, hint, urgent=urgent),)

    def report_shortage(self, shortage: Shortage) -> None:
        """Report a lack of ether or gas. Until all transactions are final, a reservation may be the cause."""
        self.conditions += (attrs.evolve(shortage.condition, urgent=self._is_idle),)

    def report_holds(self) -> None:
        """Report the operator's limits that tasks wait for. Reservations may be the cause until all are settled."""
        is_urgent = self._is_idle and not self.affordable.has_commitments
        for condition in self.affordable.list_conditions(self.backlog.holds):
            if all(condition.code is not reported.code for reported in self.conditions):
                self.conditions += (attrs.evolve(condition, urgent=is_urgent),)

    def report_high_price(self, rules: OutboxRules, *, required_tip_wei: Wei = 0) -> None:
        """Report the gas price if it exceeds the operator's cap."""
        price_wei = self.view.base_fee_wei + max(self.view.tip_wei, required_tip_wei)
        if price_wei > rules.max_fee_wei:
            self.add_condition(
                ChainAlertCode.CHAIN_DEAR,
                f"the gas price is {show_wei(price_wei)}, more than --max-fee {show_wei(rules.max_fee_wei)}",
                "funding and payments are waiting for lower gas prices; raise --max-fee to resume now",
            )
