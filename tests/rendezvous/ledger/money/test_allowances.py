"""Tests for requester allowances and job budgets."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
import uuid_utils

from harness.ledger import ALICE, UNDO_AFTER_0047, World, check_consistency, new_task
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.models.admin_ops import AllowanceView, PutKey, SetAllowance
from rendezvous.ledger.models.ops import Submit, SubmitResult
from rendezvous.ledger.money.ops import ClaimSender, Deferred, ItemOutcome, NextStep, RetryParked, Sender, WriteJournal
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import Refusal, RefusalCode, Role, Settle, Status

PAYER = "0x" + "9" * 40
ETHER = 10**18


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database, LedgerSettings(host_rate_per_s=0, payer=PAYER))
    add_key(world, "owner", Role.REQUESTER)
    add_key(world, "operator", Role.OPERATOR)
    yield world
    check_consistency(world)
    check_charges(world)
    world.close()


def add_key(world: World, owner: str, role: Role) -> None:
    world.apply(PutKey(digest=uuid_utils.uuid7().bytes, role=role, owner=owner))


def check_charges(world: World) -> None:
    """Assert that job and requester spending equals the sum of outstanding charges."""
    with world.reading.connect() as connection:
        rows = connection.exec_driver_sql("SELECT job, amount_wei FROM charges WHERE returned_at IS NULL").all()
        budgets = connection.exec_driver_sql("SELECT job, owner, spent_wei FROM budgets").all()
        spent = dict(tuple(row) for row in connection.exec_driver_sql("SELECT owner, spent_wei FROM allowances"))
    by_job: dict[int, int] = {}
    for job, amount in rows:
        by_job[job] = by_job.get(job, 0) + int(amount)
    assert {job: int(amount) for job, _, amount in budgets} == {job: by_job.get(job, 0) for job, _, _ in budgets}
    by_owner: dict[str, int] = {}
    for job, owner, _ in budgets:
        if owner is not None:
            by_owner[owner] = by_owner.get(owner, 0) + by_job.get(job, 0)
    assert {owner: int(amount) for owner, amount in spent.items() if int(amount)} == {
        owner: amount for owner, amount in by_owner.items() if amount
    }


def allow(world: World, amount_wei: int, *, owner: str = "owner", relative: bool = False) -> Any:
    return world.apply(SetAllowance(owner=owner, amount_wei=amount_wei, relative=relative))


def remaining_wei(world: World, owner: str = "owner") -> int:
    view: AllowanceView = allow(world, 0, owner=owner, relative=True)
    return view.left_wei


def submit(world: World, *rewards: int, owner: str = "owner", **op: Any) -> Any:
    tasks = tuple(new_task(reward_wei=reward) for reward in rewards)
    values = {"job": str(uuid_utils.uuid7()), "job_named": False, "name": None, "tasks": tasks, **op}
    return world.apply(Submit(owner=owner, **values))


def is_refusal(result: Any, code: RefusalCode) -> bool:
    return isinstance(result, Refusal) and result.code is code


def test_rewards_are_charged_to_the_requesters_allowance(world: World) -> None:
    allow(world, 100)
    assert isinstance(submit(world, 30, 0, 30), SubmitResult)
    assert remaining_wei(world) == 40


def test_rejection_names_the_jobs_that_reserve_the_allowance(world: World) -> None:
    allow(world, 100)
    submit(world, 5)
    assert world.complete(ALICE, *world.claim(ALICE)) is Status.COMPLETED
    assert "reserved" not in submit(world, 96).message

    jobs = [str(uuid_utils.uuid7()) for _ in range(4)]
    for job, rewards in zip(jobs, [(10,), (20, 20, 1), (30, 0), (4,)], strict=True):
        submit(world, *rewards, job=job)
    submit(world, 1000, owner="operator")
    assert submit(world, 11).message.endswith(
        f"; 85wei is reserved for the unfinished tasks of job {jobs[1]} (41wei), job {jobs[2]} (30wei), "
        f"job {jobs[0]} (10wei), 1 more; to free it, run: swarm cancel JOB"
    )


def test_submission_above_allowance_is_rejected_atomically(world: World) -> None:
    allow(world, 100)
    result = submit(world, 60, 60)
    assert is_refusal(result, RefusalCode.ALLOWANCE_EXCEEDED)
    assert result.details == {"left_wei": "100", "asked_wei": "120"}
    assert remaining_wei(world) == 100
    for table in ("tasks", "jobs", "dedupes", "budgets", "charges", "intents"):
        assert world.value(f"SELECT count(*) FROM {table}") == 0  # noqa: S608 -- our own names


def test_default_allowance_is_zero(world: World) -> None:
    assert is_refusal(submit(world, 1), RefusalCode.ALLOWANCE_EXCEEDED)
    assert isinstance(submit(world, 0), SubmitResult)


def test_operator_rewards_are_not_charged(world: World) -> None:
    assert isinstance(submit(world, 10**24, owner="operator"), SubmitResult)
    assert remaining_wei(world, "operator") == 0
    assert isinstance(submit(world, 10**24, owner="operator"), SubmitResult), "even with an allowance"


@pytest.mark.parametrize("charged", [True, False])
def test_submission_cannot_choose_whether_it_is_charged(world: World, charged: bool) -> None:
    assert is_refusal(submit(world, 1, charged=charged), RefusalCode.ALLOWANCE_EXCEEDED)


def test_job_is_charged_once_its_owner_becomes_a_requester(world: World) -> None:
    job = submit(world, 60, owner="dora", budget_wei=1_000).job
    add_key(world, "dora", Role.REQUESTER)
    allow(world, 100, owner="dora")
    assert is_refusal(submit(world, 60, owner="dora", job=job, job_named=True), RefusalCode.ALLOWANCE_EXCEEDED)
    assert remaining_wei(world, "dora") == 40


def test_concurrent_submissions_cannot_exceed_allowance(world: World) -> None:
    allow(world, 100)
    ops = [
        Submit(owner="owner", job=str(uuid_utils.uuid7()), job_named=False, name=None, tasks=(new_task(reward_wei=60),))
        for _ in range(2)
    ]
    results = world.apply_group(*ops)
    assert [isinstance(result, SubmitResult) for result in results] == [True, False]
    assert is_refusal(results[1], RefusalCode.ALLOWANCE_EXCEEDED)


def test_repeated_submission_is_charged_once(world: World) -> None:
    allow(world, 100)
    task, job = new_task(reward_wei=60), str(uuid_utils.uuid7())
    first = submit(world, tasks=(task,), job=job, idempotency_key="once", body_digest=b"1")
    again = submit(world, tasks=(task,), job=job, idempotency_key="once", body_digest=b"1")
    assert first == again
    assert remaining_wei(world) == 40


def test_duplicates_are_not_charged_and_not_counted_against_the_allowance(world: World) -> None:
    allow(world, 100)
    submit(world, tasks=(new_task(reward_wei=60, dedupe_key="same"),))
    tasks = (new_task(reward_wei=60, dedupe_key="same"), new_task(reward_wei=40, dedupe_key="other"))
    result = submit(world, tasks=(*tasks, new_task(reward_wei=40, dedupe_key="other")))
    assert [created for _, created in result.tasks] == [False, True, False]
    assert remaining_wei(world) == 0


def test_job_budget_applies_with_or_without_allowance(world: World) -> None:
    allow(world, 1_000)
    for owner in ("owner", "operator"):
        job = submit(world, 60, budget_wei=100, owner=owner).job
        result = submit(world, 60, job=job, job_named=True, owner=owner)
        assert is_refusal(result, RefusalCode.BUDGET_EXCEEDED)
        assert result.details["left_wei"] == "40"
        assert isinstance(submit(world, 40, job=job, job_named=True, owner=owner), SubmitResult)
    assert remaining_wei(world) == 900


def test_job_is_not_created_if_rewards_exceed_budget(world: World) -> None:
    assert is_refusal(submit(world, 60, 60, budget_wei=100, owner="operator"), RefusalCode.BUDGET_EXCEEDED)
    assert world.value("SELECT count(*) FROM jobs") == 0


def test_other_owner_cannot_probe_job_budget(world: World) -> None:
    allow(world, 100)
    allow(world, 100, owner="mallory")
    job = submit(world, 60, budget_wei=60).job
    assert is_refusal(submit(world, 60, owner="mallory", job=job, job_named=True), RefusalCode.NOT_FOUND)
    assert remaining_wei(world, "mallory") == 100


def test_cancelling_unsigned_funding_returns_charge(world: World) -> None:
    allow(world, 100)
    task = submit(world, 60).tasks[0][0]
    assert remaining_wei(world) == 40
    world.cancel(task)
    assert remaining_wei(world) == 100


def test_replay_is_charged_again_or_rejected(world: World) -> None:
    allow(world, 100)
    task = submit(world, 60).tasks[0][0]
    (lease,) = world.claim(ALICE)
    world.fail(ALICE, lease, reason="http_4xx")
    assert remaining_wei(world) == 100

    assert world.replay(task) == [Status.PENDING]
    assert remaining_wei(world) == 40
    (lease,) = world.claim(ALICE)
    world.fail(ALICE, lease, reason="http_4xx")
    allow(world, 59)
    (result,) = world.replay(task)
    assert is_refusal(result, RefusalCode.ALLOWANCE_EXCEEDED)
    assert world.task(task).status == Status.FAILED


def test_completed_task_keeps_its_charge(world: World) -> None:
    allow(world, 100)
    submit(world, 60)
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease)
    assert remaining_wei(world) == 40


def test_allowance_is_adjustable_but_never_negative(world: World) -> None:
    assert allow(world, 100).granted_wei == 100
    assert allow(world, 50, relative=True).granted_wei == 150
    assert allow(world, -30, relative=True).granted_wei == 120
    assert is_refusal(allow(world, -121, relative=True), RefusalCode.BAD_REQUEST)
    submit(world, 100)
    assert allow(world, 10).left_wei == 0
    assert is_refusal(submit(world, 1), RefusalCode.ALLOWANCE_EXCEEDED)


def test_amounts_above_sql_integer_range_are_exact(world: World) -> None:
    allow(world, 10**30 + 1)
    submit(world, 10**28, 7)
    assert remaining_wei(world) == 10**30 + 1 - 10**28 - 7


def park_funding(world: World) -> Sender:
    """Fail the only funding intent until it is parked."""
    sender: Sender = world.apply(
        ClaimSender(
            address=PAYER, holder="root", chain_id=1, contract="0x" + "8" * 40, nonce=0,
            anchor_number=0, anchor_hash="0x", balance_wei=0,
        )
    )  # fmt: skip
    (number,) = [intent.n for intent in MoneyReader(world.reader).intents(PAYER) if intent.kind == "create"]
    failure = Deferred(outcomes=(ItemOutcome(n=number, verdict=NextStep.NAMED, note="no"),))
    for _ in range(3):
        world.apply(WriteJournal(address=PAYER, epoch=sender.epoch, entries=(failure,)))
    return sender


def test_parked_funding_returns_charge_and_is_not_retried(world: World) -> None:
    allow(world, 100)
    task = submit(world, 60).tasks[0][0]
    park_funding(world)
    assert world.task(task).reason == "funding_failed"
    assert remaining_wei(world) == 100

    assert world.apply(RetryParked(address=PAYER)) == 0
    assert remaining_wei(world) == 100


def test_parked_funding_of_completed_task_stays_charged_and_is_retried(world: World) -> None:
    allow(world, 100)
    submit(world, 60)
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease)
    park_funding(world)
    assert remaining_wei(world) == 40

    assert world.apply(RetryParked(address=PAYER)) == 1
    assert remaining_wei(world) == 40


@pytest.mark.parametrize("settle", Settle)
def test_unchanged_page_costs_no_reward(world: World, settle: Settle) -> None:
    allow(world, 100)
    submit(world, 30, 20, settle=settle)
    first, second = world.claim(ALICE, want=2)

    assert world.complete(ALICE, first, has_news=False) is Status.COMPLETED
    assert remaining_wei(world) == 80
    assert world.complete(ALICE, second) is Status.COMPLETED
    assert remaining_wei(world) == 80


@pytest.mark.slow
def test_migration_charges_the_jobs_that_bypassed_an_allowance(database: str) -> None:
    settings = LedgerSettings(host_rate_per_s=0, payer=PAYER)
    world = World(database, settings)
    allow(world, 100 * ETHER, owner="alice")
    submit(world, 7, owner="alice")
    for owner in ("alice", "alice", "bob", "operator"):
        submit(world, 10 * ETHER, owner=f"{owner} uncharged", budget_wei=100 * ETHER)
        add_key(world, owner, Role.OPERATOR if owner == "operator" else Role.REQUESTER)
    world.close()
    engine = open_engine(database)
    with engine.begin() as old:
        old.exec_driver_sql("UPDATE jobs SET owner = replace(owner, ' uncharged', '')")
        old.exec_driver_sql("ALTER TABLE crawls ADD COLUMN charged INTEGER")
        old.exec_driver_sql("ALTER TABLE schedules ADD COLUMN charged INTEGER")
        old.exec_driver_sql("DROP TABLE spending_limits")
        old.exec_driver_sql("DROP TABLE unaffordable")
        old.exec_driver_sql("CREATE TABLE funding_holds (owner VARCHAR)")
        old.exec_driver_sql("DROP INDEX manifests_by_record")
        old.exec_driver_sql("ALTER TABLE manifests DROP COLUMN record_cid")
        old.exec_driver_sql("ALTER TABLE manifests DROP COLUMN record")
        for statement in UNDO_AFTER_0047:
            old.exec_driver_sql(statement)
        old.exec_driver_sql("UPDATE alembic_version SET version_num = '0044'")
    migrate(engine, keeps_copy=False)
    engine.dispose()

    world = World(database, settings)
    spent = {owner: allow(world, 0, owner=owner, relative=True).spent_wei for owner in ("alice", "bob", "operator")}
    assert spent == {"alice": 20 * ETHER + 7, "bob": 10 * ETHER, "operator": 0}
    check_charges(world)
    world.close()
