"""The numbers and send times of a worker's polls.

Only one poll is in flight at a time. It is resent with the same number and content until the root responds.
"""

from __future__ import annotations

import math
from typing import Final

import attrs

from swarm.protocol.poll import PollRequest
from swarm.wire import MAX_INT, ErrorBody
from swarm.worker.leasing.reports import Report

#: The number of polls whose send time is retained. A pushed grant refers to the current poll or the previous one.
SEND_TIME_HISTORY: Final = 4


@attrs.frozen(kw_only=True)
class InFlightPoll:
    """A poll that awaits a response, and the reports that it carries."""

    request: PollRequest
    sent_at: float
    reports: tuple[Report, ...]


@attrs.define(kw_only=True)
class PollSequence:
    """The number and first send time of the latest poll, and the poll itself while it is in flight."""

    sent_at: float
    number: int = 0
    in_flight: InFlightPoll | None = None
    resend_at: float = -math.inf
    #: There may be tasks, so a poll is due as soon as the worker can request one.
    is_wanted: bool = False
    #: The root must be told something now.
    is_urgent: bool = False
    _send_times: dict[int, float] = attrs.field(factory=dict, init=False)

    def record_sent(self, request: PollRequest, reports: tuple[Report, ...], now: float) -> None:
        self.number = request.n
        self.sent_at = self._send_times[request.n] = now
        self._send_times.pop(request.n - SEND_TIME_HISTORY, None)
        self.resend_at = -math.inf
        self.is_wanted = self.is_urgent = False
        self.in_flight = InFlightPoll(request=request, sent_at=now, reports=reports)

    def schedule_resend(self, now: float, *, wait_s: float = 0.0) -> None:
        """Schedule the in-flight poll to be resent after ``wait_s``."""
        self.resend_at = now + wait_s

    def get_send_time(self, number: int) -> float:
        """Return the first send time of a recent poll, or minus infinity. Pushed leases are timed from it."""
        return self._send_times.get(number, -math.inf)

    def resync(self, error: ErrorBody) -> bool:
        """Continue from the root's poll number, for example after the machine was restored from a snapshot.

        The root resends the grants of that poll, because the next one does not list them as held. Return False if the
        error has no usable number.
        """
        root_number = (error.details or {}).get("n")
        if not isinstance(root_number, int) or not self.number < root_number < MAX_INT:
            return False
        self.number, self.sent_at = root_number, -math.inf
        return True
