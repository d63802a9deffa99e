"""Signing and offline verification of receipts.

A receipt consists of two EIP-712 messages, so wallets and contracts can also create and verify it:

- The worker signs a ``Completion`` with its Ethereum key, in the domain {name "task-swarm", version "1"}. Its
  ``result`` is the sha2-256 digest from the result's CID, so the manifest can be verified against it.
- The root signs an ``Acceptance`` of the completion's digest. In a paid swarm, the domain includes the chain ID and
  the contract, and the payer's key signs. In an unpaid swarm, the swarm's Ed25519 key signs the prefixed digest.

``tests/vectors/receipts.json`` checks that Python, ethers and Solidity produce the same bytes. The caller decides
whether to trust a signer.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable
from typing import Final
from uuid import UUID

import attrs
import msgspec

from swarm.errors import MalformedInput
from swarm.eth.abi import WORD_BYTES, address_word, hash_domain, keccak, uint_word, word
from swarm.ipfs.cid import parse_cid
from swarm.model import Address, Wei
from swarm.protocol.signing import DOMAIN_NAME, recover, sign, sign_digest, verify
from swarm.wire import Acceptance, Completion, Receipt, decode

#: A typical receipt is 1 kB.
MAX_RECEIPT_BYTES: Final = 16 * 1024
_COMPLETION_TYPE: Final = (
    b"Completion(string network,bytes16 task,uint256 generation,bytes32 result,uint64 fence,"
    b"address worker,address payout)"
)
_ACCEPTANCE_TYPE: Final = b"Acceptance(bytes32 completion,uint256 reward,uint64 acceptedAt)"
#: A domain separation prefix, so that the signature cannot be reused for another purpose.
_ACCEPTANCE_CONTEXT: Final = b"task-swarm acceptance\0"


# ── digests ────── ────────────────────────────────────────────────────────────────────────────────────────────────


def completion_digest(completion: Completion) -> bytes:
    """Return the 32-byte digest that a worker signs. It covers every field but the signature.

    Raises:
        MalformedInput: A field is invalid.
    """
    try:
        task = UUID(completion.task).bytes
    except ValueError as exc:
        raise MalformedInput(f"{completion.task!r} is not a task ID") from exc
    struct = keccak(
        _cached_keccak(_COMPLETION_TYPE)
        + _cached_keccak(completion.network.encode())
        + task.ljust(WORD_BYTES, b"\0")
        + uint_word(completion.generation, bits=256)
        + word(parse_cid(completion.result).digest)
        + uint_word(completion.fence, bits=64)
        + address_word(completion.worker)
        + address_word(completion.payout)
    )
    return keccak(b"\x19\x01" + hash_domain(DOMAIN_NAME) + struct)


def acceptance_digest(completion: Completion, acceptance: Acceptance) -> bytes:
    """Return the 32-byte digest that a root signs. It covers every field but the signer and the signature.

    Raises:
        MalformedInput: A field is invalid.
    """
    struct = keccak(
        _cached_keccak(_ACCEPTANCE_TYPE)
        + completion_digest(completion)
        + uint_word(int(acceptance.reward_wei), bits=256)
        + uint_word(acceptance.accepted_at, bits=64)
    )
    paid_by = acceptance.ethereum
    domain = hash_domain(DOMAIN_NAME, None if paid_by is None else (paid_by.chain_id, paid_by.contract))
    return keccak(b"\x19\x01" + domain + struct)


#: For type strings and network IDs, which rarely vary.
_cached_keccak: Final = functools.lru_cache(maxsize=64)(keccak)


# ── signing ───────────────────────────────────────────────────────────────────────────────────────────────────────


def sign_completion(eth_key: bytes, completion: Completion) -> Completion:
    """Sign a completion with the worker's 32-byte Ethereum key.

    Raises:
        MalformedInput: A field is invalid.
    """
    return msgspec.structs.replace(completion, signature=sign_digest(eth_key, completion_digest(completion)))


def accept_by_chain_key(sign_by: Callable[[bytes], str], completion: Completion, acceptance: Acceptance) -> Acceptance:
    """Sign an acceptance in a paid swarm.

    Args:
        sign_by: Signs a digest with the payer's Ethereum key.
        completion: The verified completion.
        acceptance: The unsigned acceptance, with the payer's address as its signer.
    """
    return msgspec.structs.replace(acceptance, signature=sign_by(acceptance_digest(completion, acceptance)))


def accept_by_swarm_key(seed: bytes, completion: Completion, acceptance: Acceptance) -> Acceptance:
    """Sign an acceptance in an unpaid swarm.

    Args:
        seed: The 32-byte seed of the swarm's Ed25519 key.
        completion: The verified completion.
        acceptance: The unsigned acceptance, with the key's peer ID as its signer.
    """
    signature = sign(seed, _ACCEPTANCE_CONTEXT + acceptance_digest(completion, acceptance))
    return msgspec.structs.replace(acceptance, signature="0x" + signature.hex())


# ── verification ──────────────────────────────────────────────────────────────────────────────────────────────────


def read_receipt(body: bytes) -> Receipt:
    """Parse a receipt.

    Raises:
        MalformedInput: The receipt is invalid. The message names the field.
    """
    return decode(body, Receipt, max_bytes=MAX_RECEIPT_BYTES)


def check_completion(completion: Completion) -> str | None:
    """Verify a completion's signature. Return an error message, or None if it is valid."""
    try:
        digest = completion_digest(completion)
    except MalformedInput as exc:
        return f"the completion is malformed: {exc}"
    if recover(digest, completion.signature) != completion.worker:
        return (
            f"the completion is not signed by its worker {completion.worker}: it was modified or signed "
            "with another key"
        )
    return None


def check_receipt(receipt: Receipt, *, signer: str | None = None) -> str | None:
    """Verify a receipt.

    Args:
        receipt: The parsed receipt.
        signer: The Ethereum address or peer ID that must have accepted it. None allows any signer.

    Returns:
        A message describing the first error, or None if both signatures are valid.
    """
    completion, acceptance = receipt.completion, receipt.acceptance
    if receipt.v != 1:
        return f"unsupported receipt version {receipt.v}; expected version 1"
    error = check_completion(completion)
    if error is not None:
        return error
    if signer is not None and acceptance.signer != signer:
        return f"it was accepted by {acceptance.signer}, not by {signer}"
    try:
        digest = acceptance_digest(completion, acceptance)
    except MalformedInput as exc:
        return f"the acceptance is malformed: {exc}"
    if acceptance.ethereum is not None:
        is_valid = recover(digest, acceptance.signature) == acceptance.signer
    else:
        is_valid = verify(acceptance.signer, _ACCEPTANCE_CONTEXT + digest, bytes.fromhex(acceptance.signature[2:]))
    if is_valid:
        return None
    return (
        f"the acceptance is not signed by {acceptance.signer}: the completion, reward or time was "
        "modified, or it was signed with another key"
    )


# ── totals ───── ──────────────────────────────────────────────────────────────────────────────────────────────────


@attrs.frozen(kw_only=True)
class Accepted:
    """A summary of one worker's accepted results.

    Args:
        results: The number of results.
        reward_wei: The total promised reward.
        first_at: The Unix timestamp of the first acceptance.
        last_at: The Unix timestamp of the last acceptance.
    """

    results: int
    reward_wei: Wei
    first_at: int
    last_at: int


def accepted_work(receipts: Iterable[Receipt]) -> dict[Address, Accepted]:
    """Summarize verified receipts by worker. Duplicate receipts count once."""
    unique = {
        (receipt.completion.network, receipt.completion.task, receipt.completion.generation): receipt
        for receipt in receipts
    }
    by_worker: dict[Address, list[Acceptance]] = {}
    for receipt in unique.values():
        by_worker.setdefault(receipt.completion.worker, []).append(receipt.acceptance)
    return {
        worker: Accepted(
            results=len(acceptances),
            reward_wei=sum(int(acceptance.reward_wei) for acceptance in acceptances),
            first_at=min(acceptance.accepted_at for acceptance in acceptances),
            last_at=max(acceptance.accepted_at for acceptance in acceptances),
        )
        for worker, acceptances in by_worker.items()
    }
