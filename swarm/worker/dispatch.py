"""The link between the state machine and the worker's slots, journal and log.

Nothing here blocks. Work that needs the disk is started in a nursery.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import attrs
import structlog
import trio

from swarm.model import RefusalCode, Status
from swarm.protocol.poll import Done, Failed, Grant
from swarm.system.text.secrets import mask_secrets
from swarm.worker.leasing.control import LeaseControl
from swarm.worker.leasing.effects import (
    Decision,
    Effect,
    Settled,
    Shelved,
    Start,
    Stop,
    StopReason,
    VouchersReceived,
)
from swarm.worker.metrics import Counters
from swarm.worker.outbox.intake import Intake
from swarm.worker.outbox.journal import Journal
from swarm.worker.outbox.pending import PendingOutcomes
from swarm.worker.outbox.upload import Uploads
from swarm.worker.payee import Payee

log = structlog.get_logger()


@attrs.frozen(kw_only=True)
class Dispatch:
    """The dispatcher, which applies the state machine's effects. Its nursery runs the work that waits for the disk."""

    _control: LeaseControl
    _journal: Journal
    _grants: trio.MemorySendChannel[Grant]
    _counters: Counters
    _payee: Payee
    _intake: Intake
    _uploads: Uploads
    _pending: PendingOutcomes
    _nursery: trio.Nursery

    def apply(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Start):
                self._start(effect.grant)
            elif isinstance(effect, Stop):
                self._control.stop(effect)
            elif isinstance(effect, Settled):
                self._settle(effect)
            elif isinstance(effect, VouchersReceived):
                self._nursery.start_soon(self._payee.accept_vouchers, effect.vouchers)
            else:
                self._shelve(effect)
        self._control.notify()

    def _start(self, grant: Grant) -> None:
        self._counters.grants[grant.via] += 1
        log.debug("task_granted", task_id=grant.task.id, fence=grant.fence, via=grant.via)
        retained = self._journal.result_of(grant.task.id)
        if retained is not None and self._control.machine.leases.stored(grant.fence):
            self._nursery.start_soon(self._intake.reuse, grant, retained)
            return
        try:
            self._grants.send_nowait(grant)
        except trio.WouldBlock:  # the channel is full of grants that were stopped before they started
            self._control.release(grant.fence, StopReason.NOT_STARTED)

    def _settle(self, settled: Settled) -> None:
        entry = settled.entry
        context: dict[str, Any] = {"task_id": entry.task, "fence": entry.fence}
        if settled.error is not None:
            context |= {"code": settled.error.code, "reason": settled.error.message}
        if not isinstance(entry, (Done, Failed)):
            log.debug("lease_given_back", **context)
            return
        if settled.iou is not None and isinstance(entry, Done):
            self._nursery.start_soon(self._payee.save_iou, entry, settled.iou)
        if self._payee.earnings is not None:
            accepted = settled.verdict is Decision.TAKEN and settled.status == Status.COMPLETED
            if settled.verdict is not Decision.UNREADABLE:  # an unreadable result is reported again
                self._payee.earnings.settled(entry.task, accepted=accepted and isinstance(entry, Done))
        if settled.verdict is Decision.TAKEN:
            if isinstance(entry, Done) and settled.status != Status.COMPLETED:
                self._counters.tasks_done += 1  # the root decides later whose result is used
                log.info("result_compared_first", **context, result=entry.cid)  # a spot check is pending
            elif isinstance(entry, Done) and entry.task in self._pending.resubmitted:
                log.info("result_taken_again", **context, result=entry.cid)
            elif isinstance(entry, Done):
                self._counters.tasks_done += 1
                log.info("task_completed", **context, result=entry.cid, ran_s=round(entry.ran_s, 3))
            else:
                self._counters.tasks_failed += settled.status != Status.PENDING  # unless it was handed over
                detail = " ".join(map(mask_secrets, entry.detail.split(" ")))  # a URL in it may have a key
                log.info("task_failed", **context, why=entry.reason, detail=detail, now=settled.status)
            self._pending.settle(entry, taken=isinstance(entry, Done))
            self._uploads.record_response(entry)
        elif settled.verdict is Decision.UNREADABLE and isinstance(entry, Done):
            self._nursery.start_soon(self._uploads.unreadable, entry)
        elif isinstance(entry, Done) and (settled.verdict is Decision.STALE or self._may_be_found_again(settled)):
            log.info("result_kept", **context)
            self._nursery.start_soon(self._shelve_and_reclaim, entry)
        else:
            _log_refusal(context, settled)
            self._pending.settle(entry)
            self._uploads.record_response(entry)

    def _may_be_found_again(self, settled: Settled) -> bool:
        """Check whether a restored root lacks a result's task, which a crawl may rediscover under the same ID."""
        is_unknown = settled.error is not None and settled.error.code == RefusalCode.NOT_FOUND
        return is_unknown and settled.entry.task in self._pending.resubmitted

    async def _shelve_and_reclaim(self, entry: Done) -> None:
        await self._pending.shelve(entry)
        self._control.reclaim(entry.task)

    def _shelve(self, shelved: Shelved) -> None:
        log.info("result_kept", task_id=shelved.entry.task, fence=shelved.entry.fence, why="the lease has ended")
        self._nursery.start_soon(self._shelve_and_reclaim, shelved.entry)


def _log_refusal(context: dict[str, Any], settled: Settled) -> None:
    details = (settled.error and settled.error.details) or {}
    is_doubted = settled.error is not None and settled.error.code == RefusalCode.RESULT_DOUBTED
    if is_doubted or details.get("status") == Status.CANCELLED:  # which is routine
        log.info("result_not_needed", **context)
    else:
        log.warning("outcome_refused", **context)
