"""The ledger's rules for calls of task functions."""

from collections import Counter
from collections.abc import Iterator

import pytest

from harness.ledger import ALICE, BOB, World, check_consistency, new_task
from rendezvous.ledger.models.ops import Rearm
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.policy.leases import MAX_CALL_LEASE_S, call_lease_s
from rendezvous.ledger.policy.order import AGEING_S
from rendezvous.ledger.policy.retry import longest_call_hold_s
from swarm.protocol.poll import ClaimLimits
from swarm.wire.tasks import MAX_CALL_RUN_S, NO_HOST

KINDS = frozenset({"noop", "fn.one", "fn.two"})
FACTS = WorkerFacts(kinds=KINDS)
NO_URLS = {"urls": (), "host": NO_HOST}


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


@pytest.mark.parametrize(
    ("kind", "reason", "retryable", "status"),
    [
        ("fn.one", "executor_error", False, "failed"),
        ("fn.one", "executor_error", True, "waiting"),
        ("fn.one", "run_too_long", True, "waiting"),
        ("fn.one", "crashed", None, "waiting"),
        ("noop", "executor_error", False, "waiting"),
    ],
)
def test_worker_decides_whether_a_call_is_retried(world, kind, reason, retryable, status):
    task = world.submit_one(kind=kind, **NO_URLS)
    (lease,) = world.claim(ALICE, facts=FACTS)
    world.fail(ALICE, lease, reason, retryable=retryable)
    assert world.task(task).status == status


def test_lease_outlasts_the_timeout_but_not_the_longest_hold(world):
    world.submit_one(kind="fn.one", max_run_s=1.0, **NO_URLS)
    (lease,) = world.claim(ALICE, facts=FACTS)
    granted_at = world.now
    ends_at = granted_at + longest_call_hold_s(1.0)
    while world.now + 50.0 < ends_at:
        world.now += 50.0
        (renewed,) = world.poll(ALICE, facts=FACTS, held=(lease,), renew=(lease,)).renewed
        assert renewed.lease_s == pytest.approx(min(call_lease_s(world.now - granted_at), ends_at - world.now))


def test_plugin_with_urls_is_not_a_function_whatever_its_kind(world):
    world.submit(*(new_task(kind="fn.one", max_run_s=1.0) for _ in range(2)))
    facts = WorkerFacts(kinds=KINDS, limits=ClaimLimits(per_host=100, call_slots=1))
    failed, slow = world.claim(ALICE, facts=facts, want=2)
    world.fail(ALICE, failed, "executor_error", retryable=False)
    assert world.task(failed.task).status == "waiting"
    world.now += 50.0
    (renewed,) = world.poll(ALICE, facts=facts, held=(slow,), renew=(slow,)).renewed
    assert renewed.lease_s == pytest.approx(10.0)


def test_calls_of_all_functions_share_a_limit(world):
    world.submit(*(new_task(kind=kind, **NO_URLS) for kind in sorted(KINDS) * 5))
    facts = WorkerFacts(kinds=KINDS, limits=ClaimLimits(per_host=100, call_slots=3))
    result = world.poll(ALICE, facts=facts, want=50)
    assert Counter(grant.task.kind[:2] for grant in result.granted) == {"fn": 3, "no": 5}
    assert result.at_limit
    assert not world.claim(ALICE, facts=facts)


def test_lease_is_renewed_for_a_week(world):
    world.submit_one(kind="fn.one", max_run_s=MAX_CALL_RUN_S, expires_in_s=2 * MAX_CALL_RUN_S, **NO_URLS)
    (lease,) = world.claim(ALICE, facts=FACTS)
    world.now += MAX_CALL_RUN_S
    world.apply(Rearm())  # in place of thousands of renewals
    world.now += 50.0
    (renewed,) = world.poll(ALICE, facts=FACTS, held=(lease,), renew=(lease,)).renewed
    assert renewed.lease_s == MAX_CALL_LEASE_S


def read_reports(world, task):
    """Return the report and its worker, after checking that every view of the task agrees."""
    view = world.task(task)
    results = [*world.reader.finished_tasks(view.job, None, 10).items]
    results += world.reader.completions(view.job, 0, newest=world.reader.last_event_id(), limit=10).items
    assert len(results) == (2 if view.finished_at else 0)
    assert all((result.report, result.reporter) == (view.report, view.worker) for result in results)
    return view.report, view.worker


def test_report_is_that_of_the_attempt_that_failed_the_task(world):
    task = world.submit_one(kind="fn.one", max_attempts=2, **NO_URLS)
    world.fail(ALICE, *world.claim(ALICE, facts=FACTS), "executor_error", retryable=True, report="first")
    assert read_reports(world, task) == (None, None)
    world.advance(600)
    (lease,) = world.claim(BOB, facts=FACTS)
    world.fail(ALICE, lease, "executor_error", report="not the assignee")
    world.fail(BOB, lease, "executor_error", report="second")
    world.advance(90 * 86_400)
    assert read_reports(world, task) == ("second", BOB.address)

    world.replay(task)
    assert read_reports(world, task) == (None, None)
    world.fail(ALICE, *world.claim(ALICE, facts=FACTS), "executor_error", retryable=False)
    assert read_reports(world, task) == (None, None)


def submit_calls(world, number, *, kind="fn.one", **job):
    return world.submit(*(new_task(kind=kind, **NO_URLS) for _ in range(number)), **job)


def test_limit_spans_a_jobs_functions_and_workers_but_not_other_jobs(world):
    limited = submit_calls(world, 2, job="limited", max_running=3)
    limited += submit_calls(world, 20, job="limited", kind="fn.two")
    other = submit_calls(world, 2)
    assert {lease.task for lease in world.claim(ALICE, facts=FACTS, want=50)} == {*limited[:3], *other}

    submit_calls(world, 1, job="limited", kind="noop")
    (late,) = submit_calls(world, 1)
    assert [lease.task for lease in world.claim(BOB, facts=FACTS)] == [late]
    refused = world.poll(BOB, facts=FACTS, offers=(limited[5],), want=5, explain=True, partial=True)
    assert not refused.granted
    assert refused.refused[limited[5]].code == "job_limit"


def test_offers_count_towards_the_limit(world):
    tasks = submit_calls(world, 5, max_running=2)
    assert [lease.task for lease in world.claim(ALICE, facts=FACTS, offers=tuple(tasks[2:]), want=5)] == tasks[2:4]


@pytest.mark.parametrize("ending", ["fail", "release", "cancel", "lose"])
def test_job_continues_however_a_running_task_ends(world, ending):
    submit_calls(world, 3, max_running=1)
    (lease,) = world.claim(ALICE, facts=FACTS, want=3)
    assert world.reader.openings(world.now) == (None, 0)
    if ending == "lose":
        world.advance(61)
    elif ending == "cancel":
        world.cancel(lease.task)
    else:
        getattr(world, ending)(ALICE, lease)
    assert world.reader.reopened_hosts(world.now, 1) == [NO_HOST]
    assert len(world.claim(BOB, facts=FACTS, want=3)) == 1


def test_task_that_expires_as_it_is_picked_does_not_use_the_limit(world):
    world.submit(new_task(kind="fn.one", expires_in_s=1.0, **NO_URLS), job="limited", max_running=1)
    submit_calls(world, 2, job="limited")
    world.now += 2.0
    assert not world.claim(ALICE, facts=FACTS)
    assert len(world.claim(ALICE, facts=FACTS, want=2)) == 1


def test_requesters_take_turns_and_so_do_their_jobs(world):
    for job in ("alice-1", "alice-2", "bob-1"):
        submit_calls(world, 1, job=job, owner=job[:-2])
        (lease,) = world.claim(ALICE, facts=FACTS)
        world.now += 1.0
        world.fail(ALICE, lease, "executor_error", retryable=False, ran_s=1.0)
    for job, kind in [("alice-1", "fn.one"), ("alice-1", "fn.two"), ("alice-2", "fn.one"), ("bob-1", "fn.one")]:
        submit_calls(world, 50, job=job, owner=job[:-2], kind=kind)
    jobs = Counter(grant.task.job for grant in world.poll(ALICE, facts=FACTS, want=40).granted)
    assert jobs == pytest.approx({"alice-1": 10, "alice-2": 10, "bob-1": 20}, abs=1)


def test_offer_is_honoured_only_if_no_other_job_waits(world):
    facts = WorkerFacts(kinds=KINDS, limits=ClaimLimits(per_host=1, call_slots=1))
    tasks = submit_calls(world, 5, owner="alice")
    assert [lease.task for lease in world.claim(ALICE, facts=facts, offers=(tasks[3],))] == [tasks[3]]
    others = submit_calls(world, 1, owner="bob")
    assert [lease.task for lease in world.claim(BOB, facts=facts, offers=(tasks[4],))] == others


def test_lower_priority_gets_its_turn_when_it_has_aged(world):
    (old,) = world.submit(new_task(kind="fn.one", priority=4, **NO_URLS), owner="bob")
    submit_calls(world, 1, owner="alice")
    assert world.claim(ALICE, facts=FACTS)[0].task != old
    world.now += AGEING_S + 1
    submit_calls(world, 5, owner="alice")
    assert world.claim(BOB, facts=FACTS)[0].task == old
