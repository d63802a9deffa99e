"""A root's own TLS certificate, and the context that verifies it. No I/O.

The swarm key acts as a certificate authority. A key ID contains the public key, so a client builds the trust anchor
from it, and OpenSSL verifies the root during the handshake. That anchor is the only one in its context, so host names
need no check, and the certificate works at any address.

The certificate never expires, so no clock can invalidate it. Expiry would protect nothing: its private key is derived
from the swarm key, and is held only by a process that has that key too.
"""

from __future__ import annotations

import contextlib
import datetime
import functools
import hashlib
import hmac
import ssl
from collections.abc import Iterator
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.x509.oid import ExtendedKeyUsageOID

from swarm.protocol.signing import peer_id_from_seed, public_key_of
from swarm.system.net.certificates import WrongSwarmKey

_NOT_BEFORE: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
#: The date that means "no expiry" (RFC 5280 §4.1.2.5).
_NOT_AFTER: Final = datetime.datetime(9999, 12, 31, 23, 59, 59, tzinfo=datetime.UTC)


def issue_certificate(seed: bytes, *, password: bytes) -> bytes:
    """Return the root's certificate and its private key, encrypted with ``password``, in PEM format.

    A swarm key always gives the same certificate, so a browser's exception for it survives restarts.
    """
    secret = hmac.digest(seed, b"task-swarm tls", hashlib.sha256)
    # Browsers do not support Ed25519 server keys. Without its last byte, the number is below the curve's order.
    key = ec.derive_private_key(int.from_bytes(secret[:-1]) + 1, ec.SECP256R1())
    certificate = (
        _start_certificate(peer_id_from_seed(seed), _name("task-swarm root"), key.public_key())
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .sign(Ed25519PrivateKey.from_private_bytes(seed), None)
    )
    return _serialize(certificate, key, password)


def issue_download_certificate(*, password: bytes) -> bytes:
    """Return a new self-signed RSA certificate and its encrypted key, for Windows's curl, which lacks Ed25519.

    Nobody verifies it: digests protect the installer's downloads, and other clients use TLS 1.3.
    """
    key = rsa.generate_private_key(public_exponent=65_537, key_size=2_048)
    name = _name("task-swarm downloads")
    certificate = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=_NOT_BEFORE,
        not_valid_after=_NOT_AFTER,
    ).sign(key, hashes.SHA256())
    return _serialize(certificate, key, password)


def _serialize(
    certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey, password: bytes
) -> bytes:
    pem = serialization.Encoding.PEM
    encryption = serialization.BestAvailableEncryption(password)
    return certificate.public_bytes(pem) + key.private_bytes(pem, serialization.PrivateFormat.PKCS8, encryption)


@functools.lru_cache(maxsize=4)
def trust_swarm_key(key_id: str) -> ssl.SSLContext:
    """Return a client context that accepts only a certificate signed by this key. Otherwise, ``WrongSwarmKey`` results.

    Raises:
        MalformedInput: The key ID is invalid.
    """
    anchor = (
        _start_certificate(key_id, _name(key_id), Ed25519PublicKey.from_public_bytes(public_key_of(key_id)))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .sign(Ed25519PrivateKey.generate(), None)  # a trust anchor's own signature is not verified
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.sslobject_class = _SslObject
    context.sslsocket_class = _SslSocket
    context.load_verify_locations(cadata=anchor.public_bytes(serialization.Encoding.PEM).decode())
    return context


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)])


def _start_certificate(
    key_id: str, subject: x509.Name, public_key: ec.EllipticCurvePublicKey | Ed25519PublicKey
) -> x509.CertificateBuilder:
    return x509.CertificateBuilder(
        issuer_name=_name(key_id),
        subject_name=subject,
        public_key=public_key,
        serial_number=1,
        not_valid_before=_NOT_BEFORE,
        not_valid_after=_NOT_AFTER,
    )


@contextlib.contextmanager
def _explain_rejection() -> Iterator[None]:
    """Replace OpenSSL's "unable to get local issuer certificate", for every library that uses the context."""
    try:
        yield
    except ssl.SSLCertVerificationError as exc:
        raise WrongSwarmKey(*exc.args) from None


class _SslObject(ssl.SSLObject):
    def do_handshake(self) -> None:
        with _explain_rejection():
            super().do_handshake()


class _SslSocket(ssl.SSLSocket):
    def do_handshake(self, block: bool = False) -> None:
        with _explain_rejection():
            super().do_handshake(block)
