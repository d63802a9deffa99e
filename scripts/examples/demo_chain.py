"""The demo's chain: a Hardhat node that mines a block every second, with the escrow contract deployed.

The node runs on loopback, using the project's pinned Node.js and packages. ``swarm-root wallet new`` creates the root's
key. One of Hardhat's unlocked accounts deploys the contract and funds that key.
"""

from __future__ import annotations

import os
import secrets
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import attrs
import httpx
from eth_utils.address import to_checksum_address

from rendezvous.chain import escrow
from rendezvous.chain.escrow import TaskState
from swarm.eth import calldata
from swarm.eth.vouchers import chain_task_id
from swarm.model import Address, TaskId, Wei
from swarm.wire import TaskView

PROJECT = Path(__file__).resolve().parents[2]
BLOCK_MS = 1_000
#: Two confirmations are enough, because this chain has one miner and no forks.
FINALITY = "2"
#: A local node has no quota, so redemptions can appear at once.
RPC_INTERVAL = "2s"
REWARD_WEI = 10**15
#: Plenty for experiments after the demo.
INITIAL_BALANCE_WEI = 100 * 10**18
EXIT_DELAY_S = 3_600
RPC_TIMEOUT_S = 10.0


class ChainError(Exception):
    """An RPC call failed, or the chain does not match the ledger."""


@attrs.frozen(kw_only=True)
class DemoChain:
    """A running chain with its escrow contract and payer."""

    url: str
    contract: Address
    payer: Address
    passphrase_file: Path
    _http: httpx.Client

    @property
    def options(self) -> tuple[str, ...]:
        """The ``swarm-root run`` options that enable payments."""
        secret = ("--passphrase-file", str(self.passphrase_file))
        timing = ("--finality", FINALITY, "--rpc-interval", RPC_INTERVAL)
        return ("--rpc", self.url, "--contract", self.contract, *secret, *timing)

    def check(self, tasks: Iterable[TaskView], payouts: dict[Address, int]) -> None:
        """Check that the chain matches the ledger exactly.

        Args:
            tasks: the settled tasks, from the ledger.
            payouts: the number of completed tasks per payout address.

        Raises:
            ChainError: they differ.
        """
        refunded = 0
        for task in tasks:
            state = self._task(task.id).state
            if state is not (TaskState.PAID if task.paid else TaskState.FAILED):
                raise ChainError(f"task {task.id} is {state.name.lower()} in the contract")
            refunded += state is TaskState.FAILED
        for address, completed in payouts.items():
            if (balance_wei := self.read_balance(address)) != completed * REWARD_WEI:
                raise ChainError(f"{address} completed {completed} tasks and has {balance_wei} wei")
        free_wei = escrow.decode_balance(self._read(calldata.balance_call(self.payer)))
        held_wei = self.read_balance(self.contract)
        # Nothing may remain in escrow. The root may have spent a refund on later tasks.
        if free_wei != held_wei or free_wei > refunded * REWARD_WEI:
            raise ChainError(f"the contract holds {held_wei} wei, {free_wei} of them free; {refunded} were refunded")

    def read_balance(self, address: Address) -> Wei:
        return int(call(self._http, "eth_getBalance", address, "latest"), 16)

    def _task(self, task: TaskId) -> escrow.ChainTask:
        return escrow.decode_task(self._read(calldata.task_call(self.payer, chain_task_id(task, 1))))

    def _read(self, data: bytes) -> str:
        return str(call(self._http, "eth_call", {"to": self.contract, "data": "0x" + data.hex()}, "latest"))


def call(http: httpx.Client, method: str, *params: Any) -> Any:
    """Make a JSON-RPC call.

    Raises:
        ChainError: the node returned an error.
    """
    response = http.post("/", json={"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).json()
    if "error" in response:
        raise ChainError(f"{method}: {response['error'].get('message')}")
    return response["result"]


def find_node() -> str:
    """Return the path of Node.js, installing Hardhat if necessary."""
    environment = {**os.environ, "SWARM_VENV": sys.prefix}
    return subprocess.check_output([PROJECT / "scripts/contract/setup"], env=environment, text=True).strip()


def node_command(node: str, port: int) -> tuple[str, ...]:
    """Return the node's command line. It runs Node.js directly, so that signals reach the node and not a wrapper."""
    cli = PROJECT / "node_modules/hardhat/dist/src/cli.js"
    return (node, str(cli), "node", "--hostname", "127.0.0.1", "--port", str(port))


def is_node_up(http: httpx.Client) -> bool:
    try:
        call(http, "eth_chainId")
    except httpx.HTTPError:
        return False
    return True


def open_chain(
    port: int, *, root: Path, run: Callable[..., str], wait_for_node: Callable[[httpx.Client], object]
) -> DemoChain:
    """Create the root's wallet, deploy the contract and start mining every second.

    Args:
        port: the node's port.
        root: the root's data directory, which is created.
        run: runs a command and returns its output.
        wait_for_node: blocks until the node responds.
    """
    passphrase_file = root.with_name("passphrase")
    descriptor = os.open(passphrase_file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with open(descriptor, "w") as file:
        file.write(secrets.token_urlsafe(24) + "\n")
    payer = run("swarm-root", "wallet", "new", "--data", str(root), "--passphrase-file", str(passphrase_file))
    url = f"http://127.0.0.1:{port}"
    http = httpx.Client(base_url=url, timeout=RPC_TIMEOUT_S, trust_env=False)
    wait_for_node(http)
    deployer = call(http, "eth_accounts")[0]
    code = "0x" + escrow.deploy_data(exit_delay_s=EXIT_DELAY_S).hex()
    deployed = call(http, "eth_sendTransaction", {"from": deployer, "data": code})
    call(http, "eth_sendTransaction", {"from": deployer, "to": payer, "value": hex(INITIAL_BALANCE_WEI)})
    contract = to_checksum_address(call(http, "eth_getTransactionReceipt", deployed)["contractAddress"])
    call(http, "evm_setAutomine", False)
    call(http, "evm_setIntervalMining", BLOCK_MS)
    return DemoChain(url=url, contract=contract, payer=payer, passphrase_file=passphrase_file, http=http)
