"""Signatures for enrolments and settings, and join links. No I/O.

An Ethereum key identifies a worker. It signs EIP-712 messages, which wallets can display. An Ed25519 key identifies a
libp2p peer. An enrolment's digest is signed with both. The swarm key signs the exact bytes of the ``data`` in
``/settings``.

``eth_account`` is avoided because it takes a second to import.
"""

from __future__ import annotations

import functools
import re
from typing import Final
from urllib.parse import urlsplit, urlunsplit

import attrs
import base58
import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from swarm.errors import MalformedInput, UntrustedSettings
from swarm.eth import secp256k1
from swarm.eth.abi import address_word, hash_domain, is_address, keccak
from swarm.wire import Enrolment, Settings, Signature, SignedSettings, decode

SEED_BYTES: Final = 32
#: The size limit for a ``/settings`` response.
MAX_SETTINGS_BYTES: Final = 64 * 1024
#: Identity multihash (code 0, length 36) of libp2p's protobuf PublicKey{Type: Ed25519, Data: 32 bytes}
#: (libp2p specs, peer-ids).
_PEER_ID_PREFIX: Final = bytes.fromhex("002408011220")
#: A domain separation prefix, so that the libp2p key's signature cannot be reused for another purpose.
_ENROLMENT_CONTEXT: Final = b"task-swarm enrolment\0"
_ENROLMENT_TYPE: Final = (
    b"Enrolment(string challenge,string network,string rootPeer,address worker,address payout,string instance)"
)
#: The name of the EIP-712 domain of enrolments and receipts.
DOMAIN_NAME: Final = b"task-swarm"
_INVITE: Final = re.compile(r"[A-Za-z0-9_-]{1,128}")
_JOIN_PATH: Final = "/join"
#: Marks an invite that confers trust. A worker redeems such an invite even if it is already enrolled.
TRUSTED_INVITE_PREFIX: Final = "trusted-"
_TLS_MARK: Final = "tls."


# ── Ed25519, the libp2p key ───────────────────────────────────────────────────────────────────────────────────────


def peer_id_of(public_key: bytes) -> str:
    """Return the libp2p peer ID (``12D3KooW…``) of a raw 32-byte Ed25519 public key."""
    if len(public_key) != SEED_BYTES:
        raise MalformedInput(f"an Ed25519 public key has 32 bytes, not {len(public_key)}")
    return base58.b58encode(_PEER_ID_PREFIX + public_key).decode()


@functools.lru_cache(maxsize=16)  # called on every poll
def peer_id_from_seed(seed: bytes) -> str:
    """Return the libp2p peer ID of a 32-byte Ed25519 seed."""
    return peer_id_of(Ed25519PrivateKey.from_private_bytes(seed).public_key().public_bytes_raw())


def public_key_of(peer_id: str) -> bytes:
    """Return the raw Ed25519 public key embedded in a peer ID.

    Raises:
        MalformedInput: It is not the peer ID of an Ed25519 key.
    """
    if not 40 <= len(peer_id) <= 64:
        raise MalformedInput("a peer ID must have 40 to 64 characters")
    try:
        raw = base58.b58decode(peer_id)
    except ValueError as exc:
        raise MalformedInput(f"{peer_id!r} is not a peer ID") from exc
    if len(raw) != len(_PEER_ID_PREFIX) + SEED_BYTES or not raw.startswith(_PEER_ID_PREFIX):
        raise MalformedInput(f"{peer_id!r} is not the peer ID of an Ed25519 key")
    return raw[len(_PEER_ID_PREFIX) :]


def is_key_id(text: str) -> bool:
    """Return whether ``text`` is the peer ID of an Ed25519 key."""
    try:
        public_key_of(text)
    except MalformedInput:
        return False
    return True


def sign(seed: bytes, data: bytes) -> bytes:
    """Return the 64-byte Ed25519 signature of ``data`` for a 32-byte seed."""
    return Ed25519PrivateKey.from_private_bytes(seed).sign(data)


def verify(peer_id: str, data: bytes, signature: bytes) -> bool:
    """Return whether the key of ``peer_id`` signed ``data``. Malformed input gives False."""
    try:
        Ed25519PublicKey.from_public_bytes(public_key_of(peer_id)).verify(signature, data)
    except (InvalidSignature, MalformedInput, ValueError):
        return False
    return True


# ── settings ──────────────────────────────────────────────────────────────────────────────────────────────────────


def sign_settings(seed: bytes, data: bytes) -> SignedSettings:
    """Sign the encoded ``data`` of ``GET /settings`` with the swarm key."""
    return SignedSettings(
        data=msgspec.Raw(data), signature=Signature(key=peer_id_from_seed(seed), value=sign(seed, data))
    )


def verify_settings(body: bytes, *, key_id: str | None) -> tuple[Settings, str]:
    """Verify a ``GET /settings`` response.

    Args:
        body: The response body.
        key_id: The expected signing key, or None to trust on first use.

    Returns:
        The settings and the ID of the key that signed them.

    Raises:
        MalformedInput: The response is malformed.
        UntrustedSettings: The signature is invalid or was made with another key.
    """
    signed = decode(body, SignedSettings, max_bytes=MAX_SETTINGS_BYTES)
    key = signed.signature.key
    if key_id is not None and key != key_id:
        raise UntrustedSettings(
            f"the settings are signed by {key}, but the join link expects {key_id}",
            hint="your join link was issued by a different root; ask the operator for a new join link",
        )
    data = bytes(signed.data)
    if not verify(key, data, signed.signature.value):
        raise UntrustedSettings(f"the signature of {key} does not match the settings")
    return decode(data, Settings), key


# ── enrolment ─────────────────────────────────────────────────────────────────────────────────────────────────────


def enrolment_digest(
    *, challenge: str, network_id: str, root_peer: str, address: str, payout: str, instance: str
) -> bytes:
    """Return the 32-byte EIP-712 digest that a new worker signs with both its keys.

    Args:
        challenge: The challenge from ``/settings``.
        network_id: The network ID from ``/settings``.
        root_peer: The ID of the key that signed ``/settings``.
        address: The worker's Ethereum address.
        payout: The address that receives its rewards.
        instance: The ID of the worker's data directory.

    Raises:
        MalformedInput: An address is invalid.
    """
    if not is_address(address) or not is_address(payout):
        raise MalformedInput("address and payout must be Ethereum addresses with their EIP-55 checksum")
    texts = (_ENROLMENT_TYPE, challenge.encode(), network_id.encode(), root_peer.encode())
    addresses = address_word(address) + address_word(payout)
    struct = keccak(b"".join(map(keccak, texts)) + addresses + keccak(instance.encode()))
    return keccak(b"\x19\x01" + hash_domain(DOMAIN_NAME) + struct)


def sign_enrolment(eth_key: bytes, peer_seed: bytes, digest: bytes) -> tuple[str, bytes]:
    """Sign an enrolment's digest with both keys.

    Returns:
        The Ethereum signature (``0x`` and 130 lower-case hex digits) and the libp2p key's (64 bytes).
    """
    return sign_digest(eth_key, digest), sign(peer_seed, _ENROLMENT_CONTEXT + digest)


def sign_digest(eth_key: bytes, digest: bytes) -> str:
    """Return the deterministic Ethereum signature of a digest: ``0x`` and 130 lowercase hex digits (r, s, v)."""
    signed = secp256k1.sign(eth_key, digest)
    return "0x" + signed[:-1].hex() + bytes([27 + signed[-1]]).hex()


def address_of(eth_key: bytes) -> str:
    """Return the address of a 32-byte Ethereum private key."""
    return secp256k1.derive_address(eth_key)


def recover(digest: bytes, signature: str) -> str | None:
    """Return the address that signed a digest, or None if the signature is malformed.

    Args:
        digest: The 32-byte digest.
        signature: ``0x`` and 130 hex digits (r, s, v).
    """
    try:
        raw = bytearray.fromhex(signature.removeprefix("0x"))
    except ValueError:
        return None
    if len(raw) != 65:
        return None
    raw[64] -= 27 if raw[64] >= 27 else 0
    return secp256k1.recover_signer(digest, bytes(raw))


def compute_digest(enrolment: Enrolment, *, network_id: str, root_peer: str) -> bytes:
    """Return the ``enrolment_digest`` of a received enrolment."""
    return enrolment_digest(
        challenge=enrolment.challenge,
        network_id=network_id,
        root_peer=root_peer,
        address=enrolment.address,
        payout=enrolment.payout,
        instance=enrolment.instance,
    )


def check_enrolment(enrolment: Enrolment, *, network_id: str, root_peer: str) -> str | None:
    """Verify both signatures of an enrolment. Return an error message, or None if they are valid."""
    try:
        digest = compute_digest(enrolment, network_id=network_id, root_peer=root_peer)
    except MalformedInput as exc:
        return str(exc)
    if recover(digest, enrolment.signature) != enrolment.address:
        return f"the enrolment's signature does not match {enrolment.address}"
    if not verify(enrolment.peer_id, _ENROLMENT_CONTEXT + digest, enrolment.peer_signature):
        return f"the enrolment's peer signature does not match {enrolment.peer_id}"
    return None


# ── join links ────────────────────────────────────────────────────────────────────────────────────────────────────


@attrs.frozen(kw_only=True)
class JoinLink:
    """A join link, which holds all the configuration that a worker needs.

    Args:
        url: The root's URL, without a trailing slash.
        invite: The secret invite code, which is excluded from ``repr``.
        key_id: The key that must have signed the settings, or None to trust on first use.
        self_certified: The root has its own certificate, so only that key may vouch for it.
    """

    url: str
    invite: str | None = attrs.field(default=None, repr=False)
    key_id: str | None = None
    self_certified: bool = False


def format_join_link(link: JoinLink) -> str:
    """Format a link as ``https://root.example/join#INVITE.KEYID``, or ``#INVITE.tls.KEYID`` if self-certified.

    Either part of the fragment may be empty. Using a fragment keeps the invite out of server logs.
    """
    if link.invite is None and link.key_id is None:
        return link.url + _JOIN_PATH
    mark = _TLS_MARK if link.self_certified else ""
    return f"{link.url}{_JOIN_PATH}#{link.invite or ''}.{mark}{link.key_id or ''}"


def parse_join_link(text: str) -> JoinLink:
    """Parse a join link, or a root URL that may end in ``#KEYID``.

    Raises:
        MalformedInput: The link is invalid.
    """
    try:
        parts = urlsplit(text.strip())
        port = parts.port
    except ValueError as exc:
        raise MalformedInput(f"{text!r} is not a URL: {exc}") from exc
    if parts.scheme not in {"http", "https"} or not parts.hostname:
        raise MalformedInput("a join link must start with https:// or http:// and include a host")
    if parts.username or parts.password or parts.query or (port is not None and port == 0):
        raise MalformedInput("a join link must not have credentials, a query or port 0")
    path = parts.path.rstrip("/").removesuffix(_JOIN_PATH)
    link = _parse_fragment(urlunsplit((parts.scheme, parts.netloc, path, "", "")), parts.fragment)
    if link.self_certified and parts.scheme != "https":
        raise MalformedInput("a link that contains .tls. must start with https://")
    return link


def _parse_fragment(url: str, fragment: str) -> JoinLink:
    """Parse ``INVITE.KEYID``, ``INVITE.tls.KEYID`` or ``KEYID``."""
    if is_key_id(fragment):
        return JoinLink(url=url, key_id=fragment, self_certified=url.startswith("https:"))
    invite, _, key = fragment.partition(".")
    if invite and not _INVITE.fullmatch(invite):
        raise MalformedInput("the invite in the join link is damaged; copy the whole link")
    key_id = key.removeprefix(_TLS_MARK)
    if key and not is_key_id(key_id):
        raise MalformedInput("the key in the join link is damaged; copy the whole link")
    return JoinLink(url=url, invite=invite or None, key_id=key_id or None, self_certified=key != key_id)
