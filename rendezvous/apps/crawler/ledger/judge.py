"""The decisions on the reports of pages."""

from __future__ import annotations

from msgspec.structs import replace

from rendezvous.apps.crawler.ledger import second_fetches
from rendezvous.ledger.hooks import Judge
from rendezvous.ledger.models.ops import DoneItem, FailedItem
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.report import PollState
from rendezvous.ledger.tasks.spot_checks import fail_disputed, hold_for_confirmation, hold_misread, reject_page
from swarm.model import DUPLICATE, GONE, OUT_OF_SCOPE, Reason, Refusal, Status
from swarm.stored_text import MOVED_DETAIL, add_unchecked_pages, read_unchecked_pages


class PageJudge(Judge):
    """Applies the verdicts of spot checks, and compares workers."""

    def review_result(
        self, tx: Transaction, poll: PollState, row: TaskRow, item: DoneItem
    ) -> DoneItem | Status | Refusal:
        worker = poll.worker
        is_held = item.waits is not None and row.status is Status.ACTIVE and not row.requirements.prepaid
        poll.earned = poll.earned or (is_held and row.on_channels)  # the voucher follows in a later poll
        if item.refuted is not None:
            if is_held:
                hold_misread(tx, worker, row, item)
            return reject_page(tx, worker, row, item)
        if item.disputed is not None:
            return fail_disputed(tx, worker, row, item.disputed)
        if is_held:
            return hold_for_confirmation(tx, worker, row, item)
        note = second_fetches.review_page(tx, poll, row, item)
        if isinstance(note, Refusal):
            return note
        reason, detail = _describe_completion(row, item)
        doubts = read_unchecked_pages(row.detail) if row.detail else ()
        detail = add_unchecked_pages("; ".join(filter(None, (note, detail))) or None, doubts)
        return replace(item, reason=reason, detail=detail)

    def review_failure(self, tx: Transaction, poll: PollState, row: TaskRow, item: FailedItem) -> bool:
        return second_fetches.review_failure(tx, poll, row, item)


def _describe_completion(row: TaskRow, item: DoneItem) -> tuple[str | None, str | None]:
    """Return the reason and the detail of a completed page."""
    if item.opt_out is not None:
        return Reason.OPTED_OUT, item.opt_out
    if item.same_as == row.id:
        return OUT_OF_SCOPE, "it redirects to a URL that --scope or --exclude rejects"
    if item.same_as is not None:
        return DUPLICATE, f"task {item.same_as} has the same page" + (MOVED_DETAIL if item.is_moved else "")
    reason = GONE if item.is_gone else None
    if item.unchecked is not None and item.baseline_detail is None:  # a page with a reason counts as one without rows
        return reason, f"not verified by another fetch: {item.unchecked}"
    return reason, item.baseline_detail
