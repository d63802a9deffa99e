"""Tests for the payment of verification fetches."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest
import uuid_utils
from msgspec.structs import replace

from harness.endless_site import EndlessSite
from harness.ledger import ALICE, BOB, CAROL, DAVE, World, check_consistency, new_task
from rendezvous.apps.crawler.refetches import cross_check
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, LeaseRef, RemoveWorker, Submit
from rendezvous.ledger.money.ops import AdoptVoucher
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.policy.outvotes import MAX_MISREADS, PAUSE_S
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.transfer.snapshot import read_jobs
from swarm.ipfs.cid import raw_cid
from swarm.model import RefusalCode, Settle, Status
from tests.rendezvous.ledger.jobs.test_deletion import delete
from tests.rendezvous.ledger.money.test_allowances import check_charges

PAYER = "0x" + "9" * 40
REWARD = 10**15
TEA, GOLD = "Tea", "Gold"
WORKERS = (ALICE, BOB, CAROL, DAVE)
PAYMENTS = "SELECT payee FROM vouchers UNION ALL SELECT payee FROM intents WHERE kind = 'complete'"

both_modes = pytest.mark.parametrize("settle", list(Settle))


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database, LedgerSettings(host_rate_per_s=0, payer=PAYER, trusted_workers=frozenset({DAVE.address})))
    for worker in (ALICE, BOB, CAROL):
        world.poll(worker)
    yield world
    check_consistency(world)
    check_charges(world)
    world.close()


def submit(world: World, settle: Settle = Settle.CHANNEL, *, pages: int = 1, rewards: int = 1000) -> list[str]:
    tasks = [new_task(reward_wei=REWARD) for _ in range(pages)]
    return world.submit(*tasks, settle=settle, acceptance="spot-check", budget_wei=rewards * REWARD)


def fetch(world: World, worker: WorkerRef, title: str = TEA, **fields: Any) -> Any:
    world.now += 0.1
    (lease,) = world.claim(worker)
    return report_page(world, worker, lease, title, **fields)


def report_page(world: World, worker: WorkerRef, lease: LeaseRef, title: str = TEA, **fields: Any) -> Any:
    """Report a page that is compared with the earlier ones."""
    item = DoneItem(task=lease.task, fence=lease.fence, cid=raw_cid(bytes(lease.fence)), size_bytes=1, **fields)
    task = world.reader.spot_check_tasks(worker, [lease.task])[1][lease.task]
    others = {other.address for other in WORKERS}
    item = cross_check(item, task, [{"title": title}], worker=worker.address, others=others)
    checks = {name: getattr(item, name) for name in ("waits", "agreed", "alone", "unchecked", "may_repeat", "disputed")}
    return world.complete(worker, lease, item.cid, is_right=True, **checks, **fields)


def rewards(world: World) -> dict[WorkerRef, int]:
    counts = Counter(payee for (payee,) in world.rows(PAYMENTS))
    return {worker: counts[worker.address] for worker in WORKERS if worker.address in counts}


def spent(world: World) -> float:
    return int(world.value("SELECT spent_wei FROM budgets")) / REWARD


@both_modes
def test_every_fetch_is_paid_when_the_task_completes(world: World, settle: Settle) -> None:
    (task,) = submit(world, settle)
    assert [fetch(world, ALICE, GOLD), fetch(world, BOB)] == [Status.PENDING] * 2
    assert (rewards(world), spent(world)) == ({}, 3)
    assert fetch(world, CAROL) is Status.COMPLETED
    assert (rewards(world), spent(world)) == ({ALICE: 1, BOB: 1, CAROL: 1}, 3)
    assert world.task(task).assignee == CAROL.address


@both_modes
def test_failed_task_pays_nobody_even_after_a_replay(world: World, settle: Settle) -> None:
    (task,) = submit(world, settle)
    fetch(world, ALICE)
    assert world.fail(BOB, *world.claim(BOB), reason="http_4xx") is Status.FAILED
    assert (rewards(world), spent(world)) == ({}, 0)
    world.replay(task)
    fetch(world, BOB)
    fetch(world, CAROL)
    assert (rewards(world), spent(world)) == ({BOB: 1, CAROL: 1}, 2)


def test_replayed_task_is_not_compared_with_its_old_results(world: World) -> None:
    (task,) = submit(world)
    fetch(world, ALICE, GOLD)
    world.fail(BOB, *world.claim(BOB), reason="http_4xx")
    world.replay(task)
    assert [fetch(world, ALICE), fetch(world, BOB)] == [Status.PENDING, Status.COMPLETED]


@both_modes
def test_expired_task_refunds_every_fetch(world: World, settle: Settle) -> None:
    (task,) = submit(world, settle)
    fetch(world, ALICE)
    world.now = world.value("SELECT expires_at FROM tasks") + 1
    world.sweep()
    assert (world.task(task).reason, rewards(world), spent(world)) == ("expired", {}, 0)


def test_job_is_not_deleted_while_an_earlier_fetch_awaits_payment(world: World) -> None:
    (task,) = submit(world, Settle.TASK)
    fetch(world, ALICE)
    world.cancel(task)  # voids the second funding, so only the first is open
    assert "open payments" in delete(world, world.task(task).job).message


@both_modes
def test_cancelled_task_pays_for_the_finished_fetch(world: World, settle: Settle) -> None:
    (task,) = submit(world, settle)
    fetch(world, ALICE)
    (exported,) = read_jobs(world.reader, now=world.now)
    world.cancel(task)
    assert (rewards(world), spent(world)) == ({ALICE: 1}, 1)
    assert int(exported.state.job.budget_wei) == 999 * REWARD


def test_removed_worker_is_paid_for_its_held_result(world: World) -> None:
    submit(world)
    fetch(world, ALICE)
    world.apply(RemoveWorker(worker=ALICE, who="olga"))
    assert MoneyReader(world.reader).is_owed(PAYER, ALICE.address)
    fetch(world, BOB)
    assert rewards(world) == {ALICE: 1, BOB: 1}


def test_held_result_cannot_be_paid_again_by_resending_it(world: World) -> None:
    submit(world)
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease, is_right=True, waits={})
    assert world.complete(ALICE, lease, is_right=True, waits={}).code is RefusalCode.LEASE_EXPIRED
    world.advance(60)  # the other workers leave
    assert world.complete(ALICE, *world.claim(ALICE)) is Status.COMPLETED
    assert (rewards(world), spent(world)) == ({ALICE: 1}, 1)


@pytest.mark.parametrize("limit", ["budget", "allowance"])
def test_submission_must_leave_room_for_refetches(world: World, limit: str) -> None:
    world.apply(SetAllowance(owner="owner", amount_wei=3 * REWARD if limit == "allowance" else 100 * REWARD))
    limits = {"budget_wei": 3 * REWARD} if limit == "budget" else {}
    tasks = (new_task(reward_wei=REWARD), new_task(reward_wei=REWARD))
    job = {"owner": "owner", "job": str(uuid_utils.uuid7()), "job_named": False, "name": None}
    refusal = world.apply(Submit(tasks=tasks, acceptance="spot-check", **job, **limits))
    assert refusal.code == f"{limit}_exceeded"
    assert "the rewards total 0.002eth and spot checks may need another 0.002eth" in refusal.message


def test_crawl_leaves_room_for_refetches(world: World) -> None:
    site = EndlessSite(hosts=1, pages=60)
    submission = site.build_submission()
    tasks = tuple(replace(task, reward_wei=1) for task in submission.tasks)
    world.apply(replace(submission, tasks=tasks, budget_wei=126, acceptance="spot-check"))
    granted = world.apply(site.build_poll(ALICE, (), want=5)).granted
    world.apply_group(*(item.follow for item in site.build_poll(ALICE, granted, want=0).done if item.follow))
    assert world.value("SELECT pages FROM crawls") == 63


@pytest.mark.parametrize("limit", ["budget", "allowance"])
def test_disagreement_stays_undecided_when_the_funds_are_spent(world: World, limit: str) -> None:
    world.apply(SetAllowance(owner="owner", amount_wei=2 * REWARD if limit == "allowance" else 100 * REWARD))
    limits = {"budget_wei": 2 * REWARD} if limit == "budget" else {}
    (task,) = world.submit(new_task(reward_wei=REWARD), acceptance="spot-check", **limits)
    fetch(world, ALICE)
    fetch(world, BOB, GOLD)
    view = world.task(task)
    assert (view.status, view.reason) == (Status.FAILED, "disputed")
    assert (view.detail or "").endswith("the budget, allowance, wallet or gas limit does not cover it")
    assert (rewards(world), spent(world)) == ({}, 0)


def test_ledger_rejects_a_refetch_that_a_concurrent_one_made_unaffordable(world: World) -> None:
    submit(world, rewards=2)
    fetch(world, ALICE)
    (lease,) = world.claim(BOB)
    assert world.complete(BOB, lease, is_right=True, waits={}).code is RefusalCode.RATE_LIMITED
    assert world.complete(BOB, lease, is_right=True) is Status.COMPLETED
    assert spent(world) == 2


@pytest.mark.parametrize("is_backup_later", [False, True])
def test_fetch_that_was_paid_before_a_restore_is_not_paid_again(world: World, is_backup_later: bool) -> None:
    """Alice had received her voucher, and Bob had not. The backup was taken before or after Alice's fetch."""
    submit(world)
    if is_backup_later:
        fetch(world, ALICE)
    world.apply(AdoptVoucher(payer=PAYER, payee=ALICE.address, cumulative_wei=REWARD, tasks_root=bytes(32)))
    fetch(world, BOB)
    if not is_backup_later:
        assert fetch(world, ALICE, accepted=True) is Status.COMPLETED
    assert (rewards(world), spent(world)) == ({ALICE: 1, BOB: 1}, 2)


def test_misread_pages_are_paid_until_the_parser_is_clearly_broken(world: World) -> None:
    for _ in range(MAX_MISREADS + 2):
        submit(world)
        (lease,) = world.claim(ALICE)
        misread = {"refuted": "the title differs", "may_be_misread": True, "waits": {}}
        assert world.complete(ALICE, lease, **misread).code is RefusalCode.RESULT_REFUTED
        (second,) = world.claim(BOB)
        world.complete(BOB, second, raw_cid(b"bob"), is_right=True, agreed=(lease.fence,))
    assert rewards(world) == {ALICE: MAX_MISREADS, BOB: MAX_MISREADS + 2}


@pytest.mark.slow
@pytest.mark.parametrize(("third", "is_banned"), [(CAROL, False), (DAVE, True)])
def test_inventor_loses_its_pay_but_only_a_trusted_worker_gets_it_banned(
    world: World, third: WorkerRef, is_banned: bool
) -> None:
    submit(world, pages=40)
    for _ in range(16):
        for worker, title in ((BOB, TEA), (CAROL, TEA), (ALICE, GOLD), (BOB, TEA), (third, TEA)):
            fetch(world, worker, title)
        if world.reader.quarantines(now=world.now):
            break
        world.now += PAUSE_S
    assert [entry.worker for entry in world.reader.quarantines(now=world.now)] == [ALICE] * is_banned
    assert rewards(world)[ALICE] < 8


def test_one_site_update_counts_once_against_a_worker_with_many_waiting_results(world: World) -> None:
    world.submit(*(new_task() for _ in range(8)), acceptance="spot-check")
    for worker, title in ((ALICE, GOLD), (BOB, TEA), (DAVE, TEA)):
        for _ in range(8):
            fetch(world, worker, title)
    assert world.value("SELECT count(*) FROM comparisons WHERE verdict = 'overruled'") == 1
    assert world.value("SELECT count(*) FROM comparisons WHERE verdict = 'excused'") == 7


@pytest.mark.parametrize(("third", "is_paused"), [(CAROL, False), (DAVE, True)])
def test_worker_pauses_after_a_trusted_worker_outvotes_it(world: World, third: WorkerRef, is_paused: bool) -> None:
    submit(world, pages=3)
    for worker, title in ((ALICE, GOLD), (BOB, TEA), (third, TEA)):
        fetch(world, worker, title)
    assert bool(world.claim(ALICE)) is not is_paused
    world.now += PAUSE_S
    assert world.claim(ALICE)
