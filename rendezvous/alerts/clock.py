"""The alert for a jump of ledger time."""

from __future__ import annotations

from typing import Final

from rendezvous.alerts.board import Alerts
from rendezvous.ledger.cluster.timekeeper import Jump, JumpKind
from swarm.system.text.durations import age

CLOCK_JUMPED: Final = "clock_jumped"
#: How long the alert lasts.
ALERT_S: Final = 3600.0
#: Shorter gaps are only logged, because many roots are turned off overnight.
MIN_REPORTED_GAP_S: Final = 86_400.0


def check_clock(alerts: Alerts, jump: Jump | None, *, now: float) -> None:
    """Raise or resolve the alert, given the last jump that this root applied."""
    if jump is None or not 0 <= now - jump.to < ALERT_S:
        alerts.end(CLOCK_JUMPED)
    elif jump.kind is JumpKind.STEP:
        direction = "forward" if jump.by_s > 0 else "back"
        message = f"the clock was set {direction} by {age(abs(jump.by_s))}; dates and schedules now follow it"
        alerts.begin(CLOCK_JUMPED, message, hint="if the new time is wrong, correct it; swarm doctor compares clocks")
    elif jump.by_s >= MIN_REPORTED_GAP_S:
        message = f"according to the clock, no root has run for {age(jump.by_s)}; task deadlines were extended"
        alerts.begin(CLOCK_JUMPED, message, hint="if the swarm was not down for that long, correct the clock")
    else:
        alerts.end(CLOCK_JUMPED)
