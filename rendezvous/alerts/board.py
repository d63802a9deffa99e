"""The registry of active alerts.

A detector calls ``begin`` for as long as a problem persists, and ``end`` once it is resolved. ``watch`` does this for
workers, the queue, leases and sites, and the reconciler does it for payments. Listeners are notified once when an alert
begins and once when it ends. They must not block.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable
from typing import Final

import msgspec
import structlog

log = structlog.get_logger()

#: Further alerts are dropped and logged once, so that a fleet-wide failure does not raise thousands of them.
MAX_ALERTS: Final = 200


class Alert(msgspec.Struct, frozen=True, kw_only=True):
    """A problem that needs an operator's attention."""

    #: A stable identifier for the type of problem.
    code: str
    #: The affected worker, host or other resource. Empty if the whole swarm is affected.
    subject: str = ""
    message: str
    hint: str
    #: The start time, in Unix seconds on the ledger's clock.
    since: float


Listener = Callable[[Alert, bool], None]


class Alerts:
    """The active alerts, keyed by code and subject.

    Args:
        wall: returns the ledger time in Unix seconds.
    """

    def __init__(self, *, wall: Callable[[], float]) -> None:
        self._wall: Final = wall
        self._active: Final[dict[tuple[str, str], Alert]] = {}
        self._listeners: Final[list[Listener]] = []
        self._is_full = False

    @property
    def active(self) -> tuple[Alert, ...]:
        """The active alerts, oldest first."""
        return tuple(sorted(self._active.values(), key=lambda alert: alert.since))

    def is_active(self, code: str, subject: str = "") -> bool:
        return (code, subject) in self._active

    def subjects(self, code: str) -> frozenset[str]:
        """Return the subjects of the active alerts with this code."""
        return frozenset(subject for active_code, subject in self._active if active_code == code)

    def subscribe(self, listener: Listener) -> Callable[[], None]:
        """Call ``listener(alert, True)`` when an alert begins, and ``listener(alert, False)`` when it ends.

        Returns:
            A function that cancels the subscription.
        """
        self._listeners.append(listener)

        def unsubscribe() -> None:
            with contextlib.suppress(ValueError):
                self._listeners.remove(listener)

        return unsubscribe

    def begin(self, code: str, message: str, *, hint: str, subject: str = "", since: float | None = None) -> None:
        """Raise an alert. If it is already active, update its text and keep its start time.

        Args:
            code: the type of problem.
            message: a description of the problem.
            hint: a suggested fix.
            subject: the affected resource.
            since: the start time on the ledger's clock. Defaults to now.
        """
        existing = self._active.get((code, subject))
        started_at = self._wall() if since is None else since
        alert = Alert(
            code=code,
            message=message,
            hint=hint,
            since=started_at if existing is None else existing.since,
            subject=subject,
        )
        if existing is None and len(self._active) >= MAX_ALERTS:
            if not self._is_full:  # detectors repeat their alerts every few seconds
                log.warning("alerts_not_listed", active=len(self._active), code=code, subject=subject, message=message)
            self._is_full = True
            return
        self._active[code, subject] = alert
        if existing is None:
            log.warning("alert_began", code=code, subject=subject, message=message, hint=hint)
            self._notify(alert, True)

    def end(self, code: str, subject: str = "") -> None:
        """Resolve an alert if it is active."""
        alert = self._active.pop((code, subject), None)
        if alert is not None:
            self._is_full = False
            log.info("alert_ended", code=code, subject=subject, lasted_s=round(self._wall() - alert.since, 1))
            self._notify(alert, False)

    def end_all_except(self, code: str, subjects: Iterable[str]) -> None:
        """Resolve all alerts with this code, except those for the given subjects."""
        retained = set(subjects)
        for active_code, subject in list(self._active):
            if active_code == code and subject not in retained:
                self.end(code, subject)

    def _notify(self, alert: Alert, begins: bool) -> None:
        for listener in tuple(self._listeners):
            listener(alert, begins)
