"""Tests for block reports, automatic quarantine, network rules and claim budgets."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import attrs
import pytest

from harness.ledger import (
    ALICE,
    BOB,
    CAROL,
    CID,
    DAVE,
    FAST,
    World,
    check_consistency,
    facts,
    new_task,
)
from rendezvous.ledger.models.admin_ops import Quarantine, SetAntiAffinity
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import FailedItem, HoldHost, LeaseRef, ProcessPoll, SetHostPace
from rendezvous.ledger.policy.quarantine import QUARANTINE_S
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import Refusal, RefusalCode, Status, TaskId
from swarm.wire.workers import TaskFilter

#: alice and carol share a network.
NETWORKS = {ALICE: "192.0.2.0/24", BOB: "198.51.100.0/24", CAROL: "192.0.2.0/24", DAVE: "203.0.113.0/24"}
OTHER = "other.test"


class Fleet:
    """A helper that polls on behalf of workers in different networks."""

    def __init__(self, world: World) -> None:
        self.world = world

    def poll_options(self, worker: WorkerRef) -> dict[str, Any]:
        return {"facts": facts(prefix=NETWORKS[worker]), "partial": True}

    def claim(self, worker: WorkerRef, want: int = 1) -> list[LeaseRef]:
        return self.world.claim(worker, want, **self.poll_options(worker))

    def fail(self, worker: WorkerRef, lease: LeaseRef, **item: Any) -> Any:
        return self.world.fail(worker, lease, item.pop("reason", "blocked"), **item)

    def prove(self, *workers: WorkerRef) -> None:
        """Give each worker one accepted result."""
        for worker in workers:
            self.world.submit_one(host="proof.test", priority=9)
            (lease,) = self.claim(worker)
            assert self.world.complete(worker, lease, cid=CID) is Status.COMPLETED

    def refusal(self, worker: WorkerRef, task: TaskId) -> Refusal | None:
        """Claim a task and return the rejection, which ``swarm why`` must match. Release the task if granted."""
        result = self.world.poll(worker, offers=(task,), explain=True, **self.poll_options(worker))
        for grant in result.granted:
            self.world.release(worker, LeaseRef(grant.task.id, grant.fence))
        refusal = result.refused.get(task)
        others = [(other, facts(prefix=NETWORKS[other])) for other in NETWORKS]
        explanation = dict(self.world.reader.refusals(task, others, now=self.world.now))[worker]
        if refusal is not None:
            assert explanation == refusal
        return refusal

    def code(self, worker: WorkerRef, task: TaskId) -> RefusalCode | None:
        refusal = self.refusal(worker, task)
        return None if refusal is None else refusal.code

    def block(self, worker: WorkerRef, times: int = 3, **item: Any) -> None:
        """Report several consecutive blocks for a worker."""
        for _ in range(times):
            (lease,) = self.claim(worker)
            self.fail(worker, lease, **item)
            self.world.advance(61.0)


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path / "ledger.sqlite")
    yield world
    check_consistency(world)
    world.close()


@pytest.fixture
def fleet(world: World) -> Fleet:
    return Fleet(world)


# Block reports


def test_block_report_affects_only_that_worker_and_host(fleet: Fleet) -> None:
    task = fleet.world.submit(*(new_task() for _ in range(3)))[2]
    elsewhere = fleet.world.submit_one(host=OTHER)
    (lease,) = fleet.claim(ALICE)
    fleet.fail(ALICE, lease, detail="a challenge page")
    refusal = fleet.refusal(ALICE, task)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.COOLING_OFF, 60.0)
    assert "a challenge page" in refusal.message
    assert fleet.code(ALICE, elsewhere) is None
    assert fleet.code(BOB, task) is None
    fleet.world.advance(61.0)
    assert fleet.code(ALICE, task) is None


def test_blocked_worker_gets_one_task_at_a_time_until_it_completes_one(fleet: Fleet) -> None:
    fleet.prove(BOB)
    task = fleet.world.submit(*(new_task() for _ in range(10)))[-1]
    fleet.block(ALICE, times=1)
    elsewhere = fleet.world.submit(*(new_task(host=OTHER, priority=0) for _ in range(2)))
    assert len(fleet.claim(BOB)) == 1

    probe, *others = fleet.claim(ALICE, 5)
    assert [lease.task for lease in others] == list(elsewhere)
    refusal = fleet.refusal(ALICE, task)
    assert refusal is not None
    assert refusal.code is RefusalCode.PASSED_OVER
    assert "one task at a time" in refusal.message

    fleet.world.complete(ALICE, probe, cid=CID)
    assert len(fleet.claim(ALICE, 5)) == 5


def test_blocked_worker_is_not_limited_if_no_other_can_take_its_tasks(fleet: Fleet) -> None:
    fleet.prove(ALICE, BOB)
    fleet.world.submit(*(new_task() for _ in range(10)))
    fleet.block(ALICE, times=1)
    assert fleet.world.claim(BOB, facts=facts(filter=TaskFilter(allow_hosts=(OTHER,))), partial=True) == []
    assert len(fleet.claim(ALICE, 5)) == 5


def test_worker_that_many_hosts_have_blocked_still_gets_the_tasks_of_another(fleet: Fleet) -> None:
    fleet.prove(ALICE, BOB)
    for number in range(8):
        fleet.world.submit(*(new_task(host=f"site-{number}.test", priority=5) for _ in range(4)))
        (lease,) = fleet.claim(ALICE)
        fleet.fail(ALICE, lease)
    fleet.world.advance(61.0)
    fleet.claim(BOB)
    elsewhere = fleet.world.submit(*(new_task(host=OTHER, priority=0) for _ in range(3)))

    granted = [lease.task for _ in range(13) for lease in fleet.claim(ALICE)]
    assert granted[8:] == list(elsewhere)


@pytest.mark.parametrize("reason", ["blocked", "http_5xx"])
def test_retry_after_holds_the_host_for_all_workers(fleet: Fleet, reason: str) -> None:
    fleet.world.submit(new_task(), new_task())
    elsewhere = fleet.world.submit_one(host=OTHER, priority=0)
    (lease,) = fleet.claim(ALICE)
    fleet.fail(ALICE, lease, reason=reason, detail="too many requests", retry_after_s=45.0)
    assert [granted.task for granted in fleet.claim(ALICE, 3)] == [elsewhere]
    fleet.world.advance(44.0)
    assert [fleet.claim(worker) for worker in NETWORKS] == [[]] * len(NETWORKS)
    refusal = fleet.refusal(BOB, lease.task)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.HOST_HELD, 1.0)
    assert "too many requests" in refusal.message
    assert ALICE.address[:10] in refusal.message
    fleet.world.advance(1.0)
    assert fleet.code(BOB, lease.task) is None


def test_an_untrusted_worker_holds_the_others_for_at_most_five_minutes(fleet: Fleet) -> None:
    tasks = fleet.world.submit(*(new_task() for _ in range(21)))
    (lease,) = fleet.claim(ALICE)
    fleet.fail(ALICE, lease, retry_after_s=1e9)
    assert (fleet.world.task(lease.task).not_before or 0.0) - fleet.world.now <= 60.0, "the task's delay is normal"
    assert fleet.world.reader.openings(fleet.world.now)[0] == fleet.world.now + 300.0
    fleet.world.advance(301.0)
    assert fleet.code(BOB, tasks[20]) is None
    assert fleet.code(ALICE, tasks[20]) is RefusalCode.COOLING_OFF
    fleet.world.advance(3_300.0)
    assert fleet.code(ALICE, tasks[20]) is None


def test_a_trusted_worker_holds_the_others_for_up_to_an_hour(tmp_path: Path) -> None:
    world = World(tmp_path / "trusting.sqlite", LedgerSettings(trusted_workers=frozenset({ALICE.address})))
    world.submit(new_task(), new_task())
    world.fail(ALICE, world.claim(ALICE)[0], "blocked", retry_after_s=1e9)
    assert world.reader.openings(world.now)[0] == world.now + 3_600.0
    world.close()


def is_host_held(world: World) -> bool:
    return bool((world.value("SELECT held_until FROM hosts WHERE host = 'site.test'") or 0.0) > world.now)


@pytest.mark.parametrize(("pause_s", "holds"), [(361.0, 1), (2_101.0, 4)])
def test_an_untrusted_worker_holds_the_others_once_in_half_an_hour(fleet: Fleet, pause_s: float, holds: int) -> None:
    fleet.world.submit(*(new_task() for _ in range(9)))
    held = []
    for _ in range(4):
        fleet.claim(BOB, 0)
        fleet.fail(ALICE, fleet.claim(ALICE)[0], retry_after_s=300.0)
        held.append(is_host_held(fleet.world))
        fleet.world.advance(pause_s)
    assert held == [True] * holds + [False] * (4 - holds)


def test_retained_leases_do_not_extend_a_hold(fleet: Fleet) -> None:
    fleet.world.submit(new_task(), new_task(), new_task())
    first, second = fleet.claim(ALICE, 2)
    fleet.fail(ALICE, first, retry_after_s=300.0)
    fleet.world.advance(20.0)
    fleet.claim(BOB, 0)
    fleet.fail(ALICE, second, retry_after_s=300.0)
    assert fleet.world.reader.openings(fleet.world.now)[0] == fleet.world.now + 280.0


@pytest.mark.parametrize("other", [BOB, CAROL])
def test_repeated_limits_hold_the_host_if_other_workers_get_them_too(fleet: Fleet, other: WorkerRef) -> None:
    fleet.world.submit(*(new_task() for _ in range(9)))
    for worker in (ALICE, other, ALICE, ALICE):
        fleet.claim(other, 0)
        fleet.fail(worker, fleet.claim(worker)[0], retry_after_s=45.0)
        assert is_host_held(fleet.world)
        fleet.world.advance(200.0)


def test_the_others_do_not_share_a_doubled_wait(tmp_path: Path) -> None:
    world = World(tmp_path / "trusting.sqlite", attrs.evolve(FAST, trusted_workers=frozenset({ALICE.address})))
    world.submit(*(new_task() for _ in range(9)))
    for _ in range(3):
        world.advance(50.0)
        world.fail(ALICE, world.claim(ALICE)[0], "blocked", retry_after_s=5.0)
    world.advance(5.0)
    assert not world.claim(ALICE)
    assert world.claim(BOB)
    world.close()


def test_host_is_held_in_full_when_another_network_confirms(fleet: Fleet) -> None:
    tasks = fleet.world.submit(*(new_task() for _ in range(5)))
    leases = {worker: fleet.claim(worker)[0] for worker in (ALICE, CAROL, BOB)}
    fleet.fail(ALICE, leases[ALICE], retry_after_s=900.0)
    fleet.fail(CAROL, leases[CAROL], retry_after_s=900.0)
    opens_at, _ = fleet.world.reader.openings(fleet.world.now)
    assert opens_at == fleet.world.now + 300.0, "reports from one network do not confirm each other"
    fleet.fail(BOB, leases[BOB], retry_after_s=600.0)
    refusal = fleet.refusal(DAVE, tasks[4])
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.HOST_HELD, 600.0)
    assert "different networks" in refusal.message
    fleet.world.advance(601.0)
    assert fleet.code(DAVE, tasks[4]) is None


# Automatic quarantine


def test_third_strike_quarantines_worker_and_requeues_its_tasks(fleet: Fleet) -> None:
    fleet.world.submit(*(new_task() for _ in range(5)))
    elsewhere = fleet.world.submit_one(host=OTHER, priority=0)
    fleet.prove(ALICE, BOB)
    fleet.block(ALICE, times=2)
    leases = fleet.claim(ALICE, 6)
    held = [lease for lease in leases if lease.task != elsewhere]
    fleet.fail(ALICE, held[0])
    for lease in held[1:]:
        assert fleet.world.task(lease.task).status == Status.PENDING
        history = fleet.world.reader.history(lease.task)
        assert (history[-1].move, history[-1].by) == ("quarantined", "ledger")
        assert fleet.fail(ALICE, lease, reason="timeout").code is RefusalCode.LEASE_EXPIRED
    assert fleet.world.task(elsewhere).status == Status.ACTIVE
    refusal = fleet.refusal(ALICE, held[1].task)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.QUARANTINED, QUARANTINE_S)
    (operation,) = fleet.world.reader.operations()
    assert (operation.who, operation.act) == ("policy", "quarantined")
    (view,) = fleet.world.reader.quarantines(now=fleet.world.now)
    assert (view.worker, view.host, view.who) == (ALICE, "site.test", None)
    fleet.world.advance(QUARANTINE_S + 1)
    assert fleet.world.reader.quarantines(now=fleet.world.now) == []


def test_other_reports_in_poll_are_applied_before_quarantine(fleet: Fleet) -> None:
    fleet.world.submit(*(new_task(max_attempts=9) for _ in range(6)))
    fleet.block(ALICE, times=2)
    blocked, failed, released, held = fleet.claim(ALICE, 4)
    poll = ProcessPoll(
        worker=ALICE,
        boot=f"boot-of-{ALICE.instance}",
        facts=facts(prefix=NETWORKS[ALICE]),
        released=(released,),
        failed=(
            FailedItem(task=blocked.task, fence=blocked.fence, reason="blocked"),
            FailedItem(task=failed.task, fence=failed.fence, reason="http_4xx"),
        ),
    )
    first, repeat = fleet.world.apply_group(poll, poll)
    outcomes = [Status.WAITING, Status.FAILED, Status.PENDING]
    assert [ended.outcome for ended in first.ended] == outcomes
    assert [ended.outcome for ended in repeat.ended] == outcomes, "a repeated poll gets the same outcomes"
    assert first.granted == repeat.granted == (), "a withdrawn lease must not be resent as a lost grant"
    assert fleet.world.task(held.task).status == Status.PENDING
    assert fleet.world.transitions(held.task)[-1] == "quarantined"


def test_confirmed_block_does_not_shorten_existing_hold(fleet: Fleet) -> None:
    fleet.world.submit(new_task(), new_task(), new_task())
    leases = {worker: fleet.claim(worker)[0] for worker in (ALICE, BOB)}
    fleet.world.apply(HoldHost(host="site.test", for_s=2_000.0, why="its robots.txt can't be read (timeout)"))
    for worker, lease in leases.items():
        fleet.fail(worker, lease, retry_after_s=100.0)
    assert fleet.world.reader.openings(fleet.world.now)[0] == fleet.world.now + 2_000.0


def test_concurrent_blocks_count_as_one_strike(fleet: Fleet) -> None:
    fleet.world.submit(*(new_task() for _ in range(9)))
    for lease in fleet.claim(ALICE, 8):
        fleet.fail(ALICE, lease)
    assert fleet.world.reader.quarantines(now=fleet.world.now) == []


def test_requeued_task_avoids_same_worker_and_newcomers(fleet: Fleet) -> None:
    fleet.prove(ALICE, BOB)
    task = fleet.world.submit_one()
    fleet.claim(ALICE)
    fleet.world.apply(Quarantine(worker=ALICE, host="site.test", for_s=1.0, who="olga", why="a test"))
    fleet.world.advance(2.0)
    assert fleet.code(ALICE, task) is RefusalCode.PASSED_OVER, "not even when its quarantine is over"
    assert fleet.code(DAVE, task) is RefusalCode.NEWCOMER
    assert fleet.claim(DAVE) == []
    assert fleet.claim(ALICE) == []
    assert [lease.task for lease in fleet.claim(BOB)] == [task]


def test_requeued_task_prefers_worker_with_clean_record(fleet: Fleet) -> None:
    fleet.prove(ALICE, BOB, DAVE)
    fleet.world.submit_one()
    fleet.block(BOB, times=1)
    fleet.world.advance(10.0)
    task = fleet.world.submit_one(priority=9)
    (lease,) = fleet.claim(ALICE)
    assert lease.task == task
    fleet.world.apply(Quarantine(worker=ALICE, host="site.test", for_s=600.0, who="olga", why="a test"))
    fleet.claim(DAVE, 0)
    assert fleet.code(BOB, task) is RefusalCode.PASSED_OVER
    others = [lease.task for lease in fleet.claim(BOB, 5)]
    assert task not in others
    fleet.world.advance(40.0)  # dave is no longer live
    assert task in [lease.task for lease in fleet.claim(BOB, 5)]


def test_requeue_restriction_expires(fleet: Fleet) -> None:
    task = fleet.world.submit_one()
    fleet.claim(ALICE)
    fleet.world.apply(Quarantine(worker=ALICE, host="site.test", for_s=600.0, who="olga", why="a test"))
    assert fleet.claim(BOB) == []
    fleet.world.advance(3_601.0)
    assert [lease.task for lease in fleet.claim(BOB)] == [task]


def test_second_order_quarantines_are_counted_separately(fleet: Fleet) -> None:
    fleet.prove(ALICE, BOB)
    fleet.world.submit(*(new_task(max_attempts=9) for _ in range(6)))
    fleet.block(ALICE, times=2)
    leases = fleet.claim(ALICE, 2)
    fleet.fail(ALICE, leases[0])
    counts = fleet.world.reader.quarantine_counts()
    assert (counts.counted, counts.second_order) == (1, 0)
    fleet.world.advance(61.0)
    fleet.block(BOB, times=3)
    counts = fleet.world.reader.quarantine_counts()
    assert (counts.counted, counts.second_order) == (2, 1)


@pytest.mark.slow
@pytest.mark.parametrize("agreed", [True, False])
def test_quarantine_lowers_host_rate_only_if_confirmed(tmp_path: Path, agreed: bool) -> None:
    world = World(tmp_path / "ledger.sqlite", attrs.evolve(FAST, host_rate_per_s=1.0, host_burst=4.0))
    fleet = Fleet(world)
    world.submit(*(new_task(max_attempts=9) for _ in range(400)))

    def count_grants(seconds: int, *workers: WorkerRef) -> list[int]:
        grants = [0 for _ in workers]
        for _ in range(seconds):
            world.advance(1.0)
            for index, worker in enumerate(workers):
                for lease in fleet.claim(worker, 1):
                    grants[index] += 1
                    world.complete(worker, lease, cid=CID)
        return grants

    for worker in (ALICE, BOB, CAROL, DAVE):
        fleet.claim(worker)
    before = sum(count_grants(60, ALICE, BOB, CAROL, DAVE))
    for _ in range(3):
        world.advance(61.0)
        (lease,) = fleet.claim(ALICE)
        fleet.claim(BOB), fleet.claim(CAROL)
        (others,) = fleet.claim(DAVE)
        if agreed:
            fleet.fail(DAVE, others)
        fleet.fail(ALICE, lease)
    assert ALICE in {view.worker for view in fleet.world.reader.quarantines(now=world.now)}
    world.advance(61.0)
    fleet.claim(BOB, 9)
    after = sum(count_grants(60, BOB, CAROL))
    assert after <= before * 3 / 4 + 2 if agreed else after >= before - 2
    world.close()


# Networks


def test_network_is_flagged_when_several_workers_are_quarantined(fleet: Fleet) -> None:
    fleet.prove(ALICE, CAROL, BOB)
    task = fleet.world.submit(*(new_task(max_attempts=20) for _ in range(9)))[-1]
    fleet.block(ALICE)
    newcomer = WorkerRef("0x" + "e" * 40, "newly-there")
    moved = {newcomer: NETWORKS[ALICE]}
    with patch.dict(NETWORKS, moved):
        assert fleet.code(newcomer, task) is None, "one quarantine does not flag a network"
        fleet.block(CAROL)
        assert fleet.code(newcomer, task) is RefusalCode.EGRESS_FLAGGED
        assert fleet.claim(newcomer) == []
        assert fleet.code(BOB, task) is None
    with patch.dict(NETWORKS, {newcomer: NETWORKS[BOB], ALICE: NETWORKS[BOB]}):
        assert fleet.code(newcomer, task) is None, "the flag does not follow the worker"
        assert fleet.code(ALICE, task) is RefusalCode.QUARANTINED, "the quarantine follows the worker"


def test_anti_affinity_allows_one_worker_per_network(fleet: Fleet) -> None:
    tasks = fleet.world.submit(*(new_task() for _ in range(6)))
    elsewhere = fleet.world.submit_one(host=OTHER, priority=0)
    fleet.world.apply(SetAntiAffinity(host="site.test", who="olga", why="its owner asked"))
    alice, carol, bob = fleet.world.apply_group(
        *(
            ProcessPoll(worker=worker, boot="some-boot", want=1, **fleet.poll_options(worker))
            for worker in (ALICE, CAROL, BOB)
        )
    )
    assert [grant.task.id for grant in alice.granted] == [tasks[0]]
    assert [grant.task.id for grant in carol.granted] == [elsewhere]
    assert [grant.task.id for grant in bob.granted] == [tasks[1]]
    assert fleet.code(CAROL, tasks[2]) is RefusalCode.PREFIX_TAKEN
    assert fleet.code(ALICE, tasks[2]) is None, "the current holder may claim more"
    fleet.world.release(ALICE, LeaseRef(tasks[0], alice.granted[0].fence))
    assert fleet.code(CAROL, tasks[2]) is None
    fleet.world.apply(SetAntiAffinity(host="site.test", apart=False, who="olga"))
    assert len(fleet.claim(ALICE) + fleet.claim(CAROL)) == 2
    assert [operation.act for operation in fleet.world.reader.operations()] == ["let_together", "kept_apart"]


# Claim budgets


@pytest.fixture
def strict(tmp_path: Path) -> Iterator[Fleet]:
    world = World(tmp_path / "strict.sqlite", LedgerSettings(host_rate_per_s=0))
    yield Fleet(world)
    check_consistency(world)
    world.close()


def test_claim_budget_starts_at_sixteen_and_grows(strict: Fleet) -> None:
    tasks = strict.world.submit(*(new_task() for _ in range(200)))
    leases = strict.claim(ALICE, 100)
    assert len(leases) == 16
    assert strict.code(ALICE, tasks[50]) is RefusalCode.CLAIM_BUDGET
    assert strict.code(BOB, tasks[50]) is None
    for lease in leases:
        strict.world.complete(ALICE, lease, cid=CID)
    assert len(strict.claim(ALICE, 100)) == 32
    assert len(strict.claim(ALICE, 100)) == 0


def test_claim_budget_applies_across_polls_in_one_batch(strict: Fleet) -> None:
    strict.world.submit(*(new_task() for _ in range(100)))
    poll = ProcessPoll(worker=ALICE, boot="some-boot", facts=facts(prefix=NETWORKS[ALICE]), want=10)
    first, second = strict.world.apply_group(poll, poll)
    assert len(first.granted) + len(second.granted) == 16


def test_expired_leases_halve_budget_once_and_persistently(strict: Fleet) -> None:
    strict.world.submit(*(new_task(max_attempts=20) for _ in range(100)))
    assert len(strict.claim(ALICE, 100)) == 16
    strict.world.advance(61.0)
    strict.world.close()
    strict.world.open()
    assert len(strict.claim(ALICE, 100)) == 8
    strict.world.advance(61.0)
    leases = strict.claim(ALICE, 100)
    assert len(leases) == 4
    for lease in leases:
        strict.world.complete(ALICE, lease, cid=CID)
    assert len(strict.claim(ALICE, 100)) == 8


@pytest.mark.slow
def test_widely_blocked_worker_temporarily_gets_no_tasks(fleet: Fleet) -> None:
    for number in range(100):
        fleet.world.submit_one(host=f"host{number}.test")
    good = fleet.world.submit_one(host="good.test", priority=0)
    for lease in fleet.claim(ALICE, 100):
        fleet.fail(ALICE, lease)
    refusal = fleet.refusal(ALICE, good)
    assert refusal is not None
    assert refusal.code is RefusalCode.QUARANTINED
    assert "100 sites" in refusal.message
    assert fleet.claim(ALICE) == []
    assert fleet.code(BOB, good) is None
    fleet.world.advance(61.0)
    assert fleet.code(ALICE, good) is None


def test_setting_rate_limit_leaves_share_unset(fleet: Fleet) -> None:
    fleet.world.submit_one()
    fleet.world.apply(SetHostPace(host="site.test", rate_per_s=5.0, burst=1.0))
    assert fleet.world.value("SELECT share FROM hosts WHERE host = 'site.test'") is None
