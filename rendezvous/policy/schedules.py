"""When is a schedule due, and what if that moment has passed, or the last run still goes? Pure rules.

Cron lines are read as Debian's cron reads them, in the schedule's own time zone: a run at an hour that the clock skips
comes right after it, one at an hour that the clock repeats comes once. Lines that name no hour (``*/15 * * * *``) go on
through both.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from enum import Enum, auto
from typing import Final

import attrs

from swarm.errors import MalformedInput
from swarm.protocol.schedules import AfterDowntime, Overlap

__all__ = ["WORDS", "Step", "Timing", "due_after", "next_step"]

#: Names of cron lines, as cron has them.
WORDS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}
#: A run that comes later than this was missed, seconds: a root that restarts takes less.
LATE_S: Final = 60.0


@attrs.frozen(kw_only=True)
class Timing:
    """When a schedule runs.

    Args:
        cron: five fields, or one of ``WORDS``.
        timezone: its name, such as ``Europe/Berlin``.
        after_downtime: what becomes of runs that were missed while no root was there.
        overlap: what becomes of a run while the last one still goes.
    """

    cron: str
    timezone: str
    after_downtime: AfterDowntime = AfterDowntime.ONCE
    overlap: Overlap = Overlap.SKIP


class Step(Enum):
    """What to do with a run that is due."""

    START = auto()
    #: Look again soon.
    WAIT = auto()
    #: It was missed, and isn't made up for.
    SKIP_MISSED = auto()
    #: The last run still goes.
    SKIP_OVERLAP = auto()


def due_after(timing: Timing, moment: float) -> float | None:
    """The first run after a moment; both Unix seconds.

    Returns:
        None where no day is such a one.

    Raises:
        MalformedInput: the cron line or the time zone can't be read.
    """
    # CronSim names a moment that the clock repeats by its first time, which may lie before.
    return next((due for due in _runs(timing, moment) if due > moment), None)


def _runs(timing: Timing, moment: float) -> Iterator[float]:
    from zoneinfo import ZoneInfo  # a root without schedules needs neither

    from cronsim import CronSim, CronSimError

    line = WORDS.get(timing.cron.strip().lower(), timing.cron)
    if len(line.split()) != 5:
        raise MalformedInput(
            f"{timing.cron!r} isn't a cron line: minute, hour, day of the month, month and day of the week, such as "
            f"'0 6 * * 1' for Mondays at 6; or {', '.join(WORDS)}"
        )
    try:
        zone = ZoneInfo(timing.timezone)
    except (LookupError, ValueError, OSError) as fault:
        raise MalformedInput(f"there is no time zone {timing.timezone!r}; one is called Europe/Berlin") from fault
    try:
        return (due.timestamp() for due in CronSim(line, datetime.fromtimestamp(moment, zone)))
    except CronSimError as fault:
        raise MalformedInput(f"{timing.cron!r} isn't a cron line: {str(fault).lower()}") from fault


def next_step(timing: Timing, due_at: float, *, waited: bool, last_goes: bool, now: float) -> tuple[Step, float | None]:
    """What to do with a run, and when the next one is due.

    Args:
        timing: of its schedule.
        due_at: when it was due.
        waited: it was looked at before, and told to wait.
        last_goes: the run before it hasn't ended.
        now: ledger time; all are Unix seconds.
    """
    missed = now - due_at > LATE_S and not waited
    each = timing.after_downtime is AfterDowntime.ALL
    if missed and timing.after_downtime is AfterDowntime.SKIP:
        return Step.SKIP_MISSED, due_after(timing, now)
    if last_goes and timing.overlap is not Overlap.ALLOW:
        # Runs that are made up for come one after another: none is there to be skipped.
        if timing.overlap is Overlap.WAIT or (each and (missed or waited)):
            return Step.WAIT, due_at
        return Step.SKIP_OVERLAP, due_after(timing, now)
    return Step.START, due_after(timing, due_at if each else now)
