"""Watches what the ledger commits, and raises alerts: workers whose success dips, an old queue, expiries, blocks.

The intakes tell it of dead letters, and of what keeps them from working.

Counting costs a dictionary's addition for each end of an attempt; the rules (``rendezvous.policy.alarms``) are asked
every few seconds, beside the door. Counts are of what was committed, by whichever root, since this one's start.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import structlog

from rendezvous.alerts import Alerts
from rendezvous.alerts.fields import DROPPED
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.policy.alarms import WINDOW_S, AlarmRules, Counts, check_count, check_queue_age, check_success
from swarm.errors import SwarmError
from swarm.model import Move, Reason

log = structlog.get_logger()

#: How often the rules are asked, seconds.
LOOK_S: Final = 5.0
#: The window moves on in steps of this, seconds.
STEP_S: Final = 60.0
#: Workers or hosts that are counted at once; what comes on top isn't, until others are forgotten.
MOST_COUNTED: Final = 10_000

SUCCESS_LOW: Final = "worker_success_low"
QUEUE_OLD: Final = "queue_old"
LEASES_EXPIRED: Final = "leases_expired"
EXPIRED: Final = "tasks_expired"
BLOCKED: Final = "host_blocks"
INTAKE_DEAD: Final = "intake_dead"
INTAKE_WAITS: Final = "intake_waits"
STORE_FULL: Final = "store_full"
STORE_AWAY: Final = "ipfs_unavailable"
LEDGER_AWAY: Final = "ledger_unavailable"
#: Of ``rendezvous.schedules``.
SCHEDULE_FAILED: Final = "schedule_failed"

#: What every root of a ledger sees, since each gets all events; one of them sends the alert.
SEEN_BY_ALL: Final = frozenset({SUCCESS_LOW, QUEUE_OLD, LEASES_EXPIRED, EXPIRED, BLOCKED, SCHEDULE_FAILED, DROPPED})
#: How an attempt ended badly.
_FAILED: Final = frozenset({Move.RETRY, Move.FAIL, Move.EXPIRE_LEASE})
#: What is an alert when there is too much of it: what it is, and what to do.
_COUNTED: Final = {
    LEASES_EXPIRED: ("leases ran out", "workers die or lose their way to the door: swarm workers shows who is offline"),
    EXPIRED: (
        "tasks expired before they were done",
        "add workers, or let tasks expire later; swarm why TASK says what keeps one",
    ),
    BLOCKED: (
        "blocks by {subject}",
        "the site asks to be left alone: lower its rate, or swarm-root pause --host {subject}",
    ),
    INTAKE_DEAD: (
        "dead letters of {subject}",
        "the log (message_buried, messages_damaged) and the queue's dead letters have the reasons",
    ),
}


#: What keeps the whole root from its work: how that is said, and what to do.
_OUTAGES: Final = {
    STORE_FULL: (
        "results are refused: {}",
        "give it more room (--max-disk, the disk itself), or swarm-root gc; workers keep their results meanwhile",
    ),
    STORE_AWAY: (
        "results can't be stored: {}",
        "start it, or let the root reach it (--ipfs); workers keep their results meanwhile",
    ),
    LEDGER_AWAY: (
        "the ledger can't be written: {}",
        "free space on its disk, or bring its database back; nothing is lost, it goes on by itself",
    ),
}


class Tally:
    """Counts by key over a sliding window."""

    def __init__(self) -> None:
        self._steps: Final[dict[str, dict[int, int]]] = {}

    def add(self, key: str, *, at: float, by: int = 1) -> None:
        """Count one, or so many."""
        steps = self._steps.get(key)
        if steps is None:
            if len(self._steps) >= MOST_COUNTED:
                return
            steps = self._steps[key] = defaultdict(int)
        steps[int(at // STEP_S)] += by

    def counts(self, *, now: float) -> dict[str, int]:
        """What happened in the window, by key; what is older is forgotten."""
        first = int((now - WINDOW_S) // STEP_S) + 1
        found = {}
        for key, steps in list(self._steps.items()):
            for step in [step for step in steps if step < first]:
                del steps[step]
            if steps:
                found[key] = sum(steps.values())
            else:
                del self._steps[key]
        return found


class Watch:
    """Raises and ends alerts.

    Args:
        alerts: where they are kept.
        ledger: says how long the oldest ready task has waited.
        rules: the thresholds.
        outages: by the code of an alert: says why there is an outage, or None.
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
            LEASES_EXPIRED: rules.expiries,
            EXPIRED: rules.expiries,
            BLOCKED: rules.blocks,
            INTAKE_DEAD: 1,
        }
        #: By worker: attempts that succeeded, and that failed.
        self._done: Final = Tally()
        self._failed: Final = Tally()
        #: By code and subject: what is an alert when there is too much of it.
        self._counted: Final = {code: Tally() for code in _COUNTED}
        #: Queues that an intake can't drain now, and why.
        self._waiting: Final[dict[str, str]] = {}

    def take(self, events: Sequence[LedgerEvent]) -> None:
        """Count what was just committed."""
        for event in events:
            if event.move is Move.COMPLETE:
                if event.worker is not None:
                    self._done.add(event.worker.address, at=event.at)
            elif event.move in _FAILED:
                if event.worker is not None:
                    self._failed.add(event.worker.address, at=event.at)
                if event.move is Move.EXPIRE_LEASE:
                    self._counted[LEASES_EXPIRED].add("", at=event.at)
                elif event.reason == Reason.BLOCKED:
                    self._counted[BLOCKED].add(event.host, at=event.at)
            elif event.move is Move.EXPIRE:
                self._counted[EXPIRED].add("", at=event.at)

    def count_dead(self, subject: str, messages: int) -> None:
        """Count messages of an intake that became dead letters; the subject is its queue, and where that is."""
        self._counted[INTAKE_DEAD].add(subject, at=self._ledger.now(), by=messages)

    def note_intake(self, subject: str, trouble: str | None) -> None:
        """Note what keeps an intake from its queue; None is nothing."""
        if trouble is None:
            self._waiting.pop(subject, None)
        else:
            self._waiting[subject] = trouble

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            try:
                ready_since = await self._ledger.read(lambda reader: reader.oldest_ready_since())
            except SwarmError as fault:  # the ledger says so itself; what is counted here is known without it
                log.debug("queue_age_unknown", error=str(fault))
            else:
                self.look_at_queue(ready_since)
            self.look()
            await self._look_at_outages()
            await asyncio.sleep(LOOK_S)

    async def _look_at_outages(self) -> None:
        for code, outage in self._outages.items():
            if (reason := await outage()) is None:
                self._alerts.end(code)
            else:
                message, hint = _OUTAGES[code]
                self._alerts.begin(code, message.format(reason), hint=hint)

    def look(self) -> None:
        """Ask the rules about what was counted."""
        now = self._ledger.now()
        self._look_at_workers(now)
        for code, tally in self._counted.items():
            counts = tally.counts(now=now)
            for subject in counts.keys() | self._alerts.subjects(code):
                count = counts.get(subject, 0)
                if check_count(count, self._thresholds[code], lasts=self._alerts.lasts(code, subject)):
                    what, hint = (words.format(subject=subject) for words in _COUNTED[code])
                    message = f"{count} {what} in {WINDOW_S / 60:.0f} min"
                    self._alerts.begin(code, message, hint=hint, subject=subject)
                else:
                    self._alerts.end(code, subject)
        self._alerts.keep(INTAKE_WAITS, self._waiting)
        for queue, trouble in self._waiting.items():
            hint = "it goes on by itself once that is mended; nothing is lost"
            self._alerts.begin(INTAKE_WAITS, f"nothing is taken of {queue}: {trouble}", hint=hint, subject=queue)

    def _look_at_workers(self, now: float) -> None:
        done, failed = self._done.counts(now=now), self._failed.counts(now=now)
        lasting = self._alerts.subjects(SUCCESS_LOW)
        for worker in done.keys() | failed.keys() | lasting:
            counts = Counts(done=done.get(worker, 0), failed=failed.get(worker, 0))
            if check_success(counts, self._rules, lasts=worker in lasting):
                self._alerts.begin(
                    SUCCESS_LOW,
                    f"{counts.done} of the last {counts.total} attempts of {worker} succeeded",
                    hint="swarm why and swarm show name the reasons; swarm-root revoke ends a worker",
                    subject=worker,
                )
            else:
                self._alerts.end(SUCCESS_LOW, worker)

    def look_at_queue(self, ready_since: float | None) -> None:
        """Ask the rule about the oldest ready task (ledger seconds); None where none is ready."""
        age_s = None if ready_since is None else self._ledger.now() - ready_since
        if check_queue_age(age_s, self._rules, lasts=self._alerts.lasts(QUEUE_OLD)):
            self._alerts.begin(
                QUEUE_OLD,
                f"the oldest ready task has waited for {(age_s or 0.0) / 60:.0f} min",
                hint="add workers, or raise --host-rate where a site allows it; swarm why TASK says what keeps one",
                since=ready_since,
            )
        else:
            self._alerts.end(QUEUE_OLD)
