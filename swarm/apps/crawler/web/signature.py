"""Request signing with Web Bot Auth, based on HTTP Message Signatures (RFC 9421).

Each request names the swarm's domain and is signed with the sender's own key. A site verifies it against the key
directory on that domain (draft-ietf-webbotauth-httpsig-protocol). This module creates signatures and verifies
workers' proofs of key possession. The root decides which keys are published and for how long.
"""

from __future__ import annotations

import functools
import hashlib
import hmac
import time
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import urlsplit

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from swarm.wire import SignatureAgentForm, SigningKey

DIRECTORY_PATH: Final = "/.well-known/http-message-signatures-directory"
#: The signature headers, in lowercase. A job cannot override them.
HEADERS: Final = frozenset({"signature", "signature-input", "signature-agent"})
#: A signature is used for one request. Its lifetime only allows for clock skew.
SIGNATURE_LIFETIME_S: Final = 300
#: Verifiers reject a signature from the future, so it is backdated by the clock error that the root tolerates.
_BACKDATE_S: Final = 60
#: The lifetime of a key's directory proof. Workers renew it daily.
PROOF_LIFETIME_S: Final = 7 * 86_400
_LABEL: Final = "sig1"
_REQUEST_TAG: Final = "web-bot-auth"
_DIRECTORY_TAG: Final = "http-message-signatures-directory"
_SEED_CONTEXT: Final = b"task-swarm web-bot-auth\0"


class RequestSigner:
    """A request signer for one domain, with a dedicated key.

    Attributes:
        agent: The value of the ``Signature-Agent`` header.
        public_key: The 32-byte Ed25519 public key.

    Args:
        seed: A 32-byte secret, from which a separate key is derived for each domain.
        agent: The origin that publishes the keys, such as ``https://bots.example``, or the full URL of its directory.
        form: The syntax of the ``Signature-Agent`` header.
        clock: Returns the Unix time.
    """

    def __init__(
        self,
        seed: bytes,
        agent: str,
        *,
        form: SignatureAgentForm = "dictionary",
        clock: Callable[[], float] = time.time,
    ) -> None:
        origin = agent.removesuffix(DIRECTORY_PATH)
        self._key = Ed25519PrivateKey.from_private_bytes(hmac.digest(seed, _SEED_CONTEXT + origin.encode(), "sha256"))
        self.agent = agent
        self._form = form
        self._clock = clock
        self.public_key = self._key.public_key().public_bytes_raw()

    def headers(self, authority: str) -> list[tuple[str, str]]:
        """Return the signature headers for a request that is about to be sent.

        Args:
            authority: The lowercase target host, with the port unless it is the default.
        """
        quoted_agent = f'"{self.agent}"'
        is_member = self._form == "dictionary"
        covered = {'"@authority"': authority, '"signature-agent"' + f';key="{_LABEL}"' * is_member: quoted_agent}
        params, signature = self._sign(
            covered, _REQUEST_TAG, created=int(self._clock()) - _BACKDATE_S, lifetime_s=SIGNATURE_LIFETIME_S
        )
        return [
            ("Signature-Agent", f"{_LABEL}={quoted_agent}" if is_member else quoted_agent),
            ("Signature-Input", f"{_LABEL}={params}"),
            ("Signature", f"{_LABEL}={_byte_sequence(signature)}"),
        ]

    def prove(self) -> SigningKey:
        """Return the public key, with a signature that authorizes its listing in the domain's directory."""
        created = int(self._clock())
        _, signature = self._sign(
            _directory_components(self.agent), _DIRECTORY_TAG, created=created, lifetime_s=PROOF_LIFETIME_S
        )
        return SigningKey(key=self.public_key, created=created, expires=created + PROOF_LIFETIME_S, signature=signature)

    def sign_directory(self, body: bytes) -> tuple[str, str, str]:
        """Sign the directory as it is served.

        Returns:
            ``Content-Digest``, and the members of ``Signature-Input`` and ``Signature``.
        """
        digest = f"sha-256={_byte_sequence(hashlib.sha256(body).digest())}"
        covered = {**_directory_components(self.agent), '"content-digest"': digest}
        created = int(self._clock()) - _BACKDATE_S
        params, signature = self._sign(covered, _DIRECTORY_TAG, created=created, lifetime_s=PROOF_LIFETIME_S)
        return digest, params, _byte_sequence(signature)

    def _sign(self, covered: Mapping[str, str], tag: str, *, created: int, lifetime_s: int) -> tuple[str, bytes]:
        params = _params(covered, tag, self.public_key, created=created, expires=created + lifetime_s)
        return params, self._key.sign(_signature_base(covered, params))


@functools.lru_cache(maxsize=16)  # called for every request
def signer_for(seed: bytes, agent: str, form: SignatureAgentForm) -> RequestSigner:
    """Return a cached signer."""
    return RequestSigner(seed, agent, form=form)


def proof_of(key: SigningKey, agent: str) -> tuple[str, str]:
    """Return a key's directory proof as members of ``Signature-Input`` and ``Signature``."""
    params = _params(_directory_components(agent), _DIRECTORY_TAG, key.key, created=key.created, expires=key.expires)
    return params, _byte_sequence(key.signature)


def is_proven(key: SigningKey, agent: str) -> bool:
    """Return whether the key's owner has authorized its listing in this domain's directory."""
    params, _ = proof_of(key, agent)
    try:
        Ed25519PublicKey.from_public_bytes(key.key).verify(
            key.signature, _signature_base(_directory_components(agent), params)
        )
    except (InvalidSignature, ValueError):
        return False
    return True


@functools.lru_cache(maxsize=1_024)
def thumbprint(public_key: bytes) -> str:
    """Return a key's ID, the SHA-256 thumbprint of its JWK (RFC 8037, appendix A.3)."""
    jwk = f'{{"crv":"Ed25519","kty":"OKP","x":"{base64url(public_key)}"}}'
    return base64url(hashlib.sha256(jwk.encode()).digest())


def base64url(data: bytes) -> str:
    """Encode data as unpadded URL-safe base64, as in JSON Web Keys."""
    return urlsafe_b64encode(data).decode().rstrip("=")


def _directory_components(agent: str) -> dict[str, str]:
    """Return the covered components that bind a signature to the directory's host."""
    return {'"@authority";req': urlsplit(agent).netloc}


def _params(covered: Mapping[str, str], tag: str, key: bytes, *, created: int, expires: int) -> str:
    return f'({" ".join(covered)});created={created};expires={expires};keyid="{thumbprint(key)}";tag="{tag}"'


def _signature_base(covered: Mapping[str, str], params: str) -> bytes:
    """Build the signature base (RFC 9421 §2.5)."""
    return "\n".join(
        [*(f"{name}: {value}" for name, value in covered.items()), f'"@signature-params": {params}']
    ).encode()


def _byte_sequence(data: bytes) -> str:
    """Encode bytes for a structured header field."""
    return f":{b64encode(data).decode()}:"
