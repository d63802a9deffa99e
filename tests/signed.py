"""Verification of request signatures with an independent RFC 9421 implementation, as a site would do it."""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

import attrs
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from http_message_signatures import (
    HTTPMessageVerifier,
    HTTPSignatureKeyResolver,
    VerifyResult,
    algorithms,
)

from harness.sites import ReceivedRequest

#: The components that the Web Bot Auth draft requires a signature to cover.
COVERED = ('"@authority"', '"signature-agent";key="sig1"')


@attrs.frozen
class Request:
    url: str
    headers: Mapping[str, str]
    method: str = "GET"


@attrs.frozen
class Response:
    request: Request
    headers: Mapping[str, str]
    status_code: int = 200


class Keys(HTTPSignatureKeyResolver):
    """The keys of a key directory, by key ID."""

    def __init__(self, directory: bytes) -> None:
        self.by_id = {key["kid"]: key["x"] for key in json.loads(directory)["keys"]}

    def resolve_public_key(self, key_id: str) -> Ed25519PublicKey | None:
        x = self.by_id.get(key_id)
        return None if x is None else Ed25519PublicKey.from_public_bytes(urlsafe_b64decode(x + "="))


def verifier(directory: bytes) -> HTTPMessageVerifier:
    return HTTPMessageVerifier(signature_algorithm=algorithms.ED25519, key_resolver=Keys(directory))


def check_request(
    site: str, received: ReceivedRequest, directory: bytes, *, covered: Sequence[str] = COVERED
) -> dict[str, Any]:
    """Verify a request that a site received.

    Returns:
        The signature's parameters.

    Raises:
        InvalidSignature: the key is not in the directory, or the signature is for another site.
    """
    assert received.headers["host"] == urlsplit(site).netloc
    request = Request(site + received.target, received.headers, received.method)
    (result,) = verifier(directory).verify(request, expect_tag="web-bot-auth", require_components=covered)
    return result.parameters


def check_directory(agent: str, headers: Mapping[str, str], body: bytes) -> list[VerifyResult]:
    """Verify a key directory's signatures as if it had been fetched from ``agent``."""
    request = Request(f"{agent}/.well-known/http-message-signatures-directory", {})
    return verifier(body).verify(
        Response(request, headers), expect_tag="http-message-signatures-directory", max_age=None
    )
