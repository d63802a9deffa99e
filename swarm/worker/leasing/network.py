"""The parts of a poll that describe the worker's place in the peer-to-peer network."""

from __future__ import annotations

import attrs

from swarm.protocol.poll import PollRequest, PollResponse
from swarm.wire.network import Arrivals, Peers, Transports

__all__: list[str] = []


@attrs.define(kw_only=True)
class NetworkReport:
    """The worker's peers and task arrivals. Changes are added to the next poll, and never cause one."""

    #: None until the peer is running.
    peers: Peers | None = None
    transports: Transports | None = None
    arrivals: Arrivals = attrs.field(factory=Arrivals)
    root_accepts: bool = False
    _root_accepts_transports: bool = attrs.field(default=False, init=False)
    _sent_transports: Transports | None = attrs.field(default=None, init=False)
    _sent_peers: Peers | None = attrs.field(default=None, init=False)
    _sent_arrivals: Arrivals = attrs.field(factory=Arrivals, init=False)

    def count_task(self, *, by_gossip: bool) -> None:
        self.arrivals = Arrivals(total=self.arrivals.total + 1, by_gossip=self.arrivals.by_gossip + by_gossip)

    def get_new_peers(self) -> Peers | None:
        return self.peers if self.root_accepts and self.peers != self._sent_peers else None

    def get_new_transports(self) -> Transports | None:
        return self.transports if self._root_accepts_transports and self.transports != self._sent_transports else None

    def get_new_arrivals(self) -> Arrivals | None:
        return self.arrivals if self.root_accepts and self.arrivals != self._sent_arrivals else None

    def record_root_features(self, response: PollResponse) -> None:
        self.root_accepts = response.accepts_network
        self._root_accepts_transports = response.accepts_transports

    def record_delivery(self, request: PollRequest) -> None:
        if request.transports is not None:
            self._sent_transports = request.transports
        if request.peers is not None:
            self._sent_peers = request.peers
        if request.arrivals is not None:
            self._sent_arrivals = request.arrivals

    def forget_root(self) -> None:
        """Assume that the root knows nothing and is an older release, until it responds."""
        self.root_accepts, self._sent_peers, self._sent_arrivals = False, None, Arrivals()
        self._root_accepts_transports = False
        self._sent_transports = None
