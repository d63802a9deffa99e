"""Tests for the ledger's recovery after a restore. ``chain/restore_simulation.py`` combines these cases at random."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from harness.ledger import ALICE, BOB, CAROL, NOOP, World, check_consistency, new_task
from rendezvous.api.requester.tasks import _explain
from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of
from rendezvous.ledger.backup import back_up, restore
from rendezvous.ledger.models.admin_ops import Enrol, PutInvite, SetAllowance
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Follow, LeaseRef, Rearm, SaveWorkerStatus, SeenWorker
from rendezvous.ledger.money.ops import AdoptVoucher, ChannelSeen, ClaimSender, IntentKind, SeeChannels
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.money.recovery.escrow import Funding
from rendezvous.ledger.money.recovery.events import ChainEvent, ImportEvents
from rendezvous.ledger.money.recovery.report import ReleaseUnknown, ResumePaidWork, Rewards
from rendezvous.ledger.policy.recovery import MAX_GRACE_S, MIN_GRACE_S
from rendezvous.ledger.recovery import RESERVING_S, AdvanceRecovery, SubmitStatement
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.suspension import ConfirmAccess
from rendezvous.ledger.tasks.other_workers import RECONNECT_S
from rendezvous.ledger.tasks.reservations import ABSENT_S, RESERVED_S
from rendezvous.ledger.trust import PutTrustedInvite
from swarm.content.manifest import Look
from swarm.ipfs.cid import raw_cid
from swarm.model import RefusalCode, Settle, Status
from swarm.wire import LOGIN_LABEL, REQUESTS_LABEL, CrawlRules, Requires

PAYER = "0x" + "9" * 40
REWARD = 10**15

both_modes = pytest.mark.parametrize("settle", list(Settle))


def result_of(lease: LeaseRef) -> str:
    return raw_cid(str(lease).encode())


class Restorable(World):
    """A ledger that can be restored, and the IOUs that its workers hold."""

    backup: Path
    ious: dict[WorkerRef, list[str]]

    def back_up(self) -> None:
        back_up(self.engine, self.backup)

    def restore(self, *, confirms: bool = True) -> None:
        self.close()
        self.now += 100
        restore(self.engine, self.backup)
        self.open()
        if confirms:
            self.apply(ConfirmAccess(who="operator"))

    def see(self, worker: WorkerRef) -> None:
        seen = SeenWorker(worker=worker, payout=worker.address, peer_id=None, boot="", hello="", stats="", at=self.now)
        self.apply(SaveWorkerStatus(seen=(seen,)))

    def work(self, worker: WorkerRef, want: int = 1, link: str | None = None, **item: Any) -> list[LeaseRef]:
        """Report the results of up to ``want`` tasks, each with a link if given."""
        leases = self.claim(worker, want=want)
        for lease in leases:
            follow = link and Follow(worker=worker, task=lease.task, fence=lease.fence, links=(link,), text=link)
            done = DoneItem(
                task=lease.task, fence=lease.fence, cid=result_of(lease), size_bytes=1, follow=follow, **item
            )
            (ended,) = self.poll(worker, done=(done,), partial=True).ended
            assert ended.outcome is (Status.PENDING if "waits" in item else Status.COMPLETED)
            self.ious.setdefault(worker, []).extend(filter(None, [ended.iou]))
        return leases

    def send_statement(self, worker: WorkerRef, results: Any = ()) -> None:
        self.see(worker)
        ious = tuple(self.ious.get(worker, ()))
        self.apply(SubmitStatement(worker=worker, results=tuple(results), ious=ious, is_last=True))

    def read_chain(self, *events: ChainEvent) -> None:
        assert self.apply(ImportEvents(payer=PAYER, events=events, known_up_to=0, after=0, read_to=9, next_nonce=3))

    def recover(self, after_s: float = MAX_GRACE_S) -> None:
        self.now += after_s
        while self.apply(AdvanceRecovery()):
            pass

    def report(self) -> Any:
        return MoneyReader(self.reader).recovery_report(now=self.now)

    def count_rewards(self) -> dict[str, float]:
        """Count the rewards that the ledger has paid or owes, by payee."""
        rows = self.rows("""
            SELECT payee, owed_wei FROM channels UNION ALL SELECT payee, amount_wei FROM intents WHERE kind = 'complete'
        """)
        return {payee: sum(int(wei) for each, wei in rows if each == payee) / REWARD for payee, _ in rows}


@pytest.fixture
def world(database: str, tmp_path: Path) -> Iterator[Restorable]:
    world = Restorable(database, LedgerSettings(host_rate_per_s=0, newcomer_budget=0, payer=PAYER))
    world.backup, world.ious = tmp_path / "backup", {}
    anchor = {"anchor_number": 0, "anchor_hash": "0x", "balance_wei": 0}
    world.apply(ClaimSender(address=PAYER, holder="root", chain_id=1, contract="0x" + "8" * 40, nonce=0, **anchor))
    world.see(ALICE)
    yield world
    check_consistency(world)
    world.close()


def submit(world: World, count: int, settle: Settle = Settle.CHANNEL, **op: Any) -> list[str]:
    tasks = [new_task(reward_wei=REWARD) for _ in range(count)]
    return world.submit(*tasks, settle=settle, **{"budget_wei": count * REWARD, **op})


def test_grace_period_starts_when_the_first_worker_returns(world: Restorable) -> None:
    task = world.submit_one()
    world.back_up()
    world.restore()
    world.recover(3600)
    assert world.claim(BOB) == []
    world.recover(MAX_GRACE_S - 1)
    assert world.claim(BOB) == []
    world.recover(1)  # Alice never returns
    assert [lease.task for lease in world.claim(BOB)] == [task]


def test_pages_of_the_only_worker_that_has_returned_wait_for_a_few_seconds(world: Restorable) -> None:
    world.submit_one()
    world.back_up()
    world.restore()
    world.recover(0)
    assert world.claim(BOB) == []  # which starts the grace period
    world.recover()
    world.apply(Rearm())
    (lease,) = world.claim(BOB)
    look = Look(words=(1,), size=1)

    assert world.complete(BOB, lease, look=look).code is RefusalCode.RATE_LIMITED
    world.now += RECONNECT_S
    assert world.complete(BOB, lease, look=look) is Status.COMPLETED


def test_restore_ends_the_expired_lease_of_a_paid_call(world: Restorable) -> None:
    world.submit(new_task(kind="fn.one", urls=(), host="", reward_wei=REWARD), budget_wei=REWARD)
    (lease,) = world.claim(ALICE, facts=replace(NOOP, kinds=frozenset({"fn.one"})))
    world.advance(3600.0)
    world.back_up()
    world.restore()
    assert world.poll(ALICE, held=(lease,)).lost == (lease.fence,)


def test_waiting_paid_task_is_explained_by_the_restore(world: Restorable) -> None:
    (task,) = submit(world, 1)
    world.back_up()
    world.restore()
    world.see(BOB)
    world.recover(0)
    refusals = [refusal for _, refusal in world.reader.refusals(task, [(BOB, NOOP)], now=world.now)]
    view = world.reader.task(task, None)
    assert view is not None
    assert "the root was restored" in _explain(view, refusals, world.now, None, all_busy=False)


def test_kept_results_are_reserved_until_their_worker_leaves(world: Restorable) -> None:
    tasks = world.submit(new_task(), new_task(), new_task())
    world.back_up()
    kept = world.work(ALICE, want=2)
    world.restore()
    world.send_statement(ALICE, kept)
    world.recover(MIN_GRACE_S)
    assert [lease.task for lease in world.work(BOB, want=3)] == tasks[2:]
    ((_, refusal),) = world.reader.refusals(tasks[0], [(BOB, NOOP)], now=world.now)
    assert "reserved for the worker that ran it" in refusal.message
    assert [lease.task for lease in world.work(ALICE)] == tasks[:1]
    world.recover(ABSENT_S)
    assert [lease.task for lease in world.work(BOB)] == tasks[1:2]


def test_workers_deliver_and_are_paid_but_get_no_new_task_until_access_is_confirmed(world: Restorable) -> None:
    tasks = submit(world, 3)
    world.back_up()
    world.work(ALICE, want=2)
    world.restore(confirms=False)
    world.read_chain()
    world.send_statement(ALICE)
    world.recover()

    assert [lease.task for lease in world.work(ALICE, want=3)] == tasks[:2]
    assert (world.count_rewards(), world.claim(BOB)) == ({ALICE.address: 2}, [])
    world.apply(ConfirmAccess(who="operator"))
    assert [lease.task for lease in world.claim(BOB)] == tasks[2:]


@pytest.mark.parametrize("label", [REQUESTS_LABEL, LOGIN_LABEL])
def test_no_worker_has_a_task_with_request_options_until_access_is_confirmed(world: Restorable, label: str) -> None:
    facts = replace(NOOP, labels=frozenset({label}))
    tasks = world.submit(*(new_task(requires=Requires(labels=(label,))) for _ in range(2)))
    world.claim(ALICE, facts=facts)
    world.back_up()
    (kept,) = world.claim(ALICE, facts=facts)
    world.restore(confirms=False)
    world.send_statement(ALICE, [kept])
    world.recover()

    assert (world.reader.leases_of(ALICE), world.claim(ALICE, facts=facts)) == ([], [])
    world.apply(ConfirmAccess(who="operator"))
    assert {lease.task for lease in world.claim(ALICE, want=2, facts=facts)} == set(tasks)


def test_restored_invites_admit_no_new_worker_until_access_is_confirmed(world: Restorable) -> None:
    def enrol(worker: WorkerRef, invite: bytes) -> RefusalCode | None:
        world.now += 1
        unique = {"challenge": str(world.now), "key_digest": str(world.now).encode()}
        options = {"payout": worker.address, "peer_id": "12D3KooW", "is_trusted": invite == b"trusted"}
        refusal = world.apply(Enrol(worker=worker, invite_digest=invite, **unique, **options))
        return refusal and refusal.code

    world.apply(PutInvite(digest=b"old", uses=2, expires_in_s=3600))
    world.apply(PutTrustedInvite(digest=b"trusted", expires_in_s=3600, who="operator"))
    assert enrol(ALICE, b"old") is None
    world.back_up()
    world.restore(confirms=False)

    assert [enrol(BOB, b"old"), enrol(BOB, b"trusted")] == [RefusalCode.ACCESS_SUSPENDED] * 2
    assert [uses for uses, _ in world.reader.list_open_invites(now=world.now)] == [1]
    world.apply(PutInvite(digest=b"new", uses=1, expires_in_s=3600))
    assert [enrol(ALICE, b"old"), enrol(CAROL, b"new")] == [None, None]
    world.apply(ConfirmAccess(who="operator"))
    assert [enrol(BOB, b"old"), enrol(BOB, b"trusted")] == [None, None]
    assert enrol(CAROL, b"old") is RefusalCode.INVITE_INVALID


def test_fences_keep_rising_if_one_backup_is_restored_twice(world: Restorable) -> None:
    world.submit_one()
    world.back_up()
    fences = []
    for now in (2e9, 2e9 + 60):
        world.close()
        restore(world.engine, world.backup, now=now)
        world.open()
        world.apply(ConfirmAccess(who="operator"))
        world.send_statement(ALICE)
        world.recover()
        fences += [lease.fence for lease in world.claim(ALICE)]
    assert fences[0] + 1_000_000 < fences[1] < 2**53


@both_modes
def test_promised_rewards_are_paid_once_and_their_results_are_delivered_for_free(
    world: Restorable, settle: Settle
) -> None:
    tasks = submit(world, 3, settle)
    world.back_up()
    world.work(ALICE, want=2)
    world.restore()
    world.read_chain()
    world.send_statement(BOB)
    world.recover()
    assert (world.claim(BOB, want=3), list(world.report().awaited)) == ([], [ALICE.address])

    world.ious[ALICE] *= 2
    world.send_statement(ALICE)
    world.recover()
    assert (world.report().recovered, world.report().undelivered) == (Rewards(2, 2 * REWARD), Rewards(2, 2 * REWARD))
    assert [lease.task for lease in world.work(BOB, want=3)] == tasks[2:]
    assert [grant.task.voucher_wei for grant in world.poll(ALICE, want=3).granted] == [None, None]
    assert world.count_rewards() == {ALICE.address: 2, BOB.address: 1}
    assert int(world.value("SELECT spent_wei FROM budgets")) == 3 * REWARD


def test_ious_of_another_swarm_or_from_before_the_backup_pay_nothing(world: Restorable) -> None:
    submit(world, 2)
    world.work(ALICE)
    world.back_up()
    world.work(ALICE)
    world.restore()
    old, new = world.ious[ALICE]
    world.ious[ALICE] = [old, new[:-12] + "A" * 12, "A" * 8 + new[8:], "not an IOU \N{SNOWMAN}"]
    world.send_statement(ALICE)
    assert (world.report().recovered, world.count_rewards()) == (Rewards(), {ALICE.address: 1})


@pytest.mark.slow
def test_ious_from_before_the_backup_do_not_delay_a_lost_reward(world: Restorable) -> None:
    """The ledger examines 250 payments at a time, and a worker keeps a month of IOUs."""
    submit(world, 251)
    assert len(world.work(ALICE, want=250)) == 250
    world.back_up()
    world.work(ALICE)
    world.restore()
    world.send_statement(ALICE)
    assert (world.report().recovered, world.report().unexamined) == (Rewards(1, REWARD), Rewards())


def test_job_submitted_after_the_backup_is_paid_from_its_owners_allowance(world: Restorable) -> None:
    world.apply(SetAllowance(owner="owner", amount_wei=5 * REWARD))
    world.back_up()
    submit(world, 2)
    world.work(ALICE, want=2)
    world.restore()
    world.send_statement(ALICE)
    assert (world.count_rewards(), MoneyReader(world.reader).allowance("owner").spent_wei) == (
        {ALICE.address: 2},
        2 * REWARD,
    )


def test_tasks_under_an_adopted_voucher_become_paid(world: Restorable) -> None:
    tasks = submit(world, 2)
    world.back_up()
    world.work(ALICE, want=2)
    world.restore()
    world.apply(AdoptVoucher(payer=PAYER, payee=ALICE.address, cumulative_wei=2 * REWARD, tasks_root=bytes(32)))
    assert world.report().unexplained == {ALICE.address: 2 * REWARD}
    world.send_statement(ALICE)
    settled = ChannelSeen(payee=ALICE.address, locked_wei=0, settled_wei=2 * REWARD)
    world.apply(SeeChannels(payer=PAYER, number=5, seen=(settled,)))
    assert all(world.task(task).paid for task in tasks)
    assert (world.report().unexplained, MoneyReader(world.reader).count_tasks(PAYER)) == ({}, {ALICE.address: 2})


@both_modes
def test_late_worker_is_paid_beyond_the_budget_only_after_the_operator_accepts_the_cost(
    world: Restorable, settle: Settle
) -> None:
    submit(world, 1, settle)
    world.back_up()
    world.work(CAROL)  # she joined after the backup, so nobody waits for her
    world.restore()
    world.read_chain()
    world.send_statement(ALICE)
    world.recover()
    world.work(ALICE)
    world.send_statement(CAROL)
    world.recover()
    assert (world.report().owed, world.count_rewards()) == (Rewards(1, REWARD), {ALICE.address: 1})
    assert world.apply(ResumePaidWork(who="operator", max_wei=REWARD - 1)).code is RefusalCode.BUDGET_EXCEEDED
    assert world.apply(ResumePaidWork(who="operator", max_wei=REWARD)) is None
    world.recover()
    assert (world.report().cost_wei, world.count_rewards()) == (0, {ALICE.address: 1, CAROL.address: 1})


@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
@both_modes
def test_work_per_reward_reads_no_whole_table(world: Restorable, settle: Settle) -> None:
    submit(world, 3, settle)
    world.back_up()
    world.work(ALICE, want=2)
    world.restore()
    world.read_chain()
    world.send_statement(BOB)
    world.recover()
    statements: list[str] = []
    file = world.core._connection._pooled.driver_connection
    file.set_trace_callback(statements.append)
    world.send_statement(ALICE)
    submit(world, 1, settle)
    file.set_trace_callback(None)
    world.recover()
    file.set_trace_callback(statements.append)
    assert len(world.work(ALICE, want=4)) == 4
    world.apply(
        SeeChannels(payer=PAYER, number=5, seen=(ChannelSeen(payee=ALICE.address, locked_wei=0, settled_wei=REWARD),))
    )
    file.set_trace_callback(None)
    steps = {step for sql in set(statements) for *_, step in file.execute(f"EXPLAIN QUERY PLAN {sql}")}
    scan = r"SCAN (tasks|intents|vouchers|charges|recovered_payments)\b|.*intents_by_key \(slot=\?\)"
    assert [step for step in steps if re.match(scan, step)] == []


def adopt(world: World, amount_wei: int, tasks_root: bytes = bytes(32)) -> None:
    world.apply(AdoptVoucher(payer=PAYER, payee=ALICE.address, cumulative_wei=amount_wei, tasks_root=tasks_root))


@pytest.mark.parametrize("order", [1, -1])
def test_order_of_ious_does_not_change_the_amount_owed(world: Restorable, order: int) -> None:
    for reward_wei in (5 * REWARD, 3 * REWARD):
        world.submit(new_task(reward_wei=reward_wei), settle=Settle.CHANNEL, budget_wei=reward_wei)
    submit(world, 1, acceptance="spot-check", budget_wei=5 * REWARD)
    world.back_up()
    world.work(ALICE, want=2)
    world.work(ALICE, waits={})  # never confirmed
    world.restore()
    adopt(world, 5 * REWARD)
    world.ious[ALICE] = world.ious[ALICE][::order]
    world.send_statement(ALICE)
    assert (world.count_rewards(), world.report().unexplained) == ({ALICE.address: 8}, {})


@both_modes
@pytest.mark.parametrize("is_backup_later", [False, True])
@pytest.mark.parametrize("is_forfeited", [False, True])
def test_held_result_is_paid_only_if_the_completion_confirmed_it(
    world: Restorable, settle: Settle, is_forfeited: bool, is_backup_later: bool
) -> None:
    submit(world, 1, settle, acceptance="spot-check", budget_wei=5 * REWARD)
    if not is_backup_later:
        world.back_up()
    world.work(ALICE, waits={})
    if is_backup_later:
        world.back_up()
    if is_forfeited:
        with world.engine.begin() as connection:
            connection.exec_driver_sql("UPDATE held_payments SET result = NULL")
    world.work(BOB)
    world.restore()
    world.read_chain()
    for worker in (ALICE, BOB):
        world.send_statement(worker)
    world.recover()
    assert len(world.work(BOB)) == 1
    assert world.count_rewards() == {BOB.address: 1} | ({} if is_forfeited else {ALICE.address: 1})


@pytest.mark.parametrize("is_vouchered", [False, True])
def test_held_result_that_a_lost_cancellation_paid_is_not_paid_again(world: Restorable, is_vouchered: bool) -> None:
    submit(world, 1, acceptance="spot-check", budget_wei=5 * REWARD)
    world.back_up()
    (kept,) = world.work(ALICE, waits={})
    world.cancel(kept.task)
    world.restore()
    if is_vouchered:
        adopt(world, REWARD)
    world.read_chain()
    world.send_statement(ALICE, [kept])
    world.recover()
    if world.report().needs_decision:
        world.apply(ResumePaidWork(who="olga", max_wei=world.report().cost_wei))
    assert world.complete(ALICE, *world.claim(ALICE), cid=result_of(kept)) is Status.COMPLETED
    assert (world.count_rewards(), world.report().unexplained) == ({ALICE.address: 1}, {})


@pytest.mark.parametrize("has_reported", [False, True])
def test_one_resume_finishes_a_crawl_whose_worker_is_absent(world: Restorable, has_reported: bool) -> None:
    job, start = "0192f0c1-2345-7890-abcd-000000000000", "https://site.test/page-0"
    first = new_task(urls=(start,), dedupe_key=key_of(job, start), reward_wei=REWARD)
    world.submit(first, job=job, crawl=CrawlRules(start=(start,)), budget_wei=6 * REWARD)
    world.back_up()

    def crawl(worker: WorkerRef, pages: int) -> list[LeaseRef]:
        links = (f"https://site.test/page-{n}" for n in range(1, pages + 1))
        return [lease for link in links for lease in world.work(worker, link=link)]

    leases = crawl(ALICE, 4)
    world.restore()
    events = []
    for lease in leases:
        funded = ChainEvent(kind=IntentKind.CREATE, amount_wei=REWARD, hash=Funding(lease.task, 1).hash)
        events += [funded, replace(funded, kind=IntentKind.COMPLETE, payee=ALICE.address, result=result_of(lease))]
    world.read_chain(*events)
    if has_reported:
        world.send_statement(ALICE)
    world.send_statement(BOB)
    world.recover(ABSENT_S + 1)
    assert world.apply(ResumePaidWork(who="operator", max_wei=4 * REWARD)) is None
    assert len(crawl(BOB, 8)) == 6
    assert (world.count_rewards(), world.report().cost_wei) == ({ALICE.address: 4, BOB.address: 6}, 0)


def test_paid_pages_keep_their_places_within_the_page_limit(world: Restorable) -> None:
    job, start = "0192f0c1-2345-7890-abcd-000000000000", "https://site.test/"
    first = new_task(urls=(start,), dedupe_key=key_of(job, start), reward_wei=REWARD)
    world.submit(first, job=job, crawl=CrawlRules(start=(start,), max_pages=3), settle=Settle.CHANNEL)
    world.back_up()
    paid = [lease.task for page in "abc" for lease in world.work(ALICE, link=start + page)]
    world.restore()
    world.read_chain()
    world.send_statement(ALICE)
    world.recover()
    (lease,) = world.claim(ALICE)
    links = tuple(start + page for page in "xa")
    follow = Follow(worker=ALICE, task=lease.task, fence=lease.fence, links=links, text=start)
    world.poll(
        ALICE, done=(DoneItem(task=lease.task, fence=lease.fence, cid=result_of(lease), size_bytes=1, follow=follow),)
    )
    delivered = [lease.task for page in "bc" for lease in world.work(ALICE, link=start + page)]
    assert ([lease.task, *delivered], world.count_rewards()) == (paid, {ALICE.address: 3})


def test_amount_adopted_from_the_chain_continues_the_workers_hash_chain(world: Restorable) -> None:
    world.back_up()
    world.restore()
    settled = ChannelSeen(payee=ALICE.address, locked_wei=0, settled_wei=REWARD)
    world.apply(SeeChannels(payer=PAYER, number=5, seen=(settled,)))
    adopt(world, REWARD, b"\x05" * 32)
    channel = MoneyReader(world.reader).channel(PAYER, ALICE.address)
    assert (channel.owed_wei, channel.tasks_root) == (REWARD, b"\x05" * 32)


def test_root_without_its_payment_options_asks_for_the_statement_again(world: Restorable) -> None:
    world.back_up()
    world.settings = LedgerSettings(host_rate_per_s=0)
    world.restore()
    world.send_statement(ALICE)
    assert (world.apply(SubmitStatement(worker=ALICE)), list(world.report().awaited)) == (0, [ALICE.address])


def test_worker_cannot_reserve_new_tasks_or_renew_its_reservations(world: Restorable) -> None:
    old = world.submit_one()
    world.back_up()
    world.restore()
    world.apply(SubmitStatement(worker=CAROL, results=(LeaseRef(old, 1),)))
    world.now += RESERVED_S + 1
    world.see(CAROL)
    world.apply(SubmitStatement(worker=CAROL))
    world.recover(0)
    assert [lease.task for lease in world.work(BOB)] == [old]
    world.now += RESERVING_S
    new = world.submit_one()
    world.send_statement(ALICE, [LeaseRef(new, 1)])
    assert [lease.task for lease in world.work(BOB)] == [new]


def test_refunded_reward_is_funded_again_and_unknown_escrow_is_released(world: Restorable) -> None:
    (task,) = submit(world, 1, Settle.TASK)
    world.back_up()
    world.restore()
    refunded, unknown = Funding(task, 1).hash, "0x" + "7" * 64
    world.read_chain(
        *(ChainEvent(kind=kind, amount_wei=REWARD, hash=refunded) for kind in (IntentKind.CREATE, IntentKind.FAIL)),
        ChainEvent(kind=IntentKind.CREATE, amount_wei=5, hash=unknown),
    )
    assert world.apply(ReleaseUnknown(who="operator")).unknown_escrow == {unknown: 5}
    queued = world.rows("SELECT kind, key FROM intents WHERE state = 'queued' ORDER BY n")
    assert queued == [("create", f"{task}:2"), ("fail", unknown)]
    assert int(world.value("SELECT spent_wei FROM budgets")) == REWARD
