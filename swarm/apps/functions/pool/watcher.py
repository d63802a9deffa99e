"""Checks that keep a pool from waiting or wasting gas in silence."""

from __future__ import annotations

import sys
import textwrap
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Final

from swarm.apps.functions.pool.calls import PendingCall
from swarm.apps.functions.pool.log import POOL_LOG
from swarm.client.jobs.job_options import JobOptions
from swarm.client.results import Result
from swarm.eth.job_costs import PaidJob, find_warnings
from swarm.model import TERMINAL, UNCONFIRMED, JobId, RefusalCode, Status, TaskId
from swarm.system.text.ids import shorten_id
from swarm.system.text.terminal import escape_line, escape_text, fit
from swarm.wire.preparations import PreparationView, summarize_preparations
from swarm.wire.workers import CALL_RETRIED, Stall

if TYPE_CHECKING:
    from swarm.client.client import Client

#: The worker does not have the function, its version or a label.
_MISSING: Final = frozenset({RefusalCode.KIND_UNSUPPORTED, RefusalCode.REQUIRES_UNMET})
#: Refusals that last until a person acts.
_LASTING: Final = _MISSING | {
    RefusalCode.DECLINED,
    RefusalCode.PAUSED,
    RefusalCode.QUARANTINED,
    RefusalCode.VERSION_NOT_APPROVED,
    RefusalCode.WORKER_STALLED,
    RefusalCode.WORKER_TOO_SMALL,
}
#: The number of checks for which a finished call's result may be on its way.
MAX_DELIVERY_CHECKS: Final = 30
#: The number of checks without a running call, after which a pool says who holds the cores.
MAX_WAITING_CHECKS: Final = 10
#: The number of checks without a new result, after which a pool says what its workers are preparing.
MAX_PREPARING_CHECKS: Final = 3
#: The same while nothing has been downloaded. The line is printed only once, and should have a size if possible.
MAX_CHECKS_BEFORE_DOWNLOAD: Final = 10
#: The number of checks in a row that are skipped while results arrive, if the pool does not report waits.
MAX_SKIPPED_CHECKS: Final = 4
#: Leaves room for a prefix on a terminal of 80 columns.
_NOTICE_WIDTH: Final = 70
#: A worker could report another error in each poll.
_MAX_FAULTS: Final = 20
_INDEX_HINT: Final = "Its owner can allow that connection, or set UV_DEFAULT_INDEX to a mirror."


def warn_of_gas(client: Client, options: JobOptions) -> None:
    """Warn if the gas for a job's calls would cost more than their rewards."""
    paid_job = PaidJob.growing(
        "call", reward_wei=options.reward_wei, budget_wei=options.budget_wei, settle=options.settle
    )
    option = "--settle channel" if options.interface == "command line" else 'settle="channel"'
    for warning in find_warnings(paid_job, client.account(), channel_option=option):
        POOL_LOG.warning("%s", _format_notice(warning))


class Watcher:
    """A reporter of the reasons why a job's calls do not run. It logs each reason once, when it begins.

    Without ``reports_waits``, the program runs waiting calls itself, so only faults are logged.
    """

    #: The checks that have found progress, in all pools. A program's wait for its own calls is not reported.
    _progress_checks: ClassVar[int] = 0

    def __init__(
        self,
        client: Client,
        job: JobId,
        labels: Sequence[str],
        shows_progress: Callable[[], bool] = lambda: False,
        *,
        reports_waits: bool = True,
    ) -> None:
        self._reports_waits = reports_waits
        self._shows_progress = shows_progress
        self._preparing_checks = 0
        self._has_named_preparations = False
        self._client = client
        self._job = job
        self._labels = labels
        self._warnings: dict[str, str] = {}
        self._doubts: set[str | None] = set()
        self._faults: set[str] = set()
        #: For each call that has finished but is still pending, the number of checks that have found it.
        self._undelivered: dict[TaskId, int] = {}
        self._finished = 0
        self._seen_progress = Watcher._progress_checks
        self._waiting_checks = 0
        self._has_named_holders = False
        self._has_new_result = False
        self._skipped_checks = 0

    def check(self, calls: Iterable[PendingCall]) -> bool:
        """Check the oldest call of each function, and return whether the stream of results has missed one.

        That happens if the root archives or restores its events while the pool is disconnected.

        Raises:
            SwarmError: The local swarm has stopped or is too small, or the root has lost a call.
        """
        oldest = _find_oldest(calls)
        if not oldest or self._skip_check():
            return False
        whys = {task: self._client.why(task) for task, _ in oldest.values()}
        job = self._client.job(self._job)  # read last, so that its stalls include any that a call has met
        stalls = job.stalls
        self._warn_of_faults(job.faults)
        self._check_preparations(job.preparations, job.counts)
        if self._reports_waits:
            self._check_wait(job.counts, whys.values())
        warnings = {stall.message: f"{stall.message}; {stall.hint}" for stall in stalls}
        undelivered = {}
        is_reading = self._client._is_reading_results(self._job)  # a large result may take long
        for task, call in oldest.values():
            why = whys[task]
            if why["status"] in TERMINAL:
                undelivered[task] = 0 if is_reading else self._undelivered.get(task, 0) + 1
            elif why.get("away_until"):
                warnings[task] = f"A call of {call.route.name}() is waiting: {why['message']}"
            elif (
                self._reports_waits
                and why["status"] == Status.PENDING
                and (warning := self._explain(call, why, stalls))
            ):
                warnings[call.route.name] = warning
        for subject in warnings.keys() - self._warnings.keys():
            POOL_LOG.warning("%s", _format_notice(warnings[subject]))
        self._warnings = warnings
        self._undelivered = undelivered
        return MAX_DELIVERY_CHECKS in undelivered.values()

    def _skip_check(self) -> bool:
        """Return whether to skip a check. Its requests take CPU time from the program's own processes."""
        is_skipped = self._has_new_result and not self._reports_waits and self._skipped_checks < MAX_SKIPPED_CHECKS
        self._skipped_checks = self._skipped_checks + 1 if is_skipped else 0
        self._has_new_result = False
        return is_skipped

    def _check_preparations(self, preparations: Sequence[PreparationView], counts: Mapping[str, int]) -> None:
        """Name each unreachable index once, and what workers are preparing if no result has arrived for a while."""
        for one in preparations:
            if one.error and one.error not in self._faults and len(self._faults) < _MAX_FAULTS:
                self._faults.add(one.error)
                POOL_LOG.warning("%s\n%s", _format_notice(f"{one.describe()}."), _INDEX_HINT)
        is_waiting = preparations and _count_finished(counts) == self._finished
        self._preparing_checks = self._preparing_checks + 1 if is_waiting else 0
        is_downloading = any(one.received_bytes for one in preparations)
        limit = MAX_PREPARING_CHECKS if is_downloading else MAX_CHECKS_BEFORE_DOWNLOAD
        if self._preparing_checks >= limit and not self._has_named_preparations:
            self._has_named_preparations = True
            if self._reports_waits and not self._shows_progress():
                POOL_LOG.warning("Waiting for workers: %s.", summarize_preparations(preparations))

    def _check_wait(self, counts: Mapping[str, int], whys: Iterable[Mapping[str, Any]]) -> None:
        """Say who holds the cores, if none of the program's calls has run for a while."""
        finished = _count_finished(counts)
        if counts.get(Status.ACTIVE) or finished != self._finished:
            Watcher._progress_checks += 1
        holders = next((why["holders"] for why in whys if why.get("holders")), ())
        is_waiting = holders and self._seen_progress == Watcher._progress_checks
        self._waiting_checks = self._waiting_checks + 1 if is_waiting else 0
        self._finished = finished
        self._seen_progress = Watcher._progress_checks
        if self._waiting_checks == MAX_WAITING_CHECKS and not self._has_named_holders:
            self._has_named_holders = True
            lines = ["Calls are waiting for cores that other jobs hold:", *map(escape_line, holders)]
            POOL_LOG.warning("%s\nFor details, run: swarm why %s", "\n  ".join(lines), shorten_id(self._job))

    def check_result(self, result: Result) -> None:
        """Warn if a result was accepted without the spot check that it was due."""
        self._has_new_result = True
        if result.reason == UNCONFIRMED and result.detail not in self._doubts:
            self._doubts.add(result.detail)
            hint = f"To count such results, run: swarm show {self._job}"
            POOL_LOG.warning("Task %s completed, but %s. %s", result.task, result.detail, hint)

    def _warn_of_faults(self, faults: Iterable[Stall]) -> None:
        for fault in faults:
            if fault.code == CALL_RETRIED and not self._reports_waits:  # it only explains a wait
                continue
            subject = fault.hint if fault.code == CALL_RETRIED else fault.message
            if subject not in self._faults:
                self._faults.add(subject)
                POOL_LOG.warning("%s", _format_fault(fault))

    def _explain(self, call: PendingCall, why: Mapping[str, Any], stalls: Sequence[Stall]) -> str | None:
        """Explain why no worker takes a pending call. Return None if one will, or if a stall gives the reason."""
        refusals = [worker.get("refusal", {}) for worker in why.get("workers", ())]
        codes = {refusal.get("code") for refusal in refusals}
        if not codes <= _LASTING:
            return None
        if not codes <= _MISSING:
            call.route.check_refusals(codes, why["message"])
            causes = {(refusal.get("details") or {}).get("stall") for refusal in refusals}
            if RefusalCode.PAUSED in codes:  # the root pauses a job that fills its store
                causes.add(RefusalCode.STORE_FULL)
            if any(stall.code in causes or stall.code == why.get("outage") for stall in stalls):
                return None
            return f"Calls of {call.route.name}() are waiting: {why['message']}"
        unmet = call.task_id if RefusalCode.REQUIRES_UNMET in codes else None
        return call.route.describe_no_worker(call.definition, self._labels, unmet)


def _find_oldest(calls: Iterable[PendingCall]) -> dict[str, tuple[TaskId, PendingCall]]:
    """Return each function's first call that has a task."""
    oldest: dict[str, tuple[TaskId, PendingCall]] = {}
    for call in calls:
        if call.task_id is not None and call.route.name not in oldest:
            oldest[call.route.name] = (call.task_id, call)
    return oldest


def _count_finished(counts: Mapping[str, int]) -> int:
    return sum(counts.get(status, 0) for status in TERMINAL)


def _format_notice(text: str) -> str:
    try:
        return fit(escape_text(text), sys.stderr)
    except (AttributeError, ValueError):  # the program has replaced or closed the stream
        return escape_text(text)


def _format_fault(fault: Stall) -> str:
    if fault.code != CALL_RETRIED:
        return _format_notice(f"{fault.message}; {fault.hint}")
    message = escape_line(fault.message[:1].upper() + fault.message[1:])
    wrapped = textwrap.fill(
        message, _NOTICE_WIDTH, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False
    )
    return f"{wrapped}\n{escape_line(fault.hint)}."
