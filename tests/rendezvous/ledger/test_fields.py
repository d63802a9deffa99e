"""What the ledger keeps of fields, on both databases."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from rendezvous.ledger.jobs.field_stats import (
    MAX_RUNS,
    EndWarnings,
    KeepFields,
    StoredFields,
    StoredWarning,
    pack_counts,
)
from rendezvous.ledger.jobs.reviews import SaveReview
from rendezvous.policy.field_counts import FieldCounts
from swarm.wire import ROWS_LOST, FieldWarning, encode
from tests.rendezvous.ledger_harness import ALICE, CID, World, new_task

PRICE = encode(FieldWarning(field="price", message="price is missing", hint="swarm parse")).decode()


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


def _run(world: World, job: int, *, after: int) -> str:
    """A run with a warning; the events are the ledger's own."""
    (task,) = world.submit(new_task(spec={"extract": {"price": ".price"}}), owner="carol")
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease, cid=CID)
    counts = FieldCounts()
    counts.add("http://a.example/tea", ["price"], [{"price": 12}])
    kept = StoredFields(job=job, run="weekly", counts=pack_counts(counts))
    warning = StoredWarning(job=job, field="price", warning=PRICE)
    world.apply(KeepFields(after=after, through=after + 1, fields=(kept,), warnings=(warning,)))
    view = world.reader.task(task)
    assert view is not None
    return view.job


def test_a_bad_run_is_no_baseline_until_it_is_accepted(world: World) -> None:
    reader, jobs = world.reader, []
    for number in (1, 2, 3):
        (task,) = world.submit(new_task(), name="weekly")
        assert (reader.list_running_jobs(), reader.list_finished_runs([number])) == ({number}, {})
        world.complete(ALICE, world.claim(ALICE)[0])
        assert reader.list_finished_results([task]) == {task: CID}
        jobs.append(world.task(task).job)
    world.apply(SaveReview(job=2, run="weekly", warnings=(StoredWarning(job=2, field=ROWS_LOST, warning=PRICE),)))
    last = reader.find_finished_job(jobs[2])
    assert last is not None

    assert reader.find_baseline(last) == reader.find_finished_job(jobs[0])
    assert reader.find_field_baseline(3, "weekly", "price") == FieldCounts()
    assert world.apply(EndWarnings(owner=None, job=jobs[1], fields=(ROWS_LOST,), how="repaired")) == 0
    world.apply(EndWarnings(owner=None, job=jobs[1], fields=(ROWS_LOST,), how="accepted"))
    assert reader.find_baseline(last) == reader.find_finished_job(jobs[1])
    assert [task.result for task in reader.sample_tasks(2)] == [CID]


def test_a_warning_lasts_until_its_owner_ends_it_or_the_next_run_begins(world: World) -> None:
    first = _run(world, 1, after=0)
    assert [(job, one.field, one.since) for job, one in world.reader.active_warnings(now=world.now)] == [
        (first, "price", world.now)
    ]
    second = _run(world, 2, after=1)
    assert [job for job, _ in world.reader.active_warnings(now=world.now)] == [second]

    assert getattr(world.apply(EndWarnings(owner="dave", job=second, fields=("price",), how="accepted")), "code", None)
    assert world.apply(EndWarnings(owner="carol", job=second, fields=("price",), how="accepted")) == 1
    assert world.reader.active_warnings(now=world.now) == []
    view, earlier = world.reader.job(second), world.reader.fields_before(3, "weekly")
    assert view is not None
    assert view.warnings == ()
    assert earlier is not None
    assert earlier[0] == second
    assert not any("price" in series for series in earlier[1].series.values())  # the next one says what is usual


def test_of_two_roots_that_looked_at_the_same_results_one_counts(world: World) -> None:
    job = _run(world, 1, after=0)
    world.apply(
        KeepFields(after=0, through=9, fields=(StoredFields(job=1, run="weekly", counts=pack_counts(FieldCounts())),))
    )
    assert world.reader.last_checked_event() == 1
    fields = world.reader.fields(job, "carol")
    assert fields is not None
    assert fields.pages == 1
    assert world.reader.fields(job, "dave") is None


def test_old_runs_are_forgotten(world: World) -> None:
    for job in range(1, MAX_RUNS + 4):
        kept = StoredFields(job=job, run="weekly", counts=pack_counts(FieldCounts()))
        world.apply(KeepFields(after=job - 1, through=job, fields=(kept,)))
    assert world.value("SELECT count(*) FROM job_fields") == MAX_RUNS + 1


def test_results_are_looked_at_in_the_order_in_which_they_came(world: World) -> None:
    job = _run(world, 1, after=0)
    last = world.reader.last_done(0)
    (done,) = world.reader.done_after(0, last, 10)
    (page,) = world.reader.done_pages([done[1]])
    run = world.reader.field_runs([done[2]])[done[2]]
    view = world.reader.task(world.reader.tasks_by_number([page.task])[0])

    assert done[0] == last
    assert page.spec == {"extract": {"price": ".price"}}
    assert view is not None
    assert (view.urls, view.result) == ((page.url,), page.result)
    assert (run.id, run.warned, run.is_cancelled, run.counts.pages) == (job, frozenset({"price"}), False, 1)
    assert world.reader.done_after(last, last, 10) == []
