"""Gas estimates for funding and paying tasks. A test compares them with the table in ``docs/contract.md``.

The estimates assume full batches and workers that have been paid before. The first payment to an empty account costs
25,000 more.
"""

from __future__ import annotations

from typing import Final

__all__ = ["path_a_gas", "path_b_gas"]

#: ``createBatch``: gas per transaction, gas per task, and the maximum batch size.
CREATE_BASE_GAS: Final = 24_000
CREATE_GAS: Final = 25_500
CREATE_BATCH: Final = 500
#: The same for ``completeBatch``, assuming four tasks per worker.
COMPLETE_BASE_GAS: Final = 30_000
COMPLETE_GAS: Final = 13_100
COMPLETE_BATCH: Final = 200
#: Gas per channel for its first funding, a top-up and a payout with ``settleBatch``, and gas per transaction.
OPEN_GAS: Final = 27_200
TOP_UP_GAS: Final = 10_100
PAYOUT_GAS: Final = 20_600
CHANNEL_BASE_GAS: Final = 24_000
#: The most tasks that one top-up covers.
TOP_UP_TASKS: Final = 512


def path_a_gas(tasks: int) -> int:
    """Estimate the gas to fund and settle this many tasks with per-task escrow."""
    create_gas = -(-tasks // CREATE_BATCH) * CREATE_BASE_GAS + tasks * CREATE_GAS
    complete_gas = -(-tasks // COMPLETE_BATCH) * COMPLETE_BASE_GAS + tasks * COMPLETE_GAS
    return create_gas + complete_gas


def path_b_gas(tasks: int, *, workers: int) -> int:
    """Estimate the gas to open, top up and pay out the channels of new workers that share this many tasks."""
    channels = min(tasks, workers)
    if not channels:
        return 0
    top_ups = 1 + tasks // channels // TOP_UP_TASKS
    return channels * (OPEN_GAS + top_ups * TOP_UP_GAS + PAYOUT_GAS) + (top_ups + 2) * CHANNEL_BASE_GAS
