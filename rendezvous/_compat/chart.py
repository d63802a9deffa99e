"""The job chart of earlier releases, which ``rendezvous.dashboard.charts`` has replaced."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

import attrs

from swarm.formatting.forecast import Sample, rate_text

__all__: list[str] = []

#: The number of intervals in the chart, and its size in SVG units.
STEPS: Final = 60
WIDTH: Final = 600
HEIGHT: Final = 100


@attrs.frozen(kw_only=True)
class Chart:
    """A chart of a job's completion rate over time.

    Args:
        points: The ``points`` attribute of an SVG polygon.
        peak: The highest rate, formatted for display.
        since: The Unix time at which the job started.
        until: The Unix time of the last sample.
    """

    points: str
    peak: str
    since: float
    until: float
    width: int = WIDTH
    height: int = HEIGHT


def chart_of(samples: Sequence[Sample]) -> Chart | None:
    """Build a job's chart. Return None if no task has finished or there are too few samples."""
    since, until = samples[0].at, samples[-1].at
    if len(samples) < 3 or until <= since or not samples[-1].ended:
        return None
    step_s = (until - since) / STEPS
    finished = [_interpolate_finished(samples, since + step * step_s) for step in range(STEPS + 1)]
    rates = [(later - earlier) / step_s for earlier, later in pairwise(finished)]
    peak = max(rates)
    corners = [f"0,{HEIGHT}"]
    for step, rate in enumerate(rates):
        height = HEIGHT - HEIGHT * rate / peak
        corners += [f"{step * WIDTH / STEPS:g},{height:.1f}", f"{(step + 1) * WIDTH / STEPS:g},{height:.1f}"]
    return Chart(points=" ".join([*corners, f"{WIDTH},{HEIGHT}"]), peak=rate_text(peak), since=since, until=until)


def _interpolate_finished(samples: Sequence[Sample], at: float) -> float:
    """Estimate the number of tasks finished at a time between two samples."""
    index = bisect_right(samples, at, key=lambda sample: sample.at)
    if index >= len(samples):
        return samples[-1].ended
    before, after = samples[index - 1], samples[index]
    return before.ended + (after.ended - before.ended) * (at - before.at) / (after.at - before.at)
