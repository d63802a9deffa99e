"""The rewards that the root has promised, and whose transactions it has not signed yet."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

import attrs

from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.money.headroom import ALL_LIMITS, WAITING, Cost, Need, decode_limits, load_costs
from rendezvous.ledger.money.ops import Limit, TaskCosts
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.read_only import read_only_transaction
from swarm.model import Address, Wei


def _select_rewards(*, generation: str, payee: str, source: str) -> str:
    """Return a query that counts the rewards of the tasks in ``source``, which ends with a WHERE clause."""
    return f"""
        SELECT cost, reward_wei, owner, payee, count(*) AS rewards FROM (
            SELECT tasks.reward_wei, (SELECT owner FROM budgets WHERE budgets.job = tasks.job) AS owner,
                CASE WHEN jobs.settle = 'channel' THEN {payee} END AS payee,
                CASE WHEN jobs.settle = 'channel' THEN 'uncovered' WHEN EXISTS (
                    SELECT 1 FROM intents WHERE slot = 'create' AND state = 'queued'
                        AND key = tasks.id || ':' || CAST({generation} AS TEXT)
                ) THEN 'unfunded' ELSE 'funded' END AS cost
            FROM {source} AND jobs.n = tasks.job AND tasks.reward_wei <> '0'
        ) AS promised GROUP BY cost, reward_wei, owner, payee
    """  # noqa: S608 -- only constants are interpolated


_RUNNING: Final = _select_rewards(
    generation="tasks.funding_generation",
    payee="(SELECT coalesce(payout, address) FROM workers WHERE workers.n = tasks.worker)",
    source="tasks CROSS JOIN jobs WHERE tasks.status = 'active'",
)
#: The runs that will confirm held results. They were reserved when those results were held back.
_RERUNS: Final = _select_rewards(
    generation="tasks.funding_generation",
    payee="CAST(NULL AS TEXT)",
    source="""(SELECT DISTINCT task FROM held_payments) AS held CROSS JOIN tasks CROSS JOIN jobs
        WHERE tasks.id = held.task AND tasks.status IN ('pending', 'waiting')""",
)
_AWAITING_CONFIRMATION: Final = _select_rewards(
    generation="held.generation",
    payee="held.payee",
    source="held_payments AS held CROSS JOIN tasks CROSS JOIN jobs WHERE tasks.id = held.task",
)
#: A refund that waits for a lease to end becomes a payment if the result still arrives.
_EARNED: Final = """
    SELECT cost, reward_wei, owner, NULL AS payee, count(*) AS rewards FROM (
        SELECT amount_wei AS reward_wei, (
                SELECT budgets.owner FROM charges CROSS JOIN budgets
                WHERE charges.task = intents.task AND charges.generation = intents.generation
                    AND budgets.job = charges.job
            ) AS owner,
            CASE WHEN EXISTS (
                SELECT 1 FROM intents AS funding
                WHERE funding.slot = 'create' AND funding.key = intents.key AND funding.state = 'queued'
            ) THEN 'unfunded' ELSE 'funded' END AS cost
        FROM intents
        WHERE state = 'queued' AND sender = :sender AND (kind = 'complete' OR (kind = 'fail' AND not_before > :now))
    ) AS earned GROUP BY cost, reward_wei, owner
"""
_CHANNELS: Final = """
    SELECT payee, owed_wei, locked_wei, settled_wei, exit_at FROM channels
    WHERE payer = :sender AND (locked_wei <> '0' OR covered < accepted)
"""
_FUNDED_AHEAD: Final = """
    SELECT reward_wei, budgets.owner, count(*) AS rewards FROM tasks LEFT JOIN budgets ON budgets.job = tasks.job
    WHERE status IN ('pending', 'waiting') AND on_chain IS NOT NULL GROUP BY reward_wei, budgets.owner
"""


@attrs.frozen(kw_only=True)
class Commitments:
    """The root's promises, and the limits as they were just before these were counted.

    Args:
        limits: The stored limits, by name.
        costs: The stored costs.
        needs: The rewards of running tasks, reserved reruns, and held or accepted results, except those that
            collateral or ``debts_wei`` covers.
        debts_wei: The earnings that exceed a channel's collateral, by payee.
        collateral_wei: The collateral that is neither earned nor needed for running tasks, by payee.
        waiting: The rewards of the tasks that were set aside.
    """

    limits: dict[str, Limit]
    costs: TaskCosts
    needs: Counter[Need]
    debts_wei: dict[Address, Wei]
    collateral_wei: dict[Address, Wei]
    waiting: list[Need]


def read_commitments(reader: Reader, sender: Address, *, now: float) -> Commitments:
    """Count the commitments. The queries share no snapshot, so they follow the order in which a task advances."""
    database = reader._database
    limits = decode_limits(database.select(ALL_LIMITS))
    rewards = [
        *database.rows(f"{_RUNNING} UNION ALL {_RERUNS}"),  # one snapshot, because a rerun moves both ways
        *database.rows(_AWAITING_CONFIRMATION),
        *database.rows(_EARNED, sender=sender, now=now),
    ]
    debts_wei, collateral_wei = _split_channels(database.rows(_CHANNELS, sender=sender))
    needs: Counter[Need] = Counter()
    for row in rewards:
        need = Need(Cost(row.cost), int(row.reward_wei), row.owner)
        covered = min(row.rewards, collateral_wei.get(row.payee, 0) // max(1, need.reward_wei))
        if covered:
            collateral_wei[row.payee] -= covered * need.reward_wei
        needs[need] += row.rewards - covered
    return Commitments(
        limits=limits,
        costs=load_costs(read_only_transaction(database, settings=LedgerSettings(), now=now)),
        needs=+needs,
        debts_wei=debts_wei,
        collateral_wei=collateral_wei,
        waiting=[Need(Cost(cost), int(reward_wei), owner) for _, cost, reward_wei, owner in database.select(WAITING)],
    )


def _split_channels(channels: Iterable[Any]) -> tuple[dict[Address, Wei], dict[Address, Wei]]:
    """Return the debts and the unearned collateral. Collateral that is being withdrawn covers no further task."""
    debts_wei: dict[Address, Wei] = {}
    collateral_wei: dict[Address, Wei] = {}
    for channel in channels:
        unearned_wei = int(channel.locked_wei) + int(channel.settled_wei) - int(channel.owed_wei)
        if unearned_wei < 0:
            debts_wei[channel.payee] = -unearned_wei
        elif channel.exit_at is None:
            collateral_wei[channel.payee] = unearned_wei
    return debts_wei, collateral_wei


def count_funded_ahead(reader: Reader) -> Counter[Need]:
    """Count the tasks that are in escrow and have not been granted. This reads every pending task."""
    rows = reader._database.rows(_FUNDED_AHEAD)
    return Counter({Need(Cost.FUNDED, int(row.reward_wei), row.owner): row.rewards for row in rows})
