"""When a job ends, as a range: a crawl finds more while it fetches, and sites aren't equally quick at all times.

The range comes of how the rate has varied: over the whole job, and over ever shorter parts of it up to now. How often
it holds is measured by ``tests/swarm/test_forecast.py``, on jobs of several kinds.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from itertools import pairwise
from typing import Final, NamedTuple

from swarm.durations import age

__all__ = ["Forecast", "Sample", "outlived", "rate_text"]

#: How much must have been seen to say anything: seconds, and tasks that ended.
LEAST_S: Final = 4.0
LEAST_ENDED: Final = 4
#: The rate that is told is that of the last so many seconds; where few tasks ended since, of up to so many.
LATELY_S: Final = 60.0
STILL_S: Final = 600.0
UNITS: Final = (("second", 1), ("minute", 60), ("hour", 3_600))
#: Parts of the job up to now whose rates are compared.
PARTS: Final = (1 / 16, 1 / 8, 1 / 4, 1 / 2, 1.0)
#: A rate that varied will vary on: the range is wider than what was seen by this power of its spread (of what there is
#: of it up to a limit), and by this factor anyway. Found by trial on simulated jobs.
SPREAD: Final = 1.25
MOST_SPREAD: Final = 2.0
MARGIN: Final = 1.1
#: How exact it is what a job's slowest site needs.
SITE_MARGIN: Final = 1.25
#: A job stood still, where so many seconds brought less than this part of what they bring on average.
IDLE_S: Final = 120.0
IDLE_PART: Final = 0.1
#: A crawl that finds nearly a page more for each that it fetches has no end in sight.
ENDLESS: Final = 0.95
#: Two ends as close as this are told as one.
ALIKE: Final = 1.6
#: Samples are kept twice as far apart where they are twice as old; so many of each distance, a power of two.
KEPT: Final = 64


class Sample(NamedTuple):
    """How far a job was: when (seconds of any clock), how many tasks had ended, how many there were and had failed."""

    at: float
    ended: int
    total: int
    failed: int = 0


def outlived(number: int) -> int:
    """The sample that is dropped when one with this number (from 1) is kept, so that few are kept of a long job.

    Returns:
        Its number; below 1 is none.
    """
    return number - KEPT * (number & -number)


class Forecast:
    """How quickly a job ends, from what was seen of it.

    Args:
        samples: what was seen so far, in order.
        slowest_s: how long the slowest of its sites needs at least, where that is known, seconds.
    """

    def __init__(self, samples: Iterable[Sample] = (), *, slowest_s: float = 0.0) -> None:
        self._samples: Final[dict[int, Sample]] = {}  # by number, in order
        self._last = 0
        self.slowest_s = slowest_s
        for sample in samples:
            self.see(sample.at, ended=sample.ended, total=sample.total)

    def see(self, now: float, *, ended: int, total: int) -> None:
        """Take in how many tasks have ended of those that there are, at a time in seconds."""
        before = [self._samples[number].ended for number in (self._last - 1, self._last) if number in self._samples]
        if before != [ended, ended]:  # else it stands still: the last sample moves on
            self._last += 1
            self._samples.pop(outlived(self._last), None)
        self._samples[self._last] = Sample(now, ended, total)

    @property
    def per_s(self) -> float | None:
        """How many tasks end a second, lately; None where it is too early to say."""
        samples = list(self._samples.values())
        now, ended = samples[-1].at, samples[-1].ended
        if now - samples[0].at < LEAST_S or ended - samples[0].ended < LEAST_ENDED:
            return None
        for since in reversed(samples):
            if now - since.at >= (LATELY_S if ended - since.ended >= LEAST_ENDED else STILL_S):
                break
        return (ended - since.ended) / (now - since.at)

    @property
    def left_s(self) -> tuple[float, float | None] | None:
        """The least and the most that is left, seconds: no most where no end is in sight.

        None where it is too early, and where all has ended: a crawl is read to its end then.
        """
        if not self.per_s or self._samples[self._last].ended == self._samples[self._last].total:
            return None
        samples = _without_idling(list(self._samples.values()))
        now, ended, total, _ = samples[-1]
        rates, found_each = [], []
        for part in PARTS:
            since = samples[bisect_right(samples, now - part * (now - samples[0].at), key=lambda sample: sample.at) - 1]
            if now - since.at >= LEAST_S and ended - since.ended >= LEAST_ENDED:
                rates.append((ended - since.ended) / (now - since.at))
                found_each.append((total - since.total) / (ended - since.ended))
        if not rates:
            return None
        left, quickest, slowest = total - ended, max(rates), min(rates)
        margin = MARGIN * min(quickest / slowest, MOST_SPREAD) ** SPREAD * (1 + (ended - samples[0].ended) ** -0.5)
        slowing = min(1.0, rates[0] / rates[-1])
        least = max(left / quickest / margin, self.slowest_s / SITE_MARGIN)
        found = max(0.0, *found_each[:2])
        if found >= ENDLESS:
            return least, None
        return least, max(left / (1 - found) / slowest * margin / slowing, self.slowest_s * SITE_MARGIN)

    @property
    def rate(self) -> str:
        """``4.9 a second``; nothing where it is too early, or nothing moves."""
        return rate_text(self.per_s) if self.per_s else ""

    @property
    def end(self) -> str:
        """``2 min to 5 min left``; nothing where it is too early, nothing moves, or all has ended."""
        if self.left_s is None:
            return ""
        least, most = self.left_s
        if most is None:
            return f"at least {age(least)} left"
        if most <= ALIKE * least or age(least) == age(most):
            return f"about {age((least * most) ** 0.5)} left"
        return f"{age(least)} to {age(most)} left"

    def __str__(self) -> str:
        """``4.9 a second, 2 min to 5 min left``; nothing where it is too early."""
        return ", ".join(filter(None, (self.rate, self.end)))


def rate_text(per_s: float) -> str:
    """``4.9 a second``, ``30 a minute``."""
    unit, unit_s = next(one for one in UNITS if per_s * one[1] >= 1 or one is UNITS[-1])
    each = per_s * unit_s
    return f"{each:.{0 if each >= 10 else 1}f} a {unit}"


def _without_idling(samples: list[Sample]) -> list[Sample]:
    """The samples by a clock that stands still while the job did: paused, or without a worker."""
    usual = (samples[-1].ended - samples[0].ended) / (samples[-1].at - samples[0].at)
    idled_s, worked = 0.0, [samples[0]]
    for before, sample in pairwise(samples):
        passed_s = sample.at - before.at
        if passed_s >= IDLE_S and sample.ended - before.ended < IDLE_PART * usual * passed_s:
            idled_s += passed_s
        worked.append(sample._replace(at=sample.at - idled_s))
    return worked
