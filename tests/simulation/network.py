"""A simulated network with packet loss, delays, duplicates, reordering and partitions."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

import attrs

from tests.simulation.time import Timeline

__all__ = ["Network", "Weather"]


@attrs.frozen(kw_only=True)
class Weather:
    """The quality of the network.

    Args:
        loss: the fraction of messages that are dropped.
        repeat: the fraction of messages that are duplicated.
        delay_s: the mean of an exponentially distributed delay, which also reorders messages.
    """

    loss: float = 0.0
    repeat: float = 0.0
    delay_s: float = 0.002


RELIABLE: Final = Weather()


class Network:
    """The network between the roots and the workers."""

    def __init__(self, timeline: Timeline, rng: random.Random, weather: Weather) -> None:
        self._timeline = timeline
        self._rng = rng
        self.weather = weather
        #: The workers that are currently partitioned from the network.
        self.cut_off: Final[set[str]] = set()

    def heal(self) -> None:
        """Deliver all messages from now on."""
        self.weather = RELIABLE
        self.cut_off.clear()

    def carry(self, worker: str, deliver: Callable[[], None]) -> None:
        """Send one message to or from a worker."""
        rng, weather = self._rng, self.weather
        if worker in self.cut_off or rng.random() < weather.loss:
            return
        for _ in range(2 if rng.random() < weather.repeat else 1):
            self._timeline.after(rng.expovariate(1 / weather.delay_s), deliver)
