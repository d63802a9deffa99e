"""A deterministic simulation of a paid swarm with an unreliable chain and a crashing root.

It uses virtual time and one random generator, so a seed reproduces a run exactly. The ledger, outbox and contract are
real, and ``FakeChain`` provides the node and mempool. A run injects failures, lets the system recover, and then
compares the ledger with the chain.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from uuid import UUID

import structlog
from sqlalchemy import text

from harness.chain.crashing_ledger import CrashingLedger
from harness.chain.failures import FlakyRpc, Killed
from harness.chain.fake_chain import CHAIN_ID, CONTRACT, FakeChain, address_of, signer_of
from harness.chain.holders import Holders
from harness.chain.market import FAULTS, MISER, MISER_GAS_WEI, Market
from harness.chain.pay_world import WorldLedger
from harness.chain.planted import Bug, plant
from harness.ledger import World, new_task
from rendezvous.chain import escrow
from rendezvous.chain.audit import Auditor
from rendezvous.chain.channels import ChannelFollower
from rendezvous.chain.compose import chain_task
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.escrow import TaskState
from rendezvous.chain.finality import Finality
from rendezvous.chain.outbox import Outbox
from rendezvous.chain.sender_journal import SenderLost
from rendezvous.chain.view import OutboxRules
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LeaseRef
from rendezvous.ledger.money.ops import (
    AddIntent,
    ClaimSender,
    Finalized,
    Intent,
    IntentKind,
    IntentState,
    ResumeSender,
    RetryParked,
    Sender,
    Signed,
)
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.money.tally import Sums, Tally
from rendezvous.ledger.money.totals import read_totals
from rendezvous.ledger.settings import LedgerSettings
from swarm.errors import RpcError, RpcUnreachable
from swarm.eth.vouchers import chain_task_id
from swarm.ipfs.cid import raw_cid
from swarm.model import TERMINAL, Settle, Status, TaskId

ROOT = address_of("root")
ETHER = 10**18
REWARDS = (10**15, 2 * 10**15, 7)
#: Bytecode that rejects ether, so that payments are credited to the account's escrow balance.
REJECTS = bytes.fromhex("60006000fd")
#: Recovery steps allowed. A failed intent waits for minutes, which is many blocks.
MAX_RECOVERY_STEPS = 80
#: Find a raw transaction, and the nonces of any live duplicates of its payload.
SENT = text(
    "SELECT t.nonce, t.state, (SELECT group_concat(other.nonce) FROM transactions other "
    "WHERE other.data = t.data AND length(t.data) > 4 AND other.nonce <> t.nonce "
    "AND other.state NOT IN ('reverted', 'abandoned') "
    # A channel may get an identical top-up or payout once the previous one is final.
    "AND (substr(t.data, 1, 4) NOT IN (:fund, :payout) OR other.state NOT IN ('final', 'buried'))) AS others "
    "FROM attempts a JOIN transactions t ON t.sender = a.sender AND t.nonce = a.nonce WHERE a.raw = :raw"
)
#: Count the tasks whose on_chain, paid or refunded mark disagrees with their intents.
WRONG_FLAGS = text(
    """
    WITH done AS (SELECT kind, key FROM intents WHERE task IS NOT NULL AND state = 'done'),
    shown AS (
        SELECT t.on_chain, t.paid, t.refunded, t.id || ':' || t.funding_generation AS key
        FROM tasks t JOIN jobs j ON j.n = t.job WHERE j.settle IS NOT 'channel'
    )
    SELECT
        sum((on_chain IS NOT NULL) <> (key IN (SELECT key FROM done WHERE kind = 'create'))),
        sum((paid IS NOT NULL) <> (key IN (SELECT key FROM done WHERE kind = 'complete'))),
        sum((refunded IS NOT NULL) <> (key IN (SELECT key FROM done WHERE kind = 'fail')))
    FROM shown
    """
)
#: Rounds in which the outbox may keep making progress without a new block.
MAX_ROUNDS = 50


class Simulation:
    """One simulation run.

    Args:
        seed: The random seed.
        directory: The directory for the ledger.
        trace: A callback that receives one line per step, for debugging a seed.
        bug: A bug to inject into the outbox.
    """

    def __init__(
        self, seed: int, directory: Path, *, trace: Callable[[str], None] | None = None, bug: Bug | None = None
    ) -> None:
        self.rng = random.Random(seed)
        self.trace = trace or (lambda _line: None)
        self.counts: Counter[str] = Counter()
        rng = self.rng
        self.world = World(directory / "ledger.sqlite", LedgerSettings(host_rate_per_s=0, payer=ROOT))
        self.outbox_class = plant(bug)
        self.chain = FakeChain(random.Random(rng.random()))
        self.chain.give(ROOT, (1000 if rng.random() < 0.9 else 1) * ETHER)
        self.flaky_rpc = FlakyRpc(self.chain)
        self.flaky_rpc.watch = self.check_sent
        self.rules = OutboxRules(
            finality_blocks=rng.randint(1, 4),
            watch_blocks=rng.randint(4, 12),
            watch_s=0.0,
            stuck_blocks=rng.randint(1, 4),
            max_fee_wei=rng.choice((20, 100)) * 10**9,
            max_in_flight=rng.randint(1, 6),
            linger_s=rng.choice((0.0, 1.0, 20.0)),
            foreign_nonce_grace_s=rng.choice((0.0, 30.0)),
            finalized_tag=rng.random() < 0.3,
            stuck_s=rng.choice((0.0, 30.0)),
            max_transaction_gas_wei=rng.choice((None, None, 2 * 10**16)),
            max_daily_gas_wei=rng.choice((None, None, 2 * 10**16)),
        )
        if self.rules.finalized_tag and rng.random() < 0.7:  # otherwise the node has no finalized tag
            self.chain.finality_blocks = rng.randint(2, 12)
        #: If set, some jobs pay with vouchers, which are redeemed without the root.
        self.uses_channels = rng.random() < 0.4
        self.holders = Holders(self.chain, self.world, signer_of("root"))
        self.workers = [WorkerRef(address_of(f"worker-{n}"), f"instance-{n}") for n in range(rng.randint(1, 20))]
        for worker in self.workers:
            if rng.random() < 0.15:
                self.chain.put_code(worker.address, REJECTS)
        self.tasks: list[TaskId] = []
        self.max_tasks = rng.randint(5, 300) if rng.random() < 0.2 else rng.randint(5, 60)
        self.leases: list[tuple[WorkerRef, LeaseRef]] = []
        self.sender: Outbox | None = None
        self.follower: ChannelFollower | None = None
        self.paused: list[Outbox] = []
        self.ledger = CrashingLedger(self)
        self.foreign = rng.random() < 0.3
        window = rng.randint(3, 40)
        self.auditor = Auditor(
            WorldLedger(self.world),
            PayerOnChain(self.chain, CONTRACT, ROOT, Finality(self.rules), max_blocks=window),
        )
        self.deposits = 0
        self.market = Market(self)
        self.miser_tasks: list[TaskId] = []
        self.world.apply(SetAllowance(owner=MISER, amount_wei=10**6, gas_wei=MISER_GAS_WEI))
        self.tally = Tally(range_size=7, batch_size=10)

    def run(self) -> None:
        """Inject failures, recover, and check the invariants."""
        with structlog.testing.capture_logs():
            try:
                asyncio.run(self._run())
            finally:
                self.world.close()

    def list_actions(self) -> list[tuple[float, str]]:
        """Return the weight and name of each possible step."""
        return [
            (8, "submit"),
            (10, "claim"),
            (12, "finish"),
            (3, "cancel"),
            (2, "replay"),
            (8, "wait"),
            (40, "round"),
            (24, "mine"),
            (9, "reorg"),
            (4, "drop"),
            (4, "fees"),
            (2, "restart"),
            (1, "wake_paused"),
            (2, "outage"),
            (2, "lag"),
            (1, "money"),
            (1, "audit"),
            (3 if self.foreign else 0, "foreign"),
            (12 if self.uses_channels else 0, "follow"),
            (8 if self.uses_channels else 0, "redeem"),
            (sum(weight for weight, _ in FAULTS), "market"),
        ]

    async def _run(self) -> None:
        for _ in range(3):
            self.chain.mine()
        weights, names = zip(*self.list_actions(), strict=True)
        for step in range(self.rng.randint(100, 350)):
            name = self.rng.choices(names, weights)[0]
            self.counts[name] += 1
            self.trace(f"{self.world.now:.0f} block {self.chain.head.number}: {name}")
            await getattr(self, f"do_{name}")()
            self.check_flags_now()
            if step % 8 == 0:
                self.check_totals()
        self.check_gas()
        self.market.calm()
        await self.heal()
        await self.check()

    # ── actions ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def do_submit(self) -> None:
        amount = min(self.rng.randint(1, 12), self.max_tasks - len(self.tasks))
        if amount > 0:
            ids = [str(UUID(int=self.rng.getrandbits(128))) for _ in range(amount + 1)]
            is_miser = self.rng.random() < 0.3
            self.miser_tasks += ids[1:] if is_miser else []
            self.tasks += self.world.submit(
                *(
                    new_task(
                        id=task,
                        dedupe_key=task,
                        reward_wei=7 if is_miser else self.rng.choice(REWARDS),
                        expires_in_s=self.rng.choice((600.0, 604_800.0)),
                        max_attempts=2,
                    )
                    for task in ids[1:]
                ),
                job=ids[0],
                owner=MISER if is_miser else "owner",
                settle=Settle.CHANNEL if self.uses_channels and self.rng.random() < 0.6 else Settle.TASK,
            )

    async def do_claim(self) -> None:
        worker = self.rng.choice(self.workers)
        self.leases += [(worker, lease) for lease in self.world.claim(worker, want=self.rng.randint(1, 8))]

    async def do_finish(self) -> None:
        for _ in range(self.rng.randint(1, 8)):
            if self.leases:
                self.finish_one()

    def finish_one(self) -> None:
        worker, lease = self.leases.pop(self.rng.randrange(len(self.leases)))
        roll = self.rng.random()
        if roll < 0.75:
            self.world.complete(worker, lease, cid=raw_cid(lease.task.encode()))
        elif roll < 0.9:
            self.world.fail(worker, lease, reason=self.rng.choice(("http_4xx", "timeout")))

    async def do_cancel(self) -> None:
        if self.tasks:
            self.world.cancel(*self.rng.sample(self.tasks, min(3, len(self.tasks))), owner=None)

    async def do_replay(self) -> None:
        if self.tasks:
            self.world.replay(*self.rng.sample(self.tasks, min(6, len(self.tasks))), owner=None)

    async def do_wait(self) -> None:
        self.world.advance(self.rng.choice((1.0, 5.0, 30.0, 100.0)))

    async def do_mine(self) -> None:
        for _ in range(self.rng.randint(1, 3)):
            share = 1.0 if self.market.is_congested else 0.2
            skip = frozenset(tx_hash for tx_hash in self.chain.pool if self.rng.random() < share)
            self.chain.mine(skip=skip)

    async def do_reorg(self) -> None:
        depth = self.rng.randint(1, self.rules.finality_blocks)
        if self.rng.random() < 0.3:  # deeper than the confirmation depth
            depth += self.rng.randint(1, self.rules.watch_blocks)
        depth = self.limit_reorg(depth)
        self.chain.reorg(depth, drop_rate=self.rng.choice((0.0, 0.5)))
        for _ in range(self.rng.randint(0, depth + 1)):
            self.chain.mine(skip=frozenset(tx_hash for tx_hash in self.chain.pool if self.rng.random() < 0.5))

    def limit_reorg(self, depth: int) -> int:
        """Keep the anchor, because a chain without it counts as another chain and stops payments."""
        row = MoneyReader(self.world.reader).sender(ROOT)
        return depth if row is None else min(depth, self.chain.head.number - row.anchor_number)

    async def do_drop(self) -> None:
        if self.chain.pool:
            self.chain.drop(self.rng.choice(sorted(self.chain.pool)))

    async def do_fees(self) -> None:
        self.chain.base_fee = self.rng.choice((1, 10**9, 5 * 10**9, 30 * 10**9, 200 * 10**9))

    async def do_market(self) -> None:
        weights, names = zip(*FAULTS, strict=True)
        (name,) = self.rng.choices(names, weights)
        self.trace(f"  {name}")
        getattr(self.market, name)()

    async def do_outage(self) -> None:
        self.chain.down = not self.chain.down and self.rng.random() < 0.3

    async def do_lag(self) -> None:
        self.chain.lag = self.rng.choice((0, 0, 1, 3)) if self.rules.foreign_nonce_grace_s else 0

    async def do_restart(self) -> None:
        self.restart()

    def restart(self) -> None:
        """Restart the root. The old outbox is kept, to simulate a process that was only paused."""
        if self.sender is not None and len(self.paused) < 3:
            self.paused.append(self.sender)
        self.sender = self.follower = None
        self.world.core._abandon()  # reset the transaction and caches; reopening would take 0.3 s

    async def do_wake_paused(self) -> None:
        """Resume a stale sender, which must not sign or write anything."""
        if not self.paused or self.sender is None:
            return
        sent = len(self.flaky_rpc.sent)
        with contextlib.suppress(SenderLost, RpcUnreachable):
            await self.paused.pop().round()
            raise AssertionError("a sender with a stale epoch completed a round")
        assert len(self.flaky_rpc.sent) == sent, "a sender with a stale epoch sent a transaction"

    async def do_money(self) -> None:
        self.deposits += 1
        kind = self.rng.choice((IntentKind.DEPOSIT, IntentKind.WITHDRAW))
        self.world.apply(
            AddIntent(
                kind=kind,
                key=f"money-{self.deposits}",
                sender=ROOT,
                amount_wei=self.rng.choice(REWARDS) + self.deposits,  # keeps the payloads distinct
                payee=address_of("bank"),
            )
        )

    async def do_follow(self) -> None:
        with contextlib.suppress(RpcError, RpcUnreachable):
            await self.follow()

    async def follow(self) -> None:
        """Refresh the channels from the chain, as the reconciler does in each sweep."""
        if self.follower is None or self.rng.random() < 0.1:  # simulates the hourly full refresh
            self.follower = ChannelFollower(WorldLedger(self.world), self.on_chain())
        await self.follower.follow()

    async def do_redeem(self) -> None:
        """Redeem a random worker's voucher, which may be outdated."""
        self.holders.redeem_any(self.rng.choice(self.workers).address, self.rng)

    async def do_audit(self) -> None:
        """Run an audit. Reorgs can cause temporary discrepancies, so only the last audit must pass."""
        with contextlib.suppress(RpcError, RpcUnreachable):
            await self.auditor.audit()

    async def do_foreign(self) -> None:
        """Send a transaction with the root's key, bypassing the ledger."""
        signed = signer_of("root").sign_transaction(
            {
                "type": 2,
                "chainId": CHAIN_ID,
                "nonce": self.chain.nonce(ROOT),
                "to": address_of("stranger"),
                "data": "0x",
                "value": self.rng.randrange(100),
                "gas": 21_000,
                "maxFeePerGas": 10**12,
                "maxPriorityFeePerGas": 10**12,
            }
        )
        with contextlib.suppress(RpcError, RpcUnreachable):  # underpriced replacement, or an outage
            await self.chain.call("eth_sendRawTransaction", "0x" + signed.raw.hex())

    async def do_round(self) -> None:
        """Run an outbox round that may be interrupted at any point."""
        self.ledger.die = self.rng.choice((None,) * 12 + ("before", "after", "paused"))
        roll = self.rng.random()
        self.flaky_rpc.die_before_send = roll < 0.04
        self.flaky_rpc.die_after_send = 0.04 <= roll < 0.08
        self.flaky_rpc.silent_after_send = 0.08 <= roll < 0.12
        try:
            await self.one_round()
        except Killed:
            self.restart()
        except (RpcUnreachable, SenderLost):
            pass
        finally:
            self.ledger.die = None
            self.flaky_rpc.die_before_send = self.flaky_rpc.die_after_send = self.flaky_rpc.silent_after_send = False

    async def one_round(self) -> bool:
        """Run an outbox round, claiming the key first if needed."""
        if self.sender is None:
            if self.chain.down:
                raise RpcUnreachable("fake", "gone")
            self.sender = self.new_sender()
        result = await self.sender.round()
        self.trace(f"  {[condition.message for condition in result.conditions]}")
        self.market.wait_for_limits(result)
        return result.progressed

    def new_sender(self) -> Outbox:
        """Create the outbox of a new process."""
        return self.outbox_class(
            self.ledger,
            self.on_chain(),
            signer_of("root"),
            chain_id=CHAIN_ID,
            epoch=self.claim().epoch,
            rules=self.rules,
        )

    def on_chain(self) -> PayerOnChain:
        """Return contract queries that go through the failure injector."""
        return PayerOnChain(self.flaky_rpc, CONTRACT, ROOT, Finality(self.rules))

    def claim(self) -> Sender:
        """Claim the signing key, as a root does at startup."""
        anchor = self.chain.blocks[0]
        row = self.world.apply(
            ClaimSender(
                address=ROOT,
                holder="root",
                chain_id=CHAIN_ID,
                contract=CONTRACT,
                nonce=self.chain.nonce(ROOT),
                anchor_number=anchor.number,
                anchor_hash=anchor.hash,
                balance_wei=0,
            )
        )
        assert isinstance(row, Sender)
        return row

    # ── recovery ──────────────────────────────────────────────────────────────────────────────────────────────────

    async def heal(self) -> None:
        """Stop injecting failures and submitting work, and require all pending work to finish."""
        self.trace("healing")
        self.chain.down, self.chain.lag, self.chain.base_fee = False, 0, 10**9
        self.chain.give(ROOT, 1000 * ETHER)
        self.leases.clear()
        unfinished = [task for task in self.tasks if self.world.task(task).status not in TERMINAL]
        if unfinished:
            self.world.cancel(*unfinished, owner=None)
        for _ in range(3 * MAX_RECOVERY_STEPS):  # small blocks need many transactions, each of which must be final
            self.world.advance(60.0)
            await self.rounds()
            self.follower = None
            await self.follow()
            _, final = await Finality(self.rules).fetch_heights(self.chain)
            caught_up = all((each.seen_number or 0) <= final for each in MoneyReader(self.world.reader).channels(ROOT))
            row = MoneyReader(self.world.reader).sender(ROOT)
            if row is not None and row.stopped is not None:
                assert self.foreign or self.rules.foreign_nonce_grace_s == 0, row.stopped
                nonce = self.chain.nonce(ROOT)
                self.world.apply(ResumeSender(address=ROOT, next_nonce=nonce))
            self.world.apply(RetryParked(address=ROOT))
            self.chain.mine()
            if caught_up and self.is_idle():  # the chain has regrown past every block that the ledger recorded
                return
        raise AssertionError(f"unfinished intents: {[each for each in self.intents() if not is_finished(each)][:3]}")

    async def rounds(self) -> None:
        """Run outbox rounds until there is no progress."""
        for _ in range(MAX_ROUNDS):
            if not await self.one_round():
                return
        raise AssertionError("the outbox never becomes idle")

    def is_idle(self) -> bool:
        """Return True if all intents are finished and all transactions are final."""
        return all(is_finished(intent) for intent in self.intents()) and not self.world.value(
            "SELECT count(*) FROM transactions WHERE state IN ('signed', 'sent', 'mined', 'foreign')"
        )

    def intents(self) -> list[Intent]:
        return MoneyReader(self.world.reader).intents(ROOT)

    # ── invariants ────────────────────────────────────────────────────────────────────────────────────────────────

    def check_sent(self, raw: str) -> None:
        """Assert that a transaction was stored before being sent, and that no other live nonce has its payload."""
        with self.world.reading.connect() as connection:
            selectors = {"fund": escrow.call("fund", ())[:4], "payout": escrow.call("settleBatch", ())[:4]}
            rows = connection.execute(SENT, {"raw": bytes.fromhex(raw[2:]), **selectors}).all()
        assert len(rows) == 1, "a transaction was sent without being stored"
        nonce, state, others = rows[0]
        assert others is None, f"the payload of nonce {nonce} ({state}) is also in flight with nonce {others}"

    def check_signed(self, entry: Signed) -> None:
        """Assert that a settlement is signed only after its funding is final."""
        state = {(intent.kind.slot, intent.key): intent.state for intent in self.intents()}
        by_number = {intent.n: intent for intent in self.intents()}
        for item in entry.items:
            if item.kind in (IntentKind.COMPLETE, IntentKind.FAIL):
                assert state["create", by_number[item.n].key] is IntentState.DONE

    def check_gas(self) -> None:
        """Assert that gas stayed within its limits, unless the chain or the ledger lost a final transaction."""
        if any(self.counts[f"→ {event}"] for event in ("reorged though final", "restored", "rolled back")):
            return
        earned = {intent.key for intent in self.intents() if intent.kind is IntentKind.COMPLETE}
        unearned = [each for each in self.intents() if each.task in self.miser_tasks and each.key not in earned]
        self.market.check_spending({chain_task(intent) for intent in unearned})

    def is_final(self, nonce: int) -> bool:
        return self.world.value(f"SELECT state FROM transactions WHERE nonce = {int(nonce)}") == "final"  # noqa: S608

    def check_flags_now(self) -> None:
        """Assert that each task's marks match its intents. This holds after every step."""
        with self.world.reading.connect() as connection:
            wrong = connection.execute(WRONG_FLAGS).one()
        assert not any(wrong), f"tasks with an incorrect on_chain, paid or refunded mark: {wrong}"

    def check_finalized(self, entry: Finalized) -> None:
        """Assert that a recorded outcome comes from a final block."""
        final_blocks = self.chain.blocks[: max(0, len(self.chain.blocks) - self.rules.finality_blocks)]
        if self.rules.finalized_tag and self.chain.finality_blocks is not None:
            final_blocks = self.chain.blocks[: self.chain.finalized + 1]
        statuses = [
            block.receipts[hash_]["status"] == "0x1"
            for block in final_blocks
            for hash_ in block.transactions
            if (self.chain.known[hash_].sender, self.chain.known[hash_].nonce) == (ROOT, entry.nonce)
        ]
        assert statuses == [entry.ok], "an outcome was recorded before it was final"

    def check_totals(self) -> Sums:
        """Assert that the running totals equal those of a root that has just started."""
        sums = self.tally.update(self.world.reader)
        assert read_totals(self.world.reader, ROOT, sums=sums) == read_totals(self.world.reader, ROOT)
        return sums

    async def check_audit(self) -> None:
        report = await self.auditor.audit()
        assert report.differences == [], report.differences
        assert report.open_wei == 0
        assert report.balance_wei == self.chain.balance(ROOT)

    async def check(self) -> None:
        """Assert that the ledger and the chain agree exactly, and that each funding was settled once."""
        chain, intents = self.chain, self.intents()
        chain.check_solvent()
        events = [event for event in chain.events() if ROOT in (event.args.get("requester"), event.args.get("account"))]
        await self.check_audit()
        owed: Counter[str] = Counter()
        settled: Counter[str] = Counter()
        for intent in intents:
            if intent.kind is IntentKind.COMPLETE and intent.state is IntentState.DONE:
                owed[intent.payee or ""] += intent.amount_wei
            if intent.kind.slot == "settle" and intent.state is IntentState.DONE:
                settled[intent.key] += 1
        withdrawn = [event.args["amount"] for event in events if event.name == "Withdrawn"]
        assert sorted(withdrawn) == sorted(
            each.amount_wei for each in intents if each.kind is IntentKind.WITHDRAW and each.state is IntentState.DONE
        )
        sums = self.check_totals()
        for worker in self.workers:
            in_vouchers = MoneyReader(self.world.reader).channel(ROOT, worker.address)
            earned_wei = sums.get("paid_wei", worker.address) + sums.get("pending_wei", worker.address)
            assert earned_wei == owed[worker.address] + (in_vouchers.owed_wei if in_vouchers else 0)
            received_wei = chain.ether(worker.address) + chain.balance(worker.address)
            assert received_wei == owed[worker.address] + chain.channel(ROOT, worker.address).settled_wei
        fundings = [intent for intent in intents if intent.kind is IntentKind.CREATE]
        for funding in fundings:
            on_chain = chain.task(ROOT, chain_task_id(funding.task or "", funding.generation or 0)).state
            if funding.state is IntentState.DONE:
                assert settled[funding.key] == 1
            else:
                assert (funding.state, on_chain, settled[funding.key]) == (IntentState.VOID, TaskState.NONE, 0)
        assert sum(settled.values()) == sum(event.name == "TaskCreated" for event in events)
        self.check_flags({funding.key: funding for funding in fundings})
        if self.uses_channels:
            await self.check_vouchers()

    async def check_vouchers(self) -> None:
        """Assert that channel earnings can be redeemed in full, and that the ledger records the redemptions."""
        for worker in self.workers:
            self.holders.check(worker.address)
        self.chain.check_solvent()
        for _ in range(self.rules.finality_blocks + (self.chain.finality_blocks or 0)):
            self.chain.mine()
        await self.follow()
        for task in self.channel_tasks():
            view = self.world.task(task)
            done = view.status == Status.COMPLETED
            assert (view.on_chain is not None, view.paid is not None, view.refunded) == (done, done, None), view
        await self.check_audit()

    def channel_tasks(self) -> list[TaskId]:
        with self.world.reading.connect() as connection:
            rows = connection.execute(
                text("SELECT t.id FROM tasks t JOIN jobs j ON j.n = t.job WHERE j.settle = 'channel'")
            )
            return list(rows.scalars())

    def check_flags(self, fundings: dict[str, Intent]) -> None:
        """Assert that the marks shown to requesters match the chain."""
        channel = set(self.channel_tasks())
        for task in [each for each in self.tasks if each not in channel]:
            view, generation = self.world.task(task), self.world.row(task).funding_generation
            funded = fundings[f"{task}:{generation}"].state is IntentState.DONE
            paid, refunded = view.paid is not None, view.refunded is not None
            if view.status == Status.COMPLETED:
                assert (funded, paid, refunded) == (True, True, False), view
            else:
                assert (paid, refunded) == (False, funded), view
            assert (view.on_chain is not None) == funded, view
        paid_tasks = sum(self.world.task(task).paid is not None for task in self.tasks)
        self.counts["paid"] = paid_tasks


def is_finished(intent: Intent) -> bool:
    """Return True if an intent needs no more work. A withdrawal that exceeds the balance may wait forever."""
    return intent.state in (IntentState.DONE, IntentState.VOID) or intent.kind is IntentKind.WITHDRAW
