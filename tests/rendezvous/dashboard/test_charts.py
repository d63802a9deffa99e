"""Tests of the figures behind the throughput charts."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from harness.api import running_api
from rendezvous.api.throughput import ThroughputMeter
from rendezvous.dashboard.charts import RateChart, Rates, build_job_chart, build_swarm_chart, measure_rates
from rendezvous.dashboard.rendering import format_rate
from rendezvous.ledger.models.admin_ops import FailByHand
from rendezvous.ledger.readers.activity import Finished
from swarm.system.text.forecast import Sample


def run_steadily(since: int, until: int) -> ThroughputMeter:
    """Return a meter that has counted four pages and one error every second."""
    meter = ThroughputMeter(since)
    for at in range(since, until):
        meter.add(Finished(4, 1), at=at)
    return meter


@pytest.mark.parametrize(("step_s", "since", "bars"), [(5, 9_725, 60), (60, 6_480, 18), (1_440, -76_320, 1)])
def test_partial_intervals_do_not_distort_a_steady_rate(step_s: int, since: int, bars: int) -> None:
    meter = run_steadily(9_010, 10_027)
    chart = build_swarm_chart(meter, step_s, now=10_027)

    assert chart.since == since
    assert chart.bars == [Rates(0, 0)] * (60 - bars) + [Rates(4, 1)] * bars


@pytest.mark.parametrize(
    ("started_at", "now", "rates"), [(0, 1_002, (4, 1)), (980, 1_002, (4, 1)), (0, 1_045, (1, 0.25))]
)
def test_rates_cover_the_last_minute_or_the_time_since_the_start(started_at: int, now: int, rates: Rates) -> None:
    assert measure_rates(run_steadily(started_at, 1_000), now=now) == rates


@pytest.mark.parametrize(
    ("peak", "labels"),
    [(0, "4 3 2 1 0"), (0.003, "0.004 0.003 0.002 0.001 0"), (9, "10 7.5 5 2.5 0"), (400, "400 300 200 100 0")],
)
def test_axes_have_round_and_distinct_labels(peak: float, labels: str) -> None:
    chart = RateChart(since=100, step_s=1, bars=[Rates(peak, 0)] * 4)

    assert " ".join(map(format_rate, chart.levels)) == labels
    assert chart.times == [100, 101, 102, 103, 104]


async def test_swarm_and_job_count_completed_and_failed_tasks(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        server, worker = stage.server, await stage.worker("w")
        tasks = await stage.submit(await stage.requester("alice"), 4)
        await server.ledger.call(FailByHand(tasks=(tasks[0],), who="bob", reason="http_4xx"))
        grants = (await worker.poll(want=2))["grants"]
        await worker.poll(done=[worker.done(grant) for grant in grants])
        reader, now = server.ledger.reader, server.wall()
        (job,) = reader.jobs().items
        charts = (
            build_job_chart(reader, job, reader.samples(job, now=now)),
            build_swarm_chart(server.throughput, 5, now=now + 5),
        )
        # A large job that ran for 40 s and was then cancelled.
        large = msgspec.structs.replace(job, total=90_000, counts={"completed": 400, "failed": 40, "cancelled": 89_560})
        at = job.created_at
        samples = [Sample(at, 0, 90_000), Sample(at + 40, 440, 90_000, 40), Sample(at + 48, 90_000, 90_000, 40)]
        sampled = build_job_chart(reader, large, samples)

    for chart in charts:
        assert chart is not None
        assert [sum(column) * chart.step_s for column in zip(*chart.bars, strict=True)] == pytest.approx([2, 1])
    assert sampled is not None
    assert sampled.bars == [pytest.approx((10, 1))] * 40 + [pytest.approx((0, 0))] * 8
