"""A test harness that combines a ledger, a chain and an outbox under a manual clock."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from harness.ledger import World
from rendezvous.chain import escrow
from rendezvous.chain.audit import Auditor
from rendezvous.chain.channels import ChannelFollower
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.escrow import ChainTask, TaskState
from rendezvous.chain.finality import Finality
from rendezvous.chain.keys import LocalSigner
from rendezvous.chain.outbox import Outbox
from rendezvous.chain.round import Round
from rendezvous.chain.rpc import Rpc
from rendezvous.chain.view import AlertCondition, ChainAlertCode, OutboxRules
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LeaseRef
from rendezvous.ledger.money.ops import ClaimSender, Intent, IntentState, Sender
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.settings import LedgerSettings
from swarm.eth import calldata
from swarm.eth.secp256k1 import derive_address
from swarm.eth.vouchers import Channel, chain_task_id
from swarm.ipfs.cid import raw_cid
from swarm.model import Status, TaskId
from swarm.wire import TaskView

#: Two confirmations, no batching delay, and no grace period for foreign nonces.
FAST_RULES = OutboxRules(
    finality_blocks=2, watch_blocks=8, watch_s=0.0, stuck_blocks=3, stuck_s=0.0, linger_s=0.0, foreign_nonce_grace_s=0.0
)
REWARD = 10**15


def worker(name: str) -> WorkerRef:
    """Return a worker whose address is derived from its name."""
    key = hashlib.sha256(name.encode()).digest()
    return WorkerRef(derive_address(key), f"{name}-instance")


ALICE, BOB = worker("alice"), worker("bob")


class WorldLedger:
    """An adapter that gives a ``World`` the async interface of ``Ledger``."""

    #: A single root has every role.
    cluster = SimpleNamespace(holds=lambda _role: True, exclusive=True)

    def __init__(self, world: World) -> None:
        self._world = world

    async def call(self, op: Any) -> Any:
        return self._world.apply(op)

    async def read(self, query: Callable[[LedgerReader], Any]) -> Any:
        return query(self._world.reader)

    read_durable = read

    def now(self) -> float:
        return self._world.now

    steady = now


class PayWorld(World):
    """One root's ledger and outbox."""

    def __init__(
        self,
        path: Path | str,
        rpc: Rpc,
        signer: LocalSigner,
        contract: str,
        *,
        chain_id: int,
        rules: OutboxRules = FAST_RULES,
    ) -> None:
        super().__init__(path, LedgerSettings(host_rate_per_s=0, payer=signer.address))
        self.rpc = rpc
        self.signer = signer
        self.contract = contract
        self.chain_id = chain_id
        self.rules = rules
        self.conditions: tuple[AlertCondition, ...] = ()
        self.sender: Outbox | None = None
        self.follower: ChannelFollower | None = None

    def on_chain(self, finality: Finality) -> PayerOnChain:
        return PayerOnChain(self.rpc, self.contract, self.signer.address, finality)

    async def claim_key(self, holder: str = "root") -> Sender:
        """Claim the signing key, as a root does at startup."""
        head = int(await self.rpc.call("eth_blockNumber"), 16)
        block = await self.rpc.call("eth_getBlockByNumber", hex(head), False)
        nonce = int(await self.rpc.call("eth_getTransactionCount", self.signer.address, "latest"), 16)
        row = self.apply(
            ClaimSender(
                address=self.signer.address,
                holder=holder,
                chain_id=self.chain_id,
                contract=self.contract,
                nonce=nonce,
                anchor_number=head,
                anchor_hash=block["hash"],
                balance_wei=await self.balance(),
            )
        )
        assert isinstance(row, Sender), row
        self.sender = Outbox(
            WorldLedger(self),
            self.on_chain(Finality(self.rules)),
            self.signer,
            chain_id=self.chain_id,
            epoch=row.epoch,
            rules=self.rules,
        )
        return row

    async def rounds(self, limit: int = 20) -> None:
        """Run outbox rounds until there is no progress."""
        if self.sender is None:
            await self.claim_key()
        assert self.sender is not None
        for _ in range(limit):
            result = await self.sender.round()
            self.conditions = result.conditions
            if not result.progressed:
                return

    async def one_round(self) -> Round:
        if self.sender is None:
            await self.claim_key()
        assert self.sender is not None
        result = await self.sender.round()
        self.conditions = result.conditions
        return result

    async def run_until_final(self, blocks: int = 3, times: int = 3) -> None:
        """Alternate outbox rounds and mining, so that pending transactions become final."""
        for _ in range(times):
            await self.rounds()
            for _ in range(blocks):
                await self.rpc.call("evm_mine")
        await self.rounds()

    # ── queries ───────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def condition_codes(self) -> set[ChainAlertCode]:
        """The codes of the last round's alert conditions."""
        return {condition.code for condition in self.conditions}

    def view(self, task: TaskId) -> TaskView:
        view = self.reader.task(task)
        assert view is not None
        return view

    def intents(self) -> list[Intent]:
        return MoneyReader(self.reader).intents(self.signer.address)

    async def chain_task(self, task: TaskId, generation: int = 1) -> ChainTask:
        data = calldata.task_call(self.signer.address, chain_task_id(task, generation))
        return escrow.decode_task(
            await self.rpc.call("eth_call", {"to": self.contract, "data": "0x" + data.hex()}, "latest")
        )

    async def balance(self) -> int:
        """Return the requester's free escrow balance."""
        data = "0x" + calldata.balance_call(self.signer.address).hex()
        result = await self.rpc.call("eth_call", {"to": self.contract, "data": data}, "latest")
        return escrow.decode_balance(result)

    async def channel(self, payee: str) -> Channel:
        data = "0x" + calldata.channel_call(self.signer.address, payee).hex()
        return escrow.decode_channel(await self.rpc.call("eth_call", {"to": self.contract, "data": data}, "latest"))

    async def follow(self) -> int:
        """Refresh the channels from the chain, as the reconciler does in each sweep."""
        if self.follower is None:
            self.follower = ChannelFollower(WorldLedger(self), self.on_chain(Finality(self.rules)))
        return await self.follower.follow()

    async def ether(self, address: str) -> int:
        return int(await self.rpc.call("eth_getBalance", address, "latest"), 16)

    # ── worker actions ────────────────────────────────────────────────────────────────────────────────────────────

    def claim_one(self, who: WorkerRef = ALICE) -> LeaseRef:
        (lease,) = self.claim(who)
        return lease

    def complete_one(self, lease: LeaseRef, who: WorkerRef = ALICE) -> None:
        assert self.complete(who, lease, cid=raw_cid(b"result")) is Status.COMPLETED

    def run_task(self, who: WorkerRef = ALICE, content: bytes = b"result") -> TaskId:
        """Claim the next task and complete it."""
        lease = self.claim_one(who)
        assert self.complete(who, lease, cid=raw_cid(content)) is Status.COMPLETED
        return lease.task

    def fail_task(self, who: WorkerRef = ALICE) -> TaskId:
        """Claim the next task and fail it permanently."""
        (lease,) = self.claim(who)
        assert self.fail(who, lease, reason="http_4xx") is Status.FAILED
        return lease.task


async def assert_reconciled(world: PayWorld, *, all_settled: bool = True) -> None:
    """Assert that the audit passes, that the contract is solvent, and that each funding was settled exactly once."""
    auditor = Auditor(WorldLedger(world), world.on_chain(Finality(OutboxRules(finality_blocks=0))))
    report = await auditor.audit()
    assert report.differences == []
    intents = world.intents()
    channels = MoneyReader(world.reader).channels(world.signer.address)
    locked = [await world.channel(row.payee) for row in channels]
    contract_wei = await world.ether(world.contract)
    assert contract_wei == report.open_wei + report.balance_wei + sum(row.locked_wei for row in locked)
    by_key: dict[str, list[Intent]] = {}
    for intent in intents:
        if intent.task is not None:
            by_key.setdefault(intent.key, []).append(intent)
    for key, pair in by_key.items():
        funding = [intent for intent in pair if intent.kind.slot == "create"]
        settling = [intent for intent in pair if intent.kind.slot == "settle"]
        assert len(funding) == 1, key
        assert len(settling) <= 1, key
        if not all_settled:
            continue
        if funding[0].state is IntentState.DONE:
            assert [row.state for row in settling] == [IntentState.DONE], (key, settling)
        else:
            assert funding[0].state in (IntentState.VOID, IntentState.PARKED), (key, funding)
        for row in pair:
            if row.task is None or row.generation is None:
                continue
            state = (await world.chain_task(row.task, row.generation)).state
            expected: dict[Any, TaskState] = {"complete": TaskState.PAID, "fail": TaskState.FAILED}
            if settling and settling[0].state is IntentState.DONE:
                assert state is expected[settling[0].kind.value], key
