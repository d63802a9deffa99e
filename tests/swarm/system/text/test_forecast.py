"""Estimates of a job's remaining time."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterator

import pytest

from swarm.system.text.forecast import Forecast, Sample


def forecast_text(*samples: tuple[float, int, int]) -> str:
    forecast = Forecast()
    for now, ended, total in samples:
        forecast.add_sample(now, ended=ended, total=total)
    return str(forecast)


@pytest.mark.parametrize(
    ("samples", "expected"),
    [
        ([(0, 0, 900)], ""),
        ([(0, 0, 900), (1, 50, 900)], ""),  # too early
        ([(0, 0, 900), (9, 2, 900)], ""),  # too few
        ([(second, 5 * second, 900) for second in range(21)], "5.0 per second, about 3 min left"),
        ([(0, 0, 900), (10, 20, 900), (20, 100, 900)], "5.0 per second, 46 s to 6 min left"),  # 8 and 2 per second
        ([(second, second, 100 + second // 2) for second in range(21)], "1.0 per second, 67 s to 5 min left"),
        ([(second, second, 100 + 3 * second) for second in range(21)], "1.0 per second, at least 104 s left"),
        (
            [(second, 0 if second < 500 else 20 * (second - 499), 9_000) for second in range(560)],
            "20 per second, about 6 min left",
        ),
    ],
)
def test_forecast_text(samples: list[tuple[float, int, int]], expected: str) -> None:
    assert forecast_text(*samples) == expected


# Accuracy

#: The ledger's sampling interval.
STEP_S = 10.0
#: The fractions of a job at which the estimate is checked.
DONE = (0.5, 0.6, 0.7, 0.8, 0.9)
JOBS = 40

#: The total task count as a function of finished tasks, and the rate at each step.
Scenario = tuple[Callable[[float], float], Iterator[float]]


def steady(rng: random.Random, pages: int, per_s: float) -> Scenario:
    """Simulate one site at a constant rate."""
    return lambda ended: pages, iter(lambda: per_s, None)


def slowing(rng: random.Random, pages: int, per_s: float) -> Scenario:
    """Simulate a site that slows to between 25% and 70% of its initial rate."""
    last, lasts = rng.uniform(0.25, 0.7), pages / per_s / STEP_S
    return lambda ended: pages, (per_s * max(last, 1 - (1 - last) * step / lasts) for step in range(10**9))


def growing(rng: random.Random, pages: int, per_s: float) -> Scenario:
    """Simulate a crawl that discovers pages at a constant ratio until all are known."""
    more = rng.uniform(1.3, 4)
    return lambda ended: min(pages, 20 + more * ended), iter(lambda: per_s, None)


def thinning_out(rng: random.Random, pages: int, per_s: float) -> Scenario:
    """Simulate a crawl that discovers fewer and fewer new pages."""
    bend = rng.uniform(1.5, 4)
    whole = 1 - math.exp(-bend)
    return lambda ended: min(
        pages, max(ended + 5, pages * (1 - math.exp(-bend * (ended / pages + 0.02))) / whole)
    ), iter(lambda: per_s, None)


def workers_that_come_and_go(rng: random.Random, pages: int, per_s: float) -> Scenario:
    """Simulate between one and ten workers joining and leaving."""
    stay = pages / per_s / STEP_S / rng.uniform(3, 20)

    def rates() -> Iterator[float]:
        workers = rng.randint(1, 8)
        while True:
            if rng.random() < 1 / stay:
                workers = max(1, min(10, workers + rng.choice([-3, -2, -1, 1, 2, 3])))
            yield per_s * workers / 4

    return lambda ended: pages, rates()


def samples_of(scenario: Scenario, rng: random.Random, pages: int) -> list[Sample]:
    """Run a scenario to completion and return its samples."""
    total, rates = scenario
    samples, ended = [Sample(0.0, 0, int(total(0)))], 0.0
    while ended < pages:
        usual = next(rates) * STEP_S
        ended = min(total(ended), ended + max(0.0, rng.gauss(usual, 0.7 * usual**0.5)))
        ended = pages if ended > pages - 0.5 else ended
        samples.append(Sample(samples[-1].at + STEP_S, int(ended), int(total(ended))))
    return samples


@pytest.mark.parametrize("kind", [steady, slowing, growing, thinning_out, workers_that_come_and_go])
def test_range_is_90_percent_accurate_after_halfway(
    kind: Callable[[random.Random, int, float], Scenario],
) -> None:
    hits, ranges = [], []
    for seed in range(JOBS):
        rng = random.Random(f"{kind.__name__} {seed}")
        pages, lasts_s = int(10 ** rng.uniform(2.7, 4.5)), 10 ** rng.uniform(2.7, 3.8)
        samples = samples_of(kind(rng, pages, pages / lasts_s), rng, pages)
        for done in DONE:
            seen = [sample for sample in samples if sample.ended < done * pages]
            left = Forecast(seen).left_s
            assert left is not None
            lower_s, upper_s = left
            left_s = samples[-1].at - seen[-1].at
            hits.append(lower_s - STEP_S <= left_s and (upper_s is None or left_s <= upper_s + STEP_S))
            ranges.append(math.inf if upper_s is None else upper_s / lower_s)

    assert sum(hits) >= 0.9 * len(hits)
    assert sorted(ranges)[len(ranges) // 2] < 8, "the median range is too wide to be useful"


def test_slowest_site_bounds_estimate() -> None:
    hits = []
    for seed in range(JOBS):
        rng = random.Random(seed)
        sites = [rng.randint(100, 2_000) for _ in range(rng.randint(2, 9))]  # one page per second each
        for done in DONE:
            samples = [Sample(0.0, 0, sum(sites))]
            while samples[-1].ended < done * sum(sites):
                at = samples[-1].at + STEP_S
                samples.append(Sample(at, int(sum(min(at, pages) for pages in sites)), sum(sites)))
            left_s = max(sites) - samples[-1].at
            bounds = Forecast(samples, slowest_s=left_s * rng.uniform(0.85, 1.15)).left_s
            assert bounds is not None
            hits.append(bounds[0] <= left_s <= (bounds[1] or math.inf))

    assert sum(hits) >= 0.9 * len(hits)


def test_pause_does_not_affect_estimate() -> None:
    worked = [Sample(second, 5 * second, 9_000) for second in range(0, 600, 10)]
    after = [Sample(sample.at + 30_000, sample.ended + 3_000, 9_000) for sample in worked]

    assert str(Forecast([*worked, *after])) == "5.0 per second, about 10 min left"


def test_no_estimate_if_all_known_tasks_finished() -> None:
    samples = [Sample(second, 5 * second, 100) for second in range(21)]

    assert str(Forecast(samples, slowest_s=3.0)) == "5.0 per second"


def test_held_job_has_a_rate_but_no_end() -> None:
    forecast = Forecast(Sample(at, ended=at, total=100) for at in range(20))
    assert str(forecast).endswith(" left")
    forecast.is_held = True
    assert (forecast.left_s, str(forecast)) == (None, "1.0 per second")
