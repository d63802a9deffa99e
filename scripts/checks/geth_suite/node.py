"""A private geth chain on loopback, with a funded payer."""

from __future__ import annotations

import functools
import json
import secrets
import subprocess
from collections.abc import Iterator
from typing import Any, Final

import attrs
import httpx
from eth_account import Account
from eth_account.signers.local import LocalAccount
from eth_utils.address import to_checksum_address

from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene, until
from rendezvous.chain.escrow import deploy_data

GWEI: Final = 10**9
ETHER: Final = 10**18
BLOCK_S: Final = 2
#: Not geth's default of 1337, on which the root treats every block as final.
CHAIN_ID: Final = 424_242
#: Base's minimum. It falls further while blocks are empty.
BASE_FEE_WEI: Final = 5 * GWEI // 1000
_EXIT_DELAY_S: Final = 3_600


@attrs.frozen(kw_only=True)
class Genesis:
    """The initial state of a chain.

    Args:
        wallet_wei: The payer's balance.
        gas_limit: The block gas limit.
        has_amsterdam: Use Amsterdam's rules, which make storage dearer and let its gas exceed the transaction cap.
    """

    wallet_wei: int = 100 * ETHER
    gas_limit: int = 32_000_000
    has_amsterdam: bool = False


@functools.cache
def _dump_genesis() -> str:
    return subprocess.run(["geth", "--dev", "dumpgenesis"], capture_output=True, text=True, check=True).stdout


class Geth:
    """A node that runs until its scene ends. Create it in the main thread."""

    def __init__(self, scene: Scene, genesis: Genesis) -> None:
        self.payer: LocalAccount = Account.from_key(secrets.token_bytes(32))
        #: The sum of the payer's initial balance and its refills.
        self.funded_wei = genesis.wallet_wei
        self.bank: LocalAccount = Account.from_key(secrets.token_bytes(32))
        file = scene.directory / "genesis.json"
        file.write_text(json.dumps(self._build_genesis(genesis)))
        geth = ["geth", "--datadir", str(scene.directory / "geth")]
        subprocess.run([*geth, "init", str(file)], capture_output=True, check=True)
        port, gas_limit = free_port(), str(genesis.gas_limit)
        mining = ["--dev", "--dev.period", str(BLOCK_S), "--dev.gaslimit", gas_limit, "--miner.gaslimit", gas_limit]
        listening = ["--http", "--http.addr", "127.0.0.1", "--http.port", str(port), "--ipcdisable"]
        self._process = scene.start("geth", [*geth, *mining, *listening, "--cache", "64"])
        self._http = scene.closing.enter_context(
            httpx.Client(base_url=f"http://127.0.0.1:{port}", trust_env=False, timeout=TEST_TIMEOUT_S)
        )

    def _build_genesis(self, genesis: Genesis) -> dict[str, Any]:
        state: dict[str, Any] = json.loads(_dump_genesis())
        state["config"]["chainId"] = CHAIN_ID
        state["config"]["bogotaTime"] = None  # ``geth --dev`` enables forks ahead of mainnet
        state["config"]["amsterdamTime"] = 0 if genesis.has_amsterdam else None
        state["gasLimit"] = hex(genesis.gas_limit)
        state["baseFeePerGas"] = hex(BASE_FEE_WEI)
        state["alloc"][self.payer.address] = {"balance": hex(genesis.wallet_wei)}
        state["alloc"][self.bank.address] = {"balance": hex(1_000 * ETHER)}
        return state

    def post(self, body: Any) -> Any:
        """Send a JSON-RPC request or batch, and return the response."""
        return self._http.post("/", json=body).json()

    def call(self, method: str, *params: Any) -> Any:
        response = self.post({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        assert "error" not in response, (method, response)
        return response["result"]

    def read_balance(self, address: str) -> int:
        return int(self.call("eth_getBalance", address, "latest"), 16)

    def wait_until_mining(self) -> None:
        until(self._is_mining, "geth's first block", guard=[self._process])

    def deploy(self) -> str:
        """Wait for the node, deploy the contract and return its address."""
        self.wait_until_mining()
        receipt = self.transact({"data": "0x" + deploy_data(exit_delay_s=_EXIT_DELAY_S).hex()})
        return to_checksum_address(receipt["contractAddress"])

    def refill(self, amount_wei: int) -> None:
        """Send ether to the payer."""
        self.transact({"to": self.payer.address, "value": hex(amount_wei)})
        self.funded_wei += amount_wei

    def list_receipts(self) -> Iterator[dict[str, Any]]:
        """Yield the receipts of the payer's transactions, oldest first."""
        for number in range(1, int(self.call("eth_blockNumber"), 16) + 1):
            for receipt in self.call("eth_getBlockReceipts", hex(number)):
                if receipt["from"] == self.payer.address.lower():
                    yield receipt

    def _is_mining(self) -> bool:
        try:
            return int(self.call("eth_blockNumber"), 16) > 0
        except httpx.TransportError:
            return False

    def transact(self, fields: dict[str, Any]) -> dict[str, Any]:
        """Send a transaction from the bank, and return its receipt."""
        sender = self.bank.address
        transaction = {
            **fields,
            "chainId": CHAIN_ID,
            "nonce": self.call("eth_getTransactionCount", sender, "latest"),
            "gas": self.call("eth_estimateGas", {**fields, "from": sender}),
            "maxFeePerGas": GWEI,
            "maxPriorityFeePerGas": BASE_FEE_WEI,
        }
        signed = self.bank.sign_transaction(transaction)
        request = {"jsonrpc": "2.0", "id": 1, "method": "eth_getTransactionReceipt"}
        request["params"] = [self.call("eth_sendRawTransaction", signed.raw_transaction.to_0x_hex())]
        # A new node returns an error while it indexes its transactions.
        receipt: dict[str, Any] = until(lambda: self.post(request).get("result"), "a receipt", guard=[self._process])
        assert receipt["status"] == "0x1", receipt
        return receipt
