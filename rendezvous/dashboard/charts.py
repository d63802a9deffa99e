"""The chart of pages and errors per second, for the swarm and for a job. ``chart.html`` draws it."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

import attrs

from rendezvous.api.throughput import STEPS, STEPS_S, ThroughputMeter
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.readers.activity import Finished
from swarm.model import Status
from swarm.system.text.forecast import RATE_WINDOW_S, Sample
from swarm.wire import JobView

#: The number of intervals between the labels of each axis.
DIVISIONS: Final = 4
#: A larger job is drawn from its progress samples, which are coarser but take no scan of its tasks.
MAX_SCANNED_TASKS: Final = 5_000


class Rates(NamedTuple):
    """Completed and failed tasks per second."""

    pages: float
    errors: float


@attrs.frozen(kw_only=True)
class RateChart:
    """A stacked bar chart.

    Args:
        since: The Unix time at which the first bar starts.
        step_s: The duration of a bar.
        bars: The rates, oldest first.
    """

    since: float
    step_s: int
    bars: Sequence[Rates]

    @property
    def peak(self) -> float:
        return max(map(sum, self.bars))

    @property
    def levels(self) -> list[float]:
        """The labels of the rate axis: round numbers, from the top down to zero."""
        least = (self.peak or DIVISIONS) / DIVISIONS
        magnitude = 10.0 ** math.floor(math.log10(least))
        step = next(factor * magnitude for factor in (1, 2, 2.5, 5, 10) if factor * magnitude >= least)
        return [n * step for n in range(DIVISIONS, -1, -1)]

    @property
    def times(self) -> list[float]:
        """The labels of the time axis."""
        return [self.since + n * self.step_s * len(self.bars) / DIVISIONS for n in range(DIVISIONS + 1)]


def build_swarm_chart(meter: ThroughputMeter, step_s: int, *, now: float) -> RateChart:
    """Build the swarm's chart. The shortest intervals are too noisy to show before they end."""
    until = now - now % step_s if step_s == STEPS_S[0] else now
    since, counts = meter.read(step_s, until=until)
    return _build_chart(counts, since=since, step_s=step_s, measured=(meter.started_at, until))


def measure_rates(meter: ThroughputMeter, *, now: float) -> Rates:
    """Return the swarm's average rates over the last minute."""
    step_s = STEPS_S[0]
    until = now - now % step_s
    counts = meter.read(step_s, until=until)[1][-int(RATE_WINDOW_S / step_s) :]
    elapsed_s = max(step_s, min(RATE_WINDOW_S, until - meter.started_at))
    return Rates(*(sum(column) / elapsed_s for column in zip(*counts, strict=True)))


def build_job_chart(reader: LedgerReader, job: JobView, samples: Sequence[Sample]) -> RateChart | None:
    """Build the chart of a job since it started, or return None if no task has been completed or has failed."""
    completed, failed = (job.counts.get(status, 0) for status in (Status.COMPLETED, Status.FAILED))
    if not completed + failed:
        return None
    times = reader.finish_times(job.id) if job.total <= MAX_SCANNED_TASKS else []
    is_exact = len(times) >= completed + failed  # archived tasks are missing
    since = job.created_at
    until = max(at for at, _ in times) if is_exact and job.done else samples[-1].at
    step_s = max(1, math.ceil((until - since) / STEPS))
    steps = DIVISIONS * max(1, math.ceil((until - since) / step_s / DIVISIONS))
    if is_exact:
        tallies = [[0, 0] for _ in range(steps)]
        for at, status in times:
            tallies[min(steps - 1, max(0, int((at - since) / step_s)))][status == Status.FAILED] += 1
        counts = [Finished(*tally) for tally in tallies]
    else:
        totals = [_interpolate(samples, since + n * step_s, max_completed=completed) for n in range(steps + 1)]
        counts = [  # retrying lowers the number of failed tasks
            Finished(max(0, after.completed - before.completed), max(0, after.failed - before.failed))
            for before, after in pairwise(totals)
        ]
    return _build_chart(counts, since=since, step_s=step_s, measured=(since, until))


def _build_chart(counts: Sequence[Finished], *, since: float, step_s: int, measured: tuple[float, float]) -> RateChart:
    """Convert counts to rates. Only the part of an interval within the ``measured`` period counts as its duration."""
    bars = []
    for n, count in enumerate(counts):
        start = since + n * step_s
        # A few tasks in the first instant of an interval must not look like a spike.
        elapsed_s = max(min(step_s, STEPS_S[0]), min(start + step_s, measured[1]) - max(start, measured[0]))
        bars.append(Rates(count.completed / elapsed_s, count.failed / elapsed_s))
    return RateChart(since=since, step_s=step_s, bars=bars)


def _interpolate(samples: Sequence[Sample], at: float, *, max_completed: int) -> Finished:
    """Estimate a job's totals at a time. Samples count cancelled tasks as ended, so ``max_completed`` caps them."""
    index = max(1, bisect_right(samples, at, key=lambda sample: sample.at))
    before, after = samples[index - 1], samples[min(index, len(samples) - 1)]
    share = (at - before.at) / (after.at - before.at) if after.at > before.at else 0.0
    first, last = (min(max_completed, sample.ended - sample.failed) for sample in (before, after))
    return Finished(first + (last - first) * share, before.failed + (after.failed - before.failed) * share)
