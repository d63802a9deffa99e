"""Recoverable ECDSA signatures on Ethereum's curve, by libsecp256k1.

Do not sign with eth-account or eth-keys. They compute in pure Python, which takes 60 times as long and is not
constant-time. A signature is 65 bytes: r, s, and a parity of 0 or 1.
"""

from __future__ import annotations

from btclib_secp256k1 import keys, recovery

from swarm.eth.abi import checksummed, keccak
from swarm.model import Address


def derive_address(private_key: bytes) -> Address:
    return _format_address(keys.pubkey_from_prvkey(private_key, compressed=False))


def sign(private_key: bytes, digest: bytes) -> bytes:
    """Return the deterministic signature of a 32-byte digest (RFC 6979)."""
    signature, parity = recovery.sign(digest, private_key)
    return signature + bytes([parity])


def recover_signer(digest: bytes, signature: bytes) -> Address | None:
    """Return the address that signed a digest, or None if the signature is invalid."""
    if signature[-1] > 1:  # the library also accepts 2 and 3, which Ethereum rejects
        return None
    try:
        return _format_address(recovery.recover(digest, signature[:-1], signature[-1], compressed=False))
    except ValueError:
        return None


def _format_address(public_key: bytes) -> Address:
    return checksummed(keccak(public_key[1:])[-20:])
