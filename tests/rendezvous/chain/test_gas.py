"""Tips, gas limits, rejected transactions and short wallets, with the default rules."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import attrs
import pytest

from harness.chain.evm import Transaction
from harness.chain.failures import FlakyRpc
from harness.chain.fake_chain import CHAIN_ID, CONTRACT, TIP, FakeChain, address_of, signer_of
from harness.chain.pay_world import ALICE, BOB, REWARD, PayWorld, assert_reconciled, worker
from harness.ledger import NOOP, new_task
from rendezvous.chain.view import ChainAlertCode, OutboxRules
from rendezvous.dashboard.progress import forecasts
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import Assign, Assignable
from rendezvous.ledger.money import reader
from rendezvous.ledger.money.gas import DAY_S
from rendezvous.ledger.money.headroom import read_job_hold
from rendezvous.ledger.money.ops import IntentKind, IntentState, RequireLimits
from rendezvous.ledger.money.reader import MoneyReader
from swarm.errors import RpcUnreachable
from swarm.eth.amounts import parse_wei
from swarm.ipfs.cid import raw_cid
from swarm.model import RefusalCode, Settle, Status
from swarm.system.text.durations import format_time
from tests.rendezvous.ledger.money.test_checked_calls import FACTS, KIND, report
from tests.rendezvous.ledger.money.test_paid_refetches import report_page

ROOT = address_of("root")
GWEI = 10**9
ETHER = 10**18
#: The estimate of geth 1.17.10 for a single payment, which uses 43,000.
GETH_PAYMENT_GAS = 110_400


PAID_SERVER = SimpleNamespace(publisher=SimpleNamespace(is_paid=True))


class Root:
    """A root on an in-memory chain, with a manual clock."""

    def __init__(self, ledger: Path | str) -> None:
        self.chain = FakeChain(random.Random(1))
        self.chain.give(ROOT, 100 * ETHER)
        self.node = FlakyRpc(self.chain)
        rules = OutboxRules(finality_blocks=1)
        self.world = PayWorld(ledger, self.node, signer_of("root"), CONTRACT, chain_id=CHAIN_ID, rules=rules)

    def configure(self, **rules) -> None:
        """Restart with other rules."""
        self.world.rules = attrs.evolve(self.world.rules, **rules)
        self.world.sender = None

    def submit(self, count: int, reward_wei: int = REWARD, **op) -> list[str]:
        return self.world.submit(*(new_task(reward_wei=reward_wei) for _ in range(count)), **op)

    def work(self) -> int:
        """Complete every task that is offered, and return their number."""
        done = 0
        while leases := self.world.claim(ALICE, want=8):
            for lease in leases:
                assert self.world.complete(ALICE, lease, cid=raw_cid(lease.task.encode())) is Status.COMPLETED
            done += len(leases)
        return done

    async def run(self, blocks: int, *, block_s: float = 12.0, includes: bool = True) -> None:
        for _ in range(blocks):
            await self.world.rounds()
            self.chain.mine(skip=frozenset(() if includes else self.chain.pool))
            self.world.advance(block_s)
        await self.world.rounds()

    async def work_until_stuck(self) -> int:
        """Complete and pay tasks until the root grants no more, and return their number."""
        await self.world.rounds()
        total = 0
        while done := self.work():
            total += done
            await self.run(10)
            await self.world.follow()
            await self.world.rounds()
        return total

    def set_wallet(self, wei: int) -> None:
        self.chain.give(ROOT, wei - self.chain.ether(ROOT))

    @property
    def versions(self) -> list[Transaction]:
        return [Transaction.read(bytes.fromhex(raw[2:])) for raw in dict.fromkeys(self.node.sent)]

    @property
    def gas_wei(self) -> int:
        receipts = [receipt for block in self.chain.blocks for receipt in block.receipts.values()]
        return sum(int(each["gasUsed"], 16) * int(each["effectiveGasPrice"], 16) for each in receipts)

    def count_done(self, kind: IntentKind) -> int:
        return sum((intent.kind, intent.state) == (kind, IntentState.DONE) for intent in self.world.intents())

    def explain(self, task: str) -> str:
        """Return the reason that ``swarm why`` gives, which the job's status must show too."""
        world = self.world
        ((_, refusal),) = world.reader.refusals(task, [(ALICE, NOOP)], now=world.now)
        hold = read_job_hold(world.reader, world.task(task).job)
        assert refusal.message == f"{hold.message}; {hold.hint}"
        job = world.reader.job(world.task(task).job)
        assert forecasts(world.reader, [job], now=world.now, server=PAID_SERVER)[job.id].is_held
        return refusal.message


@pytest.fixture
def root(tmp_path: Path) -> Iterator[Root]:
    instance = Root(tmp_path / "l.sqlite")
    yield instance
    instance.world.close()


# ── tips ──────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_waiting_is_measured_in_seconds(root: Root) -> None:
    root.submit(1)
    await root.run(40, block_s=0.2, includes=False)
    assert len(root.versions) == 1


@pytest.mark.slow
async def test_long_delay_at_most_doubles_the_tip_and_leaves_room_for_a_higher_base_fee(root: Root) -> None:
    root.submit(2)
    await root.run(60, includes=False)
    assert 1.7 * TIP < root.versions[-1].tip <= 2 * TIP
    (condition,) = root.world.conditions
    assert "has not been mined for 720 s" in condition.message
    assert "--max-fee" not in condition.hint

    root.chain.base_fee = 20 * GWEI
    await root.run(3)
    assert root.count_done(IntentKind.CREATE) == 2
    assert root.versions[-1].tip <= 3 * TIP


@pytest.mark.slow
async def test_last_replacement_outlasts_any_further_rise_of_the_base_fee(root: Root) -> None:
    root.chain.base_fee = GWEI // 10
    root.submit(2)
    await root.run(40, includes=False)
    for base_fee in (0.6, 1.6, 3.6, 8, 17):
        root.chain.base_fee = int(base_fee * GWEI)
        await root.run(6, includes=False)
    await root.run(3)
    assert root.count_done(IntentKind.CREATE) == 2
    assert root.versions[-1].tip <= 3 * TIP


async def test_tip_that_the_node_once_required_is_not_offered_for_later_transactions(root: Root) -> None:
    root.chain.min_tip, root.chain.min_tip_message = 20 * GWEI, f"underpriced: minimum needed {20 * GWEI}"
    root.submit(1)
    await root.run(2)
    root.chain.min_tip = 0
    root.work()
    await root.run(4)
    assert [version.tip for version in root.versions] == [TIP, 20 * GWEI, TIP]


async def test_lost_transaction_is_outbid_by_at_most_one_step(root: Root) -> None:
    await root.world.claim_key()
    lost = {"type": 2, "chainId": CHAIN_ID, "nonce": 0, "to": ROOT, "data": "0x", "value": 0, "gas": 21_000}
    signed = signer_of("root").sign_transaction(lost | {"maxFeePerGas": 7 * GWEI, "maxPriorityFeePerGas": 3 * TIP})
    root.chain.send("0x" + signed.raw.hex())
    root.submit(1)
    await root.run(20, includes=False)
    (pooled,) = root.chain.pool.values()
    assert 3 * TIP < pooled.tip <= 3 * TIP * 9 // 8


# ── rejections ────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_transaction_above_the_fee_cap_is_signed_again_when_fees_fall(root: Root) -> None:
    root.chain.base_fee, root.chain.fee_cap = 20 * GWEI, 10**15
    root.submit(4)
    await root.world.rounds()
    assert root.world.condition_codes == {ChainAlertCode.CHAIN_REFUSES}
    root.chain.base_fee = GWEI // 200
    await root.run(2)
    first, second = root.versions
    assert (first.nonce, second.nonce) == (0, 0)
    assert second.max_fee < first.max_fee
    assert root.count_done(IntentKind.CREATE) == 4


@pytest.mark.slow
@pytest.mark.parametrize("change", [{"base_fee": 3 * GWEI}, {"data_gas": 500_000}, {"block_gas": 200_000}])
async def test_transaction_is_planned_again_if_the_chain_changes_after_signing(root: Root, change) -> None:
    root.chain.has_pool, root.chain.refusal = False, "too many requests"
    root.submit(6)
    await root.world.rounds()
    root.chain.refusal = None
    for name, value in change.items():
        setattr(root.chain, name, value)
    root.work()
    await root.run(20)
    assert [version.nonce for version in root.versions[:2]] == [0, 0]
    assert root.chain.ether(ALICE.address) == 6 * REWARD
    await assert_reconciled(root.world)


@pytest.mark.slow
@pytest.mark.parametrize(("mined", "funded"), [(0, 8), (1, 4)])
async def test_either_version_may_be_mined_and_left_out_items_wait_for_finality(root: Root, mined, funded) -> None:
    root.configure(finality_blocks=4)
    root.chain.refusal = "oversized data"
    root.submit(8)
    await root.run(3)
    assert len(root.versions) == 2
    root.chain.refusal = None
    root.chain.send("0x" + root.versions[mined].raw.hex())
    root.chain.mine()

    await root.run(3)
    assert {version.nonce for version in root.versions} == {0}
    await root.run(1)
    assert root.count_done(IntentKind.CREATE) == funded

    root.work()
    await root.run(20)
    assert root.chain.ether(ALICE.address) == 8 * REWARD
    await assert_reconciled(root.world)


@pytest.mark.slow
async def test_batch_that_does_not_fit_a_block_is_halved(root: Root) -> None:
    root.chain.block_gas = 400_000
    root.submit(20)
    await root.run(6)
    assert root.count_done(IntentKind.CREATE) == 20
    assert root.world.condition_codes == set()


@pytest.mark.slow
async def test_unaffordable_transaction_gives_up_its_nonce_so_that_rewards_are_paid(root: Root) -> None:
    root.submit(1, ETHER)
    await root.world.rounds()
    root.set_wallet(ETHER // 2)
    root.submit(1)
    root.work()
    await root.run(15)
    assert root.chain.ether(ALICE.address) == REWARD
    assert root.world.condition_codes == {ChainAlertCode.WALLET_EMPTY}


# ── short wallets ─────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.slow
async def test_short_wallet_funds_and_pays_what_fits_and_holds_the_rest(root: Root) -> None:
    root.set_wallet(24 * REWARD)
    tasks = root.submit(40)
    await root.world.rounds()
    funded = root.work()
    assert 20 <= funded < 24
    await root.run(12)
    funded += root.work()  # with the gas that the payments left
    await root.run(6)
    assert root.work() == 0
    assert root.chain.ether(ALICE.address) == funded * REWARD
    assert "the root's wallet has too little ether" in root.explain(tasks[-1])
    assert [(each.code, each.urgent) for each in root.world.conditions] == [(ChainAlertCode.WALLET_EMPTY, True)]
    root.submit(1, 0)
    assert root.work() == 1

    root.set_wallet(ETHER)
    await root.run(1)
    assert root.work() == 40 - funded
    await root.run(8)
    assert root.chain.ether(ALICE.address) == 40 * REWARD
    await assert_reconciled(root.world)


@pytest.mark.slow
async def test_tasks_that_arrive_while_a_funding_is_mined_run_only_as_far_as_the_wallet_reaches(root: Root) -> None:
    root.set_wallet(25 * REWARD)
    root.submit(1)
    await root.world.rounds()
    assert root.work() == 1
    tasks = root.submit(400)
    assert root.work() == 20  # before the sender has seen them
    assert "the root's wallet has too little ether" in root.explain(tasks[-1])

    await root.run(10)
    assert await root.work_until_stuck() == 2
    assert root.chain.ether(ALICE.address) == 23 * REWARD
    assert [(each.code, each.urgent) for each in root.world.conditions] == [(ChainAlertCode.WALLET_EMPTY, True)]


@pytest.mark.slow
@pytest.mark.parametrize("settle", list(Settle))
async def test_tasks_wait_for_a_refill_on_each_database(database: str, settle: Settle) -> None:
    root = Root(database)
    root.set_wallet(5 * REWARD)
    tasks = root.submit(8, settle=settle)
    assert await root.work_until_stuck() == 4
    assert "too little ether" in root.explain(tasks[-1])
    root.set_wallet(ETHER)
    assert await root.work_until_stuck() == 4
    await assert_reconciled(root.world)
    root.world.close()


async def test_waiting_task_names_the_ether_that_lets_it_run(root: Root) -> None:
    root.set_wallet(REWARD // 2)
    (task,) = root.submit(1)
    assert await root.work_until_stuck() == 0
    missing_wei = parse_wei(re.search(r"needs about (\S+) eth more", root.explain(task))[1] + "eth")
    assert REWARD // 2 < missing_wei < 1.05 * REWARD
    root.set_wallet(REWARD // 2 + missing_wei)
    assert await root.work_until_stuck() == 1
    assert root.chain.ether(ALICE.address) == REWARD


async def test_first_limits_requeue_the_tasks_that_an_earlier_release_held(root: Root) -> None:
    root.world.apply(RequireLimits())
    root.submit(3)
    assert root.work() == 0
    with root.world.engine.begin() as connection:
        connection.exec_driver_sql("DELETE FROM unaffordable")  # the migration leaves it empty
    await root.world.rounds()
    assert root.work() == 3


async def test_offered_task_is_refused_once_the_wallet_is_reserved(root: Root) -> None:
    root.set_wallet(3 * REWARD)
    await root.world.rounds()
    tasks = root.submit(4)
    assert [lease.task for lease in root.world.claim(ALICE, want=0, offers=tuple(tasks))] == tasks[:2]


async def test_pushed_tasks_stop_once_the_wallet_is_reserved(root: Root) -> None:
    root.set_wallet(3 * REWARD)
    await root.world.rounds()
    root.world.poll(ALICE)
    root.submit(4)
    target = Assignable(worker=ALICE, boot=f"boot-of-{ALICE.instance}", facts=NOOP, free=4, slots=4)
    (assigned,) = root.world.apply(Assign(workers=(target,)))
    assert len(assigned.granted) == 2


async def test_large_unpaid_job_does_not_delay_the_tasks_that_a_refill_allows(root: Root) -> None:
    root.set_wallet(0)
    await root.world.rounds()
    root.world.submit(*(new_task(kind="other") for _ in range(1_001)), job="00000000-0000-0000-0000-000000000001")
    root.submit(2)
    assert root.work() == 0
    root.set_wallet(ETHER)
    await root.world.rounds()
    assert root.work() == 2


async def test_no_paid_task_is_granted_before_the_wallet_is_known(root: Root) -> None:
    root.world.apply(RequireLimits())
    (task,) = root.submit(1)
    root.submit(1, 0)
    assert root.work() == 1
    assert "until the root has reached its Ethereum node" in root.explain(task)
    await root.world.rounds()
    assert root.work() == 1


async def test_tasks_keep_running_at_the_last_known_price_while_the_node_is_down(root: Root) -> None:
    root.set_wallet(10 * REWARD)
    await root.world.rounds()
    root.chain.down = True
    root.submit(20)
    assert root.work() == 8
    with pytest.raises(RpcUnreachable):
        await root.world.rounds()
    assert root.work() == 0


async def test_balance_on_another_chain_grants_no_task(root: Root) -> None:
    root.set_wallet(3 * REWARD)
    await root.world.rounds()
    root.chain.blocks[0] = attrs.evolve(root.chain.blocks[0], hash="0x" + "1" * 64)
    root.set_wallet(ETHER)
    root.submit(10)
    await root.world.rounds()
    assert root.world.condition_codes == {ChainAlertCode.CHAIN_LOST}
    assert root.work() == 2


async def test_fee_above_64_bits_holds_tasks(root: Root) -> None:
    root.configure(max_fee_wei=10**6 * GWEI)
    await root.world.rounds()
    root.chain.base_fee = 500_000 * GWEI
    await root.run(1)
    root.submit(1, 20 * ETHER)
    assert root.work() == 0


async def test_funded_task_waits_while_the_wallet_cannot_settle_it(root: Root) -> None:
    (task,) = root.submit(1)
    await root.run(3)
    root.set_wallet(REWARD)
    root.chain.base_fee = 20 * GWEI
    await root.run(1)
    assert root.work() == 0
    assert "too little ether" in root.explain(task)
    root.chain.base_fee = GWEI
    await root.run(1)
    assert root.work() == 1


@pytest.mark.parametrize(("gas", "paid"), [(220_000, 0), (250_000, 1)])
async def test_task_runs_only_if_the_wallet_covers_the_gas_limit_of_its_payment(root: Root, gas, paid) -> None:
    root.submit(1)
    await root.run(3)
    root.node.tamper = lambda method, _, result: hex(GETH_PAYMENT_GAS) if method == "eth_estimateGas" else result
    root.set_wallet(gas * (GWEI + TIP))
    assert await root.work_until_stuck() == paid
    assert root.chain.ether(ALICE.address) == paid * REWARD


@pytest.mark.slow
async def test_reward_below_the_nodes_estimate_waits_for_the_default_daily_limit(root: Root) -> None:
    root.chain.base_fee = 50 * GWEI
    root.submit(40, 1)
    assert await root.work_until_stuck() < 40
    root.submit(1, (GETH_PAYMENT_GAS - 10_000) * 50 * GWEI)
    assert await root.work_until_stuck() == 0


async def test_worker_with_collateral_keeps_working_when_the_wallet_is_empty(root: Root) -> None:
    tasks = root.submit(10, settle=Settle.CHANNEL)
    await root.world.rounds()
    root.world.run_task()
    await root.run(3)
    await root.world.follow()
    root.set_wallet(0)
    tasks += root.submit(5, settle=Settle.CHANNEL)
    await root.world.rounds()

    assert root.world.claim(BOB, want=8) == []
    root.submit(1, 0)
    assert len(root.world.claim(BOB, want=8)) == 1
    assert root.work() == 9
    assert "too little ether" in root.explain(tasks[-1])

    root.set_wallet(ETHER)
    await root.world.rounds()
    assert len(root.world.claim(BOB, want=8)) == 5


@pytest.mark.parametrize(("wallet_wei", "is_paid"), [(3 * REWARD, True), (2 * REWARD, False)])
async def test_result_of_a_cancelled_channel_task_is_accepted_only_if_it_is_affordable(
    root: Root, wallet_wei, is_paid
) -> None:
    root.set_wallet(wallet_wei)
    await root.world.rounds()
    root.submit(2, settle=Settle.CHANNEL)
    lease = root.world.claim_one()
    root.world.cancel(lease.task)
    await root.world.rounds()
    assert root.work() == 1
    assert (root.world.complete(ALICE, lease) is Status.COMPLETED) == is_paid


async def test_short_wallet_funds_part_of_a_channel(root: Root) -> None:
    root.set_wallet(6 * REWARD)
    root.submit(10, settle=Settle.CHANNEL)
    root.work()
    await root.run(3)
    assert root.chain.channel(ROOT, ALICE.address).locked_wei == 5 * REWARD


async def test_short_wallet_covers_a_debt_of_unequal_rewards(root: Root) -> None:
    root.set_wallet(3 * REWARD)
    await root.world.rounds()
    for count, reward_wei in ((1, 3 * REWARD // 2), (20, REWARD)):
        root.submit(count, reward_wei, settle=Settle.CHANNEL)
        root.world.run_task(ALICE)
    await root.run(3)
    assert root.chain.channel(ROOT, ALICE.address).locked_wei == 5 * REWARD // 2


async def test_first_channel_leaves_ether_for_other_workers(root: Root) -> None:
    root.set_wallet(40 * REWARD)
    root.submit(100, settle=Settle.CHANNEL)
    for payee in (ALICE, BOB):
        for lease in root.world.claim(payee, want=4):
            root.world.complete_one(lease, payee)
        await root.run(3)
        assert 8 * REWARD <= root.chain.channel(ROOT, payee.address).locked_wei < 20 * REWARD


@pytest.mark.slow
async def test_top_ups_for_future_tasks_do_not_hold_up_a_debt(root: Root) -> None:
    reward_wei = 1_000 * GWEI
    funded = [worker(name) for name in "abcdef"]
    root.submit(12, reward_wei, settle=Settle.CHANNEL)
    for payee in funded:
        root.world.run_task(payee)
    await root.run(3)
    await root.world.follow()
    root.world.submit(*(new_task(reward_wei=reward_wei, priority=9) for _ in range(300)), settle=Settle.CHANNEL)
    await root.world.rounds()
    for payee in (*funded, ALICE):
        root.world.run_task(payee)
    root.set_wallet(360_000 * GWEI)  # the gas of all four top-ups, and little else
    await root.run(3)
    assert root.chain.channel(ROOT, ALICE.address).locked_wei >= reward_wei


def run_checked(world: PayWorld, payee: WorkerRef, *, is_call: bool) -> Status | None:
    """Run a task whose result is selected for a spot check, or return None if the worker gets no task."""
    leases = world.claim(payee)
    if not leases:
        return None
    return report(world, payee, *leases) if is_call else report_page(world, payee, *leases)


@pytest.mark.slow
@pytest.mark.parametrize("is_call", [False, True])
@pytest.mark.parametrize("settle", list(Settle))
async def test_short_wallet_pays_every_checked_result(root: Root, settle: Settle, is_call: bool) -> None:
    world, fields = root.world, {"kind": KIND, "urls": (), "host": ""} if is_call else {}
    world.poll = partial(world.poll, facts=FACTS) if is_call else world.poll
    root.set_wallet(8 * REWARD)
    await world.rounds()
    tasks = world.submit(
        *(new_task(reward_wei=REWARD, **fields) for _ in range(20)), settle=settle, acceptance="spot-check"
    )
    outcomes = {ALICE: [], BOB: []}
    for payee in (ALICE, BOB, ALICE, BOB):
        for each in outcomes:
            world.poll(each)  # a call is held back only for a live worker
        while outcome := run_checked(world, payee, is_call=is_call):
            outcomes[payee].append(outcome)
        await root.run(8)
        await world.follow()
        await root.run(3)

    assert world.rows("SELECT task FROM held_payments") == []
    for payee, results in outcomes.items():
        if settle is Settle.TASK:
            assert root.chain.ether(payee.address) == len(results) * REWARD
        else:
            owed_wei = MoneyReader(world.reader).channel(ROOT, payee.address).owed_wei
            assert root.chain.channel(ROOT, payee.address).locked_wei >= owed_wei == len(results) * REWARD
    details = [view.detail for task in tasks if (view := world.task(task)).status == Status.COMPLETED]
    assert None in details
    assert any("wallet or gas limit does not cover" in detail for detail in filter(None, details))


async def test_page_is_accepted_once_another_result_has_reserved_the_last_refetch(root: Root) -> None:
    world = root.world
    world.poll(BOB)
    root.set_wallet(4 * REWARD)
    await world.rounds()
    root.submit(2, acceptance="spot-check")
    first, second = world.claim(ALICE, want=2)
    assert report_page(world, ALICE, first) is Status.PENDING
    assert world.complete(ALICE, second, is_right=True, waits={}).code is RefusalCode.RATE_LIMITED
    assert report_page(world, ALICE, second) is Status.COMPLETED
    assert read_job_hold(world.reader, world.task(first.task).job) is None


async def test_confirmation_needs_no_collateral_although_its_first_run_did(root: Root) -> None:
    world = root.world
    world.poll(BOB)
    root.submit(30, settle=Settle.CHANNEL, acceptance="spot-check")
    world.run_task(ALICE)
    await root.run(3)
    await world.follow()
    root.set_wallet(0)
    await root.run(1)
    assert world.claim(BOB) == []
    (lease,) = world.claim(ALICE)
    root.set_wallet(3 * REWARD // 2)
    await root.run(1)
    assert report_page(world, ALICE, lease) is Status.PENDING
    assert [each.task for each in world.claim(BOB)] == [lease.task]


async def test_held_fundings_do_not_hide_payments(root: Root, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "MAX_INTENTS", 5)
    root.set_wallet(4 * REWARD)
    root.submit(20)
    await root.run(3)
    done = root.work()
    await root.run(6)
    assert root.chain.ether(ALICE.address) == done * REWARD > 0


# ── the operator's limits ─────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.slow
async def test_default_daily_limit_pauses_small_rewards_but_not_large_ones(root: Root) -> None:
    root.chain.base_fee = 90 * GWEI
    *_, small = root.submit(40, 250 * GWEI)
    done = await root.work_until_stuck()
    assert 10 < done < 30
    assert root.gas_wei <= ETHER // 10
    assert root.chain.ether(ALICE.address) == done * 250 * GWEI
    (condition,) = root.world.conditions
    assert (condition.code, condition.urgent) == (ChainAlertCode.GAS_LIMIT, True)
    assert "--max-gas-per-day" in condition.hint
    assert "limit of 0.1eth per day" in root.explain(small)

    root.submit(60, 15 * REWARD)
    await root.run(3)
    assert root.work() == 60

    root.chain.base_fee = GWEI
    await root.run(4)
    assert root.work() == 40 - done
    await root.run(8)
    await assert_reconciled(root.world)


async def test_no_task_is_granted_if_its_transactions_exceed_the_limit_per_transaction(root: Root) -> None:
    root.configure(max_transaction_gas_wei=10**14)
    (task,) = root.submit(1)
    assert await root.work_until_stuck() == 0
    assert "limit of 0.0001eth per transaction; a transaction needs up to 0.000" in root.explain(task)


@pytest.mark.slow
async def test_batch_above_the_default_limit_does_not_hold_up_earned_rewards(root: Root) -> None:
    root.chain.base_fee = 90 * GWEI
    root.configure(max_daily_gas_wei=ETHER)
    root.submit(20, GWEI)
    for lease in root.world.claim(ALICE, want=2):
        root.world.complete_one(lease)
    await root.run(8)
    assert root.chain.ether(ALICE.address) == 2 * GWEI
    assert root.count_done(IntentKind.CREATE) == 2


@pytest.mark.slow
async def test_batches_are_split_to_fit_a_limit_that_the_operator_sets(root: Root) -> None:
    limit_wei = 4 * 10**14
    root.configure(max_transaction_gas_wei=limit_wei)
    root.submit(20)
    await root.run(6)
    assert root.count_done(IntentKind.CREATE) == 20
    assert max(version.gas * version.max_fee for version in root.versions) <= limit_wei


@pytest.mark.slow
async def test_daily_limit_applies_to_all_gas_and_survives_a_restart(root: Root) -> None:
    limit_wei = 1_050_000 * GWEI
    root.configure(max_daily_gas_wei=limit_wei)
    done = 0
    for _ in range(10):
        root.submit(2)
        done += await root.work_until_stuck()
        root.configure()
    await root.world.rounds()
    assert limit_wei // 2 < root.gas_wei <= limit_wei
    assert "limit of 0.00105eth per day" in root.world.conditions[0].message

    root.world.advance(DAY_S)
    assert done + await root.work_until_stuck() == 20


@pytest.mark.slow
async def test_daily_limit_pays_for_every_task_that_it_lets_run(root: Root) -> None:
    limit_wei, reward_wei = 4 * 10**15, 100_000 * GWEI
    root.configure(max_daily_gas_wei=limit_wei)
    await root.world.rounds()
    tasks = root.submit(120, reward_wei)
    done = root.work()
    await root.run(10)
    done += await root.work_until_stuck()
    assert 70 < done < 120
    assert root.chain.ether(ALICE.address) == done * reward_wei
    assert 0.9 * limit_wei < root.gas_wei <= limit_wei
    assert "the root's limit of 0.004eth per day" in root.explain(tasks[-1])

    root.submit(20, reward_wei)
    assert await root.work_until_stuck() == 0


@pytest.mark.slow
async def test_rest_of_the_daily_limit_pays_part_of_the_earned_rewards_after_a_price_rise(root: Root) -> None:
    root.configure(max_daily_gas_wei=10**16)
    root.submit(60)
    await root.run(3)
    assert root.work() == 60
    root.submit(60)
    root.chain.base_fee = 10 * GWEI
    await root.run(10)
    assert 30 * REWARD <= root.chain.ether(ALICE.address) < 60 * REWARD
    assert root.count_done(IntentKind.CREATE) == 60


# ── requesters' limits ────────────────────────────────────────────────────────────────────────────────────────────

GAS_WEI = 2 * 10**15


@pytest.fixture
def alice(root: Root) -> dict:
    """Return the arguments for submitting as a requester with a tiny allowance."""
    root.world.apply(SetAllowance(owner="alice", amount_wei=1000, gas_wei=GAS_WEI))
    return {"owner": "alice"}


@pytest.mark.slow
async def test_submitting_and_cancelling_cannot_exceed_the_requesters_gas(root: Root, alice) -> None:
    for _ in range(5):
        tasks = root.submit(20, 1, **alice)
        await root.run(4)
        root.world.cancel(*tasks, owner="alice")
        await root.run(4)
    assert GAS_WEI // 2 < root.gas_wei <= GAS_WEI

    (task,) = root.submit(1, 1, **alice)
    await root.run(1)
    assert "alice's limit of 0.002eth a day" in root.explain(task)
    assert root.world.condition_codes == set()
    root.submit(3, 1, owner="operator")
    assert root.work() == 3

    root.world.apply(SetAllowance(owner="alice", amount_wei=0, relative=True, gas_wei=2 * GAS_WEI))
    await root.run(1)
    assert root.work() == 1


@pytest.mark.parametrize("settle", list(Settle))
async def test_earned_rewards_are_paid_beyond_the_requesters_gas(root: Root, alice, settle) -> None:
    root.world.apply(SetAllowance(owner="alice", amount_wei=1000, gas_wei=1))
    root.submit(3, 7, settle=settle, **alice)
    assert root.work() == 3
    await root.run(8)
    assert root.chain.ether(ALICE.address) + root.chain.channel(ROOT, ALICE.address).locked_wei == 21

    (task,) = root.submit(1, 7, settle=settle, **alice)
    assert root.work() == 0
    assert "swarm-root keys allowance alice --gas" in root.explain(task)


@pytest.mark.slow
@pytest.mark.parametrize("owner", ["alice", "operator"])
async def test_wait_for_a_daily_limit_names_the_spent_gas_and_its_release(database: str, owner: str) -> None:
    root = Root(database)
    if owner == "alice":
        root.world.apply(SetAllowance(owner=owner, amount_wei=1000, gas_wei=GAS_WEI))
    else:
        root.configure(max_daily_gas_wei=GAS_WEI)
    root.submit(1, 1, owner=owner)
    assert await root.work_until_stuck() == 1
    root.world.advance(3600)
    tasks = root.submit(60, 1, owner=owner)
    await root.work_until_stuck()
    with root.world.engine.begin() as connection:
        oldest_at = connection.exec_driver_sql("SELECT min(at) FROM gas_charges").scalar()

    reason = root.explain(tasks[-1])

    assert parse_wei(re.search(r"(\S+) eth is spent", reason)[1] + "eth") == pytest.approx(root.gas_wei, rel=0.01)
    assert f"released at {format_time(oldest_at + DAY_S)}" in reason
    root.world.close()


@pytest.mark.slow
async def test_requesters_job_continues_the_next_day(root: Root, alice) -> None:
    root.submit(50, 1, **alice)
    done = []
    for _day in range(2):
        done.append(await root.work_until_stuck())
        assert root.gas_wei <= len(done) * GAS_WEI
        root.world.advance(DAY_S)
    assert done[0] > 25
    assert sum(done) == root.chain.ether(ALICE.address) == 50


async def test_small_allowance_funds_a_task_whose_gas_is_less_than_its_reward(root: Root) -> None:
    root.chain.base_fee = 15 * GWEI
    root.world.apply(SetAllowance(owner="bob", amount_wei=4 * REWARD))
    root.submit(1, 4 * REWARD, owner="bob")
    await root.run(2)
    assert root.work() == 1


async def test_allowance_above_the_fixed_amount_is_the_limit(root: Root, alice) -> None:
    root.world.apply(SetAllowance(owner="alice", amount_wei=ETHER, gas_wei=1))
    root.submit(5, 1, **alice)
    await root.run(2)
    assert root.count_done(IntentKind.CREATE) == 5
