"""What the bundled libp2p needs of coincurve, to verify a peer that has a secp256k1 identity. Ours are Ed25519."""

from __future__ import annotations

import hashlib

from btclib_secp256k1 import dsa, keys


class PublicKey:
    def __init__(self, data: bytes) -> None:
        self._data = keys.reserialize(data, compressed=True)

    def format(self) -> bytes:
        return self._data

    def verify(self, signature: bytes, message: bytes) -> bool:
        return dsa.verify(hashlib.sha256(message).digest(), self._data, signature, normalize=True)


class PrivateKey:
    """A name for libp2p's annotations."""
