"""Timing rules for schedules: due times, missed runs and overlapping runs.

Cron expressions are evaluated in the schedule's time zone and handle daylight saving time like Debian's cron. A run in
a skipped hour starts right after that hour, and a run in a repeated hour starts once. Expressions without a fixed hour,
such as ``*/15 * * * *``, keep their interval through both changes.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import datetime
from enum import Enum, auto
from typing import Final

import attrs

from swarm.errors import MalformedInput
from swarm.protocol.schedules import AfterDowntime, Overlap

#: The standard cron shorthands.
CRON_ALIASES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@midnight": "0 0 * * *",
    "@annually": "0 0 1 1 *",
}
#: Sunday is both 0 and 7. CronSim reads its name as 0, which cannot end a range that starts on another day.
_RANGE_TO_SUNDAY: Final = re.compile(r"\b([1-7]|MON|TUE|WED|THU|FRI|SAT)-(SUN|0)\b", re.IGNORECASE)
#: A run that is later than this counts as missed. An ordinary restart of the root takes less time.
LATE_S: Final = 60.0


@attrs.frozen(kw_only=True)
class Timing:
    """The timing settings of a schedule.

    Args:
        cron: a five-field cron expression, or a key of ``CRON_ALIASES``.
        timezone: a time zone name, such as ``Europe/Berlin``.
        after_downtime: the policy for runs that were missed while no root was running.
        overlap: the policy for a run that is due before the previous run has finished.
    """

    cron: str
    timezone: str
    after_downtime: AfterDowntime = AfterDowntime.ONCE
    overlap: Overlap = Overlap.SKIP


class Step(Enum):
    """The action to take for a run that is due."""

    START = auto()
    #: Check again shortly.
    WAIT = auto()
    #: Skip the run because it was missed.
    SKIP_MISSED = auto()
    #: Skip the run because the previous one has not finished.
    SKIP_OVERLAP = auto()


def due_after(timing: Timing, moment: float) -> float | None:
    """Return the Unix time of the first run after ``moment``, or None if no date matches.

    Raises:
        MalformedInput: the cron expression or the time zone is invalid.
    """
    # In a repeated hour, CronSim returns the first occurrence of a time, which may be before ``moment``.
    return next((due for due in _iter_due_times(timing, moment) if due > moment), None)


def _iter_due_times(timing: Timing, moment: float) -> Iterator[float]:
    from zoneinfo import ZoneInfo  # imported lazily, because many roots have no schedules

    from cronsim import CronSim, CronSimError

    fields = CRON_ALIASES.get(timing.cron.strip().lower(), timing.cron).split()
    if len(fields) != 5:
        raise MalformedInput(
            f"invalid cron expression {timing.cron!r}: expected five fields (minute, hour, day of month, "
            f"month, day of week), such as '0 6 * * 1' for Mondays at 06:00, or one of {', '.join(CRON_ALIASES)}"
        )
    expression = " ".join([*fields[:4], _RANGE_TO_SUNDAY.sub(r"\1-7", fields[4])])
    try:
        zone = ZoneInfo(timing.timezone)
    except (LookupError, ValueError, OSError) as exc:
        raise MalformedInput(f"unknown time zone {timing.timezone!r}; use a name such as Europe/Berlin") from exc
    try:
        return (due.timestamp() for due in CronSim(expression, datetime.fromtimestamp(moment, zone)))
    except CronSimError as exc:
        raise MalformedInput(f"invalid cron expression {timing.cron!r}: {str(exc).lower()}") from exc


def next_step(
    timing: Timing, due_at: float, *, waited: bool, is_running: bool, now: float
) -> tuple[Step, float | None]:
    """Return the action for a due run, and the schedule's next due time.

    Args:
        timing: the schedule's timing settings.
        due_at: the Unix time at which the run was due.
        waited: an earlier check postponed the run.
        is_running: the previous run has not finished.
        now: the ledger time in Unix seconds.
    """
    missed = now - due_at > LATE_S and not waited
    catches_up = timing.after_downtime is AfterDowntime.ALL
    if missed and timing.after_downtime is AfterDowntime.SKIP:
        return Step.SKIP_MISSED, due_after(timing, now)
    if is_running and timing.overlap is not Overlap.ALLOW:
        # Catch-up runs start one after another and are never skipped.
        if timing.overlap is Overlap.WAIT or (catches_up and (missed or waited)):
            return Step.WAIT, due_at
        return Step.SKIP_OVERLAP, due_after(timing, now)
    return Step.START, due_after(timing, due_at if catches_up else now)
