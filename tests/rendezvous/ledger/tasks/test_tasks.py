"""The task lifecycle: submission, grants, leases, reports, cancellation and expiry."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import uuid_utils

from harness.ledger import (
    ALICE,
    BOB,
    CAROL,
    CID,
    DAVE,
    NOOP,
    OTHER_CID,
    World,
    check_consistency,
    new_task,
)
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import (
    Cancel,
    DoneItem,
    LeaseRef,
    ProcessPoll,
    Rearm,
    RemoveWorker,
    Replay,
    Submit,
    Sweep,
    TaskOutcome,
)
from swarm.model import Refusal, RefusalCode, Status, Via


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


def code(outcome: object) -> RefusalCode:
    assert isinstance(outcome, Refusal), outcome
    return outcome.code


# ── granting ──────────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_submitted_task_is_granted_once_and_completed(world: World) -> None:
    task = world.submit_one(spec={"deep": [1, {"a": "ü"}]}, meta={"row": 7})
    result = world.poll(ALICE, want=2)
    (grant,) = result.granted

    assert grant.task.id == task
    assert grant.task.spec == {"deep": [1, {"a": "ü"}]}
    assert grant.task.meta == {"row": 7}
    assert (grant.task.attempt, grant.fence, grant.lease_s, grant.again) == (1, 1, 60.0, False)
    assert world.claim(BOB) == []
    assert world.complete(ALICE, LeaseRef(task, grant.fence), manifest=b"the manifest") is Status.COMPLETED
    view = world.task(task)
    assert (view.status, view.assignee, view.result, view.result_bytes) == ("completed", ALICE.address, CID, 10)
    assert view.accepted == view.finished_at == world.now
    assert world.reader.manifest(CID) == b"the manifest"
    assert world.transitions(task) == ["submitted", "granted", "completed"]


def test_tasks_are_granted_by_priority_and_then_by_age(world: World) -> None:
    tasks = world.submit(*(new_task(priority=priority, host=f"{host}.test") for priority in (2, 9, 5) for host in "ab"))
    order = [lease.task for lease in world.claim(ALICE, want=6)]
    assert order == [tasks[2], tasks[3], tasks[4], tasks[5], tasks[0], tasks[1]]


def test_fences_increase_across_all_grants(world: World) -> None:
    world.submit(*(new_task() for _ in range(4)))
    first = world.claim(ALICE, want=2)
    for lease in first:
        world.release(ALICE, lease)
    second = world.claim(BOB, want=4)
    assert [lease.fence for lease in first + second] == [1, 2, 3, 4, 5, 6]


def test_poll_falls_back_from_taken_offer_up_to_its_free_slots(world: World) -> None:
    offered, *others = (world.submit_one() for _ in range(4))
    world.poll(BOB, offers=(offered,), want=1, room=1)

    granted = world.poll(ALICE, offers=(offered,), want=2, room=2).granted

    assert [(grant.task.id, grant.via) for grant in granted] == [(others[0], Via.WANT), (others[1], Via.WANT)]


def test_offers_are_granted_before_other_tasks(world: World) -> None:
    low, high = world.submit(new_task(priority=0), new_task(priority=9))
    result = world.poll(ALICE, offers=(low,), want=1)
    assert [(grant.task.id, grant.via.value) for grant in result.granted] == [(low, "offer"), (high, "want")]


def test_taken_offer_is_rejected_with_invalid_assignee(world: World) -> None:
    task = world.submit_one()
    world.claim(ALICE)
    refused = world.poll(BOB, offers=(task, "no such task"), explain=True).refused
    assert code(refused[task]) is RefusalCode.INVALID_ASSIGNEE
    assert code(refused["no such task"]) is RefusalCode.NOT_FOUND


def test_racing_claims_in_one_group_produce_one_grant(world: World) -> None:
    task = world.submit_one()
    polls = [
        ProcessPoll(worker=worker, boot="boot-boot", facts=NOOP, offers=(task,), explain=True, partial=True)
        for worker in (ALICE, BOB)
    ]
    first, second = world.apply_group(*polls)
    assert len(first.granted) == 1
    assert code(second.refused[task]) is RefusalCode.INVALID_ASSIGNEE


def test_repeated_claim_returns_the_same_fence(world: World) -> None:
    task = world.submit_one()
    (lease,) = world.claim(ALICE, want=0, offers=(task,))
    (repeated,) = world.poll(ALICE, offers=(task,), explain=True, partial=True).granted
    assert (repeated.fence, repeated.again) == (lease.fence, True)


# ── reporting ─────────────────────────────────────────────────────────────────────────────────────────────────────


def test_repeated_result_is_idempotent_and_different_result_is_rejected(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    assert world.complete(ALICE, lease) is Status.COMPLETED
    assert world.complete(ALICE, lease) is Status.COMPLETED
    assert code(world.complete(ALICE, lease, OTHER_CID)) is RefusalCode.RESULT_DIFFERS
    assert world.transitions(lease.task) == ["submitted", "granted", "completed"]


def test_duplicate_result_in_one_poll_counts_once(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    done = DoneItem(task=lease.task, fence=lease.fence, cid=CID, size_bytes=10)
    outcomes = world.poll(ALICE, done=(done, done)).ended
    assert [item.outcome for item in outcomes] == [Status.COMPLETED, Status.COMPLETED]
    assert world.transitions(lease.task) == ["submitted", "granted", "completed"]


def test_only_the_assignee_can_report(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    outcome = world.complete(BOB, lease)
    assert code(outcome) is RefusalCode.INVALID_ASSIGNEE
    assert code(world.fail(BOB, lease)) is RefusalCode.INVALID_ASSIGNEE
    assert code(world.release(BOB, lease)) is RefusalCode.INVALID_ASSIGNEE
    assert world.complete(ALICE, lease) is Status.COMPLETED
    assert code(world.complete(BOB, lease)) is RefusalCode.INVALID_ASSIGNEE


def test_stale_fence_is_rejected(world: World) -> None:
    world.submit_one()
    (old,) = world.claim(ALICE)
    world.release(ALICE, old)
    (new,) = world.claim(BOB)
    refusal = world.complete(ALICE, old)
    assert code(refusal) is RefusalCode.INVALID_ASSIGNEE
    assert refusal.details["reason"] == "fenced"
    assert refusal.details["fence"] == new.fence


def test_expired_lease_is_rejected_before_and_after_the_sweep(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    world.now += 60.0
    assert code(world.complete(ALICE, lease)) is RefusalCode.LEASE_EXPIRED
    world.sweep()
    assert world.task(lease.task).status == "pending"
    assert code(world.complete(ALICE, lease)) is RefusalCode.LEASE_EXPIRED


def test_an_unknown_task_is_not_found(world: World) -> None:
    assert code(world.complete(ALICE, LeaseRef("nowhere", 1))) is RefusalCode.NOT_FOUND


def test_retryable_failure_backs_off_then_becomes_dead_letter(world: World) -> None:
    task = world.submit_one()
    waits = []
    for attempt in (1, 2):
        (lease,) = world.claim(ALICE)
        assert world.fail(ALICE, lease, "http_5xx", detail="503") is Status.WAITING
        waits.append((world.task(task).not_before or 0.0) - world.now)
        assert world.task(task).attempts == attempt
        assert world.claim(BOB) == []
        world.advance(waits[-1])
    assert 15.0 <= waits[0] <= 18.75
    assert 30.0 <= waits[1] <= 37.5
    (lease,) = world.claim(ALICE)
    assert world.fail(ALICE, lease, "http_5xx", detail="503") is Status.FAILED
    view = world.task(task)
    assert (view.status, view.reason, view.detail, view.attempts) == ("failed", "http_5xx", "503", 3)


def test_non_retryable_failure_is_final(world: World) -> None:
    task = world.submit_one()
    (lease,) = world.claim(ALICE)
    assert world.fail(ALICE, lease, "http_4xx") is Status.FAILED
    assert world.task(task).attempts == 1


def test_repeated_failure_is_idempotent(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    assert world.fail(ALICE, lease) is Status.WAITING
    assert world.fail(ALICE, lease) is Status.WAITING
    assert world.task(lease.task).attempts == 1


def test_release_is_idempotent_and_counts_no_attempt(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    assert world.release(ALICE, lease) is Status.PENDING
    assert world.release(ALICE, lease) is Status.PENDING
    assert world.task(lease.task).attempts == 0
    assert world.transitions(lease.task) == ["submitted", "granted", "released"]


# ── leases ────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_renewal_keeps_the_fence_and_stops_at_max_run_s(world: World) -> None:
    world.submit_one(max_run_s=100.0)
    (lease,) = world.claim(ALICE)
    for _ in range(2):
        world.now += 45.0
        (renewed,) = world.poll(ALICE, held=(lease,), renew=(lease,)).renewed
        assert (renewed.fence, renewed.lease_s) == (lease.fence, 60.0)
    world.now += 15.0
    (renewed,) = world.poll(ALICE, held=(lease,), renew=(lease,)).renewed
    assert renewed.lease_s == 45.0  # only the remaining time; no further extension
    world.advance(45.0)
    assert world.task(lease.task).status == "pending"


def test_expired_lease_is_reported_as_lost(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    world.now += 61.0
    result = world.poll(ALICE, held=(lease,), renew=(lease,))
    assert (result.lost, result.renewed) == ((lease.fence,), ())


def test_lost_grant_is_resent_without_counting_an_attempt(world: World) -> None:
    world.submit(new_task(), new_task())
    (first,) = world.poll(ALICE, want=1).granted
    result = world.poll(ALICE, want=1)
    (repeated,) = result.granted  # it fills the requested slot
    assert (repeated.task.id, repeated.fence, repeated.again) == (first.task.id, first.fence, True)
    held = LeaseRef(first.task.id, first.fence)
    assert world.poll(ALICE, held=(held,)).granted == ()
    assert world.task(first.task.id).attempts == 0


def test_restart_releases_leases_without_counting_an_attempt(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE, partial=False, boot="first-boot")
    world.poll(ALICE, boot="second-boot")
    assert world.task(lease.task).status == "pending"
    assert world.task(lease.task).attempts == 0
    (new,) = world.claim(BOB)
    assert new.fence > lease.fence


def test_new_boot_keeps_a_lease_whose_result_it_must_report_again(world: World) -> None:
    world.submit(new_task(), new_task())
    reported, abandoned = world.claim(ALICE, want=2, partial=False, boot="first-boot")
    done = DoneItem(task=reported.task, fence=reported.fence, cid=CID, size_bytes=10, verified=False)
    world.poll(ALICE, boot="second-boot", done=(done,))
    assert [world.task(lease.task).status for lease in (reported, abandoned)] == ["active", "pending"]
    assert world.complete(ALICE, reported) is Status.COMPLETED


def test_new_boot_keeps_a_lease_that_it_reports_as_held(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE, partial=False, boot="first-boot")
    result = world.poll(ALICE, boot="second-boot", held=(lease,), renew=(lease,))
    assert [renewed.fence for renewed in result.renewed] == [lease.fence]
    assert world.poll(ALICE, boot="second-boot", held=(lease,)).lost == ()
    assert world.complete(ALICE, lease) is Status.COMPLETED


def test_journalled_result_from_previous_boot_is_accepted(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE, partial=False, boot="first-boot")
    done = DoneItem(task=lease.task, fence=lease.fence, cid=CID, size_bytes=10)
    result = world.poll(ALICE, boot="second-boot", done=(done,))
    assert result.ended[0].outcome is Status.COMPLETED


def test_late_poll_from_previous_boot_has_no_effect(world: World) -> None:
    world.submit(new_task(), new_task())
    world.poll(ALICE, boot="first-boot")
    (lease,) = world.claim(ALICE, partial=False, boot="second-boot")
    late = world.poll(ALICE, boot="first-boot", want=1)
    assert late.granted == ()
    assert world.task(lease.task).status == "active"
    assert world.poll(ALICE, boot="second-boot", held=(lease,)).lost == ()


def test_boot_overtaken_by_delayed_poll_is_marked_outdated(world: World) -> None:
    world.submit_one()
    assert not world.poll(ALICE, boot="second-boot").outdated
    assert not world.poll(ALICE, boot="first-boot").outdated  # its only poll was delayed, so it looks like a new boot
    result = world.poll(ALICE, boot="second-boot", want=1)
    assert (result.outdated, result.granted) == (True, ())
    assert len(world.poll(ALICE, boot="third-boot", want=1).granted) == 1


def test_instances_of_one_address_have_separate_leases(world: World) -> None:
    twin = WorkerRef(ALICE.address, "another-instance")
    world.submit_one()
    (lease,) = world.claim(ALICE)
    assert code(world.complete(twin, lease)) is RefusalCode.INVALID_ASSIGNEE
    assert world.poll(twin, held=(lease,)).lost == (lease.fence,)


# ── lost workers ──────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_lost_worker_is_passed_over_while_another_eligible_one_is_live(world: World) -> None:
    task = world.submit_one()
    world.claim(ALICE)
    world.now += 50.0
    world.poll(BOB)
    world.advance(10.0)
    assert world.task(task).attempts == 1

    assert world.claim(ALICE) == []
    refused = world.poll(ALICE, offers=(task,), explain=True, partial=True).refused[task]
    assert code(refused) is RefusalCode.PASSED_OVER
    assert [lease.task for lease in world.claim(BOB)] == [task]


def test_lost_worker_gets_the_task_back_if_it_is_the_only_one(world: World) -> None:
    task = world.submit_one()
    world.claim(ALICE)
    world.advance(60.0)
    assert [lease.task for lease in world.claim(ALICE)] == [task]


def test_a_worker_is_passed_over_for_ten_minutes_at_most(world: World) -> None:
    task = world.submit_one()
    world.claim(ALICE)
    world.advance(60.0)
    world.advance(599.0)
    world.poll(BOB)
    assert world.claim(ALICE) == []
    world.advance(1.0)
    assert [lease.task for lease in world.claim(ALICE)] == [task]


def test_repeated_loss_by_same_boot_counts_one_attempt(world: World) -> None:
    task = world.submit_one()
    for _ in range(4):
        (lease,) = world.claim(ALICE)
        assert lease.task == task
        world.advance(60.0)
    assert world.task(task).attempts == 1


def test_each_crash_of_a_slowly_restarting_worker_counts_an_attempt(world: World) -> None:
    """The lease expires before the supervisor restarts the worker, so the new boot has nothing to release."""
    task = world.submit_one()
    for boot in ("first", "second", "third"):
        assert len(world.claim(ALICE, partial=False, boot=boot)) == 1
        world.advance(60.0)
    view = world.task(task)
    assert (view.status, view.reason, view.attempts) == ("failed", "worker_lost", 3)
    assert view.detail == f"lost by {ALICE.address} ({ALICE.instance}) 3 times"


def test_three_lost_workers_make_a_dead_letter_that_names_them(world: World) -> None:
    task = world.submit_one()
    bystander = world.submit_one()
    for worker in (ALICE, BOB, CAROL):
        (lease,) = world.claim(worker, want=0, offers=(task,))
        world.advance(60.0)
    view = world.task(task)
    assert (view.status, view.reason) == ("failed", "worker_lost")
    assert all(worker.address in (view.detail or "") for worker in (ALICE, BOB, CAROL))
    assert code(world.complete(CAROL, lease)) is RefusalCode.LEASE_EXPIRED
    assert [lease.task for lease in world.claim(DAVE)] == [bystander]


def test_restarts_after_the_first_count_as_attempts(world: World) -> None:
    task = world.submit_one()
    attempts = []
    for boot in range(4):
        world.claim(ALICE, partial=False, boot=f"boot-{boot}")
        attempts.append(world.task(task).attempts)
    assert attempts == [0, 0, 1, 2]
    world.poll(ALICE, boot="the-last")
    view = world.task(task)
    assert (view.status, view.reason, view.attempts) == ("failed", "worker_lost", 3)
    assert view.detail == f"lost by {ALICE.address} ({ALICE.instance}) 4 times"
    assert world.transitions(task)[-3:] == ["released", "granted", "failed"]


def test_restarts_of_different_workers_with_the_same_task_add_up(world: World) -> None:
    task = world.submit_one()
    for boot, worker in enumerate((ALICE, BOB, CAROL)):
        assert len(world.claim(worker, partial=False, boot=f"boot-{boot}")) == 1
        world.poll(worker, boot=f"boot-{boot}-killed")
    assert world.task(task).attempts == 2


def test_restarted_worker_is_passed_over_once_an_attempt_is_counted(world: World) -> None:
    task = world.submit_one()
    world.poll(BOB)
    world.claim(ALICE, partial=False, boot="first")
    assert [lease.task for lease in world.claim(ALICE, partial=False, boot="second")] == [task]
    assert world.claim(ALICE, partial=False, boot="third") == []
    assert [lease.task for lease in world.claim(BOB)] == [task]


def test_result_from_abandoned_boot_gets_lease_expired(world: World) -> None:
    task = world.submit_one(max_attempts=1)
    world.claim(ALICE, partial=False, boot="first")
    (lease,) = world.claim(ALICE, partial=False, boot="second")
    world.poll(ALICE, boot="third")
    assert world.task(task).status == "failed"
    assert code(world.complete(ALICE, lease)) is RefusalCode.LEASE_EXPIRED


def test_replay_resets_the_restart_count(world: World) -> None:
    task = world.submit_one(max_attempts=1)
    for boot in ("first", "second", "third"):
        world.claim(ALICE, partial=False, boot=boot)
    assert world.replay(task) == [Status.PENDING]
    world.claim(ALICE, partial=False, boot="third")
    world.poll(ALICE, boot="fourth")
    assert (world.task(task).status, world.task(task).attempts) == ("pending", 0)


def test_many_interrupted_tasks_are_isolated_only_after_a_second_restart(world: World) -> None:
    tasks = world.submit(*(new_task(max_attempts=1) for _ in range(20)))
    granted = [len(world.claim(ALICE, want=20, partial=False, boot=boot)) for boot in ("first", "second", "third")]
    assert granted == [20, 20, 1]
    assert {world.task(task).attempts for task in tasks} == {0}


@pytest.mark.parametrize(("slots", "max_attempts", "expected_deaths"), [(8, 1, 4), (8, 3, 4), (20, 1, 5)])
@pytest.mark.parametrize("workers", [(ALICE,), (ALICE, BOB)], ids=["a lone worker", "two workers"])
def test_tasks_leased_alongside_a_poison_task_complete(
    world: World, workers: tuple[WorkerRef, ...], slots: int, max_attempts: int, expected_deaths: int
) -> None:
    before = [new_task(max_attempts=max_attempts) for _ in range(5)]
    after = [new_task(max_attempts=max_attempts) for _ in range(40)]
    poison = new_task()
    bystanders = {task.id for task in (*before, *after)}
    world.submit(*before, poison, *after)
    deaths = 0
    boots = dict.fromkeys(workers, 0)
    held: dict[WorkerRef, list[LeaseRef]] = {worker: [] for worker in workers}
    while any(world.task(task).status not in ("completed", "failed") for task in (*bystanders, poison.id)):
        for worker in workers:
            world.now += 1.0
            leases = held[worker]
            # Finish one task at a time, so that the others are still leased when the worker dies.
            done = tuple(DoneItem(task=ref.task, fence=ref.fence, cid=CID, size_bytes=1) for ref in leases[:1])
            boot = f"boot-{boots[worker]}"
            remaining = leases[1:]
            result = world.poll(worker, boot=boot, done=done, held=tuple(remaining), want=slots - len(remaining))
            held[worker] = [*remaining, *(LeaseRef(grant.task.id, grant.fence) for grant in result.granted)]
            if any(ref.task == poison.id for ref in held[worker]):
                deaths += 1
                boots[worker] += 1
                held[worker] = []
    assert deaths == expected_deaths
    assert (world.task(poison.id).status, world.task(poison.id).reason) == ("failed", "worker_lost")
    assert {world.task(task).status for task in bystanders} == {"completed"}
    check_consistency(world)


def test_tasks_that_expired_together_are_isolated_for_their_last_attempt(world: World) -> None:
    poison, *bystanders = world.submit(*(new_task() for _ in range(3)))
    for worker in (ALICE, BOB):
        assert len(world.claim(worker, want=3)) == 3
        world.advance(60.0)
    (held,) = world.claim(CAROL, want=3)
    assert held.task == poison
    refused = world.poll(CAROL, offers=(bystanders[0],), explain=True, partial=True).refused[bystanders[0]]
    assert code(refused) is RefusalCode.SUSPECT_HELD
    assert [lease.task for lease in world.claim(DAVE, want=3)] == bystanders[:1]
    refusals = world.reader.refusals(bystanders[1], [(CAROL, NOOP), (DAVE, NOOP)], now=world.now)
    assert [code(refusal) for _, refusal in refusals] == [RefusalCode.SUSPECT_HELD] * 2
    world.advance(60.0)
    assert world.task(poison).status == "failed"


def test_removing_a_worker_requeues_tasks_without_counting_an_attempt(world: World) -> None:
    world.submit(new_task(), new_task())
    leases = world.claim(ALICE, want=2)
    assert world.apply(RemoveWorker(worker=ALICE, who="operator")) == 2
    assert {world.task(lease.task).attempts for lease in leases} == {0}
    assert len(world.claim(BOB, want=2)) == 2


# ── cancel, replay ────────────────────────────────────────────────────────────────────────────────────────────────


def test_cancellation_notifies_holder_and_rejects_its_result(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    assert world.cancel(lease.task) == [Status.CANCELLED]
    result = world.poll(ALICE, held=(lease,), renew=(lease,))
    assert (result.cancelled, result.lost) == ((lease.task,), ())
    assert code(world.complete(ALICE, lease)) is RefusalCode.WRONG_STATUS


def test_only_the_owner_and_the_operator_cancel(world: World) -> None:
    task = world.submit_one()
    assert code(world.cancel(task, owner="somebody")[0]) is RefusalCode.NOT_FOUND
    assert world.cancel(task, owner=None) == [Status.CANCELLED]
    assert code(world.cancel(task)[0]) is RefusalCode.WRONG_STATUS
    assert world.reader.history(task)[-1].who == "operator"


def test_cancelling_a_job_cancels_all_unfinished_tasks(world: World) -> None:
    job = str(uuid_utils.uuid7())
    tasks = world.submit(*(new_task() for _ in range(5)), job=job)
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease)
    outcomes: tuple[TaskOutcome, ...] = world.apply(Cancel(owner="owner", who="owner", job=job))
    assert [item.outcome for item in outcomes] == [Status.CANCELLED] * 4
    assert {item.task for item in outcomes} == set(tasks) - {lease.task}
    view = world.reader.job(job)
    assert view is not None
    assert (view.done, view.counts) == (True, {"completed": 1, "cancelled": 4})
    assert world.apply(Cancel(owner="somebody", who="somebody", job=job)) == ()


def test_replay_resets_a_dead_letter(world: World) -> None:
    task = world.submit_one()
    (lease,) = world.claim(ALICE)
    world.fail(ALICE, lease, "http_4xx")
    assert world.replay(task) == [Status.PENDING]
    view = world.task(task)
    assert (view.attempts, view.reason, view.finished_at) == (0, None, None)
    assert world.row(task).funding_generation == 2
    (repeated,) = world.claim(ALICE)
    assert repeated.fence > lease.fence
    assert code(world.replay(task)[0]) is RefusalCode.WRONG_STATUS


def test_replaying_a_job_requeues_its_failed_tasks(world: World) -> None:
    job = str(uuid_utils.uuid7())
    world.submit(*(new_task() for _ in range(3)), job=job)
    for lease in world.claim(ALICE, want=2):
        world.fail(ALICE, lease, "robots")
    outcomes = world.apply(Replay(owner=None, who="operator", job=job))
    assert [item.outcome for item in outcomes] == [Status.PENDING] * 2


def test_replay_renews_lifetime_of_expired_task(world: World) -> None:
    task = world.submit_one(expires_in_s=100.0)
    world.advance(100.0)
    assert (world.task(task).status, world.task(task).reason) == ("failed", "expired")
    world.replay(task)
    world.advance(99.0)
    assert world.task(task).status == "pending"


# ── timing ────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_delayed_task_wakes_when_due(world: World) -> None:
    task = world.submit_one(not_before_s=50.0)
    assert world.task(task).status == "waiting"
    assert world.sweep() == 50.0
    world.advance(49.0)
    assert world.claim(ALICE) == []
    world.advance(1.0)
    assert [lease.task for lease in world.claim(ALICE)] == [task]
    assert world.transitions(task) == ["submitted", "woken", "granted"]


@pytest.mark.parametrize("status", ["pending", "waiting", "active"])
def test_task_expires_in_any_unfinished_status(world: World, status: str) -> None:
    task = world.submit_one(expires_in_s=40.0, not_before_s=1000.0 if status == "waiting" else 0.0)
    if status == "active":
        assert world.poll(ALICE, want=1).granted[0].lease_s == 40.0
    assert world.task(task).status == status
    world.advance(40.0)
    assert (world.task(task).status, world.task(task).reason) == ("failed", "expired")


def test_expired_task_is_not_granted_before_the_sweep(world: World) -> None:
    task = world.submit_one(expires_in_s=40.0)
    world.now += 40.0
    assert world.claim(ALICE) == []
    assert world.task(task).reason == "expired"


def test_rearmed_leases_are_not_reaped(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    world.now += 500.0
    assert world.apply_group(Rearm(), Sweep())[0] == 1
    assert world.complete(ALICE, lease) is Status.COMPLETED


def test_lease_duration_adapts_to_task_durations(world: World) -> None:
    world.submit(*(new_task() for _ in range(20)))
    leases = world.claim(ALICE, want=20)
    world.now += 20.0
    for lease in leases:
        world.complete(ALICE, lease)
    world.submit_one()
    (grant,) = world.poll(BOB, want=1).granted
    assert 60.0 <= grant.lease_s <= 66.0  # three times 20 s, within one bucket


# ── submitting ────────────────────────────────────────────────────────────────────────────────────────────────────


def submission(*tasks: object, **changes: object) -> Submit:
    values = {"owner": "owner", "job": str(uuid_utils.uuid7()), "job_named": False, "name": None, "tasks": tasks}
    return Submit(**{**values, **changes})  # type: ignore[arg-type]


def test_repeated_submission_returns_stored_response(world: World) -> None:
    first = submission(new_task(), idempotency_key="key", body_digest=b"body")
    repeated = submission(new_task(), idempotency_key="key", body_digest=b"body")
    result = world.apply(first)
    assert world.apply(repeated) == result
    other = submission(new_task(), idempotency_key="key", body_digest=b"another body")
    assert code(world.apply(other)) is RefusalCode.IDEMPOTENCY_MISMATCH
    assert world.value("SELECT count(*) FROM tasks") == 1


def test_submission_repeated_within_a_group_is_applied_once(world: World) -> None:
    first = submission(new_task(), idempotency_key="key", body_digest=b"body")
    repeated = submission(new_task(), idempotency_key="key", body_digest=b"body")
    other = submission(new_task(), idempotency_key="key", body_digest=b"another")
    results = world.apply_group(first, repeated, other)
    assert results[0] == results[1]
    assert code(results[2]) is RefusalCode.IDEMPOTENCY_MISMATCH


def test_idempotency_keys_are_scoped_to_their_owner(world: World) -> None:
    world.apply(submission(new_task(), idempotency_key="key", body_digest=b"a"))
    result = world.apply(submission(new_task(), owner="another", idempotency_key="key", body_digest=b"b"))
    assert result.tasks[0][1] is True


def test_duplicate_task_returns_existing_task_id(world: World) -> None:
    tasks = [new_task(dedupe_key="k"), new_task(dedupe_key="k"), new_task(dedupe_key="other")]
    result = world.apply(submission(*tasks))
    assert result.tasks == ((tasks[0].id, True), (tasks[0].id, False), (tasks[2].id, True))
    repeated = world.apply(submission(new_task(dedupe_key="k"), new_task(dedupe_key="k")))
    assert repeated.tasks == ((tasks[0].id, False), (tasks[0].id, False))
    assert world.apply(submission(new_task(dedupe_key="k"), owner="another")).tasks[0][1] is True


def test_failed_and_cancelled_tasks_free_their_key(world: World) -> None:
    world.submit_one(dedupe_key="k")
    (lease,) = world.claim(ALICE)
    world.fail(ALICE, lease, "http_4xx")
    second = new_task(dedupe_key="k")
    assert world.apply(submission(second)).tasks == ((second.id, True),)
    assert code(world.replay(lease.task)[0]) is RefusalCode.WRONG_STATUS  # the second has the key now
    world.cancel(second.id)
    assert world.replay(lease.task) == [Status.PENDING]
    assert world.apply(submission(new_task(dedupe_key="k"))).tasks == ((lease.task, False),)


def test_dedupe_key_of_completed_task_expires_after_ttl(world: World) -> None:
    task = world.submit_one(dedupe_key="k", dedupe_ttl_s=1000.0)
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease)
    world.advance(999.0)
    assert world.apply(submission(new_task(dedupe_key="k"))).tasks == ((task, False),)
    world.advance(1.0)
    assert world.apply(submission(new_task(dedupe_key="k"))).tasks[0][1] is True


def test_only_the_owner_can_add_to_a_job(world: World) -> None:
    job = str(uuid_utils.uuid7())
    world.submit(new_task(), job=job, name="mine")
    world.submit(new_task(), job=job, job_named=True)
    view = world.reader.job(job)
    assert view is not None
    assert (view.total, view.name) == (2, "mine")
    stranger = submission(new_task(), owner="another", job=job, job_named=True)
    assert code(world.apply(stranger)) is RefusalCode.NOT_FOUND
    unknown_job = submission(new_task(), job_named=True)
    assert code(world.apply(unknown_job)) is RefusalCode.NOT_FOUND
