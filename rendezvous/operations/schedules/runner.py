"""The background service that starts scheduled runs.

Every root runs it. The root with the reaper role acts immediately and the others shortly afterwards, so a dead root
does not delay runs. The ledger ensures that each run starts only once. Between runs, the scheduler sleeps until the
next due time.
"""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from typing import Final

import structlog

from rendezvous.alerts.board import Alerts
from rendezvous.alerts.watch import SCHEDULE_FAILED
from rendezvous.api.families.steps import Families
from rendezvous.api.requester.schedules import start_run
from rendezvous.ledger.cluster.roles import LeaderRole
from rendezvous.ledger.jobs.schedules import DueRun, NotStarted, StartRun
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.reader import LedgerReader
from swarm.errors import ClosedError, LedgerUnavailable
from swarm.model import Refusal, RefusalCode

log = structlog.get_logger()

#: Extra delay on roots that do not have the reaper role.
STANDBY_S: Final = 0.3
#: Maximum sleep, in case the machine was suspended or its clock changed.
POLL_S: Final = 60.0
#: Maximum sleep in a cluster, where another root may have added a schedule.
CLUSTER_POLL_S: Final = 5.0
#: Retry delay while the ledger is unavailable.
RETRY_S: Final = 1.0


class Scheduler:
    """A service that starts runs when they are due.

    Args:
        ledger: Stores the schedules.
        families: Validates the tasks of each run.
        alerts: Notified of runs that cannot start.
        changed: Set when a schedule's due time may have changed.
        paid: Whether the swarm can pay rewards.
    """

    def __init__(
        self, ledger: Ledger, families: Families, alerts: Alerts, changed: asyncio.Event, *, paid: bool
    ) -> None:
        self._ledger: Final = ledger
        self._alerts: Final = alerts
        self._changed: Final = changed
        self._paid: Final = paid
        self._families: Final = families

    async def run(self) -> None:
        """Start runs until cancelled."""
        while True:
            self._changed.clear()
            delay_s = RETRY_S
            try:
                delay_s = await self.start_due()
            except LedgerUnavailable as exc:  # the ledger logs the outage itself
                log.debug("schedules_postponed", reason=str(exc))
            except Exception:
                # Supervision boundary: one error must not stop all future runs.
                log.exception("schedules_failed")
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    await self._changed.wait()

    async def start_due(self) -> float:
        """Start all due runs and return the number of seconds until the next check.

        Raises:
            LedgerUnavailable: The ledger is unavailable.
        """
        if await self._ledger.read(LedgerReader.is_access_suspended, brief=True):  # an owner may have been revoked
            return POLL_S
        cluster = self._ledger.cluster
        standby_s = 0.0 if cluster.holds(LeaderRole.REAPER) else STANDBY_S
        while runs := await self._ledger.read(partial(LedgerReader.due_runs, now=self._ledger.now() - standby_s)):
            await asyncio.gather(*map(self._start, runs))
        failing = await self._ledger.read(LedgerReader.failing_schedules)
        self._alerts.end_all_except(SCHEDULE_FAILED, [f"{owner}/{name}" for owner, name, _ in failing])
        for owner, name, error in failing:
            subject = f"{owner}/{name}"
            hint = f"fix the cause, then: swarm schedule run {subject}; or pause it: swarm schedule pause {subject}"
            self._alerts.begin(SCHEDULE_FAILED, f"{name} did not run: {error}", hint=hint, subject=subject)
        max_sleep_s = CLUSTER_POLL_S if cluster.exclusive else POLL_S
        next_wake = await self._ledger.read(LedgerReader.next_wake, brief=True)
        return (
            max_sleep_s if next_wake is None else max(0.0, min(max_sleep_s, next_wake + standby_s - self._ledger.now()))
        )

    async def _start(self, run: DueRun) -> None:
        try:
            result = await start_run(self._ledger, self._families, run, paid=self._paid)
        except (LedgerUnavailable, ClosedError):
            raise
        except Exception:
            # One broken schedule must not affect the others. Record it like any other failed start.
            log.exception("schedule_run_failed", schedule=run.name, owner=run.owner)
            refusal = Refusal(RefusalCode.INTERNAL, "the root could not create the job; see its log")
            result = await self._ledger.call(
                StartRun(schedule=run.schedule, due_at=run.due_at, part=run.part, submit=refusal)
            )
        if isinstance(result, NotStarted):
            return
        log_fields = {
            "schedule": run.name,
            "owner": run.owner,
            "late_s": round(self._ledger.now() - (run.due_at or 0.0), 3),
        }
        if isinstance(result, Refusal):
            log.warning("schedule_run_refused", **log_fields, reason=result.message)
        elif run.part == 0:
            log.info("schedule_run_started", **log_fields, job=result)
