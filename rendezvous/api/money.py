"""Costs and earnings for the API and the dashboard. A swarm that has never paid loads no payment code."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from swarm.errors import LedgerUnavailable

if TYPE_CHECKING:
    from rendezvous.api.bootstrap import SettingsPublisher
    from rendezvous.ledger.ledger import Ledger
    from rendezvous.ledger.money.tally import Sums, Tally
    from rendezvous.ledger.money.totals import Totals
    from rendezvous.ledger.reader import LedgerReader
    from swarm.model import Address, JobId
    from swarm.wire import TaskView
    from swarm.wire.payments import EarningsView, JobCost

T = TypeVar("T")

#: Totals are reused for long enough that updating them takes at most this share of a core, or for ``MAX_AGE_S``.
CPU_SHARE: Final = 0.05
MAX_AGE_S: Final = 5.0
#: If an update takes longer than this, callers that do not wait use the totals of the last background update.
MAX_QUICK_UPDATE_S: Final = 0.05
#: Older totals are never returned. This allows for one late background update.
MAX_BACKGROUND_AGE_S: Final = 2 * MAX_AGE_S
#: However slow an update was, the next one follows within this time, so that no request has much to catch up on.
MAX_UPDATE_INTERVAL_S: Final = 30.0


class MoneyReports:
    """The current totals of a swarm's payments. Callers check who may see them.

    All payments are added up after a start, a recovery, a database failure or the reorg of a final block. Queries wait
    for that. With ``wait=False``, they return nothing instead, unless this root does not pay.

    Attributes:
        is_loading: Whether the payments are being added up.
    """

    def __init__(self, ledger: Ledger, publisher: SettingsPublisher) -> None:
        self.is_loading = False
        self._ledger: Final = ledger
        self._publisher: Final = publisher
        self._last_payer: Address | None = None
        self._tally: Tally | None = None
        self._session_id: int | None = None
        self._sums: Sums | None = None
        self._updated_at = self._update_s = 0.0
        self._fell_behind: Final = asyncio.Event()
        #: Waiting requests must not occupy the ledger's reader threads.
        self._turn: Final = asyncio.Lock()
        self._loading_turn: Final = asyncio.Lock()
        #: The thread of a cancelled request keeps running after its turn.
        self._updating: Final = threading.Lock()

    @property
    def payer(self) -> Address | None:
        """The result of ``find_payer``, as far as it is known without a query."""
        return self._publisher.payer or self._last_payer

    async def find_payer(self) -> Address | None:
        """Return this root's payer, or else the ledger's last one. A root can be restarted without its wallet."""
        if self._publisher.payer is None:
            self._last_payer = await self._ledger.read(lambda reader: reader.find_last_payer(), brief=True)
        return self.payer

    async def run(self) -> None:
        """Read the existing payments, then follow new ones. Return at once if this root does not pay."""
        while self._publisher.payer is not None:
            with contextlib.suppress(LedgerUnavailable):  # the next request or round tries again
                await self.read_totals()
            self._fell_behind.clear()
            interval_s = min(max(MAX_AGE_S, self._update_s / CPU_SHARE), MAX_UPDATE_INTERVAL_S)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._fell_behind.wait(), interval_s)

    async def read_costs(
        self, jobs: Sequence[JobId], *, is_fresh: bool = False, wait: bool = True
    ) -> dict[JobId, JobCost]:
        """Return the costs of those jobs that have a spending limit or have funded or paid a reward.

        With ``is_fresh``, they include every result that has been accepted so far.
        """
        if await self.find_payer() is None:
            return {}
        from rendezvous.ledger.money.totals import read_costs

        costs = await self._read(lambda reader, sums: read_costs(reader, jobs, sums=sums), wait=wait, is_fresh=is_fresh)
        return costs or {}

    async def read_earnings(self, payees: Iterable[Address], *, wait: bool = True) -> dict[Address, EarningsView]:
        """Return the earnings of these payout addresses."""
        if await self.find_payer() is None:
            return {}
        from rendezvous.ledger.money.totals import list_earnings

        addresses = list(payees)
        return await self._read(lambda _, sums: list_earnings(addresses, sums=sums), wait=wait) or {}

    async def read_totals(self, *, wait: bool = True) -> Totals | None:
        """Return the payer's rewards and gas, or None if the swarm has never paid."""
        if (payer := await self.find_payer()) is None:
            return None
        from rendezvous.ledger.money.totals import read_totals

        return await self._read(lambda reader, sums: read_totals(reader, payer, sums=sums), wait=wait)

    async def add_steps(self, task: TaskView) -> TaskView:
        """Return a task with the steps of its payment."""
        if task.reward_wei == "0":
            return task
        from rendezvous.ledger.money.steps import read_steps

        return msgspec.structs.replace(task, payments=await self._ledger.read(lambda reader: read_steps(reader, task)))

    @property
    def _age_s(self) -> float:
        return time.monotonic() - self._updated_at

    def _get_recent_sums(self) -> Sums | None:
        is_valid = self._session_id == self._ledger.session_id and self._age_s < MAX_BACKGROUND_AGE_S
        return self._sums if is_valid else None

    async def _read(self, query: Callable[[LedgerReader, Sums], T], *, wait: bool, is_fresh: bool = False) -> T | None:
        def read(reader: LedgerReader, tally: Tally) -> T | None:
            if is_fresh or self._sums is None or self._age_s >= min(MAX_AGE_S, self._update_s / CPU_SHARE):
                # The thread's CPU time does not include the work of a PostgreSQL server.
                clock = time.thread_time if self._session_id is None else time.monotonic
                started_at = clock()
                self._sums = tally.try_update(reader)
                self._updated_at, self._update_s = time.monotonic(), clock() - started_at
            return None if self._sums is None else query(reader, self._sums)

        if not (wait or is_fresh) and self._update_s > MAX_QUICK_UPDATE_S and (sums := self._get_recent_sums()):
            return await self._ledger.read(lambda reader: query(reader, sums))
        while True:
            async with self._turn:
                if not self.is_loading:
                    if (result := await self._use_tally(read)) is not None:
                        return result
                    self.is_loading = True
                    self._fell_behind.set()
            if not wait and self._publisher.payer is not None:  # otherwise, nothing loads them in the background
                return None
            await self._load()

    async def _load(self) -> None:
        """Add up the payments in batches, so that the root can stop between them."""
        async with self._loading_turn:
            while self.is_loading:
                if not await self._use_tally(lambda reader, tally: tally.catch_up(reader)):
                    await self._use_tally(lambda reader, tally: tally.update(reader))
                    self.is_loading = False

    async def _use_tally(self, use: Callable[[LedgerReader, Tally], T]) -> T:
        from rendezvous.ledger.money.tally import Tally

        def read(reader: LedgerReader) -> T:
            with self._updating:
                # A PostgreSQL failure can undo commits that were already counted, and their numbers are then reused.
                session_id = self._ledger.session_id
                if self._tally is None or session_id != self._session_id:
                    self._tally, self._sums, self._session_id = Tally(), None, session_id
                return use(reader, self._tally)

        return await self._ledger.read(read)
