"""A simulated network with packet loss, delays, duplicates, reordering and partitions."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

import attrs

from harness.simulation.time import Timeline

__all__ = ["Network", "NetworkConditions"]


@attrs.frozen(kw_only=True)
class NetworkConditions:
    """The quality of the network.

    Args:
        loss: the fraction of messages that are dropped.
        repeat: the fraction of messages that are duplicated.
        delay_s: the mean of an exponentially distributed delay, which also reorders messages.
    """

    loss: float = 0.0
    repeat: float = 0.0
    delay_s: float = 0.002


RELIABLE: Final = NetworkConditions()
#: The fraction by which a message can take longer than half of its worker's round trip.
JITTER: Final = 0.2


class Network:
    """The network between the roots and the workers."""

    def __init__(self, timeline: Timeline, rng: random.Random, conditions: NetworkConditions) -> None:
        self._timeline = timeline
        self._rng = rng
        self.conditions = conditions
        #: The workers that are currently partitioned from the network.
        self.partitioned: Final[set[str]] = set()
        #: The workers whose round trips replace the delay of the conditions.
        self.round_trips_s: Final[dict[str, float]] = {}

    def heal(self) -> None:
        """Deliver all messages from now on."""
        self.conditions = RELIABLE
        self.partitioned.clear()

    def send(self, worker: str, deliver: Callable[[], None]) -> None:
        """Send one message to or from a worker."""
        rng, conditions = self._rng, self.conditions
        if worker in self.partitioned or rng.random() < conditions.loss:
            return
        for _ in range(2 if rng.random() < conditions.repeat else 1):
            delay_s = rng.expovariate(1 / conditions.delay_s)
            if (round_trip_s := self.round_trips_s.get(worker)) is not None:
                delay_s = round_trip_s / 2 * rng.uniform(1.0, 1.0 + JITTER)
            self._timeline.after(delay_s, deliver)
