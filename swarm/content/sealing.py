"""Public-key encryption of the secret part of a result, such as ``Set-Cookie`` headers.

Results are served to peers, so a worker encrypts that part for the requester: X25519 with a one-time key, then
ChaCha20-Poly1305. The requester's key pair is derived from its API key, so there is no further secret to store.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from swarm.errors import MalformedInput

KEY_BYTES: Final = 32
#: Each cipher key encrypts one message, so the nonce can be constant.
_NONCE: Final = bytes(12)


def derive_private_key(api_key: str) -> X25519PrivateKey:
    """Derive a requester's private key. The digest of the API key that the root stores does not reveal it."""
    return X25519PrivateKey.from_private_bytes(hmac.digest(api_key.encode(), b"task-swarm sealed results", "sha256"))


def seal(data: bytes, recipient: bytes) -> bytes:
    """Encrypt data for the owner of a public key."""
    private_key = X25519PrivateKey.generate()
    sender = private_key.public_key().public_bytes_raw()
    secret = private_key.exchange(X25519PublicKey.from_public_bytes(recipient))
    return sender + _build_cipher(secret, sender, recipient).encrypt(_NONCE, data, None)


def unseal(sealed: bytes, private_key: X25519PrivateKey) -> bytes:
    """Decrypt the output of ``seal``.

    Raises:
        MalformedInput: The data is damaged or was encrypted for another key.
    """
    sender, recipient = sealed[:KEY_BYTES], private_key.public_key().public_bytes_raw()
    try:
        secret = private_key.exchange(X25519PublicKey.from_public_bytes(sender))
        return _build_cipher(secret, sender, recipient).decrypt(_NONCE, sealed[KEY_BYTES:], None)
    except (InvalidTag, ValueError) as exc:
        raise MalformedInput("cannot decrypt the response headers: they were requested with another API key") from exc


def _build_cipher(secret: bytes, sender: bytes, recipient: bytes) -> ChaCha20Poly1305:
    return ChaCha20Poly1305(hashlib.sha256(secret + sender + recipient).digest())
