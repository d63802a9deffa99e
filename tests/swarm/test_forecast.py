"""When a job ends, as far as that can be said."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterator

import pytest

from swarm.forecast import Forecast, Sample


def seen(*samples: tuple[float, int, int]) -> str:
    forecast = Forecast()
    for now, ended, total in samples:
        forecast.add_sample(now, ended=ended, total=total)
    return str(forecast)


@pytest.mark.parametrize(
    ("samples", "said"),
    [
        ([(0, 0, 900)], ""),
        ([(0, 0, 900), (1, 50, 900)], ""),  # too early
        ([(0, 0, 900), (9, 2, 900)], ""),  # too few
        ([(second, 5 * second, 900) for second in range(21)], "5.0 a second, about 3 min left"),
        ([(0, 0, 900), (10, 20, 900), (20, 100, 900)], "5.0 a second, 46 s to 6 min left"),  # 8 and 2 a second
        ([(second, second, 100 + second // 2) for second in range(21)], "1.0 a second, 67 s to 5 min left"),
        ([(second, second, 100 + 3 * second) for second in range(21)], "1.0 a second, at least 104 s left"),
        (
            [(second, 0 if second < 500 else 20 * (second - 499), 9_000) for second in range(560)],
            "20 a second, about 6 min left",
        ),
    ],
)
def test_the_end_is_told_as_a_range(samples: list[tuple[float, int, int]], said: str) -> None:
    assert seen(*samples) == said


# ── how often the range holds ─────────────────────────────────────────────────────────────────────────────────────

#: Between two samples, seconds, as the ledger keeps them.
STEP_S = 10.0
#: How much of a job is done when its end is foretold.
DONE = (0.5, 0.6, 0.7, 0.8, 0.9)
JOBS = 40

#: How many tasks a job has once so many have ended, and how many end a second then.
Course = tuple[Callable[[float], float], Iterator[float]]


def steady(rng: random.Random, pages: int, per_s: float) -> Course:
    """One site at its pace."""
    return lambda ended: pages, iter(lambda: per_s, None)


def slowing(rng: random.Random, pages: int, per_s: float) -> Course:
    """A site that answers ever more slowly, in the end at a quarter to two thirds of its rate."""
    last, lasts = rng.uniform(0.25, 0.7), pages / per_s / STEP_S
    return lambda ended: pages, (per_s * max(last, 1 - (1 - last) * step / lasts) for step in range(10**9))


def growing(rng: random.Random, pages: int, per_s: float) -> Course:
    """A crawl through lists: each page leads to some more, until all are found."""
    more = rng.uniform(1.3, 4)
    return lambda ended: min(pages, 20 + more * ended), iter(lambda: per_s, None)


def thinning_out(rng: random.Random, pages: int, per_s: float) -> Course:
    """A crawl whose pages lead to fewer and fewer new ones."""
    bend = rng.uniform(1.5, 4)
    whole = 1 - math.exp(-bend)
    return lambda ended: min(
        pages, max(ended + 5, pages * (1 - math.exp(-bend * (ended / pages + 0.02))) / whole)
    ), iter(lambda: per_s, None)


def workers_that_come_and_go(rng: random.Random, pages: int, per_s: float) -> Course:
    """Between one worker and ten."""
    stay = pages / per_s / STEP_S / rng.uniform(3, 20)

    def rates() -> Iterator[float]:
        workers = rng.randint(1, 8)
        while True:
            if rng.random() < 1 / stay:
                workers = max(1, min(10, workers + rng.choice([-3, -2, -1, 1, 2, 3])))
            yield per_s * workers / 4

    return lambda ended: pages, rates()


def samples_of(course: Course, rng: random.Random, pages: int) -> list[Sample]:
    """A whole job."""
    total, rates = course
    samples, ended = [Sample(0.0, 0, int(total(0)))], 0.0
    while ended < pages:
        usual = next(rates) * STEP_S
        ended = min(total(ended), ended + max(0.0, rng.gauss(usual, 0.7 * usual**0.5)))
        ended = pages if ended > pages - 0.5 else ended
        samples.append(Sample(samples[-1].at + STEP_S, int(ended), int(total(ended))))
    return samples


@pytest.mark.parametrize("kind", [steady, slowing, growing, thinning_out, workers_that_come_and_go])
def test_from_half_way_on_the_end_lies_in_the_range_in_nine_of_ten_jobs(
    kind: Callable[[random.Random, int, float], Course],
) -> None:
    held, ranges = [], []
    for seed in range(JOBS):
        rng = random.Random(f"{kind.__name__} {seed}")
        pages, lasts_s = int(10 ** rng.uniform(2.7, 4.5)), 10 ** rng.uniform(2.7, 3.8)
        samples = samples_of(kind(rng, pages, pages / lasts_s), rng, pages)
        for done in DONE:
            seen = [sample for sample in samples if sample.ended < done * pages]
            left = Forecast(seen).left_s
            assert left is not None
            least_s, most_s = left
            left_s = samples[-1].at - seen[-1].at
            held.append(least_s - STEP_S <= left_s and (most_s is None or left_s <= most_s + STEP_S))
            ranges.append(math.inf if most_s is None else most_s / least_s)

    assert sum(held) >= 0.9 * len(held)
    assert sorted(ranges)[len(ranges) // 2] < 8, "a range as wide as this says nothing"


def test_the_slowest_of_several_sites_decides_when_a_job_ends() -> None:
    held = []
    for seed in range(JOBS):
        rng = random.Random(seed)
        sites = [rng.randint(100, 2_000) for _ in range(rng.randint(2, 9))]  # each at a page a second
        for done in DONE:
            samples = [Sample(0.0, 0, sum(sites))]
            while samples[-1].ended < done * sum(sites):
                at = samples[-1].at + STEP_S
                samples.append(Sample(at, int(sum(min(at, pages) for pages in sites)), sum(sites)))
            left_s = max(sites) - samples[-1].at
            told = Forecast(samples, slowest_s=left_s * rng.uniform(0.85, 1.15)).left_s
            assert told is not None
            held.append(told[0] <= left_s <= (told[1] or math.inf))

    assert sum(held) >= 0.9 * len(held)


def test_a_pause_makes_no_job_slow() -> None:
    worked = [Sample(second, 5 * second, 9_000) for second in range(0, 600, 10)]
    after = [Sample(sample.at + 30_000, sample.ended + 3_000, 9_000) for sample in worked]

    assert str(Forecast([*worked, *after])) == "5.0 a second, about 10 min left"


def test_nothing_is_left_of_a_crawl_whose_found_pages_have_ended() -> None:
    samples = [Sample(second, 5 * second, 100) for second in range(21)]

    assert str(Forecast(samples, slowest_s=3.0)) == "5.0 a second"
