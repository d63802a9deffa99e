"""A py-evm wrapper that runs transactions and calls against a state root.

State roots are immutable, so a reorg simply continues from an older root. ``fake_chain`` adds blocks and a mempool.
"""

from __future__ import annotations

import attrs
from eth.abc import ComputationAPI
from eth.constants import BLANK_ROOT_HASH
from eth.db.atomic import AtomicDB
from eth.exceptions import InsufficientFunds
from eth.vm.execution_context import ExecutionContext
from eth.vm.forks.prague.state import PragueState
from eth.vm.forks.prague.transactions import PragueTypedTransaction
from eth.vm.message import Message
from eth_utils.address import to_canonical_address, to_checksum_address
from eth_utils.crypto import keccak

from swarm.eth.secp256k1 import recover_signer

CHAIN_ID = 31337
#: The per-transaction gas cap (EIP-7825), which this EVM does not enforce.
MAX_GAS = 16_777_216
COINBASE = b"\xcb" * 20
#: Intrinsic gas per transaction, and the maximum per byte of calldata.
_BASE_GAS, _BYTE_GAS = 21_000, 40


__all__ = [
    "CHAIN_ID",
    "MAX_GAS",
    "BlockContext",
    "Evm",
    "ExecutionResult",
    "InsufficientFunds",
    "Log",
    "State",
    "Transaction",
    "contract_address",
]


@attrs.frozen
class BlockContext:
    """The block in which a call or transaction executes."""

    number: int
    timestamp: int
    base_fee: int


class _Decoded(PragueTypedTransaction):
    """A transaction whose signature libsecp256k1 checks. py-evm would take 50 ms, in pure Python."""

    def get_sender(self) -> bytes:
        signature = self.r.to_bytes(32) + self.s.to_bytes(32) + bytes([self.y_parity])
        return to_canonical_address(recover_signer(keccak(self.get_message_for_signing()), signature))

    def check_signature_validity(self) -> None:
        self.get_sender()


class _PlainState(PragueState):
    """A state that does not look up the system contracts each time it is opened. The escrow uses none of them."""

    def set_system_contracts(self) -> None:
        pass


@attrs.frozen
class Transaction:
    """A decoded EIP-1559 transaction."""

    hash: str
    sender: str
    nonce: int
    value: int
    gas: int
    max_fee: int
    tip: int
    data: bytes = attrs.field(repr=False)
    raw: bytes = attrs.field(repr=False)

    @classmethod
    def read(cls, raw: bytes) -> Transaction:
        """Decode a raw transaction and recover its sender."""
        decoded = _Decoded.decode(raw)
        decoded.validate()
        return cls(
            hash="0x" + decoded.hash.hex(),
            sender=to_checksum_address(decoded.sender),
            nonce=decoded.nonce,
            value=decoded.value,
            gas=decoded.gas,
            max_fee=decoded.max_fee_per_gas,
            tip=decoded.max_priority_fee_per_gas,
            data=decoded.data,
            raw=raw,
        )


@attrs.frozen
class Log:
    """A log emitted by a contract."""

    address: str
    topics: tuple[str, ...]
    data: str


@attrs.frozen
class ExecutionResult:
    """The result of a call or transaction."""

    ok: bool
    output: bytes
    gas_used: int
    logs: tuple[Log, ...]


class State:
    """A mutable EVM state. ``root`` persists it."""

    def __init__(self, inner: PragueState, block: BlockContext) -> None:
        self._inner = inner
        self._block = block

    def nonce(self, address: str) -> int:
        return int(self._inner.get_nonce(to_canonical_address(address)))

    def ether(self, address: str) -> int:
        return int(self._inner.get_balance(to_canonical_address(address)))

    def code(self, address: str) -> bytes:
        return bytes(self._inner.get_code(to_canonical_address(address)))

    def give(self, address: str, wei: int) -> None:
        """Mint ether into an account."""
        self._inner.delta_balance(to_canonical_address(address), wei)

    def put_code(self, address: str, code: bytes) -> None:
        self._inner.set_code(to_canonical_address(address), code)

    def put_storage(self, address: str, slot: int, value: int) -> None:
        self._inner.set_storage(to_canonical_address(address), slot, value)

    def can_include(self, tx: Transaction) -> bool:
        """Return True if the transaction is valid in this block."""
        return (
            tx.nonce == self.nonce(tx.sender)
            and tx.max_fee >= self._block.base_fee
            and self.ether(tx.sender) >= tx.value + tx.gas * tx.max_fee
        )

    def run(self, tx: Transaction) -> ExecutionResult:
        """Apply a transaction. A revert consumes only its nonce and gas."""
        self._inner.lock_changes()
        computation = self._inner.apply_transaction(_Decoded.decode(tx.raw))
        return _result_of(computation, tx.gas - computation.get_gas_remaining())

    def run_out_of_gas(self, tx: Transaction) -> ExecutionResult:
        """Apply a transaction that fails after using all of its gas."""
        self._inner.increment_nonce(to_canonical_address(tx.sender))
        self.give(tx.sender, -tx.gas * min(tx.max_fee, self._block.base_fee + tx.tip))
        return ExecutionResult(ok=False, output=b"", gas_used=tx.gas, logs=())

    def call(self, *, sender: str, to: str, data: bytes, value: int = 0) -> ExecutionResult:
        """Run a state-changing call without charging fees.

        Raises:
            InsufficientFunds: The sender cannot cover ``value``.
        """
        target = to_canonical_address(to)
        origin = to_canonical_address(sender)
        message = Message(
            gas=MAX_GAS, to=target, sender=origin, value=value, data=data, code=self._inner.get_code(target)
        )
        context = self._inner.get_transaction_context_class()(gas_price=self._block.base_fee, origin=origin)
        computation = self._inner.computation_class.apply_message(self._inner, message, context)
        return _result_of(computation, _BASE_GAS + _BYTE_GAS * len(data) + MAX_GAS - computation.get_gas_remaining())

    def root(self) -> bytes:
        """Persist the state and return its root."""
        self._inner.lock_changes()
        self._inner.persist()
        return bytes(self._inner.state_root)


class Evm:
    """The state database for all forks of one chain."""

    def __init__(self) -> None:
        self._db = AtomicDB()
        self.empty = bytes(BLANK_ROOT_HASH)

    def at(self, root: bytes, block: BlockContext) -> State:
        """Open the state with this root."""
        context = ExecutionContext(
            coinbase=COINBASE,
            timestamp=block.timestamp,
            block_number=block.number,
            difficulty=0,
            mix_hash=b"\0" * 32,
            gas_limit=60_000_000,
            prev_hashes=(),
            chain_id=CHAIN_ID,
            base_fee_per_gas=block.base_fee,
            excess_blob_gas=0,
        )
        return State(_PlainState(self._db, context, root), block)


def contract_address(deployer: str) -> str:
    """Return the address that an account's first transaction deploys to, derived from RLP([account, 0])."""
    return to_checksum_address(keccak(b"\xd6\x94" + to_canonical_address(deployer) + b"\x80")[-20:])


def _result_of(computation: ComputationAPI, gas_used: int) -> ExecutionResult:
    return ExecutionResult(
        ok=not computation.is_error,
        output=bytes(computation.output),
        gas_used=gas_used,
        logs=tuple(
            Log(to_checksum_address(address), tuple(f"0x{topic:064x}" for topic in topics), "0x" + data.hex())
            for address, topics, data in computation.get_log_entries()
        ),
    )
