"""Estimates of a job's remaining time.

The estimate is a range, because crawls keep discovering pages and site speeds vary. It is derived from the rates over
the whole job and over progressively shorter recent windows. ``tests/swarm/system/text/test_forecast.py`` measures its
accuracy on several kinds of job.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from itertools import pairwise
from typing import Final, NamedTuple

from swarm.system.text.durations import age

#: The minimum duration and number of finished tasks for an estimate.
MIN_DURATION_S: Final = 4.0
MIN_FINISHED: Final = 4
#: The window for the displayed rate, and the longer one used if few tasks finished within it.
RATE_WINDOW_S: Final = 60.0
MAX_RATE_WINDOW_S: Final = 600.0
UNITS: Final = (("second", 1), ("minute", 60), ("hour", 3_600))
#: The windows whose rates are compared, as fractions of the elapsed time.
WINDOW_FRACTIONS: Final = (1 / 16, 1 / 8, 1 / 4, 1 / 2, 1.0)
#: A rate that has varied will keep varying. The range is widened by a power of the capped ratio between the fastest and
#: slowest rates, and by a constant factor. These values were tuned on simulated jobs.
SPREAD_EXPONENT: Final = 1.25
MAX_SPREAD: Final = 2.0
MARGIN: Final = 1.1
#: The uncertainty in the time that the slowest host needs.
SITE_MARGIN: Final = 1.25
#: A job counts as idle in an interval of at least this length with less than this fraction of its average rate.
IDLE_S: Final = 120.0
IDLE_FRACTION: Final = 0.1
#: A crawl that discovers this many new pages per fetched page has no upper estimate.
MAX_DISCOVERY_RATIO: Final = 0.95
#: Bounds within this ratio are shown as a single value.
NARROW_RANGE_RATIO: Final = 1.6
#: The spacing of retained samples doubles each time their age does. This power of two sets their density.
SAMPLE_DENSITY: Final = 64


class Sample(NamedTuple):
    """A job's finished, total and failed task counts at one time, in seconds on any clock."""

    at: float
    ended: int
    total: int
    failed: int = 0


def sample_to_evict(number: int) -> int:
    """Return the number of the sample to evict when sample ``number`` is added, which thins out old samples.

    Samples are numbered from 1. A result below 1 means that nothing is evicted.
    """
    return number - SAMPLE_DENSITY * (number & -number)


class Forecast:
    """An estimator of a job's rate and remaining time.

    Args:
        samples: The job's history, oldest first.
        slowest_s: The minimum time that its slowest host needs, if known.
        is_held: Whether the job waits for something whose end is unknown. It then has no estimate.
    """

    def __init__(self, samples: Iterable[Sample] = (), *, slowest_s: float = 0.0, is_held: bool = False) -> None:
        self._samples: Final[dict[int, Sample]] = {}  # by number, in order
        self._last = 0
        self.slowest_s = slowest_s
        self.is_held = is_held
        for sample in samples:
            self.add_sample(sample.at, ended=sample.ended, total=sample.total)

    def add_sample(self, now: float, *, ended: int, total: int) -> None:
        """Record the number of finished and total tasks at a given time."""
        before = [self._samples[number].ended for number in (self._last - 1, self._last) if number in self._samples]
        if before != [ended, ended]:  # while the job is stalled, overwrite the last sample
            self._last += 1
            self._samples.pop(sample_to_evict(self._last), None)
        self._samples[self._last] = Sample(now, ended, total)

    @property
    def per_s(self) -> float | None:
        """The recent rate in tasks per second, or None if there is too little data."""
        samples = list(self._samples.values())
        now, ended = samples[-1].at, samples[-1].ended
        if now - samples[0].at < MIN_DURATION_S or ended - samples[0].ended < MIN_FINISHED:
            return None
        for since in reversed(samples):
            if now - since.at >= (RATE_WINDOW_S if ended - since.ended >= MIN_FINISHED else MAX_RATE_WINDOW_S):
                break
        return (ended - since.ended) / (now - since.at)

    @property
    def left_s(self) -> tuple[float, float | None] | None:
        """The lower and upper bounds of the remaining seconds. The upper bound is None while a crawl keeps growing.

        The result is None if there is too little data, if the job is held, or if all known tasks have finished.
        """
        if self.is_held or not self.per_s or self._samples[self._last].ended == self._samples[self._last].total:
            return None
        samples = _without_idling(list(self._samples.values()))
        now, ended, total, _ = samples[-1]
        rates, discovery_ratios = [], []
        for fraction in WINDOW_FRACTIONS:
            since = samples[
                bisect_right(samples, now - fraction * (now - samples[0].at), key=lambda sample: sample.at) - 1
            ]
            if now - since.at >= MIN_DURATION_S and ended - since.ended >= MIN_FINISHED:
                rates.append((ended - since.ended) / (now - since.at))
                discovery_ratios.append((total - since.total) / (ended - since.ended))
        if not rates:
            return None
        left, fastest, slowest = total - ended, max(rates), min(rates)
        margin = (
            MARGIN * min(fastest / slowest, MAX_SPREAD) ** SPREAD_EXPONENT * (1 + (ended - samples[0].ended) ** -0.5)
        )
        slowing = min(1.0, rates[0] / rates[-1])
        lower = max(left / fastest / margin, self.slowest_s / SITE_MARGIN)
        discovery_ratio = max(0.0, *discovery_ratios[:2])
        if discovery_ratio >= MAX_DISCOVERY_RATIO:
            return lower, None
        return lower, max(left / (1 - discovery_ratio) / slowest * margin / slowing, self.slowest_s * SITE_MARGIN)

    @property
    def rate(self) -> str:
        """The rate as text, such as ``4.9 per second``. Empty if it is unknown or zero."""
        return rate_text(self.per_s) if self.per_s else ""

    @property
    def end(self) -> str:
        """The remaining time as text, such as ``2 min to 5 min left``. Empty if there is no estimate."""
        if self.left_s is None:
            return ""
        lower, upper = self.left_s
        if upper is None:
            return f"at least {age(lower)} left"
        if upper <= NARROW_RANGE_RATIO * lower or age(lower) == age(upper):
            return f"about {age((lower * upper) ** 0.5)} left"
        return f"{age(lower)} to {age(upper)} left"

    def __str__(self) -> str:
        return ", ".join(filter(None, (self.rate, self.end)))


def rate_text(per_s: float) -> str:
    """Format a rate, as in ``4.9 per second`` or ``30 per minute``."""
    unit, unit_s = next(entry for entry in UNITS if per_s * entry[1] >= 1 or entry is UNITS[-1])
    per_unit = per_s * unit_s
    return f"{per_unit:.{0 if per_unit >= 10 else 1}f} per {unit}"


def _without_idling(samples: list[Sample]) -> list[Sample]:
    """Shift the samples to exclude idle periods, when the job was paused or had no workers."""
    average_rate = (samples[-1].ended - samples[0].ended) / (samples[-1].at - samples[0].at)
    idled_s, adjusted = 0.0, [samples[0]]
    for before, sample in pairwise(samples):
        elapsed_s = sample.at - before.at
        if elapsed_s >= IDLE_S and sample.ended - before.ended < IDLE_FRACTION * average_rate * elapsed_s:
            idled_s += elapsed_s
        adjusted.append(sample._replace(at=sample.at - idled_s))
    return adjusted
