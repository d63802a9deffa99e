"""Signed payment vouchers, on-chain task IDs and the task hash chain.

A voucher states the *total* that one requester has ever owed one worker, so the latest supersedes all others and none
can be paid twice (see ``contracts/ITaskEscrow.sol``). Python, ethers and the contract must compute identical bytes, and
all three are tested against ``tests/vectors/escrow.json``.

Every hashed value is one 32-byte word, so ``abi.encode`` is concatenation. These functions are pure: the caller must
check that collateral covers a voucher.
"""

from __future__ import annotations

from typing import Final
from uuid import UUID

import attrs

from swarm.errors import MalformedInput
from swarm.eth import secp256k1
from swarm.eth.abi import WORD_BYTES, address_word, hash_domain, keccak, uint_word, word
from swarm.model import Address, TaskId, Wei

#: Rewards, collateral and cumulative amounts are ``uint96`` on the chain: 7.9e10 ether.
MAX_WEI: Final = 2**96 - 1
#: The initial value of the hash chain.
EMPTY_TASKS_ROOT: Final = bytes(WORD_BYTES)
#: r and vs (EIP-2098).
SIGNATURE_BYTES: Final = 64

_VOUCHER_TYPE: Final = b"Voucher(address requester,address worker,uint96 cumulative,bytes32 tasksRoot)"
#: EIP-2098: the top bit of vs is the parity of y.
_PARITY_SHIFT: Final = 255
#: Half the order of secp256k1. The contract rejects a larger s to prevent signature malleability (EIP-2).
_MAX_S: Final = 0x7FFFFFFFFFFFFFFFFFFFFFFFFFFFFFFF5D576E7357A4501DDFE92F46681B20A0


@attrs.frozen(kw_only=True)
class Channel:
    """The on-chain state of a channel between one payer and one payee.

    Args:
        locked_wei: The current collateral.
        settled_wei: The total paid so far.
        exit_at: The Unix time from which the payer can reclaim the collateral, or 0 if no exit has started.
    """

    locked_wei: Wei
    settled_wei: Wei
    exit_at: int

    @property
    def held_wei(self) -> Wei:
        """The largest cumulative amount that the channel covers."""
        return self.locked_wei + self.settled_wei

    def due_wei(self, cumulative_wei: Wei) -> Wei:
        """Return the payout for redeeming a voucher of this amount now."""
        return min(max(0, cumulative_wei - self.settled_wei), self.locked_wei)


#: The state of a channel that was never funded.
NO_CHANNEL: Final = Channel(locked_wei=0, settled_wei=0, exit_at=0)


@attrs.frozen(kw_only=True)
class Escrow:
    """A deployed ``TaskEscrow`` contract. A voucher is valid for only one deployment."""

    chain_id: int
    address: Address


@attrs.frozen(kw_only=True)
class Voucher:
    """A requester's promise to pay a worker.

    Args:
        requester: The signer and payer.
        worker: The payee.
        cumulative_wei: The total ever owed, which also serves as the nonce.
        tasks_root: The 32-byte hash chain over the tasks paid for.
    """

    requester: Address
    worker: Address
    cumulative_wei: Wei
    tasks_root: bytes


def chain_task_id(task: TaskId, generation: int) -> bytes:
    """Return a task's on-chain ID: ``keccak256(abi.encode(bytes16 task, uint256 generation))``.

    Args:
        task: The task's UUID.
        generation: The funding generation. A replay increments it, because on-chain IDs cannot be reused.

    Raises:
        MalformedInput: ``task`` is not a UUID, or ``generation`` is out of range.
    """
    try:
        raw = UUID(task).bytes
    except ValueError as exc:
        raise MalformedInput(f"{task!r} is not a valid task ID") from exc
    return keccak(raw.ljust(WORD_BYTES, b"\0") + uint_word(generation, bits=256))


def next_tasks_root(root: bytes, *, chain_task: bytes, output: bytes, reward_wei: Wei) -> bytes:
    """Add one task to the hash chain: ``keccak256(abi.encode(root, chain_task, output, uint256(reward_wei)))``.

    Args:
        root: The current root, initially ``EMPTY_TASKS_ROOT``.
        chain_task: The task's ``chain_task_id``.
        output: The sha2-256 digest from the result's CID.
        reward_wei: The task's reward.

    Raises:
        MalformedInput: A hash is not 32 bytes long, or the reward is out of range.
    """
    words = [word(root), word(chain_task), word(output), uint_word(reward_wei, bits=96)]
    return keccak(b"".join(words))


def voucher_digest(escrow: Escrow, voucher: Voucher) -> bytes:
    """Return the EIP-712 digest that a requester signs, equal to the contract's ``voucherDigest``.

    Raises:
        MalformedInput: An address, the amount or the tasks root is invalid.
    """
    domain = hash_domain(b"TaskEscrow", (escrow.chain_id, escrow.address))
    struct = keccak(
        keccak(_VOUCHER_TYPE)
        + address_word(voucher.requester)
        + address_word(voucher.worker)
        + uint_word(voucher.cumulative_wei, bits=96)
        + word(voucher.tasks_root)
    )
    return keccak(b"\x19\x01" + domain + struct)


def sign_voucher(escrow: Escrow, voucher: Voucher, requester_key: bytes) -> bytes:
    """Sign a voucher with a 32-byte private key. The 64-byte signature (r, vs) is deterministic (RFC 6979)."""
    return _compact(secp256k1.sign(requester_key, voucher_digest(escrow, voucher)))


def compact_signature(signature: str) -> bytes:
    """Convert a hex signature (r, s, v) to the 64-byte form (r, vs). Raise ``MalformedInput`` if it is invalid."""
    try:
        raw = bytes.fromhex(signature.removeprefix("0x"))
    except ValueError as exc:
        raise MalformedInput("the signature must be hexadecimal") from exc
    if len(raw) != SIGNATURE_BYTES + 1 or raw[-1] not in (27, 28):
        raise MalformedInput("the signature must consist of r, s, and a v of 27 or 28")
    return _compact(raw[:-1] + bytes([raw[-1] - 27]))


def _compact(signature: bytes) -> bytes:
    s = int.from_bytes(signature[WORD_BYTES:SIGNATURE_BYTES])
    return signature[:WORD_BYTES] + uint_word(s | signature[-1] << _PARITY_SHIFT, bits=256)


def voucher_signer(escrow: Escrow, voucher: Voucher, signature: bytes) -> Address | None:
    """Recover a voucher's signer, or return None if the contract would reject the signature as malformed.

    The caller must compare the result with ``voucher.requester``.
    """
    if len(signature) != SIGNATURE_BYTES:
        return None
    r, vs = signature[:WORD_BYTES], int.from_bytes(signature[WORD_BYTES:])
    parity, s = vs >> _PARITY_SHIFT, vs & (1 << _PARITY_SHIFT) - 1
    if s > _MAX_S:
        return None
    return secp256k1.recover_signer(voucher_digest(escrow, voucher), r + uint_word(s, bits=256) + bytes([parity]))
