"""Tests of the polling intervals, on a simulated clock."""

from __future__ import annotations

from types import SimpleNamespace

from swarm.api.job_polling import MIN_INTERVAL_S, poll_job


def test_steady_job_is_polled_rarely_until_it_is_about_to_finish():
    waits = []

    def get_job():
        completed = min(6_030, int(sum(waits) * 100))
        return SimpleNamespace(total=6_030, counts={"completed": completed}, done=completed == 6_030)

    assert len(list(poll_job(get_job, waits.append))) < 75
    assert sum(waits) <= 60.3 + MIN_INTERVAL_S
