"""The parts of a poll that describe the worker's place in the peer-to-peer network."""

from __future__ import annotations

from typing import Final

import attrs

from swarm.protocol.poll import PollRequest
from swarm.wire.network import Arrivals, Peers, Transports

#: The weight of the latest poll in the smoothed round trip.
ROUND_TRIP_WEIGHT: Final = 0.25
#: The root allows every worker this much, so a shorter round trip does not call for a poll of its own.
NOTABLE_ROUND_TRIP_S: Final = 0.25


@attrs.define(kw_only=True)
class NetworkReport:
    """The worker's peers, task arrivals and round trip. Changes are added to the next poll."""

    #: None until the peer is running.
    peers: Peers | None = None
    transports: Transports | None = None
    arrivals: Arrivals = attrs.field(factory=Arrivals)
    _round_trip_s: float | None = attrs.field(default=None, init=False)
    _sent_transports: Transports | None = attrs.field(default=None, init=False)
    _sent_peers: Peers | None = attrs.field(default=None, init=False)
    _sent_arrivals: Arrivals = attrs.field(factory=Arrivals, init=False)

    def count_task(self, *, by_gossip: bool) -> None:
        self.arrivals = Arrivals(total=self.arrivals.total + 1, by_gossip=self.arrivals.by_gossip + by_gossip)

    def record_round_trip(self, duration_s: float) -> None:
        previous_s = duration_s if self._round_trip_s is None else self._round_trip_s
        self._round_trip_s = previous_s + ROUND_TRIP_WEIGHT * (duration_s - previous_s)

    def get_round_trip_s(self) -> float:
        return round(self._round_trip_s or 0.0, 1)

    def is_round_trip_news(self, request: PollRequest) -> bool:
        """Return whether the root needs another poll to learn that this worker is far away."""
        return not request.round_trip_s and self.get_round_trip_s() >= NOTABLE_ROUND_TRIP_S

    def get_new_peers(self) -> Peers | None:
        return self.peers if self.peers != self._sent_peers else None

    def get_new_transports(self) -> Transports | None:
        return self.transports if self.transports != self._sent_transports else None

    def get_new_arrivals(self) -> Arrivals | None:
        return self.arrivals if self.arrivals != self._sent_arrivals else None

    def record_delivery(self, request: PollRequest) -> None:
        if request.transports is not None:
            self._sent_transports = request.transports
        if request.peers is not None:
            self._sent_peers = request.peers
        if request.arrivals is not None:
            self._sent_arrivals = request.arrivals

    def forget_root(self) -> None:
        """Assume that the root knows nothing."""
        self._sent_peers, self._sent_arrivals = None, Arrivals()
        self._sent_transports = None
