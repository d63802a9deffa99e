"""Alerts derived from ledger events: low worker success rates, executor errors, an old queue, expiries and blocks.

Queue intakes also report their dead letters and errors here.

Each finished attempt costs one dictionary update. The rules in ``ledger.policy.alarms`` are evaluated every few
seconds, outside the request path. Counts cover the events that any root has committed since this root started.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import structlog

from rendezvous.alerts.board import Alerts
from rendezvous.alerts.clock import check_clock
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.ledger.policy.alarms import (
    MAX_EXECUTOR_ERRORS,
    WINDOW_S,
    AlarmRules,
    Counts,
    check_count,
    check_queue_age,
    check_success,
)
from rendezvous.ledger.policy.replication import find_failover_risk
from swarm.content.calls import CODE_KIND, KIND_PREFIX
from swarm.errors import SwarmError
from swarm.model import Reason, RefusalCode, Transition
from swarm.protocol.alerts import UNSAFE_REPLICATION
from swarm.wire.tasks import NO_HOST
from swarm.wire.workers import FUNCTION_FAILS

log = structlog.get_logger()

#: The interval between evaluations of the rules.
CHECK_INTERVAL_S: Final = 5.0
#: The granularity of the sliding window.
STEP_S: Final = 60.0
#: The maximum number of workers or hosts tracked. Further ones are ignored until others leave the window.
MAX_TRACKED_KEYS: Final = 10_000

SUCCESS_LOW: Final = "worker_success_low"
EXECUTOR_ERRORS: Final = "executor_errors"
QUEUE_OLD: Final = "queue_old"
LEASES_EXPIRED: Final = "leases_expired"
EXPIRED: Final = "tasks_expired"
BLOCKED: Final = "host_blocks"
INTAKE_DEAD: Final = "intake_dead"
INTAKE_STALLED: Final = "intake_waits"
STORE_FULL: Final = "store_full"
STORE_UNAVAILABLE: Final = "ipfs_unavailable"
LEDGER_UNAVAILABLE: Final = "ledger_unavailable"
#: Raised by ``rendezvous.api.operator.trust``.
PRIVATE_JOB_WAITS: Final = "private_job_waits"
PRIVATE_RESULTS_EXPOSED: Final = "private_results_exposed"
#: Raised by ``rendezvous.operations.schedules.runner``.
SCHEDULE_FAILED: Final = "schedule_failed"
#: Raised by ``rendezvous.apps.crawler.deliveries``.
DELIVERY_FAILED: Final = "delivery_failed"
DELIVERY_INCOMPLETE: Final = "delivery_incomplete"
#: Raised by ``rendezvous.operations.recovery.service``.
LEDGER_WENT_BACK: Final = "ledger_went_back"
ACCESS_SUSPENDED: Final = "access_suspended"
RECOVERY_WAITS: Final = "recovery_waits"
RECOVERY_EXCESS: Final = "recovery_excess"
RECOVERY_UNKNOWN: Final = "recovery_unknown_escrow"
#: Raised by ``rendezvous.operations.recovery.new_start``.
LEDGER_LOST: Final = "ledger_lost"
#: Raised by the crawler's field guard.
DROPPED: Final = "field_dropped"

#: Alerts that every root in a cluster raises, because they all see the same events. Only one root delivers them.
CLUSTER_WIDE_ALERTS: Final = frozenset(
    {
        ACCESS_SUSPENDED,
        LEDGER_LOST,
        LEDGER_WENT_BACK,
        SUCCESS_LOW,
        EXECUTOR_ERRORS,
        QUEUE_OLD,
        LEASES_EXPIRED,
        EXPIRED,
        BLOCKED,
        DROPPED,
        UNSAFE_REPLICATION,
        FUNCTION_FAILS,
        PRIVATE_JOB_WAITS,
        PRIVATE_RESULTS_EXPOSED,
        RefusalCode.WORKER_STALLED.value,
    }
    | {SCHEDULE_FAILED, DELIVERY_FAILED, DELIVERY_INCOMPLETE, RECOVERY_WAITS, RECOVERY_EXCESS, RECOVERY_UNKNOWN}
)
#: At most this many errors of sent code are counted per check, because each needs its task's spec.
_MAX_CODE_ERRORS: Final = 500
#: The transitions that end an attempt without a result.
_FAILED: Final = frozenset({Transition.RETRY, Transition.FAIL, Transition.EXPIRE_LEASE})
#: The description and hint of each alert that is raised when a count reaches its threshold.
_THRESHOLD_ALERTS: Final = {
    EXECUTOR_ERRORS: (
        "executor errors in {subject} tasks",
        "the code for this kind may have a bug, or a worker may lack something; swarm show TASK prints the traceback",
    ),
    LEASES_EXPIRED: (
        "leases expired",
        "workers are crashing or cannot reach the root; run swarm workers to see which are offline",
    ),
    EXPIRED: (
        "tasks expired before completion",
        "add workers or extend the tasks' deadline; run swarm why TASK to see why a task is waiting",
    ),
    BLOCKED: (
        "requests blocked by {subject}",
        "lower the site's rate limit, or run swarm-root pause --host {subject}",
    ),
    INTAKE_DEAD: (
        "dead letters from {subject}",
        "for the reasons, see the queue's dead letters and the log events message_buried and messages_damaged",
    ),
}


#: The message template and hint of each outage that affects the whole root.
_OUTAGES: Final = {
    STORE_FULL: (
        "results are being rejected: {}",
        "raise --max-disk, add disk space or run swarm-root gc; workers keep their results until then",
    ),
    STORE_UNAVAILABLE: (
        "cannot store results: {}",
        "check the IPFS node (--ipfs) or the bucket (--store); workers keep their results until then",
    ),
    LEDGER_UNAVAILABLE: (
        "cannot write to the ledger: {}",
        "delete jobs, free up disk space or restart the database; no data is lost, and the root resumes automatically",
    ),
}


class Tally:
    """Per-key counters over a sliding window."""

    def __init__(self) -> None:
        self._steps: Final[dict[str, dict[int, int]]] = {}

    def add(self, key: str, *, at: float, by: int = 1) -> None:
        steps = self._steps.get(key)
        if steps is None:
            if len(self._steps) >= MAX_TRACKED_KEYS:
                return
            steps = self._steps[key] = defaultdict(int)
        steps[int(at // STEP_S)] += by

    def counts(self, *, now: float) -> dict[str, int]:
        """Return the count per key within the window, discarding the other entries."""
        first_step = int((now - WINDOW_S) // STEP_S) + 1
        window = range(first_step, int(now // STEP_S) + 2)  # later entries predate a clock that was set back
        totals = {}
        for key, steps in list(self._steps.items()):
            for step in [step for step in steps if step not in window]:
                del steps[step]
            if steps:
                totals[key] = sum(steps.values())
            else:
                del self._steps[key]
        return totals


class AlertMonitor:
    """A background service that raises and resolves alerts.

    Args:
        alerts: the registry to update.
        ledger: provides the age of the oldest ready task, and the state of its replication.
        rules: the thresholds.
        outages: a probe per alert code, which returns the cause of an outage or None.
    """

    def __init__(
        self,
        alerts: Alerts,
        ledger: Ledger,
        rules: AlarmRules,
        *,
        outages: Mapping[str, Callable[[], Awaitable[str | None]]] | None = None,
    ) -> None:
        self._alerts: Final = alerts
        self._ledger: Final = ledger
        self._rules: Final = rules
        self._outages: Final = outages or {}
        self._thresholds: Final = {
            EXECUTOR_ERRORS: MAX_EXECUTOR_ERRORS if rules.success else 0,
            LEASES_EXPIRED: rules.expiries,
            EXPIRED: rules.expiries,
            BLOCKED: rules.blocks,
            INTAKE_DEAD: 1,
        }
        #: Successful and failed attempts per worker.
        self._succeeded: Final = Tally()
        self._failed: Final = Tally()
        #: Counts per alert code and subject.
        self._tallies: Final = {code: Tally() for code in _THRESHOLD_ALERTS}
        self._code_errors: Final[deque[LedgerEvent]] = deque(maxlen=_MAX_CODE_ERRORS)
        #: The current error of each intake that cannot read its queue.
        self._intake_errors: Final[dict[str, str]] = {}

    def handle_events(self, events: Sequence[LedgerEvent]) -> None:
        """Count newly committed events."""
        for event in events:
            if event.move is Transition.COMPLETE:
                if event.worker is not None:
                    self._succeeded.add(event.worker.address, at=event.at)
            elif event.move in _FAILED and event.reason == Reason.EXECUTOR_ERROR:
                self._count_executor_error(event)  # every worker would have failed
            elif event.move in _FAILED and event.host == NO_HOST and event.reason != Reason.WORKER_LOST:
                continue  # the task's own code failed, so neither a site nor the worker is at fault
            elif event.move in _FAILED:
                if event.worker is not None:
                    self._failed.add(event.worker.address, at=event.at)
                if event.move is Transition.EXPIRE_LEASE:
                    self._tallies[LEASES_EXPIRED].add("", at=event.at)
                elif event.reason == Reason.BLOCKED:
                    self._tallies[BLOCKED].add(event.host, at=event.at)
            elif event.move is Transition.EXPIRE:
                self._tallies[EXPIRED].add("", at=event.at)

    def _count_executor_error(self, event: LedgerEvent) -> None:
        if event.kind == CODE_KIND:
            self._code_errors.append(event)
        else:
            self._tallies[EXECUTOR_ERRORS].add(event.kind, at=event.at)

    async def count_code_errors(self) -> None:
        """Count the recent errors of sent code by function. Only the tasks' specs have the names."""
        events = list(self._code_errors)
        self._code_errors.clear()
        if not events:
            return
        functions = await self._ledger.read(lambda reader: reader.name_sent_functions({one.task for one in events}))
        for event in events:
            if event.task in functions:  # unless its job has been deleted
                self._tallies[EXECUTOR_ERRORS].add(KIND_PREFIX + functions[event.task], at=event.at)

    def count_dead(self, subject: str, messages: int) -> None:
        """Count an intake's dead letters. ``subject`` gives the name and location of its queue."""
        self._tallies[INTAKE_DEAD].add(subject, at=self._ledger.now(), by=messages)

    def set_intake_error(self, subject: str, error: str | None) -> None:
        """Record the error that blocks an intake, or clear it with None."""
        if error is None:
            self._intake_errors.pop(subject, None)
        else:
            self._intake_errors[subject] = error

    async def run(self) -> None:
        """Evaluate the rules periodically until cancelled."""
        while True:
            try:
                await self.count_code_errors()
                ready_since = await self._ledger.read(lambda reader: reader.oldest_ready_since())
            except SwarmError as exc:  # the outage has its own alert, and the other rules do not need the ledger
                log.debug("queue_age_unknown", error=str(exc))
            else:
                self.check_queue(ready_since)
            self.check_counts()
            check_clock(self._alerts, self._ledger.last_jump, now=self._ledger.now())
            await self._check_outages()
            await self._check_replication()
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def _check_outages(self) -> None:
        for code, probe in self._outages.items():
            if (reason := await probe()) is None:
                self._alerts.end(code)
            else:
                message, hint = _OUTAGES[code]
                self._alerts.begin(code, message.format(reason), hint=hint)

    async def _check_replication(self) -> None:
        try:
            replication = await self._ledger.read(lambda reader: reader.replication())
        except SwarmError as exc:
            log.debug("replication_unknown", error=str(exc))
            return
        if replication is not None and (risk := find_failover_risk(replication)):
            self._alerts.begin(
                UNSAFE_REPLICATION,
                f"a failover of the ledger could lose jobs and payment records: {risk}",
                hint="list only the standbys in synchronous_standby_names, and set synchronous_commit = on; "
                "with Patroni, set synchronous_mode; see docs/cluster.md",
            )
        else:
            self._alerts.end(UNSAFE_REPLICATION)

    def check_counts(self) -> None:
        """Raise or resolve the alerts that depend on counts and intake errors."""
        now = self._ledger.now()
        self._check_workers(now)
        for code, tally in self._tallies.items():
            counts = tally.counts(now=now)
            for subject in counts.keys() | self._alerts.subjects(code):
                count = counts.get(subject, 0)
                if check_count(count, self._thresholds[code], is_active=self._alerts.is_active(code, subject)):
                    description, hint = (template.format(subject=subject) for template in _THRESHOLD_ALERTS[code])
                    message = f"{count} {description} in {WINDOW_S / 60:.0f} min"
                    self._alerts.begin(code, message, hint=hint, subject=subject)
                else:
                    self._alerts.end(code, subject)
        self._alerts.end_all_except(INTAKE_STALLED, self._intake_errors)
        for queue, error in self._intake_errors.items():
            hint = "no messages are lost, and the intake resumes automatically once this is fixed"
            self._alerts.begin(INTAKE_STALLED, f"cannot read from {queue}: {error}", hint=hint, subject=queue)

    def _check_workers(self, now: float) -> None:
        done, failed = self._succeeded.counts(now=now), self._failed.counts(now=now)
        alerting = self._alerts.subjects(SUCCESS_LOW)
        for worker in done.keys() | failed.keys() | alerting:
            counts = Counts(done=done.get(worker, 0), failed=failed.get(worker, 0))
            if check_success(counts, self._rules, is_active=worker in alerting):
                self._alerts.begin(
                    SUCCESS_LOW,
                    f"{counts.done} of the last {counts.total} attempts by {worker} succeeded",
                    hint="run swarm why or swarm show to see the errors, or swarm-root revoke to remove the worker",
                    subject=worker,
                )
            else:
                self._alerts.end(SUCCESS_LOW, worker)

    def check_queue(self, ready_since: float | None) -> None:
        """Update the queue age alert, given the time when the oldest ready task became ready (None if none is)."""
        age_s = None if ready_since is None else self._ledger.now() - ready_since
        if check_queue_age(age_s, self._rules, is_active=self._alerts.is_active(QUEUE_OLD)):
            self._alerts.begin(
                QUEUE_OLD,
                f"the oldest ready task has been waiting for {(age_s or 0.0) / 60:.0f} min",
                hint="add workers, or raise --host-rate if the site allows it; swarm why TASK explains the wait",
                since=ready_since,
            )
        else:
            self._alerts.end(QUEUE_OLD)
