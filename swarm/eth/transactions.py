"""The signing of transactions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import attrs

from swarm.eth import secp256k1
from swarm.eth.abi import WORD_BYTES, keccak


@attrs.frozen(kw_only=True)
class SignedTransaction:
    """A raw signed transaction and its hash."""

    raw: bytes
    hash: str


def sign_transaction(private_key: bytes, fields: Mapping[str, Any]) -> SignedTransaction:
    """Sign an EIP-1559 transaction: ``chainId nonce to data value gas maxFeePerGas maxPriorityFeePerGas``."""
    from eth_account.typed_transactions.typed_transaction import TypedTransaction

    signature = secp256k1.sign(private_key, TypedTransaction.from_dict(dict(fields)).hash())
    r, s = int.from_bytes(signature[:WORD_BYTES]), int.from_bytes(signature[WORD_BYTES:-1])
    raw = TypedTransaction.from_dict({**fields, "r": r, "s": s, "v": signature[-1]}).encode()
    return SignedTransaction(raw=raw, hash="0x" + keccak(raw).hex())
