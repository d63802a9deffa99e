"""The payment simulation's gas market: faults of the node and the wallet, and the bounds on what the root pays."""

from __future__ import annotations

import contextlib
from collections import Counter
from typing import TYPE_CHECKING

from harness.chain.evm import Transaction
from harness.chain.fake_chain import TIP, address_of
from rendezvous.chain.escrow import decode_event
from rendezvous.chain.gas_limits import DEFAULT_DAILY_WEI, DEFAULT_TRANSACTION_WEI
from rendezvous.chain.view import ChainAlertCode
from rendezvous.ledger.money.gas import DAY_S
from rendezvous.ledger.money.ops import TxState
from swarm.errors import RpcError

if TYPE_CHECKING:
    from harness.chain.simulation import Simulation
    from rendezvous.chain.round import Round
    from rendezvous.ledger.money.ops import Attempt

ROOT = address_of("root")
GWEI = 10**9
#: A requester whose rewards are far below their gas, and the gas that they may use in a day.
MISER = "miser"
MISER_GAS_WEI = 2 * 10**15
#: The arguments of contract events that state an amount of ether.
AMOUNTS = ("reward", "paid", "refunded", "amount", "returned")
FAULTS = [(3, "tips"), (3, "refuse"), (2, "resize_blocks"), (2, "drain"), (2, "congest"), (3, "revive")]


class Market:
    """The faults and checks of one run."""

    def __init__(self, simulation: Simulation) -> None:
        self.sim, self.chain, self.rng = simulation, simulation.chain, simulation.rng
        self.is_congested = self.is_calm = False
        #: The highest tip that the node has suggested or required since each nonce was first planned.
        self.highest_tips: dict[int, int] = {}
        #: The hashes of the root's attempts, and the last nonce that it has found final.
        self.stored: set[str] = set()
        self.final_nonce = -1

    # ── faults ────────────────────────────────────────────────────────────────────────────────────────────────────

    def tips(self) -> None:
        self.chain.tip = self.rng.choice((0, 10**6, TIP, TIP, 5 * GWEI))
        self.chain.min_tip = self.rng.choice((0, 0, 0, GWEI))
        self.chain.min_tip_message = f"transaction underpriced: gas tip cap 0, minimum needed {self.chain.min_tip}"
        self.highest_tips = {nonce: max(tip, self.market_tip) for nonce, tip in self.highest_tips.items()}

    def refuse(self) -> None:
        self.chain.fee_cap = self.rng.choice((10**24, 10**24, 10**18, 10**15))
        self.chain.data_gas = self.rng.choice((0, 0, 0, 400_000))
        self.chain.has_pool = self.rng.random() < 0.7
        self.chain.refusal = self.rng.choice((None, None, None, "txpool is full", "too many requests"))

    def resize_blocks(self) -> None:
        self.chain.block_gas = self.rng.choice((60_000_000, 60_000_000, 600_000, 200_000))

    def drain(self) -> None:
        wallet_wei = self.rng.choice((10**14, 2 * 10**15, 10**16, 10**21, 10**21))
        self.chain.give(ROOT, wallet_wei - self.chain.ether(ROOT))

    def congest(self) -> None:
        """Include nothing for a while, whatever the tip."""
        self.is_congested = not self.is_congested and self.rng.random() < 0.6

    def revive(self) -> None:
        """Put an earlier version of a transaction back in the mempool, as another node might."""
        first = max(self.final_nonce + 1, self.chain.nonce(ROOT))
        versions = [Transaction.read(bytes.fromhex(raw[2:])) for raw in self.sim.flaky_rpc.sent[-8:]]
        if versions := [tx for tx in versions if tx.nonce >= first and tx.hash in self.stored]:
            version = self.rng.choice(versions)
            for other in list(self.chain.pool.values()):
                if (other.sender, other.nonce) == (ROOT, version.nonce):
                    self.chain.drop(other.hash)
            with contextlib.suppress(RpcError):
                self.chain.send("0x" + version.raw.hex())

    def calm(self) -> None:
        """Return to normal conditions, except for the size of blocks."""
        chain = self.chain
        chain.tip, chain.min_tip, chain.fee_cap, chain.data_gas, chain.refusal = TIP, 0, 10**18, 0, None
        chain.block_gas = max(chain.block_gas, 600_000)
        self.highest_tips = {nonce: max(tip, TIP) for nonce, tip in self.highest_tips.items()}
        self.is_congested, self.is_calm = False, True

    def wait_for_limits(self, result: Round) -> None:
        """Once conditions are normal, let a day pass if only a daily limit holds up the work."""
        if not self.is_calm or result.progressed:
            return
        backlog = self.sim.sender.backlog
        is_idle = all(tx.state is TxState.FINAL for tx in backlog.transactions)
        is_paused = any(each.code is ChainAlertCode.GAS_LIMIT for each in result.conditions)
        if is_paused or (is_idle and any(each.owner == MISER and each.can_wait for each in backlog.queued)):
            self.sim.world.now += DAY_S

    # ── invariants ────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def market_tip(self) -> int:
        return max(self.chain.tip, self.chain.min_tip, 1)  # a replacement needs a tip above zero

    def check_attempt(self, nonce: int, attempt: Attempt) -> None:
        """Assert that a newly signed attempt is within the bounds on its tip, its fee and its cost."""
        tx, rules = Transaction.read(attempt.raw), self.sim.rules
        if attempt.number == 0:
            self.highest_tips[nonce] = self.market_tip
        max_tip = 3 * self.highest_tips[nonce]
        own = {tx_hash for (tx_hash,) in self.sim.world.rows("SELECT hash FROM attempts")}
        if any(
            (each.sender, each.nonce) == (ROOT, nonce) and each.hash not in own for each in self.chain.known.values()
        ):
            max_tip += -(-max_tip // 8)  # to outbid a transaction that the ledger does not have
        assert tx.tip <= max_tip, f"a tip of {tx.tip} exceeds {max_tip}"
        assert tx.max_fee <= rules.max_fee_wei
        if rules.max_transaction_gas_wei is not None:
            assert tx.gas * tx.max_fee <= rules.max_transaction_gas_wei
        elif not attempt.plan.is_economic:
            assert tx.gas * tx.max_fee <= DEFAULT_TRANSACTION_WEI
        self.stored.add(tx.hash)

    def check_spending(self, miser_tasks: set[bytes]) -> None:
        """Assert from the chain's receipts that the day's gas is within the limits.

        Args:
            miser_tasks: The contract's IDs of the miser's tasks that earned nothing.
        """
        spent: Counter[str] = Counter()
        for block in self.chain.blocks:
            for tx_hash in self.stored.intersection(block.transactions):
                receipt = block.receipts[tx_hash]
                fee_wei = int(receipt["gasUsed"], 16) * int(receipt["effectiveGasPrice"], 16)
                events = [decode_event(log).args for log in block.logs if log["transactionHash"] == tx_hash]
                tasks = [args["taskId"] for args in events if "taskId" in args]
                spent["total"] += fee_wei
                spent[MISER] += fee_wei * len(miser_tasks.intersection(tasks)) // max(1, len(tasks))
                moved_wei = sum(args.get(name, 0) for args in events for name in AMOUNTS)
                if events and moved_wei < GWEI:
                    spent["uneconomic"] += fee_wei
        assert spent[MISER] <= MISER_GAS_WEI
        if self.sim.rules.max_daily_gas_wei is None:
            assert spent["uneconomic"] <= DEFAULT_DAILY_WEI
        else:
            assert spent["total"] <= self.sim.rules.max_daily_gas_wei
