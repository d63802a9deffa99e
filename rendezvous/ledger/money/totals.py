"""A payer's totals, a job's cost and a payee's earnings."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import attrs

from rendezvous.ledger.money.tally import Sums, Tally
from rendezvous.ledger.reader import LedgerReader
from swarm.model import Address, JobId, Wei
from swarm.wire.payments import EarningsView, JobCost

_BUDGETS: Final = """
    SELECT n, id, budget_wei, extra_wei, spent_wei FROM jobs LEFT JOIN budgets ON job = n
    WHERE id IN (SELECT value FROM json_each(:jobs))
"""


@attrs.frozen(kw_only=True)
class Totals:
    """A payer's rewards and gas since it first used this ledger.

    Args:
        spent_wei: Rewards that workers have received, in final blocks.
        owed_wei: Rewards for accepted work that are not paid yet, including unredeemed vouchers.
        reserved_wei: Ether that the contract holds for funded tasks and as channel collateral.
        gas_wei: The fees of mined transactions, including reverted ones.
        transactions: The number of transactions in ``gas_wei``.
        unknown_fees: The number of mined transactions whose fee was not recorded.
    """

    spent_wei: Wei
    owed_wei: Wei
    reserved_wei: Wei
    gas_wei: Wei
    transactions: int
    unknown_fees: int


def read_totals(reader: LedgerReader, payer: Address, *, sums: Sums | None = None) -> Totals:
    """Add up a payer's tasks, channels and transactions. Without ``sums``, this reads all of its intents."""
    sums = sums or Tally().update(reader)
    return Totals(**{name: sums.get(name, payer) for name in attrs.fields_dict(Totals)})


def read_costs(reader: LedgerReader, jobs: Sequence[JobId], *, sums: Sums) -> dict[JobId, JobCost]:
    """Return the costs of those jobs that have a spending limit or have funded or paid a reward."""
    costs = {}
    for row in reader._database.rows(_BUDGETS, jobs=list(jobs)):
        rewards = sums.get("job_rewards", row.n)
        on_chain = sums.get("on_chain", row.n)
        if not rewards and not on_chain and row.spent_wei is None:
            continue
        left_wei = None
        if row.budget_wei is not None:
            left_wei = str(max(0, int(row.budget_wei) + int(row.extra_wei or 0) - int(row.spent_wei)))
        cost_wei = sums.get("cost_wei", row.n)
        costs[row.id] = JobCost(
            cost_wei=str(cost_wei),
            rewards=rewards,
            budget_wei=row.budget_wei,
            reserved_wei=None if row.spent_wei is None else str(max(0, int(row.spent_wei) - cost_wei)),
            left_wei=left_wei,
            on_chain=on_chain,
            paid=sums.get("paid", row.n),
            refunded=sums.get("refunded", row.n),
        )
    return costs


def list_earnings(payees: Iterable[Address], *, sums: Sums) -> dict[Address, EarningsView]:
    return {
        payee: EarningsView(
            paid_wei=str(sums.get("paid_wei", payee)),
            pending_wei=str(sums.get("pending_wei", payee)),
            rewards=sums.get("payee_rewards", payee),
        )
        for payee in payees
    }
