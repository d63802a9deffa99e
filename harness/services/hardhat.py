"""A real Hardhat node on loopback, with a memory watchdog."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import attrs

from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.services.programs import find_program
from harness.tied import tied
from rendezvous.chain.escrow import deploy_data
from rendezvous.chain.keys import LocalSigner
from rendezvous.chain.rpc import Rpc

PROJECT = Path(__file__).resolve().parents[2]
#: A node stuck in a mining loop allocates 140 MB/s, so kill it before it exhausts the machine's memory.
MAX_MEMORY_BYTES = 2 * 1024**3
ETHER = 10**18


@attrs.frozen
class Hardhat:
    """A running node."""

    url: str
    process: subprocess.Popen[bytes]


def find_node() -> Path:
    return find_program("nodejs", "node", installer="scripts/contract/setup")


@contextmanager
def running_hardhat(port: int | None = None, *, host: str = "127.0.0.1") -> Iterator[Hardhat]:
    """Run a new automining chain until the context exits. By default it listens on a free port."""
    cli = PROJECT / "node_modules" / "hardhat" / "dist" / "src" / "cli.js"
    assert cli.exists(), f"{cli} not found: run scripts/contract/setup"
    port = port or free_port()
    process = subprocess.Popen(
        tied([find_node(), cli, "node", "--hostname", host, "--port", str(port)]),
        cwd=PROJECT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env={**os.environ, "HARDHAT_DISABLE_TELEMETRY_PROMPT": "true", "NO_COLOR": "1"},
    )
    url = f"http://{host}:{port}"
    stopped = threading.Event()
    threading.Thread(target=_watch_memory, args=(process, stopped), daemon=True).start()
    try:
        _wait_until_ready(url, process)
        yield Hardhat(url, process)
    finally:
        stopped.set()
        process.terminate()
        try:
            process.wait(10)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _watch_memory(process: subprocess.Popen[bytes], stopped: threading.Event) -> None:
    while not stopped.wait(0.5) and process.poll() is None:
        try:
            pages = int(Path(f"/proc/{process.pid}/statm").read_text().split()[1])
        except (OSError, IndexError):
            return
        if pages * os.sysconf("SC_PAGE_SIZE") > MAX_MEMORY_BYTES:
            process.kill()


def _wait_until_ready(url: str, process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + TEST_TIMEOUT_S
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "eth_chainId", "params": []}).encode()
    while time.monotonic() < deadline:
        assert process.poll() is None, "the node exited during startup"
        request = urllib.request.Request(url, data=body, headers={"Content-Type": "application/json"})  # noqa: S310
        try:
            with urllib.request.urlopen(request, timeout=2) as response:  # noqa: S310
                response.read()
                return
        except OSError:
            time.sleep(0.05)  # a real process: polled with a deadline
    raise AssertionError(f"no response from {url} within {TEST_TIMEOUT_S:.0f} s")


@attrs.frozen
class Chain:
    """A node with a new funded key and a new contract."""

    rpc: Rpc
    signer: LocalSigner
    key: bytes = attrs.field(repr=False)
    contract: str

    async def mine(self, blocks: int = 1) -> None:
        for _ in range(blocks):
            await self.rpc.call("evm_mine")

    async def automine(self, on: bool) -> None:
        await self.rpc.call("evm_setAutomine", on)

    async def head(self) -> int:
        """Return the latest block number."""
        return int(await self.rpc.call("eth_blockNumber"), 16)

    async def ether(self, address: str) -> int:
        return int(await self.rpc.call("eth_getBalance", address, "latest"), 16)


async def fresh_chain(rpc: Rpc, *, exit_delay_s: int = 3600) -> Chain:
    """Deploy a contract and fund a new key."""
    await rpc.call("evm_setAutomine", True)
    deployer = LocalSigner(secrets.token_bytes(32))
    key = secrets.token_bytes(32)
    signer = LocalSigner(key)
    for account in (deployer, signer):
        await rpc.call("hardhat_setBalance", account.address, hex(1_000 * ETHER))
    chain_id = int(await rpc.call("eth_chainId"), 16)
    signed = deployer.sign_transaction(
        {
            "type": 2,
            "chainId": chain_id,
            "nonce": 0,
            "data": "0x" + deploy_data(exit_delay_s=exit_delay_s).hex(),
            "value": 0,
            "gas": 5_000_000,
            "maxFeePerGas": 100 * 10**9,
            "maxPriorityFeePerGas": 10**9,
        }
    )
    await rpc.call("eth_sendRawTransaction", "0x" + signed.raw.hex())
    receipt: dict[str, Any] = await rpc.call("eth_getTransactionReceipt", signed.hash)
    assert receipt["status"] == "0x1"
    from eth_utils.address import to_checksum_address

    return Chain(rpc, signer, key, to_checksum_address(receipt["contractAddress"]))
