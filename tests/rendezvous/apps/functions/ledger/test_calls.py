"""The run times, workers and errors of a job's calls."""

import pytest

from harness.ledger import ALICE, BOB, CID, World, facts, new_task
from rendezvous.api.operator.workers import id_of
from rendezvous.apps.functions.api.calls import group_errors, summarize_calls
from rendezvous.apps.functions.ledger.calls import RECENT_CALLS, CallReader
from rendezvous.dashboard.task_stream import build_task_stream
from rendezvous.ledger.models.ops import DoneItem
from swarm.content.manifest import ContentRef
from swarm.wire.summaries import CallSummary, RunTimes

KIND = "fn.lab.fit"
FACTS = facts(kinds=frozenset({KIND}), slots=256)
RECORD = ContentRef(CID, 1)
NAMES = {ALICE: "attic", BOB: "cellar"}


@pytest.fixture
def world(database):
    world = World(database)
    yield world
    world.close()


def submit(world, count, **changes):
    specs = [{"function": "lab.fit", "number": n, "arguments": f'[[{n}],{{"k":2}}]'} for n in range(count)]
    tasks = world.submit(*(new_task(kind=KIND, urls=(), host="", spec=spec, **changes) for spec in specs))
    return world.task(tasks[0]).job


def run(world, worker, seconds, error=None, *, is_retried=False):
    (lease,) = world.claim(worker, facts=FACTS)
    world.now += seconds
    if error is None:
        world.complete(worker, lease, call_record=RECORD)
    else:
        world.fail(worker, lease, "executor_error", detail=error, retryable=is_retried)
    return lease.task


def summarize(world, job):
    view = world.reader.job(job)
    attempts = CallReader(world.reader).job_attempts(view, now=world.now)
    return summarize_calls(world.reader, view, attempts, NAMES), attempts


def test_summary_has_each_workers_attempts(world):
    job = submit(world, 5)
    run(world, ALICE, 1)
    slow = run(world, ALICE, 9)
    run(world, ALICE, 2)
    failed = run(world, ALICE, 0.5, "ValueError: bad k")
    run(world, BOB, 0.25, "ImportError: no scipy", is_retried=True)
    world.now += 7.25
    world.advance(30)
    world.claim(ALICE, facts=FACTS)
    world.now += 3

    summary, attempts = summarize(world, job)

    assert (summary.calls, summary.omissions) == (5, ())
    assert summary.run_times == RunTimes(median_s=2, p95_s=9, max_s=9)
    counts = [(worker.name, worker.completed, worker.failed, worker.running) for worker in summary.workers]
    assert counts == [("attic", 3, 1, 1), ("cellar", 0, 1, 0)]
    assert summary.slowest[0].task == slow
    assert [(call.call, call.run_s, call.status) for call in summary.slowest[:2]] == [
        ("fit(1, k=2)", 9, "completed"),
        ("fit(4, k=2)", 3, "running"),
    ]
    assert [(error.error, error.message, error.failed_calls, error.workers) for error in summary.errors] == [
        ("ValueError", "bad k", 1, {"attic": 1}),
        ("ImportError", "no scipy", 0, {"cellar": 1}),
    ]
    assert summary.errors[0].task == failed
    assert (
        group_errors(world.reader, CallReader(world.reader).failed_calls("executor_error"), NAMES) == summary.errors[:1]
    )
    assert [(entry.worker, entry.calls, entry.cores) for entry in world.reader.active_calls()] == [(ALICE, 1, 1)]

    chart = build_task_stream(attempts.recent, summary.workers, {})
    assert chart.ticks_s[-1] == 53
    assert [(bar.left, bar.width, bar.lane) for bar in chart.rows[0].bars[:2]] == [(0, 1.89, 0), (1.89, 16.98, 0)]


def test_lost_released_and_expired_calls(world):
    job = submit(world, 2, expires_in_s=5000.0)
    world.release(ALICE, *world.claim(ALICE, facts=FACTS))
    world.claim(BOB, facts=FACTS)
    world.advance(2000)
    world.advance(5000)

    summary, _ = summarize(world, job)

    assert [(worker.name, worker.failed) for worker in summary.workers] == [("attic", 0), ("cellar", 1)]
    errors = [(error.error, error.failed_calls, error.workers) for error in summary.errors]
    assert errors == [("expired", 2, {}), ("worker_lost", 0, {"cellar": 1})]
    assert (summary.slowest, summary.omissions) == ((), ())


def test_resumed_lease_is_one_attempt(world):
    job = submit(world, 1, max_run_s=3600.0)
    (lease,) = world.claim(ALICE, facts=FACTS)
    world.advance(1000)
    assert world.task(lease.task).status == "pending"
    assert world.complete(ALICE, lease, call_record=RECORD) == "completed"

    summary, _ = summarize(world, job)

    assert [(worker.completed, worker.failed) for worker in summary.workers] == [(1, 0)]
    assert (summary.run_times.max_s, summary.errors) == (1000, ())


@pytest.mark.slow
def test_large_job_says_what_it_leaves_out(world):
    job = submit(world, RECENT_CALLS + 300)
    run(world, ALICE, 9)
    run(world, BOB, 1, "KeyError: 'x'")
    for _ in range(11):
        leases = world.claim(ALICE, 100, facts=FACTS)
        world.now += 1
        done = tuple(
            DoneItem(task=lease.task, fence=lease.fence, cid=CID, size_bytes=1, call_record=RECORD) for lease in leases
        )
        world.poll(ALICE, done=done)

    summary, attempts = summarize(world, job)

    assert attempts.recent[0].call == "fit(102, k=2)"
    assert summary.omissions == (
        "Run times, workers and retried errors cover only the latest 1,000 of the 1,102 calls that have started.",
    )
    assert (summary.slowest[0].call, summary.slowest[0].run_s) == ("fit(0, k=2)", 9)
    assert [(error.error, error.workers) for error in summary.errors] == [("KeyError", {"cellar": 1})]


def test_other_tasks_have_no_summary(world):
    job = world.task(world.submit_one()).job
    world.fail(ALICE, *world.claim(ALICE), "executor_error")

    assert summarize(world, job)[0] == CallSummary()
    assert CallReader(world.reader).failed_calls("executor_error") == []


def test_job_search_treats_wildcards_as_text(world):
    for name in ("Fit 100%", "fit_1!", "fit 1000"):
        job = world.task(world.submit(new_task(), name=name)[0]).job

    def find(text, owner=None):
        return [view.name for view in world.reader.find_jobs(text, owner, limit=10)]

    assert find("FIT") == ["fit 1000", "fit_1!", "Fit 100%"]
    assert (find("%"), find("t_1"), find("!")) == (["Fit 100%"], ["fit_1!"], ["fit_1!"])
    assert find(job) == find(job[-8:], "owner") == ["fit 1000"]
    assert find("fit", "other") == find(job, "other") == []


def test_prefetched_calls_count_only_for_the_time_that_they_ran(world):
    job = submit(world, 5)
    *leases, _running = world.claim(ALICE, facts=FACTS, want=5)
    world.now += 1
    for lease in leases:
        world.complete(ALICE, lease, call_record=RECORD, ran_s=0.02)

    summary, attempts = summarize(world, job)

    assert summary.run_times == RunTimes(median_s=0.02, p95_s=0.02, max_s=0.02)
    (row,) = build_task_stream(attempts.recent, summary.workers, {id_of(ALICE): 1}).rows
    assert (row.lanes, [bar.left for bar in row.bars[:4]]) == (1, [0, 2, 4, 6])
    assert [held[1:] for held in world.reader.list_held_cores()] == [(ALICE, 1, world.now - 1)]
    parts = world.reader.list_core_time(days=30, now=world.now + 9)
    assert sum(used_s for *_, used_s in parts) == pytest.approx(10.08)
    assert len(world.reader.list_core_time(days=30, now=world.now + 31 * 86_400)) == 1


def test_released_prefetch_is_drawn_below_the_running_call(world):
    job = submit(world, 2)
    world.claim(ALICE, facts=FACTS)
    world.now += 1
    world.release(ALICE, *world.claim(ALICE, facts=FACTS))
    world.now += 9

    summary, attempts = summarize(world, job)

    (row,) = build_task_stream(attempts.recent, summary.workers, {id_of(ALICE): 1}).rows
    assert [bar.attempt.outcome for bar in row.bars] == ["stopped", "running"]


def test_wage_counts_the_time_of_failed_calls(world):
    job = submit(world, 2, reward_wei=5)
    (lease,) = world.claim(ALICE, facts=FACTS)
    world.now += 5
    world.complete(ALICE, lease, call_record=RECORD, ran_s=5)
    run(world, ALICE, 5, "ValueError: bad k")

    assert summarize(world, job)[1].wage_wei == 1800
