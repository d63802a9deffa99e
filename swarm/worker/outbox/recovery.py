"""The recovery of results after the worker has restarted, or the root has been restored from a backup."""

from __future__ import annotations

from collections.abc import Sequence

import attrs
import msgspec
import structlog
import trio

from swarm.protocol.poll import Done, Failed
from swarm.worker.leasing.control import LeaseControl
from swarm.worker.marks import MarkKeeper
from swarm.worker.outbox.intake import build_report
from swarm.worker.outbox.journal import Journal
from swarm.worker.outbox.pending import PendingOutcomes
from swarm.worker.outbox.records import JournalRecord, State
from swarm.worker.outbox.upload import Uploads
from swarm.worker.payee import Payee

log = structlog.get_logger()


@attrs.define
class Recovery:
    """The step that returns earlier results to the outbox. Its nursery runs the work that waits for the disk."""

    _journal: Journal
    _control: LeaseControl
    _pending: PendingOutcomes
    _uploads: Uploads
    _payee: Payee
    _marks: MarkKeeper
    _nursery: trio.Nursery
    _resubmitted: trio.Event | None = None

    def recover(self) -> None:
        """Resume a previous boot's work: report the outcomes that are ready, and then upload the rest."""
        for record in self._journal.records(State.READY):
            if record.report is not None:
                self._pending.recovered.add(record.key)
                self._control.adopt(self._with_payment_status(record.report))
        for record in self._journal.records(State.STORED):
            self._pending.recovered.add(record.key)
            self._control.restore_lease(*record.key)
            # Older releases built the report only after the upload.
            report = record.report or build_report(*record.key, record.manifest or b"", ran_s=record.ran_s)
            self._uploads.add(attrs.evolve(record, report=report))
        if len(self._journal):
            states = {state.value: len(self._journal.records(state)) for state in State}
            log.info("journal_recovered", **states)

    def resubmit_if_restored(self) -> None:
        """Resubmit accepted results if the root has since been restored from a backup."""
        accepted = self._journal.accepted_before(self._marks.get_era())
        records = [record for record in accepted if record.key not in self._pending.recovered]
        for record in records:
            self._pending.recovered.add(record.key)
            self._pending.resubmitted.add(record.task)
            self._control.restore_lease(*record.key)
        if records:
            log.info("root_restored", results_said_again=len(records))
            self._resubmitted = trio.Event()
            self._nursery.start_soon(self._resubmit, records, self._resubmitted)

    async def wait_resubmitted(self) -> None:
        """Wait until no accepted results are being moved back into the journal."""
        if self._resubmitted is not None:
            await self._resubmitted.wait()

    async def _resubmit(self, taken: Sequence[JournalRecord], done: trio.Event) -> None:
        """Upload and report results again, marking those that have already been paid."""
        for record in taken:
            if record.report is not None:
                updated = attrs.evolve(record, report=self._with_payment_status(record.report))
                await self._pending.persist(updated)
                self._uploads.add(updated)
        done.set()

    def _with_payment_status(self, report: Done | Failed) -> Done | Failed:
        """Mark a result as paid if no voucher is outstanding, because a restored root may not know."""
        if isinstance(report, Failed) or not self._marks.get_era():  # never restored
            return report
        return msgspec.structs.replace(report, accepted=report.accepted or not self._payee.awaits_pay(report))
