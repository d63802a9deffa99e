"""The queries behind a job's dashboard page."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.ledger import ALICE, World, new_task, query_plans
from rendezvous.ledger.settings import LedgerSettings

JOB = "019505f5-5c00-7000-8000-000000000000"
OTHER = "019505f5-5c00-7000-8000-000000000001"


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database, LedgerSettings(host_rate_per_s=0.5, newcomer_budget=0))
    yield world
    world.close()


def test_failures_are_grouped_by_reason(world: World) -> None:
    world.submit(*(new_task(host=f"{name}.test", max_attempts=1) for name in "abcd"), job=JOB)
    world.submit(new_task(host="e.test", max_attempts=1), job=OTHER)
    for number, lease in enumerate(world.claim(ALICE, 5)):
        if world.task(lease.task).host == "a.test":
            world.complete(ALICE, lease)
        else:
            reason = "timeout" if world.task(lease.task).host == "b.test" else "http_4xx"
            world.fail(ALICE, lease, reason=reason, detail=f"attempt {number}")

    failures = world.reader.failures(JOB)
    assert [(failure.reason, failure.tasks) for failure in failures] == [("http_4xx", 2), ("timeout", 1)]
    assert world.task(failures[1].example).urls == (failures[1].url,)
    assert failures[1].url.startswith("https://b.test/")
    assert "attempt" in failures[1].detail
    first = world.reader.failed_for(JOB, "http_4xx", None, 1)
    rest = world.reader.failed_for(JOB, "http_4xx", first.next, 1)
    assert [task.host for task in (*first.items, *rest.items)] == ["c.test", "d.test"]
    assert rest.next is None


def test_host_backlogs_have_minimum_durations(world: World) -> None:
    world.submit(*(new_task(host="slow.test") for _ in range(30)), new_task(host="small.test"), job=JOB)
    world.submit(new_task(host="other.test"), job=OTHER)

    slow, small = world.reader.sites_of(JOB)
    assert (slow.host, slow.tasks, slow.lasts_s) == ("slow.test", 30, 60.0)
    assert (small.host, small.tasks) == ("small.test", 1)
    assert world.task(slow.task).host == "slow.test"
    assert world.reader.slowest_sites([JOB, OTHER]) == {JOB: 60.0, OTHER: 2.0}


def test_backlog_includes_tasks_queued_behind_another_job(world: World) -> None:
    world.submit(*(new_task(host="slow.test") for _ in range(5)), job=OTHER)
    world.submit(
        *(new_task(host="slow.test") for _ in range(2)), new_task(host="later.test", not_before_s=60.0), job=JOB
    )

    assert [(site.host, site.tasks) for site in world.reader.sites_of(JOB)] == [("slow.test", 2), ("later.test", 1)]
    assert [(site.host, site.tasks) for site in world.reader.sites_of(OTHER)] == [("slow.test", 5)]


def test_job_queries_use_indexes(tmp_path: Path) -> None:
    world = World(tmp_path / "ledger.sqlite")
    world.submit(*(new_task(host=f"{name}.test") for name in "abcd"), job=JOB)
    plans = [
        *query_plans(world, lambda reader: reader.failures(JOB)),
        *query_plans(world, lambda reader: reader.sites_of(JOB)),
        *query_plans(world, lambda reader: reader.failed_for(JOB, "timeout", None, 9)),
    ]
    world.close()

    assert "tasks_failed_of_job" in plans[0]
    assert "SEARCH lanes USING INDEX lanes_by_head" in plans[2]
    assert "tasks_waiting" in plans[3]
    assert "tasks_failed_of_job" in plans[4]
    assert not any(f"SCAN {table}\n" in f"{plan}\n" for plan in plans for table in ("tasks", "jobs", "task_bodies"))
