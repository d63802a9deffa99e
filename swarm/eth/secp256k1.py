"""Recoverable ECDSA signatures on Ethereum's curve, by libsecp256k1.

Do not sign with eth-account or eth-keys. They compute in pure Python, which takes 60 times as long and is not
constant-time. A signature is 65 bytes: r, s, and a parity of 0 or 1.

This calls the C functions, because the binding's own modules create a callback on import. That needs executable memory,
which our systemd units deny.
"""

from __future__ import annotations

import os
from typing import Any, Final

from btclib_secp256k1 import ffi, lib

from swarm.eth.abi import WORD_BYTES, checksummed, keccak
from swarm.model import Address

_CONTEXT_NONE: Final = 1
_UNCOMPRESSED: Final = 2
_CONTEXT: Final = lib.secp256k1_context_create(_CONTEXT_NONE)
lib.secp256k1_context_randomize(_CONTEXT, os.urandom(WORD_BYTES))  # against side channels


def derive_address(private_key: bytes) -> Address:
    public_key = ffi.new("secp256k1_pubkey *")
    if not lib.secp256k1_ec_pubkey_create(_CONTEXT, public_key, _check_word(private_key)):
        raise ValueError("the private key is out of range")
    return _format_address(public_key)


def sign(private_key: bytes, digest: bytes) -> bytes:
    """Return the deterministic signature of a 32-byte digest (RFC 6979)."""
    signature = ffi.new("secp256k1_ecdsa_recoverable_signature *")
    words = _check_word(digest), _check_word(private_key)
    if not lib.secp256k1_ecdsa_sign_recoverable(_CONTEXT, signature, *words, ffi.NULL, ffi.NULL):
        raise ValueError("the private key is out of range")
    output, parity = ffi.new("unsigned char[64]"), ffi.new("int *")
    lib.secp256k1_ecdsa_recoverable_signature_serialize_compact(_CONTEXT, output, parity, signature)
    return bytes(ffi.buffer(output)) + bytes([parity[0]])


def recover_signer(digest: bytes, signature: bytes) -> Address | None:
    """Return the address that signed a digest, or None if the signature is invalid."""
    if signature[2 * WORD_BYTES :] not in (b"\0", b"\1"):  # the library also accepts 2 and 3, which Ethereum rejects
        return None
    parsed, public_key = ffi.new("secp256k1_ecdsa_recoverable_signature *"), ffi.new("secp256k1_pubkey *")
    if not lib.secp256k1_ecdsa_recoverable_signature_parse_compact(_CONTEXT, parsed, signature[:-1], signature[-1]):
        return None
    if not lib.secp256k1_ecdsa_recover(_CONTEXT, public_key, parsed, _check_word(digest)):
        return None
    return _format_address(public_key)


def _check_word(value: bytes) -> bytes:
    """Return a key or a digest. The library reads 32 bytes, whatever its length."""
    if len(value) != WORD_BYTES:
        raise ValueError(f"expected {WORD_BYTES} bytes, not {len(value)}")
    return bytes(value)


def _format_address(public_key: Any) -> Address:
    output = ffi.new("unsigned char[65]")
    lib.secp256k1_ec_pubkey_serialize(_CONTEXT, output, ffi.new("size_t *", len(output)), public_key, _UNCOMPRESSED)
    return checksummed(keccak(ffi.buffer(output)[1:])[-20:])
