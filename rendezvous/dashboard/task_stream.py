"""The layout of a job's attempts over time, with one row per worker. ``call_parts.html`` draws it as SVG."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from rendezvous.api.operator.workers import id_of
from rendezvous.apps.functions.ledger.calls import CallAttempt, Outcome
from swarm.wire.summaries import WorkerCalls

MAX_ROWS: Final = 30
#: A worker's concurrent attempts are drawn in separate lanes. Any further ones overlap.
MAX_LANES: Final = 8
#: The narrowest bar, in percent of the chart's width.
_MIN_WIDTH: Final = 0.2
_TICKS: Final = 4
#: A worker usually reports a call within this time.
_MAX_REPORT_DELAY_S: Final = 1.0


@attrs.frozen(kw_only=True)
class Bar:
    """An attempt's place in its row. ``left`` and ``width`` are percentages."""

    attempt: CallAttempt
    lane: int
    left: float
    width: float


@attrs.frozen(kw_only=True)
class Row:
    worker: WorkerCalls
    lanes: int
    bars: Sequence[Bar]


@attrs.frozen(kw_only=True)
class TaskStream:
    """The rows of a chart. ``ticks_s`` are evenly spaced times since ``started_at``, from edge to edge."""

    rows: Sequence[Row]
    started_at: float
    ticks_s: Sequence[float]
    omitted_workers: int


def build_task_stream(
    attempts: Sequence[CallAttempt], workers: Sequence[WorkerCalls], cores: Mapping[str, int]
) -> TaskStream | None:
    """Lay out attempts. If there are too many workers, those with the most failures, then the slowest, are kept."""
    by_worker: dict[str, list[CallAttempt]] = {}
    for attempt in sorted(attempts, key=lambda attempt: (attempt.started_at, not attempt.ran_s, attempt.ended_at)):
        if attempt.worker is not None:
            by_worker.setdefault(id_of(attempt.worker), []).append(attempt)
    if not by_worker:
        return None
    started_at = min(own[0].started_at for own in by_worker.values())
    span_s = max(0.001, max(attempt.ended_at for own in by_worker.values() for attempt in own) - started_at)

    def rank(worker: WorkerCalls) -> tuple[int, float]:
        return worker.failed, max(attempt.run_s for attempt in by_worker[worker.id])

    kept = set(sorted(workers, key=rank, reverse=True)[:MAX_ROWS])
    return TaskStream(
        rows=[
            _build_row(worker, by_worker[worker.id], started_at, span_s, cores.get(worker.id, MAX_LANES))
            for worker in workers
            if worker in kept
        ],
        started_at=started_at,
        ticks_s=[span_s * tick / _TICKS for tick in range(_TICKS + 1)],
        omitted_workers=len(workers) - len(kept),
    )


def _build_row(
    worker: WorkerCalls, attempts: Sequence[CallAttempt], started_at: float, span_s: float, cores: int
) -> Row:
    """Place each attempt in a lane. The start of a prefetched call is unknown, so it follows the previous call."""
    free_at: list[float] = []
    bars = []
    for attempt in attempts:
        lane = next((lane for lane, at in enumerate(free_at) if at <= attempt.started_at), len(free_at))
        if lane == min(cores, MAX_LANES):
            lane = free_at.index(min(free_at))
        elif lane == len(free_at):
            free_at.append(0.0)
        latest = attempt.ended_at - attempt.run_s
        start = max(attempt.started_at, latest - _MAX_REPORT_DELAY_S, min(free_at[lane], latest))
        if attempt.ran_s or free_at[lane] <= start:  # otherwise it may only have waited
            free_at[lane] = max(free_at[lane], start + attempt.run_s)
        width = max(_MIN_WIDTH, 100 * attempt.run_s / span_s)
        left = min(100 - width, 100 * (start - started_at) / span_s)
        bars.append(Bar(attempt=attempt, lane=lane, left=round(left, 2), width=round(width, 2)))
    bars.sort(key=lambda bar: bar.attempt.outcome is not Outcome.STOPPED)  # it must not cover a call that ran
    return Row(worker=worker, lanes=len(free_at), bars=bars)
