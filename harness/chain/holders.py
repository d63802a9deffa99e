"""Simulated workers that redeem vouchers through a relayer, without the root."""

from __future__ import annotations

import contextlib
import random

from harness.chain.fake_chain import CHAIN_ID, CONTRACT, FakeChain, address_of, signer_of
from harness.ledger import World
from rendezvous.chain.keys import LocalSigner
from rendezvous.ledger.money.reader import MoneyReader
from swarm.errors import RpcError
from swarm.eth.calldata import redeem_data
from swarm.eth.vouchers import Escrow, Voucher, compact_signature, voucher_digest

RELAYER = address_of("relayer")
#: Workers pick from this many recent vouchers. An older one pays less, and nothing is paid twice.
RECENT = 4


class Holders:
    """The voucher holders of one root.

    Args:
        chain: The chain. Workers are not affected by the lag or outages of the root's node.
        world: The root's ledger.
        root: The voucher signer.
    """

    def __init__(self, chain: FakeChain, world: World, root: LocalSigner) -> None:
        self._chain = chain
        self._world = world
        self._root = root
        self._vouchers: dict[str, list[tuple[Voucher, bytes]]] = {}
        chain.give(RELAYER, 10**18)

    def redeem_any(self, worker: str, rng: random.Random) -> None:
        """Redeem a random recent voucher, possibly the latest."""
        self._fetch_voucher(worker)
        if worker in self._vouchers:
            self.redeem(rng.choice(self._vouchers[worker][-RECENT:]))

    def check(self, worker: str) -> None:
        """Assert that a worker's earnings are covered, and are paid in full exactly once."""
        row, channel = MoneyReader(self._world.reader).channel(self._root.address, worker), self._channel_of(worker)
        if row is None:
            assert channel == (0, 0)
            return
        locked_wei, settled_wei = channel
        assert locked_wei + settled_wei >= row.owed_wei
        self._fetch_voucher(worker)
        last = self._vouchers[worker][-1]
        assert last[0].cumulative_wei == row.owed_wei
        before = self._total_wei(worker)
        for _ in range(2):
            self.redeem(last)
            self._chain.mine()
        assert self._total_wei(worker) - before == row.owed_wei - settled_wei
        assert self._channel_of(worker)[1] == row.owed_wei

    def _total_wei(self, worker: str) -> int:
        return self._chain.ether(worker) + self._chain.balance(worker)

    def _channel_of(self, worker: str) -> tuple[int, int]:
        found = self._chain.channel(self._root.address, worker)
        return found.locked_wei, found.settled_wei

    def _fetch_voucher(self, worker: str) -> None:
        """Obtain the voucher that the root would send in a poll response."""
        page = MoneyReader(self._world.reader).vouchers_since(self._root.address, worker, since_wei=0)
        signed = self._vouchers.get(worker, [])
        if page is None or (signed and signed[-1][0].cumulative_wei >= page.cumulative_wei):
            return
        voucher = Voucher(
            requester=self._root.address,
            worker=worker,
            cumulative_wei=page.cumulative_wei,
            tasks_root=page.tasks_root,
        )
        digest = voucher_digest(Escrow(chain_id=CHAIN_ID, address=CONTRACT), voucher)
        self._vouchers[worker] = [*signed, (voucher, compact_signature(self._root.sign_digest(digest)))]

    def redeem(self, signed: tuple[Voucher, bytes]) -> None:
        transaction = signer_of("relayer").sign_transaction(
            {
                "type": 2,
                "chainId": CHAIN_ID,
                "nonce": self._chain.nonce(RELAYER),
                "to": CONTRACT,
                "data": "0x" + redeem_data(*signed).hex(),
                "value": 0,
                "gas": 300_000,
                "maxFeePerGas": 10**12,
                "maxPriorityFeePerGas": 1,
            }
        )
        with contextlib.suppress(RpcError):  # another redemption is pending
            self._chain.send("0x" + transaction.raw.hex())
