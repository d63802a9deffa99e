"""Estimates of the gas and fees for funding and paying tasks.

A test compares the constants with ``tests/contracts/gas.json``, and ``scripts/checks/geth`` compares the estimates
with real jobs. The constants are those of the Prague EVM version. Later versions charge more for new storage, by a
factor that the root measures: the *storage scale*.
"""

from __future__ import annotations

from typing import Final

import attrs

from swarm.model import Settle, Wei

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
#: The tasks that a channel's first funding lasts for, and the factor by which each early top-up multiplies them.
OPEN_TASKS: Final = 192
TOP_UP_GROWTH: Final = 4
#: A crawl's collateral grows more slowly, because its size is not known.
CRAWL_TOP_UP_GROWTH: Final = 2
#: The tasks between later top-ups, for a worker that completes one task a second.
TOP_UP_TASKS: Final = 4_500
#: The extra gas for the first payment to an empty account, such as a new worker's.
NEW_ACCOUNT_GAS: Final = 25_000
#: Where storage is charged by size, an account counts as this many slots.
ACCOUNT_SLOTS: Final = 2
#: Tasks per transaction while a job runs. At one page a second, batches are sent long before they are full.
PACED_BATCH: Final = 15
#: The incompressible calldata per item: a task ID; an ID and a digest; or an address, an amount and a digest.
CREATE_BYTES: Final = 32
COMPLETE_BYTES: Final = 72
CHANNEL_BYTES: Final = 64


@attrs.frozen(kw_only=True)
class Usage:
    """The resources that a job's payments use on the chain."""

    gas: int = 0
    transactions: int = 0
    data_bytes: int = 0


@attrs.frozen(kw_only=True)
class GasPrice:
    """The price of transactions.

    Args:
        base_fee_wei: The base fee per gas.
        tip_wei: The priority fee per gas that the root offers.
        l1_fee_wei: A rollup's fee for posting a transaction to Ethereum.
        l1_byte_fee_wei: Its further fee per byte of calldata.
        storage_scale: The gas for new storage, relative to the Prague EVM version.
    """

    base_fee_wei: Wei
    tip_wei: Wei = 0
    l1_fee_wei: Wei = 0
    l1_byte_fee_wei: Wei = 0
    storage_scale: float = 1.0

    def compute_l1_fees(self, usage: Usage) -> Wei:
        return usage.transactions * self.l1_fee_wei + usage.data_bytes * self.l1_byte_fee_wei

    def compute_fees(self, usage: Usage) -> Wei:
        """Return the total fees, including those for L1."""
        return usage.gas * (self.base_fee_wei + self.tip_wei) + self.compute_l1_fees(usage)


def estimate_usage(
    tasks: int, *, settle: str | None, workers: int, is_crawl: bool = False, storage_scale: float = 1.0
) -> Usage:
    """Estimate what the payments of a job use. A crawl funds its pages as it finds them, and a list all at once."""
    if settle == Settle.CHANNEL:
        usage = _estimate_channels(tasks, workers, growth=CRAWL_TOP_UP_GROWTH if is_crawl else TOP_UP_GROWTH)
        channels = min(tasks, workers)
        storage_gas = channels * (OPEN_GAS + ACCOUNT_SLOTS * NEW_ACCOUNT_GAS)
        gas = usage.gas + channels * NEW_ACCOUNT_GAS
    else:
        usage = _estimate_escrow(
            tasks, create_batch=PACED_BATCH if is_crawl else CREATE_BATCH, complete_batch=PACED_BATCH
        )
        storage_gas = tasks * CREATE_GAS
        gas = usage.gas
    return attrs.evolve(usage, gas=gas + round(storage_gas * (storage_scale - 1)))


def estimate_single_transactions(*, storage_scale: float = 1.0) -> tuple[Usage, Usage, Usage]:
    """Estimate the funding of one task, its payment to a new account, and the opening of one channel."""
    new_account_gas = NEW_ACCOUNT_GAS + round(ACCOUNT_SLOTS * NEW_ACCOUNT_GAS * (storage_scale - 1))
    return (
        Usage(gas=CREATE_BASE_GAS + round(CREATE_GAS * storage_scale), transactions=1, data_bytes=CREATE_BYTES),
        Usage(gas=COMPLETE_BASE_GAS + COMPLETE_GAS + new_account_gas, transactions=1, data_bytes=COMPLETE_BYTES),
        Usage(gas=CHANNEL_BASE_GAS + round(OPEN_GAS * storage_scale), transactions=1, data_bytes=CHANNEL_BYTES),
    )


def path_a_gas(tasks: int) -> int:
    """Estimate the gas to fund and settle this many tasks with per-task escrow, in full batches."""
    return _estimate_escrow(tasks, create_batch=CREATE_BATCH, complete_batch=COMPLETE_BATCH).gas


def path_b_gas(tasks: int, *, workers: int) -> int:
    """Estimate the gas to open, top up and pay out the channels of workers that share this many tasks."""
    return _estimate_channels(tasks, workers, growth=TOP_UP_GROWTH).gas


def _estimate_escrow(tasks: int, *, create_batch: int, complete_batch: int) -> Usage:
    fundings = -(-tasks // create_batch)
    payments = -(-tasks // complete_batch)
    return Usage(
        gas=fundings * CREATE_BASE_GAS + payments * COMPLETE_BASE_GAS + tasks * (CREATE_GAS + COMPLETE_GAS),
        transactions=fundings + payments,
        data_bytes=tasks * (CREATE_BYTES + COMPLETE_BYTES),
    )


def _estimate_channels(tasks: int, workers: int, *, growth: int) -> Usage:
    channels = min(tasks, workers)
    if not channels:
        return Usage()
    top_ups = _estimate_top_ups(tasks // channels, growth=growth)
    transactions = (1 + top_ups) * min(channels, 2) + 1  # workers need their fundings at different times
    return Usage(
        gas=channels * (OPEN_GAS + top_ups * TOP_UP_GAS + PAYOUT_GAS) + transactions * CHANNEL_BASE_GAS,
        transactions=transactions,
        data_bytes=channels * (top_ups + 2) * CHANNEL_BYTES,
    )


def _estimate_top_ups(tasks: int, *, growth: int) -> int:
    """Estimate the top-ups of a channel whose worker completes this many tasks."""
    top_ups = 0
    covered = OPEN_TASKS
    while covered < min(tasks, TOP_UP_TASKS):
        top_ups += 1
        covered *= growth
    return top_ups + max(0, -(-(tasks - covered) // TOP_UP_TASKS))
