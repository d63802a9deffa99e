"""Starts the runs of schedules when they are due, beside the door.

Every root of a ledger does it: the one that reaps at once, the others a moment later, so that a root that dies delays
nothing. The ledger sees to it that each run starts once. While nothing is due, the next moment is all that is read.
"""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from typing import Final

import structlog

from rendezvous.alerts import Alerts
from rendezvous.alerts.watch import SCHEDULE_FAILED
from rendezvous.api.dispatch.since import Review
from rendezvous.api.requester.schedules import start_run
from rendezvous.ledger.cluster.election import Office
from rendezvous.ledger.jobs.schedules import DueRun, NotStarted, StartRun
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.reader import LedgerReader
from swarm.errors import ClosedError, LedgerUnavailable
from swarm.model import Refusal, RefusalCode

log = structlog.get_logger()

#: How much later the other roots look, seconds.
STANDBY_S: Final = 0.3
#: How often it is looked all the same, seconds: a machine may have slept, or its clock been set …
POLL_S: Final = 60.0
#: … and another root may have been given a new schedule.
POLL_AMONG_ROOTS_S: Final = 5.0
#: A ledger that is away is asked again after this, seconds.
AGAIN_S: Final = 1.0


class Scheduler:
    """Starts what is due.

    Args:
        ledger: where schedules are.
        alerts: is told of runs that can't be started.
        changed: set when a schedule may be due at another time than it was.
        paid: whether there is a contract to pay rewards from.
        review: checks that the baseline of a crawl was a good run.
    """

    def __init__(
        self, ledger: Ledger, alerts: Alerts, changed: asyncio.Event, *, paid: bool, review: Review | None = None
    ) -> None:
        self._ledger: Final = ledger
        self._alerts: Final = alerts
        self._changed: Final = changed
        self._paid: Final = paid
        self._review: Final = review

    async def run(self) -> None:
        """Start runs until cancelled."""
        while True:
            self._changed.clear()
            pause_s = AGAIN_S
            try:
                pause_s = await self.start_due()
            except LedgerUnavailable as fault:  # the ledger says so itself
                log.debug("schedules_postponed", reason=str(fault))
            except Exception:
                # The supervision boundary of the scheduler: without it nothing would run any more.
                log.exception("schedules_failed")
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._changed.wait()

    async def start_due(self) -> float:
        """Start all that is due.

        Returns:
            When to look again, seconds from now.

        Raises:
            LedgerUnavailable: the ledger can't be asked now.
        """
        neighbours = self._ledger.neighbours
        late_s = 0.0 if neighbours.holds(Office.REAPER) else STANDBY_S
        while runs := await self._ledger.read(partial(LedgerReader.due_runs, now=self._ledger.now() - late_s)):
            await asyncio.gather(*map(self._start, runs))
        failing = await self._ledger.read(LedgerReader.failing_schedules)
        self._alerts.keep(SCHEDULE_FAILED, [f"{owner}/{name}" for owner, name, _ in failing])
        for owner, name, fault in failing:
            named = f"{owner}/{name}"
            hint = f"once that is mended: swarm schedule run {named}; or leave it: swarm schedule pause {named}"
            self._alerts.begin(SCHEDULE_FAILED, f"{name} didn't run: {fault}", hint=hint, subject=f"{owner}/{name}")
        most_s = POLL_AMONG_ROOTS_S if neighbours.exclusive else POLL_S
        next_wake = await self._ledger.read(LedgerReader.next_wake, brief=True)
        return most_s if next_wake is None else max(0.0, min(most_s, next_wake + late_s - self._ledger.now()))

    async def _start(self, run: DueRun) -> None:
        try:
            answer = await start_run(self._ledger, run, paid=self._paid, review=self._review)
        except (LedgerUnavailable, ClosedError):
            raise
        except Exception:
            # What is wrong with one schedule is no matter of the others; it is told as any start that failed.
            log.exception("schedule_run_failed", schedule=run.name, owner=run.owner)
            refusal = Refusal(RefusalCode.INTERNAL, "the root couldn't make a job of it; its log says why")
            answer = await self._ledger.call(
                StartRun(schedule=run.schedule, due_at=run.due_at, part=run.part, submit=refusal)
            )
        if isinstance(answer, NotStarted):
            return
        about = {"schedule": run.name, "owner": run.owner, "late_s": round(self._ledger.now() - (run.due_at or 0.0), 3)}
        if isinstance(answer, Refusal):
            log.warning("schedule_run_refused", **about, reason=answer.message)
        elif run.part == 0:
            log.info("schedule_run_started", **about, job=answer)
