"""The bundled libp2p."""

import importlib.metadata

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from libp2p.crypto.serialization import deserialize_public_key
from libp2p.peer.id import ID

#: The type of a secp256k1 key in libp2p's protobuf, and the header of its 33 bytes.
PREFIX = bytes.fromhex("08021221")


def test_libp2p_knows_its_version_but_is_not_listed_as_a_programs_package():
    assert importlib.metadata.version("libp2p") == "0.8.1"
    assert "libp2p" not in {distribution.name for distribution in importlib.metadata.distributions()}


@pytest.mark.parametrize("secret", range(1, 9))
def test_peer_with_a_secp256k1_identity_is_verified(secret):
    private_key = ec.derive_private_key(secret, ec.SECP256K1())
    serialized = PREFIX + private_key.public_key().public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
    signature = private_key.sign(b"handshake", ec.ECDSA(hashes.SHA256(), deterministic_signing=True))

    key = deserialize_public_key(serialized)

    assert key.verify(b"handshake", signature)
    assert not key.verify(b"another", signature)
    assert str(ID.from_pubkey(key)).startswith("16Uiu2")
