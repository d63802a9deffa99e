"""A Hardhat chain with a funded payer, for roots that run as real processes."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import attrs
from eth_account import Account

from harness.services.hardhat import Chain, Hardhat, fresh_chain
from rendezvous.chain.escrow import TaskState, decode_task
from rendezvous.chain.rpc import open_rpc
from swarm.eth.calldata import task_call
from swarm.eth.vouchers import chain_task_id

REWARD = 10**15
BLOCK_MS = 200


@attrs.frozen
class Paid:
    """A chain, and the options that connect a root to it."""

    url: str
    chain: Chain
    options: tuple[str, ...]

    def ask(self, method: str, *params: Any) -> Any:
        """Make a JSON-RPC call."""

        async def call() -> Any:
            async with open_rpc(self.url) as rpc:
                return await rpc.call(method, *params)

        return asyncio.run(call())

    def state(self, task: str, generation: int = 1) -> TaskState:
        """Return a task's state in the contract."""
        data = task_call(self.chain.signer.address, chain_task_id(task, generation))
        return decode_task(self.ask("eth_call", {"to": self.chain.contract, "data": "0x" + data.hex()}, "latest")).state

    def mentions(self, transaction: str, value: bytes) -> bool:
        """Return True if a transaction emitted an event with this indexed value."""
        logs = self.ask("eth_getTransactionReceipt", transaction)["logs"]
        return any("0x" + value.rjust(32, b"\0").hex() in log["topics"] for log in logs)

    def ether(self, address: str) -> int:
        """Return an account's balance in wei."""
        return int(self.ask("eth_getBalance", address, "latest"), 16)


@contextmanager
def paying_on(hardhat: Hardhat, directory: Path, *, exit_delay_s: int = 3600) -> Iterator[Paid]:
    """Deploy a contract, create a payer and enable interval mining."""

    async def set_up() -> Chain:
        async with open_rpc(hardhat.url) as rpc:
            chain = await fresh_chain(rpc, exit_delay_s=exit_delay_s)
            await rpc.call("evm_setAutomine", False)
            await rpc.call("evm_setIntervalMining", BLOCK_MS)
            return chain

    async def tear_down() -> None:
        async with open_rpc(hardhat.url) as rpc:
            await rpc.call("evm_setIntervalMining", 0)
            await rpc.call("evm_setAutomine", True)

    chain = asyncio.run(set_up())
    keystore, passphrase = directory / "payer.json", directory / "passphrase"
    keystore.write_text(json.dumps(Account.encrypt(chain.key, "correct horse", iterations=2)))
    passphrase.write_text("correct horse\n")
    for file in (keystore, passphrase):
        file.chmod(0o600)
    options = ("--rpc", hardhat.url, "--contract", chain.contract, "--chain-key", str(keystore))
    more = (
        "--passphrase-file",
        str(passphrase),
        "--finality",
        "2",
        "--rpc-interval",
        "1s",
        "--host-rate",
        "0",
        "--p2p",
        "off",
    )
    yield Paid(hardhat.url, chain, (*options, *more))
    asyncio.run(tear_down())
