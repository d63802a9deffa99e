"""Tests for the effects of spot checks on payment, retries and bans."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from harness.ledger import ALICE, BOB, CAROL, NOOP, World, check_consistency, new_task
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LeaseRef, ProcessPoll
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.policy.leases import FIRST_LEASE_S
from rendezvous.ledger.policy.spot_checks import BAN_S, WINDOW_S
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import Refusal, RefusalCode, Settle, Status

PAYER = "0x" + "9" * 40
REWARD = 10**15
VIEW = {"title": "a"}


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database, LedgerSettings(host_rate_per_s=0, payer=PAYER))
    for worker in (ALICE, BOB, CAROL):
        world.apply(ProcessPoll(worker=worker, boot="boot", facts=NOOP))
    yield world
    check_consistency(world)
    world.close()


def claim(world: World, worker: WorkerRef) -> LeaseRef:
    (lease,) = world.claim(worker, boot="boot")
    return lease


def test_fabricated_result_for_cancelled_task_is_not_paid(world: World) -> None:
    (task,) = world.submit(new_task(reward_wei=REWARD), settle=Settle.CHANNEL, acceptance="spot-check")
    lease = claim(world, ALICE)
    world.cancel(task)
    _, checks = world.reader.spot_check_tasks(ALICE, [task])
    assert list(checks) == [task]
    for _ in range(2):  # a retry after a lost response
        refusal = world.complete(ALICE, lease, refuted="no rows")
        assert isinstance(refusal, Refusal)
        assert refusal.code is RefusalCode.RESULT_REFUTED
    assert world.reader.spot_checks(now=world.now)[ALICE].refuted == 1
    assert MoneyReader(world.reader).channel(PAYER, ALICE.address) is None
    assert world.complete(ALICE, lease, is_right=True) is Status.COMPLETED  # a valid result is still paid
    owed = MoneyReader(world.reader).channel(PAYER, ALICE.address)
    assert owed is not None
    assert owed.owed_wei == REWARD


def test_held_results_are_deleted_on_completion(world: World) -> None:
    world.submit(new_task(), acceptance="spot-check")
    first = claim(world, ALICE)
    world.complete(ALICE, first, is_right=True, waits=VIEW)
    world.complete(BOB, claim(world, BOB), is_right=True, agreed=(first.fence,))
    assert world.value("SELECT count(*) FROM first_results") == 0
    assert {worker: entry.right for worker, entry in world.reader.spot_checks(now=world.now).items()} == {
        ALICE: 1,
        BOB: 1,
    }


def test_task_that_fails_every_check_becomes_dead_letter(world: World) -> None:
    task = world.submit_one(max_attempts=2)
    for worker in (ALICE, BOB):
        world.complete(worker, claim(world, worker), refuted="no rows")
    view = world.task(task)
    assert (view.status, view.reason, view.detail) == ("failed", "refuted", "no rows")


def test_possible_parser_mismatch_halves_streak_without_ban(world: World) -> None:
    world.submit(*(new_task() for _ in range(12)))
    for _ in range(5):
        world.complete(ALICE, claim(world, ALICE), is_right=True)
    for right in (2, 1, 0, 0):
        world.complete(ALICE, claim(world, ALICE), refuted="price is another one", may_be_misread=True)
        check = world.reader.spot_checks(now=world.now)[ALICE]
        assert (check.right, check.refuted) == (right, 0)
    assert world.complete(ALICE, claim(world, ALICE)) is Status.COMPLETED


def test_tasks_are_not_reserved_for_banned_worker(world: World) -> None:
    world.submit(*(new_task() for _ in range(3)))
    for _ in range(3):
        world.complete(ALICE, claim(world, ALICE), refuted="no rows")
    lost = claim(world, BOB)
    world.advance(FIRST_LEASE_S + 1)
    world.apply(ProcessPoll(worker=ALICE, boot="boot", facts=NOOP))
    refusals = dict(world.reader.refusals(lost.task, [(ALICE, NOOP), (BOB, NOOP)], now=world.now))
    assert refusals[BOB] is None
    assert len(world.claim(BOB, want=3, boot="boot")) == 3  # including the task that it lost


def test_failed_checks_expire_after_a_week(world: World) -> None:
    world.submit(*(new_task() for _ in range(4)))
    for _ in range(2):
        world.complete(ALICE, claim(world, ALICE), refuted="no rows")
    world.now += WINDOW_S + 1
    world.sweep()
    world.submit(*(new_task() for _ in range(4)))
    world.complete(ALICE, claim(world, ALICE), refuted="no rows")
    assert world.reader.quarantines(now=world.now) == []
    for _ in range(2):
        world.complete(ALICE, claim(world, ALICE), refuted="no rows")
    (quarantine,) = world.reader.quarantines(now=world.now)
    assert (quarantine.worker, quarantine.host, quarantine.left_s) == (ALICE, "*", BAN_S)
    assert world.apply(ProcessPoll(worker=ALICE, boot="boot", facts=NOOP, want=1)).granted == ()
