"""Recoverable ECDSA signatures on Ethereum's curve.

coincurve is used directly, which is ten times as fast as through eth-keys. It is not available for Python 3.14, where
the pure Python backend of eth-keys produces the same signatures in a few milliseconds each.

Public keys are 64 bytes (x, y). Signatures are 65 bytes (r, s, and a parity of 0 or 1).
"""

from __future__ import annotations

import functools
from importlib.util import find_spec
from typing import Any, Final

_HAS_COINCURVE: Final = find_spec("coincurve") is not None


def derive_public_key(private_key: bytes) -> bytes:
    public_key = _load_key(private_key).public_key
    return bytes(public_key.format(compressed=False)[1:] if _HAS_COINCURVE else public_key.to_bytes())


def sign(private_key: bytes, digest: bytes) -> bytes:
    """Return the deterministic signature of a 32-byte digest (RFC 6979)."""
    key = _load_key(private_key)
    return bytes(key.sign_recoverable(digest, hasher=None) if _HAS_COINCURVE else key.sign_msg_hash(digest).to_bytes())


def recover_public_key(digest: bytes, signature: bytes) -> bytes | None:
    """Return the public key that signed a digest, or None if the signature is invalid."""
    try:
        if _HAS_COINCURVE:
            from coincurve import PublicKey

            return PublicKey.from_signature_and_message(signature, digest, hasher=None).format(compressed=False)[1:]
        from eth_keys.datatypes import Signature

        return Signature(signature).recover_public_key_from_msg_hash(digest).to_bytes()
    except ImportError:
        raise
    except Exception:  # noqa: BLE001 -- coincurve raises a bare Exception for an invalid signature
        return None


@functools.lru_cache(maxsize=1)  # a worker signs every completion with one key, which is in memory anyway
def _load_key(private_key: bytes) -> Any:
    if _HAS_COINCURVE:
        import coincurve

        return coincurve.PrivateKey(private_key)
    from eth_keys.datatypes import PrivateKey

    return PrivateKey(private_key)
