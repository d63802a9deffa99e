"""Gas estimates for funding and paying tasks. A test compares them with the table in ``docs/contract.md``.

The estimates assume full batches and workers that have been paid before. The first payment to an empty account costs
25,000 more.
"""

from __future__ import annotations

from typing import Final

__all__ = ["path_a_gas"]

#: ``createBatch``: gas per transaction, gas per task, and the maximum batch size.
CREATE_BASE_GAS: Final = 24_000
CREATE_GAS: Final = 25_500
CREATE_BATCH: Final = 500
#: The same for ``completeBatch``, assuming four tasks per worker.
COMPLETE_BASE_GAS: Final = 30_000
COMPLETE_GAS: Final = 13_100
COMPLETE_BATCH: Final = 200


def path_a_gas(tasks: int) -> int:
    """Estimate the gas to fund and settle this many tasks with per-task escrow."""
    create_gas = -(-tasks // CREATE_BATCH) * CREATE_BASE_GAS + tasks * CREATE_GAS
    complete_gas = -(-tasks // COMPLETE_BATCH) * COMPLETE_BASE_GAS + tasks * COMPLETE_GAS
    return create_gas + complete_gas
