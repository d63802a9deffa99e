"""The statement that a worker sends to a restored root, before it requests tasks there.

It lists the results that the worker has kept and the IOUs that it holds, so that the root neither has those pages
fetched again nor pays for them twice.
"""

from __future__ import annotations

from typing import Final

import attrs
import structlog
import trio

from swarm.errors import ApiError, ApiUnreachable
from swarm.protocol.statements import MAX_PAGE_ENTRIES, KeptResult, Statement
from swarm.system.net.backoff import backoff
from swarm.worker.api.connection import Connection
from swarm.worker.leasing.control import LeaseControl
from swarm.worker.marks import MarkKeeper
from swarm.worker.outbox.journal import Journal
from swarm.worker.outbox.recovery import Recovery
from swarm.worker.payee import Payee
from swarm.worker.wake import Wake

log = structlog.get_logger()

_HOLD: Final = "the root was restored, and this worker is reporting its earlier work"
_FIRST_RETRY_S: Final = 0.5
_MAX_RETRY_S: Final = 10.0


@attrs.define
class Statements:
    """The sender of one statement for each recovery."""

    _connection: Connection
    _journal: Journal
    _control: LeaseControl
    _recovery: Recovery
    _payee: Payee
    _marks: MarkKeeper
    _reported: tuple[int, bool] = (0, False)
    _restored: Wake = attrs.field(factory=Wake)

    def check(self) -> None:
        """Resubmit results and stop requesting tasks if the root was restored. Call this for each session and era."""
        self._recovery.resubmit_if_restored()
        if self._describe_root() != self._reported:
            self._control.machine.throttle.hold(_HOLD)
            self._restored.notify()

    async def run(self) -> None:
        """Send the statements that are due, until cancelled."""
        while True:
            delays = backoff(_FIRST_RETRY_S, _MAX_RETRY_S)
            while (current := self._describe_root()) != self._reported:
                try:
                    await self._send_pages()
                except (ApiError, ApiUnreachable) as exc:
                    log.warning("statement_waits", reason=str(exc))
                    await trio.sleep(next(delays))
                    continue
                self._reported = current
            await self._recovery.wait_resubmitted()
            self._control.resume(_HOLD)
            if self._describe_root() == self._reported:
                await self._restored.wait()
            self.check()

    def _describe_root(self) -> tuple[int, bool]:
        """Return the root's era, and whether it has had a recovery and can take IOUs."""
        era = self._marks.get_era()
        return era, era > 0 and self._connection.member.settings.ethereum is not None

    async def _send_pages(self) -> None:
        send = self._connection.api.send_statement
        earnings = await self._payee.get_earnings()
        voucher = None if earnings is None else earnings.voucher
        after_fence = (await send(Statement(voucher=voucher))).after_fence
        if after_fence is None:
            return
        results = [KeptResult(task, fence) for task, fence in self._journal.list_results() if fence > after_fence]
        for start in range(0, len(results), MAX_PAGE_ENTRIES):
            await send(Statement(results=tuple(results[start : start + MAX_PAGE_ENTRIES])))
        ious = [] if earnings is None else await earnings.list_ious(after_fence=after_fence)
        for start in range(0, len(ious), MAX_PAGE_ENTRIES):
            await send(Statement(ious=tuple(ious[start : start + MAX_PAGE_ENTRIES])))
        await send(Statement(is_last=True))
        if earnings is not None:
            earnings.reset_unpaid()
        log.info("statement_sent", results=len(results), ious=len(ious))
