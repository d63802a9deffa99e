"""The decisions on the reports of function calls."""

from __future__ import annotations

from msgspec.structs import replace

from rendezvous.ledger.hooks import Judge
from rendezvous.ledger.models.ops import DoneItem, FailedItem
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.call_checks import check_failure, judge_result
from rendezvous.ledger.tasks.faults import blame_failed_workers, record_failure, record_result
from rendezvous.ledger.tasks.report import PollState
from rendezvous.ledger.tasks.spot_checks import reject_result, reset_streaks
from swarm.content.calls import RESULT_KEY
from swarm.model import UNCONFIRMED, Refusal, Status


class CallJudge(Judge):
    """Compares the runs of spot-checked calls, and routes calls around the workers that fail them."""

    def review_result(
        self, tx: Transaction, poll: PollState, row: TaskRow, item: DoneItem
    ) -> DoneItem | Status | Refusal:
        if item.call_record is None:
            why = f'the result of a call must have exactly one record, of the form {{"{RESULT_KEY}": VALUE}}'
            return reject_result(tx, poll.worker, row, why)
        record_result(tx, poll.worker, row)
        if item.call_digest is not None:
            poll.earned = poll.earned or row.on_channels  # the voucher for a held result follows in a later poll
            verdict = judge_result(tx, poll.worker, row, item, {RESULT_KEY: item.call_digest})
            if not isinstance(verdict, DoneItem):
                return verdict
            item = verdict
            reset_streaks(tx, [failure.worker for failure in row.failures()])
        blame_failed_workers(tx, row)
        if item.unchecked is None:
            return item
        return replace(item, reason=UNCONFIRMED, detail=f"the result was not checked: {item.unchecked}")

    def review_failure(self, tx: Transaction, poll: PollState, row: TaskRow, item: FailedItem) -> bool:
        return record_failure(tx, poll.worker, row, item) or check_failure(tx, poll.worker, row, item)
