"""The queue of outcomes to report to the root, and its retry policy."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import Final

import attrs
import msgspec

from swarm.model import Reason, RefusalCode, TaskId
from swarm.protocol.poll import Done, Failed, Outcome
from swarm.system.net.backoff import backoff_delay
from swarm.wire import MAX_POLL_BYTES, MAX_SLOTS, ErrorBody, encode
from swarm.worker.leasing.effects import Decision, Entry, Settled

#: Temporary errors. The report is retried with backoff.
TRANSIENT: Final = frozenset(
    {
        RefusalCode.LEDGER_UNAVAILABLE,
        RefusalCode.IPFS_UNAVAILABLE,
        RefusalCode.STORE_FULL,
        RefusalCode.RATE_LIMITED,
        RefusalCode.SHUTTING_DOWN,
        RefusalCode.INTERNAL,
    }
)
#: The lease has ended. The result can be reused if the task is granted again.
STALE: Final = frozenset({RefusalCode.INVALID_ASSIGNEE, RefusalCode.LEASE_EXPIRED, RefusalCode.RESULT_HELD})
#: The root cannot parse the poll, presumably because of one report, which must not block the others.
MALFORMED: Final = frozenset({RefusalCode.BAD_REQUEST, RefusalCode.UNSTORABLE_TEXT, RefusalCode.BODY_TOO_LARGE})

#: Half of the protocol's limit, so that a poll full of 4 KiB inline manifests stays below the body size limit.
MAX_REPORTS_PER_POLL: Final = MAX_SLOTS
MAX_FAILURE_BYTES_PER_POLL: Final = MAX_POLL_BYTES // 4
RETRY_DELAY_S: Final = 1.0
MAX_RETRY_DELAY_S: Final = 60.0
#: The cap on ``retry_after_s``, so that a faulty or malicious root cannot stall a worker indefinitely.
MAX_RETRY_AFTER_S: Final = 300.0


def is_push_back(entry: Entry) -> bool:
    """Return whether an outcome means that the site wants fewer requests."""
    return isinstance(entry, Failed) and (entry.reason == Reason.BLOCKED or entry.retry_after_s is not None)


@attrs.define(kw_only=True)
class Report:
    """An outcome that the root has not yet accepted or permanently rejected."""

    entry: Entry
    not_before: float
    tries: int = 0
    #: Send this report in a poll of its own, because a poll that included it was malformed.
    alone: bool = False


class ReportQueue:
    """Pending reports, keyed by task and fence."""

    def __init__(self) -> None:
        self._reports: dict[tuple[TaskId, int], Report] = {}
        self._retrying: set[tuple[TaskId, int]] = set()
        #: None if it must be recomputed, which happens once per poll.
        self._next_due_at: float | None = None

    def __len__(self) -> int:
        return len(self._reports)

    def __contains__(self, key: tuple[TaskId, int]) -> bool:
        return key in self._reports

    @property
    def retrying(self) -> int:
        """The number of reports that have failed at least once."""
        return len(self._retrying)

    @property
    def has_push_back(self) -> bool:
        return any(is_push_back(report.entry) for report in self._reports.values())

    @property
    def next_due_at(self) -> float:
        if self._next_due_at is None:
            self._next_due_at = min((report.not_before for report in self._reports.values()), default=math.inf)
        return self._next_due_at

    def add(self, entry: Entry, now: float) -> None:
        self._reports[entry.task, entry.fence] = Report(entry=entry, not_before=now)
        self._retrying.discard((entry.task, entry.fence))
        self._next_due_at = min(self.next_due_at, now)

    def discard(self, task: TaskId, fence: int) -> Entry | None:
        """Remove a report, if there is one, and return its entry."""
        report = self._reports.pop((task, fence), None)
        self._retrying.discard((task, fence))
        self._next_due_at = None
        return None if report is None else report.entry

    def next_batch(self, now: float) -> tuple[Report, ...]:
        """Return the reports for the next poll. They stay queued until they are settled."""
        due = [report for report in self._reports.values() if report.not_before <= now]
        isolated = next((report for report in due if report.alone), None)
        if isolated is not None:
            return (isolated,)
        batch = []
        failure_bytes = 0
        for report in due[:MAX_REPORTS_PER_POLL]:
            if isinstance(report.entry, Failed):
                failure_bytes += len(encode(report.entry))
                if failure_bytes > MAX_FAILURE_BYTES_PER_POLL:
                    break
            batch.append(report)
        return tuple(batch)

    def apply_outcomes(self, batch: Iterable[Report], outcomes: Iterable[Outcome], now: float) -> Iterator[Settled]:
        """Settle or reschedule each report of a batch, according to the root's response."""
        by_lease = {(outcome.task, outcome.fence): outcome for outcome in outcomes}
        for report in batch:
            entry, self._next_due_at = report.entry, None
            outcome = by_lease.get((entry.task, entry.fence))
            error = outcome.error if outcome is not None else None
            iou = outcome.iou if outcome is not None else None
            if outcome is not None and error is None:
                yield self._settle(entry, Decision.TAKEN, status=outcome.status, iou=iou)
            elif error is None or error.code in TRANSIENT:
                self._postpone(report, error, now)
            elif error.code == RefusalCode.RESULT_UNREADABLE and isinstance(entry, Done):
                yield self._settle(entry, Decision.UNREADABLE, error=error)
            elif error.code == RefusalCode.SIGNATURE_INVALID and isinstance(entry, Done) and entry.proof:
                # The payout address may have changed. Without the proof, the result counts but gets no receipt.
                report.entry = msgspec.structs.replace(entry, proof=None)
                report.not_before = now
            else:
                stale = error.code in STALE and isinstance(entry, Done)
                yield self._settle(entry, Decision.STALE if stale else Decision.REFUSED, error=error, iou=iou)

    def _postpone(self, report: Report, error: ErrorBody | None, now: float) -> None:
        key = (report.entry.task, report.entry.fence)
        retry_after_s = min((error.retry_after_s if error else None) or 0.0, MAX_RETRY_AFTER_S)
        delay_s = backoff_delay(RETRY_DELAY_S, MAX_RETRY_DELAY_S, retries=report.tries)
        report.not_before = now + max(delay_s, retry_after_s)
        report.tries += 1
        if self._reports.get(key) is report:
            self._retrying.add(key)

    def isolate(self, batch: Iterable[Report], error: ErrorBody) -> Iterator[Settled]:
        """Resend the reports of a malformed poll one at a time, and drop a report that fails on its own."""
        for report in batch:
            if report.alone:
                yield self._settle(report.entry, Decision.REFUSED, error=error)
            report.alone = True

    def _settle(
        self,
        entry: Entry,
        verdict: Decision,
        *,
        status: str | None = None,
        error: ErrorBody | None = None,
        iou: str | None = None,
    ) -> Settled:
        self.discard(entry.task, entry.fence)
        return Settled(entry=entry, verdict=verdict, status=status, error=error, iou=iou)
