"""Tests for the storage of field statistics and warnings."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from harness.ledger import ALICE, CID, World, new_task
from rendezvous.apps.crawler.ledger.field_stats import (
    MAX_RUNS,
    EndWarnings,
    FieldReader,
    KeepFields,
    StoredFields,
    StoredWarning,
    pack_counts,
)
from rendezvous.apps.crawler.ledger.reviews import SaveReview
from rendezvous.apps.crawler.ledger.run_reader import RunReader
from rendezvous.apps.crawler.policy.field_counts import FieldCounts
from swarm.wire import ROWS_LOST, FieldWarning, encode

PRICE = encode(FieldWarning(field="price", message="price is missing", hint="swarm parse")).decode()


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


def _run(world: World, job: int, *, after: int) -> str:
    """Complete a one-page job, and store its statistics with a warning."""
    (task,) = world.submit(new_task(spec={"extract": {"price": ".price"}}), owner="carol")
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease, cid=CID)
    counts = FieldCounts()
    counts.add("http://a.example/tea", ["price"], [{"price": 12}])
    stored = StoredFields(job=job, run="weekly", counts=pack_counts(counts))
    warning = StoredWarning(job=job, field="price", warning=PRICE)
    world.apply(KeepFields(after=after, through=after + 1, fields=(stored,), warnings=(warning,)))
    view = world.reader.task(task)
    assert view is not None
    return view.job


def test_bad_run_is_not_a_baseline_until_accepted(world: World) -> None:
    reader, jobs = world.reader, []
    for number in (1, 2, 3):
        (task,) = world.submit(new_task(), name="weekly")
        assert (RunReader(reader).list_running_jobs(), RunReader(reader).list_finished_runs([number])) == ({number}, {})
        world.complete(ALICE, world.claim(ALICE)[0])
        jobs.append(world.task(task).job)
    world.apply(SaveReview(job=2, run="weekly", warnings=(StoredWarning(job=2, field=ROWS_LOST, warning=PRICE),)))
    last = RunReader(reader).find_finished_job(jobs[2])
    assert last is not None

    assert RunReader(reader).find_baseline(last) == RunReader(reader).find_finished_job(jobs[0])
    assert RunReader(reader).find_field_baseline(FieldReader(reader).field_runs([3])[3], "price") == FieldCounts()
    assert world.apply(EndWarnings(owner=None, job=jobs[1], fields=(ROWS_LOST,), how="repaired")) == 0
    world.apply(EndWarnings(owner=None, job=jobs[1], fields=(ROWS_LOST,), how="accepted"))
    assert RunReader(reader).find_baseline(last) == RunReader(reader).find_finished_job(jobs[1])
    assert [task.result for task in RunReader(reader).sample_tasks(2)] == [CID]


def test_warning_is_active_until_resolved_or_next_run(world: World) -> None:
    first = _run(world, 1, after=0)
    assert [
        (job, warning.field, warning.since) for job, warning in FieldReader(world.reader).active_warnings(now=world.now)
    ] == [(first, "price", world.now)]
    second = _run(world, 2, after=1)
    assert [job for job, _ in FieldReader(world.reader).active_warnings(now=world.now)] == [second]

    assert getattr(world.apply(EndWarnings(owner="dave", job=second, fields=("price",), how="accepted")), "code", None)
    assert world.apply(EndWarnings(owner="carol", job=second, fields=("price",), how="accepted")) == 1
    assert FieldReader(world.reader).active_warnings(now=world.now) == []
    view, baseline = world.reader.job(second), FieldReader(world.reader).fields_before(3, "weekly")
    assert view is not None
    assert view.warnings == ()
    assert baseline is not None
    assert baseline[0] == second
    assert not any("price" in series for series in baseline[1].series.values())  # the next run sets a new baseline


def test_concurrent_check_by_second_root_is_ignored(world: World) -> None:
    job = _run(world, 1, after=0)
    world.apply(
        KeepFields(after=0, through=9, fields=(StoredFields(job=1, run="weekly", counts=pack_counts(FieldCounts())),))
    )
    assert FieldReader(world.reader).last_checked_event() == 1
    fields = FieldReader(world.reader).fields(job, "carol")
    assert fields is not None
    assert fields.pages == 1
    assert FieldReader(world.reader).fields(job, "dave") is None


def test_old_runs_are_deleted(world: World) -> None:
    for job in range(1, MAX_RUNS + 4):
        stored = StoredFields(job=job, run="weekly", counts=pack_counts(FieldCounts()))
        world.apply(KeepFields(after=job - 1, through=job, fields=(stored,)))
    assert world.value("SELECT count(*) FROM job_fields") == MAX_RUNS + 1


def test_completed_pages_are_read_from_event_log(world: World) -> None:
    job = _run(world, 1, after=0)
    last = FieldReader(world.reader).last_done(0)
    (done,) = FieldReader(world.reader).done_after(0, last, 10)
    (page,) = FieldReader(world.reader).done_pages([done[1]])
    run = FieldReader(world.reader).field_runs([done[2]])[done[2]]
    view = world.reader.task(FieldReader(world.reader).tasks_by_number([page.task])[0])

    assert done[0] == last
    assert page.spec == {"extract": {"price": ".price"}}
    assert view is not None
    assert (view.urls, view.result) == ((page.url,), page.result)
    assert (run.id, run.warned, run.is_cancelled, run.counts.pages) == (job, frozenset({"price"}), False, 1)
    assert FieldReader(world.reader).done_after(last, last, 10) == []
