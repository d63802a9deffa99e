"""An in-memory chain on py-evm, with a mempool, reorgs, dropped transactions, fees and lag.

It serves the reconciler's JSON-RPC calls the way Hardhat does. Nothing is mined, dropped or reorganised unless the test
asks for it. The compiled contract is deployed in the first block, and signed transactions are really executed.
"""

from __future__ import annotations

import functools
import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import attrs
from eth_utils.crypto import keccak

from harness.chain.evm import (
    CHAIN_ID,
    MAX_GAS,
    BlockContext,
    Evm,
    ExecutionResult,
    InsufficientFunds,
    Log,
    State,
    Transaction,
    contract_address,
)
from rendezvous.chain import escrow
from rendezvous.chain.escrow import NO_ADDRESS, ChainTask, ContractEvent, TaskState
from rendezvous.chain.keys import LocalSigner
from rendezvous.chain.rpc import Call
from swarm.errors import RpcError, RpcUnreachable
from swarm.eth import calldata
from swarm.eth.vouchers import Channel

__all__ = ["BLOCK_S", "CHAIN_ID", "CONTRACT", "Block", "FakeChain", "address_of", "signer_of"]

BLOCK_S = 12
EXIT_DELAY_S = 3600
#: Selectors of the view functions, whose results depend only on the state and can be cached.
VIEWS = frozenset(
    data[:4]
    for data in (
        calldata.balance_call(NO_ADDRESS),
        calldata.task_call(NO_ADDRESS, bytes(32)),
        calldata.channel_call(NO_ADDRESS, NO_ADDRESS),
    )
)
MAX_CACHED_VIEWS = 10_000
MAX_CACHED_STATES = 16
TIP = 10**8


@functools.cache
def signer_of(name: str) -> LocalSigner:
    """Derive a deterministic key from a name."""
    return LocalSigner(keccak(text=name))


def address_of(name: str) -> str:
    return signer_of(name).address


CONTRACT = contract_address(address_of("deployer"))


@attrs.define
class Block:
    """A block.

    Attributes:
        root: The state root after the block.
        held_wei: The contract's balance after the block, computed from events.
    """

    number: int
    hash: str
    timestamp: int
    base_fee: int
    root: bytes
    held_wei: int
    transactions: list[str] = attrs.field(factory=list)
    receipts: dict[str, dict[str, Any]] = attrs.field(factory=dict)
    logs: list[dict[str, Any]] = attrs.field(factory=list)


class FakeChain:
    """A chain and its node.

    Args:
        rng: The source of block hashes.
        start: The first block's Unix time.
        base_fee: The initial base fee, in wei.
    """

    def __init__(self, rng: random.Random, *, start: int = 1_000_000, base_fee: int = 10**9) -> None:
        self.rng = rng
        self.base_fee = base_fee
        self.evm = Evm()
        self.blocks = [Block(0, self._hash(), start, base_fee, self._deploy(start), 0)]
        #: The lag of the finalized block, or None if the chain has no ``finalized`` tag.
        self.finality_blocks: int | None = None
        self.finalized = 0
        self._states: dict[bytes, State] = {}
        self._views: dict[tuple[bytes, bytes], bytes] = {}
        self.pool: dict[str, Transaction] = {}
        self.known: dict[str, Transaction] = {}
        #: The number of blocks by which the node lags.
        self.lag = 0
        self.down = False
        #: The mempool's minimum tip, and its rejection message.
        self.min_tip = 0
        self.min_tip_message = ""
        self.tip = TIP
        self.block_gas = 60_000_000
        #: The most that a transaction may cost, like geth's ``--rpc.txfeecap``.
        self.fee_cap = 10**24
        #: Gas that every transaction needs for its data, as on Arbitrum.
        self.data_gas = 0
        #: Further gas for each event of a call, which stands for dearer storage. Estimates include it, without a cap.
        self.event_gas = 0
        #: Whether a transaction runs out of gas regardless of its limit, although its dry run succeeds.
        self.fails: Callable[[Transaction], bool] = lambda _: False
        #: False for a sequencer that rejects a transaction instead of holding it until the base fee falls.
        self.has_pool = True
        #: If set, every transaction is rejected with this message.
        self.refusal: str | None = None

    def _hash(self) -> str:
        return f"0x{self.rng.getrandbits(256):064x}"

    def _deploy(self, start: int) -> bytes:
        deployer = signer_of("deployer")
        signed = deployer.sign_transaction(
            {
                "type": 2,
                "chainId": CHAIN_ID,
                "nonce": 0,
                "data": "0x" + escrow.deploy_data(exit_delay_s=EXIT_DELAY_S).hex(),
                "value": 0,
                "gas": 5_000_000,
                "maxFeePerGas": 1,
                "maxPriorityFeePerGas": 1,
            }
        )
        state = self.evm.at(self.evm.empty, BlockContext(0, start, 0))
        state.give(deployer.address, 5_000_000)
        assert state.run(Transaction.read(signed.raw)).ok
        return state.root()

    @property
    def head(self) -> Block:
        return self.blocks[-1]

    # ── test controls ─────────────────────────────────────────────────────────────────────────────────────────────

    def give(self, address: str, wei: int) -> None:
        """Mint ether into a wallet at the latest block."""
        state = self._state_after(self.head)
        state.give(address, wei)
        self.head.root = state.root()

    def put_code(self, address: str, code: bytes) -> None:
        """Set an account's code at the latest block."""
        state = self._state_after(self.head)
        state.put_code(address, code)
        self.head.root = state.root()

    def mine(self, *, skip: frozenset[str] = frozenset(), seconds: int = BLOCK_S) -> Block:
        """Mine a block with all valid pending transactions, except those in ``skip``."""
        parent = self.head
        block = Block(
            parent.number + 1, self._hash(), parent.timestamp + seconds, self.base_fee, parent.root, parent.held_wei
        )
        if self.pool:
            self._fill(block, skip)
        self.blocks.append(block)
        if self.finality_blocks is not None:
            self.finalized = max(self.finalized, block.number - self.finality_blocks)
        return block

    def _fill(self, block: Block, skip: frozenset[str]) -> None:
        state = self._state_after(block)
        ready = True
        while ready:
            ready = False
            for hash_, tx in sorted(self.pool.items(), key=lambda item: item[1].nonce):
                if tx.nonce < state.nonce(tx.sender) or not self._fits(tx, state):
                    del self.pool[hash_]
                elif hash_ not in skip and state.can_include(tx):
                    ether = state.ether(tx.sender)
                    result = state.run_out_of_gas(tx) if self._lacks_gas(tx) else state.run(tx)
                    fee = ether - state.ether(tx.sender) - (tx.value if result.ok else 0)
                    self._include(block, tx, result, fee=fee)
                    del self.pool[hash_]
                    ready = True
                    break
        if block.transactions:
            block.root = state.root()
            assert state.ether(CONTRACT) == block.held_wei, "the contract's balance does not match its events"

    def _lacks_gas(self, tx: Transaction) -> bool:
        if not self.event_gas:
            return self.fails(tx)
        request = {"from": tx.sender, "to": CONTRACT, "data": "0x" + tx.data.hex(), "value": hex(tx.value)}
        return tx.gas < self._estimate_gas(request, "latest")

    def _fits(self, tx: Transaction, state: State) -> bool:
        """Return False for a transaction that geth would evict from its mempool."""
        return tx.gas <= self.block_gas and state.ether(tx.sender) >= tx.value + tx.gas * tx.max_fee

    def reorg(self, depth: int, *, drop_rate: float = 0.0) -> None:
        """Discard recent unfinalized blocks. Their transactions return to the mempool or are randomly lost."""
        depth = min(depth, self.head.number - self.finalized)
        for block in self.blocks[len(self.blocks) - depth :]:
            for hash_ in block.transactions:
                if self.rng.random() >= drop_rate:
                    self.pool[hash_] = self.known[hash_]
        del self.blocks[len(self.blocks) - depth :]

    def send(self, raw: str) -> str:
        """Submit a transaction as if through another node, ignoring outages. Raise ``RpcError`` if it is rejected."""
        return self._on_eth_sendRawTransaction(raw)

    def drop(self, hash_: str) -> None:
        """Evict a transaction from the mempool."""
        self.pool.pop(hash_, None)

    # ── state at the latest block ─────────────────────────────────────────────────────────────────────────────────

    def nonce(self, address: str) -> int:
        return self._cached_state(self.head).nonce(address)

    def ether(self, address: str) -> int:
        return self._cached_state(self.head).ether(address)

    def balance(self, account: str) -> int:
        """Return an account's free escrow balance, in wei."""
        return escrow.decode_balance("0x" + self._view(calldata.balance_call(account)).hex())

    def task(self, requester: str, task: bytes) -> ChainTask:
        return escrow.decode_task("0x" + self._view(calldata.task_call(requester, task)).hex())

    def channel(self, requester: str, worker: str) -> Channel:
        return escrow.decode_channel("0x" + self._view(calldata.channel_call(requester, worker)).hex())

    def events(self) -> list[ContractEvent]:
        decoded = (escrow.decode_event(log) for block in self.blocks for log in block.logs)
        return [event for event in decoded if event is not None]

    def check_solvent(self) -> None:
        """Assert that the contract's ether equals its free balances, open rewards and locked collateral."""
        accounts, tasks, locked_wei = set(), set(), 0
        for event in self.events():
            args = event.args
            accounts |= {args[name] for name in ("account", "requester") if name in args}
            if event.name == "TaskCreated":
                tasks.add((args["requester"], args["taskId"]))
            locked_wei += args["amount"] if event.name == "ChannelFunded" else 0
            locked_wei -= args["paid"] if event.name == "ChannelSettled" else 0
            locked_wei -= args["returned"] if event.name == "ChannelClosed" else 0
        states = [self.task(*key) for key in sorted(tasks)]
        open_wei = sum(task.reward_wei for task in states if task.state is TaskState.OPEN)
        assert self.ether(CONTRACT) == sum(map(self.balance, accounts)) + open_wei + locked_wei

    def _view(self, data: bytes) -> bytes:
        return self._view_at(self.head, data)

    def _view_at(self, block: Block, data: bytes) -> bytes:
        """Call a view function, caching the result by state root."""
        key = block.root, data
        if key not in self._views:
            if len(self._views) >= MAX_CACHED_VIEWS:
                self._views.clear()
            result = self._cached_state(block).call(sender=CONTRACT, to=CONTRACT, data=data)
            assert result.ok
            self._views[key] = result.output
        return self._views[key]

    # ── blocks ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _state_after(self, block: Block, *, seconds: int = 0) -> State:
        """Open the state after a block, with the clock advanced by ``seconds``."""
        return self.evm.at(block.root, BlockContext(block.number, block.timestamp + seconds, block.base_fee))

    def _cached_state(self, block: Block) -> State:
        """Return a shared state for read-only use."""
        if block.root not in self._states:
            if len(self._states) >= MAX_CACHED_STATES:
                self._states.clear()
            self._states[block.root] = self._state_after(block)
        return self._states[block.root]

    def _include(self, block: Block, tx: Transaction, result: ExecutionResult, *, fee: int) -> None:
        price = min(tx.max_fee, block.base_fee + tx.tip)
        block.transactions.append(tx.hash)
        block.receipts[tx.hash] = {
            "blockNumber": hex(block.number),
            "blockHash": block.hash,
            "status": hex(result.ok),
            "gasUsed": hex(fee // price if price and fee > 0 else result.gas_used),
            "effectiveGasPrice": hex(price),
        }
        for evm_log in result.logs:
            if evm_log.address == CONTRACT:
                log = _log(evm_log, tx, block)
                block.logs.append(log)
                block.held_wei += _flow_wei(escrow.decode_event(log))

    # ── JSON-RPC ──────────────────────────────────────────────────────────────────────────────────────────────────

    async def call(self, method: str, *params: Any) -> Any:
        """See ``Rpc``."""
        if self.down:
            raise RpcUnreachable("fake", "gone")
        handler = getattr(self, f"_on_{method}", None)
        if handler is None:
            raise RpcError(-32601, f"the method {method} does not exist/is not available")
        return handler(*params)

    async def batch(self, calls: Sequence[Call]) -> list[Any]:
        """See ``Rpc``."""
        results = []
        for method, params in calls:
            try:
                results.append(await self.call(method, *params))
            except RpcError as exc:
                results.append(exc)
        return results

    @property
    def _visible_blocks(self) -> list[Block]:
        """The blocks that the node has seen, given its lag."""
        return self.blocks[: max(1, len(self.blocks) - self.lag)]

    def _at(self, block: str) -> Block | None:
        visible = self._visible_blocks
        if block in ("latest", "pending"):
            return visible[-1]
        if block == "finalized":
            return None if self.finality_blocks is None else visible[min(self.finalized, len(visible) - 1)]
        number = int(block, 16)
        return visible[number] if number < len(visible) else None

    def _on_eth_chainId(self) -> str:
        return hex(CHAIN_ID)

    def _on_eth_blockNumber(self) -> str:
        return hex(self._visible_blocks[-1].number)

    def _on_eth_maxPriorityFeePerGas(self) -> str:
        return hex(self.tip)

    def _on_eth_getBlockByNumber(self, at: str, _full: bool) -> dict[str, Any] | None:
        block = self._at(at)
        if block is None:
            return None
        return {
            "number": hex(block.number),
            "hash": block.hash,
            "timestamp": hex(block.timestamp),
            "baseFeePerGas": hex(self.base_fee if block is self.head else block.base_fee),
            "gasLimit": hex(self.block_gas),
        }

    def _on_eth_getTransactionCount(self, address: str, at: str) -> str:
        nonce = self._cached_state(self._block(at)).nonce(address)
        pooled = {tx.nonce for tx in self.pool.values() if tx.sender == address and at == "pending"}
        while nonce in pooled:
            nonce += 1
        return hex(nonce)

    def _on_eth_getBalance(self, address: str, at: str) -> str:
        return hex(self._cached_state(self._block(at)).ether(address))

    def _on_eth_getCode(self, address: str, at: str) -> str:
        return "0x" + self._cached_state(self._block(at)).code(address).hex()

    def _block(self, at: str) -> Block:
        block = self._at(at)
        if block is None:
            raise RpcError(-32000, "block not found")
        return block

    def _on_eth_getTransactionReceipt(self, hash_: str) -> dict[str, Any] | None:
        return next((block.receipts[hash_] for block in self._visible_blocks if hash_ in block.receipts), None)

    def _on_eth_getTransactionByHash(self, hash_: str) -> dict[str, Any] | None:
        known = hash_ in self.pool or self._on_eth_getTransactionReceipt(hash_) is not None
        return {"hash": hash_} if known else None

    def _on_eth_call(self, request: Mapping[str, Any], at: str) -> str:
        data = bytes.fromhex(request["data"][2:])
        if request["to"] == CONTRACT and data[:4] in VIEWS:
            return "0x" + self._view_at(self._block(at), data).hex()
        return "0x" + self._simulate(request, at).output.hex()

    def _on_eth_estimateGas(self, request: Mapping[str, Any], at: str = "latest") -> str:
        gas = self._estimate_gas(request, at)
        if gas > self.block_gas:
            raise RpcError(-32000, f"gas required exceeds allowance ({self.block_gas})")
        return hex(gas)

    def _estimate_gas(self, request: Mapping[str, Any], at: str) -> int:
        result = self._simulate(request, at)
        return result.gas_used + self.data_gas + self.event_gas * len(result.logs)

    def _simulate(self, request: Mapping[str, Any], at: str) -> ExecutionResult:
        state, value = self._state_after(self._block(at), seconds=BLOCK_S), int(request.get("value", "0x0"), 16)
        data = bytes.fromhex(request["data"][2:])
        try:
            result = state.call(sender=request.get("from", NO_ADDRESS), to=request["to"], data=data, value=value)
        except InsufficientFunds:
            raise RpcError(-32000, "Sender doesn't have enough funds to send tx") from None
        if not result.ok:
            raise RpcError(3, "execution reverted", result.output)
        return result

    def _on_eth_sendRawTransaction(self, raw: str) -> str:
        tx, state = Transaction.read(bytes.fromhex(raw[2:])), self._cached_state(self.head)
        if tx.hash in self.pool:
            raise RpcError(-32000, f"Known transaction: {tx.hash}")
        if tx.gas > MAX_GAS and not self.event_gas:
            raise RpcError(-32000, "Transaction gas limit exceeds transaction gas cap")
        if tx.nonce < state.nonce(tx.sender):
            raise RpcError(-32000, "Transaction nonce too low")
        if state.ether(tx.sender) < tx.value + tx.gas * tx.max_fee:
            raise RpcError(-32000, "Sender doesn't have enough funds to send tx")
        if message := self._find_refusal(tx):
            raise RpcError(-32000, message)
        for other in [each for each in self.pool.values() if (each.sender, each.nonce) == (tx.sender, tx.nonce)]:
            if tx.max_fee * 100 < other.max_fee * 110 or tx.tip * 100 < other.tip * 110 or tx.tip == other.tip:
                raise RpcError(-32000, "Replacement transaction underpriced")
            del self.pool[other.hash]
        self.pool[tx.hash] = self.known[tx.hash] = tx
        return tx.hash

    def _find_refusal(self, tx: Transaction) -> str | None:
        if tx.tip < self.min_tip:
            return self.min_tip_message
        if tx.gas * tx.max_fee > self.fee_cap:
            return "tx fee exceeds the configured cap"
        if tx.gas > self.block_gas:
            return "exceeds block gas limit"
        if tx.gas < self.data_gas:
            return "intrinsic gas too low"
        if tx.max_fee < self.base_fee and not self.has_pool:
            return "max fee per gas less than block base fee"
        return self.refusal

    def _on_eth_getLogs(self, log_filter: Mapping[str, Any]) -> list[dict[str, Any]]:
        first, last = int(log_filter["fromBlock"], 16), int(log_filter["toBlock"], 16)
        topics = log_filter.get("topics", [])
        return [
            log
            for block in self._visible_blocks[first : last + 1]
            for log in block.logs
            if len(log["topics"]) >= len(topics)
            and all(
                want is None or have in (want if isinstance(want, list) else [want])
                for want, have in zip(topics, log["topics"], strict=False)
            )
        ]


def _log(evm_log: Log, tx: Transaction, block: Block) -> dict[str, Any]:
    return {
        "address": evm_log.address,
        "topics": list(evm_log.topics),
        "data": evm_log.data,
        "transactionHash": tx.hash,
        "blockNumber": hex(block.number),
        "blockHash": block.hash,
    }


def _flow_wei(event: ContractEvent | None) -> int:
    """Return the change in the contract's ether that an event implies."""
    assert event is not None
    match event.name:
        case "Deposited" | "PushFailed":
            return int(event.args["amount"])
        case "Withdrawn":
            return -int(event.args["amount"])
        case "TaskCompleted" | "ChannelSettled":
            return -int(event.args["paid"])
        case _:
            return 0
