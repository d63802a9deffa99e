"""Costs and earnings for the API and the dashboard. In an unpaid swarm they are empty, and load no payment code."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from swarm.errors import LedgerUnavailable

if TYPE_CHECKING:
    from rendezvous.api.bootstrap import SettingsPublisher
    from rendezvous.ledger.ledger import Ledger
    from rendezvous.ledger.reader import LedgerReader
    from rendezvous.money.tally import Sums, Tally
    from rendezvous.money.totals import Totals
    from swarm.model import Address, JobId
    from swarm.wire import TaskView
    from swarm.wire.payments import EarningsView, JobCost

__all__: list[str] = []

T = TypeVar("T")


class MoneyReports:
    """The current totals of a swarm's payments. Callers check who may see them."""

    def __init__(self, ledger: Ledger, publisher: SettingsPublisher) -> None:
        self._ledger: Final = ledger
        self._publisher: Final = publisher
        self._tally: Tally | None = None
        #: Waiting requests must not occupy the ledger's reader threads.
        self._turn: Final = asyncio.Lock()
        #: The thread of a cancelled request keeps running after its turn.
        self._updating: Final = threading.Lock()

    async def prepare(self) -> None:
        """Read the existing payments, so that the first request after a start need not wait for that."""
        with contextlib.suppress(LedgerUnavailable):  # that request tries again
            await self.read_totals()

    async def read_costs(self, jobs: Sequence[JobId]) -> dict[JobId, JobCost]:
        """Return the costs of those jobs that have a spending limit or have paid a reward."""
        if self._publisher.payer is None:
            return {}
        from rendezvous.money.totals import read_costs

        return await self._read(lambda reader, sums: read_costs(reader, jobs, sums=sums))

    async def read_earnings(self, payees: Iterable[Address]) -> dict[Address, EarningsView]:
        """Return the earnings of these payout addresses."""
        if self._publisher.payer is None:
            return {}
        from rendezvous.money.totals import list_earnings

        addresses = list(payees)
        return await self._read(lambda _, sums: list_earnings(addresses, sums=sums))

    async def read_totals(self) -> Totals | None:
        """Return the payer's rewards and gas, or None in an unpaid swarm."""
        if (payer := self._publisher.payer) is None:
            return None
        from rendezvous.money.totals import read_totals

        return await self._read(lambda reader, sums: read_totals(reader, payer, sums=sums))

    async def add_steps(self, task: TaskView) -> TaskView:
        """Return a task with the steps of its payment."""
        if task.reward_wei == "0":
            return task
        from rendezvous.money.steps import read_steps

        return msgspec.structs.replace(task, payments=await self._ledger.read(lambda reader: read_steps(reader, task)))

    async def _read(self, query: Callable[[LedgerReader, Sums], T]) -> T:
        from rendezvous.money.tally import Tally

        def read(reader: LedgerReader) -> T:
            with self._updating:
                self._tally = self._tally or Tally()
                return query(reader, self._tally.update(reader))

        async with self._turn:
            return await self._ledger.read(read)
