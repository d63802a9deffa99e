"""Signatures and transactions equal those of eth-keys' own implementation."""

from __future__ import annotations

import random

import pytest
from eth_account import Account
from eth_keys import KeyAPI
from eth_keys.backends import NativeECCBackend
from eth_keys.exceptions import BadSignature
from eth_utils import ValidationError

from swarm.eth import secp256k1
from swarm.eth.transactions import sign_transaction

NATIVE = KeyAPI(NativeECCBackend)
KEY, DIGEST = bytes(range(1, 33)), bytes(range(32, 64))
ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141


def recover_natively(digest, signature):
    try:
        return NATIVE.ecdsa_recover(digest, NATIVE.Signature(signature)).to_checksum_address()
    except (BadSignature, ValidationError):
        return None


@pytest.mark.parametrize("seed", range(20))
def test_seeded_keys_sign_and_recover_as_in_eth_keys(seed):
    numbers = random.Random(seed)
    key, digest = numbers.randbytes(32), numbers.randbytes(32)
    native_key = NATIVE.PrivateKey(key)
    signature = secp256k1.sign(key, digest)

    assert signature == NATIVE.ecdsa_sign(digest, native_key).to_bytes()
    assert secp256k1.derive_address(key) == native_key.public_key.to_checksum_address()
    assert secp256k1.recover_signer(digest, signature) == secp256k1.derive_address(key)

    noise = numbers.randbytes(64) + bytes([seed % 2])  # about half of these have a signer
    assert secp256k1.recover_signer(digest, noise) == recover_natively(digest, noise)


@pytest.mark.parametrize(
    ("r", "s", "parity"),
    [(0, 1, 0), (1, 0, 0), (ORDER, 1, 0), (1, ORDER, 0), (5, 1, 0), (2, 1, 2), (2, 1, 3), (1, 1, 99)],
)
def test_invalid_signatures_have_no_signer(r, s, parity):
    signature = r.to_bytes(32) + s.to_bytes(32) + bytes([parity])
    assert secp256k1.recover_signer(DIGEST, signature) is recover_natively(DIGEST, signature) is None


@pytest.mark.parametrize("key", [b"", KEY[:-1], KEY + b"1", bytes(32), ORDER.to_bytes(32)])
def test_invalid_keys_are_refused(key):
    for use in (secp256k1.derive_address, lambda key: secp256k1.sign(key, DIGEST)):
        with pytest.raises(ValueError, match=r"out of range|expected 32 bytes"):
            use(key)


@pytest.mark.parametrize("recipient", [{"to": "0x5FbDB2315678afecb367f032d93F642f64180aa3"}, {}])
def test_transaction_equals_that_of_eth_account(recipient):
    fields = {"type": 2, "chainId": 1, "nonce": 7, "data": "0x1234", "value": 5, "gas": 90_000, **recipient}
    fields |= {"maxFeePerGas": 10**9, "maxPriorityFeePerGas": 1}
    expected = Account.sign_transaction(fields, KEY)
    signed = sign_transaction(KEY, fields)
    assert (signed.raw, signed.hash) == (expected.raw_transaction, expected.hash.to_0x_hex())
