"""Detection of payees whose earnings exceed their final collateral. Their workers soon stop requesting tasks."""

from __future__ import annotations

from rendezvous.ledger.reader import LedgerReader
from swarm.model import Address, Refusal, RefusalCode


def uncovered_tasks(reader: LedgerReader, payer: Address | None) -> dict[Address, int]:
    """Count each payee's accepted tasks that final collateral does not cover, omitting payees with none.

    ``payer`` is None in a swarm without payments.
    """
    if payer is None:
        return {}
    from rendezvous.ledger.money.reader import MoneyReader

    return MoneyReader(reader).count_uncovered(payer)


def await_funding(tasks: int) -> Refusal:
    """Explain that a worker is idle until ``tasks`` completed tasks are covered by collateral."""
    return Refusal(
        RefusalCode.FUNDING_WAITS,
        f"the worker is not taking tasks: the collateral for {tasks} completed tasks is not final on the chain yet",
    )
