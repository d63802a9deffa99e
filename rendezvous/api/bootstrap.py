"""The swarm's signed settings (``GET /settings``) and enrolment challenges.

The signed settings are cached for ``SETTINGS_TTL_S``, so a burst of new workers costs one signature. Challenges are
stateless: any root with the swarm's key can verify one. The ledger ensures that each address uses a challenge only
once.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
from collections.abc import Callable
from typing import Final, Literal

import attrs

from rendezvous.ledger.cluster.roles import RootInfo
from swarm import __version__
from swarm.model import Address, Refusal, RefusalCode
from swarm.protocol.signing import peer_id_from_seed, sign_settings
from swarm.protocol.versions import PROTOCOL_RELEASE
from swarm.wire import (
    MAX_INLINE_MANIFEST_BYTES,
    MAX_MANIFEST_BYTES,
    MAX_META_BYTES,
    MAX_POLL_BYTES,
    MAX_SUBMISSION_BYTES,
    MAX_TASK_BYTES,
    MAX_TASKS_PER_SUBMISSION,
    EthereumSettings,
    PeerSettings,
    Settings,
    SignatureAgentForm,
    SignedSettings,
    SwarmSettings,
    encode,
)

Admission = Literal["invite", "allowlist", "open"]

#: Time allowed between fetching the settings and posting the enrolment.
CHALLENGE_TTL_S: Final = 300.0
#: Cache lifetime of the signed settings. It is short so that a worker that enrols again gets a new challenge.
SETTINGS_TTL_S: Final = 1.0
#: Tolerated clock difference between roots.
CLOCK_SKEW_S: Final = 30.0
_STAMP_BYTES: Final = 8
_NONCE_BYTES: Final = 8
_MAC_BYTES: Final = 16
_LIMITS: Final = {
    "task_bytes": MAX_TASK_BYTES,
    "tasks_per_submission": MAX_TASKS_PER_SUBMISSION,
    "submission_bytes": MAX_SUBMISSION_BYTES,
    "meta_bytes": MAX_META_BYTES,
    "inline_manifest_bytes": MAX_INLINE_MANIFEST_BYTES,
    "manifest_bytes": MAX_MANIFEST_BYTES,
    "turn_bytes": MAX_POLL_BYTES,
}


@attrs.frozen(kw_only=True)
class RootIdentity:
    """The swarm's identity and configuration. Only ``root_urls`` changes while the root runs.

    Args:
        seed: the swarm's secret 32-byte Ed25519 key.
        network_id: the swarm's unique ID.
        root_urls: this root's public URLs.
        allowed: the addresses that may enrol if admission is ``allowlist``.
        stores: peer IDs of the Kubo nodes that store the swarm's blocks.
        signature_agent: the origin that publishes the request signing keys, such as ``https://bots.example``.
        signature_agent_form: the format of the ``Signature-Agent`` header.
        peer_seed: this root's own secret 32-byte key, if several roots share the swarm's key.
        term: the ledger's term. If two roots have the same key, the higher term wins.
        local_urls: the URLs at which a worker of the root's own user may enrol without an invite.
        self_certified: whether the root serves a certificate that the swarm's key has signed.
    """

    seed: bytes = attrs.field(repr=False)
    name: str
    network_id: str
    admission: Admission
    root_urls: tuple[str, ...]
    allowed: frozenset[str] = frozenset()
    ethereum: EthereumSettings | None = None
    stores: tuple[str, ...] = ()
    signature_agent: str | None = None
    signature_agent_form: SignatureAgentForm = "dictionary"
    peer_seed: bytes | None = attrs.field(default=None, repr=False)
    term: int = 0
    local_urls: frozenset[str] = frozenset()
    self_certified: bool = False

    @property
    def peer_id(self) -> str:
        """This root's peer ID. Workers trust gossip from it."""
        return peer_id_from_seed(self.seed if self.peer_seed is None else self.peer_seed)

    @property
    def key_id(self) -> str:
        """The ID of the swarm's key, as used in join links."""
        return peer_id_from_seed(self.seed)

    @property
    def topic(self) -> str:
        """The gossip topic for task announcements."""
        return f"/swarm/{self.network_id}/tasks/1"

    @property
    def rendezvous_tag(self) -> str:
        """The DHT key under which peers find each other."""
        return f"/swarm/{self.network_id}/peers/1"


class SettingsPublisher:
    """The source of signed settings and enrolment challenges.

    Args:
        charter: the swarm's identity and configuration.
        peer: returns this root's current peer settings, or None if it has no peer.
        clock: returns Unix time.
        cluster_roots: returns all roots that share the ledger, including this one.

    Attributes:
        successor: the URL of the root that replaced this one, if any.
    """

    def __init__(
        self,
        charter: RootIdentity,
        *,
        peer: Callable[[], PeerSettings | None],
        clock: Callable[[], float],
        cluster_roots: Callable[[], tuple[RootInfo, ...]] = tuple,
    ) -> None:
        self.charter = charter
        self._cluster_roots = cluster_roots
        self.key_id = charter.key_id
        self.peer = peer
        self.successor: str | None = None
        self._clock = clock
        self._mac_key = hmac.digest(charter.seed, b"task-swarm challenge", hashlib.sha256)
        self._signed: tuple[float, object, SignedSettings] | None = None

    def roots(self) -> tuple[str, ...]:
        """Return the peer IDs of all roots, this one first. Workers trust gossip from these peers."""
        others = (root.peer_id for root in self._cluster_roots() if root.peer_id is not None)
        return tuple(dict.fromkeys((self.charter.peer_id, *others)))

    @property
    def is_paid(self) -> bool:
        """True if the swarm has an escrow contract."""
        return self.charter.ethereum is not None

    @property
    def payer(self) -> Address | None:
        """The account that pays rewards, or None in an unpaid swarm."""
        return self.charter.ethereum.payer if self.charter.ethereum is not None else None

    def root_urls(self) -> tuple[str, ...]:
        """Return the URLs of all roots, this one first."""
        return tuple(dict.fromkeys((*self.charter.root_urls, *(root.url for root in self._cluster_roots()))))

    def set_own_urls(self, urls: tuple[str, ...]) -> None:
        """Publish new URLs for this root. The first is used in join links."""
        self.charter = attrs.evolve(self.charter, root_urls=urls)

    def digest_root_urls(self) -> str | None:
        """Return a value that changes with the root URLs, or None if there is no other root."""
        urls = sorted(root.url for root in self._cluster_roots())
        return hashlib.sha256(" ".join(urls).encode()).hexdigest()[:16] if len(urls) > 1 else None

    def signed(self) -> SignedSettings:
        """Return the signed settings, signing them again after ``SETTINGS_TTL_S`` or when an address changes."""
        now = self._clock()
        peer = self.peer()
        addresses = (peer, self.roots(), self.root_urls())
        if self._signed is None or not 0 <= now - self._signed[0] < SETTINGS_TTL_S or self._signed[1] != addresses:
            settings = sign_settings(self.charter.seed, encode(self._settings(peer)))
            self._signed = (now, addresses, settings)
        return self._signed[2]

    def new_challenge(self) -> str:
        """Create a challenge: a timestamp and a nonce, authenticated by a MAC."""
        body = int(self._clock() * 1000).to_bytes(_STAMP_BYTES, "big") + secrets.token_bytes(_NONCE_BYTES)
        return base64.urlsafe_b64encode(body + self._mac(body)).decode().rstrip("=")

    def check_challenge(self, challenge: str) -> Refusal | None:
        """Reject a challenge that has expired or was not issued by a root of this swarm."""
        stale = Refusal(
            RefusalCode.CHALLENGE_EXPIRED, "the challenge is invalid or has expired; get a new one from /settings"
        )
        try:
            raw = base64.b64decode(challenge + "=" * (-len(challenge) % 4), altchars=b"-_", validate=True)
        except ValueError:
            return stale
        body, mac = raw[:-_MAC_BYTES], raw[-_MAC_BYTES:]
        if len(body) != _STAMP_BYTES + _NONCE_BYTES or not hmac.compare_digest(mac, self._mac(body)):
            return stale
        age_s = self._clock() - int.from_bytes(body[:_STAMP_BYTES], "big") / 1000
        return None if -CLOCK_SKEW_S <= age_s <= CHALLENGE_TTL_S else stale

    def _mac(self, body: bytes) -> bytes:
        return hmac.digest(self._mac_key, body, hashlib.sha256)[:_MAC_BYTES]

    def _settings(self, peer: PeerSettings | None) -> Settings:
        charter = self.charter
        return Settings(
            peer=peer,
            ethereum=charter.ethereum,
            swarm=SwarmSettings(
                name=charter.name,
                network_id=charter.network_id,
                rendezvous_tag=charter.rendezvous_tag,
                admission=charter.admission,
                roots=self.roots(),
                doors=self.root_urls(),
                versions={"root": __version__, "protocol": PROTOCOL_RELEASE},
                limits=dict(_LIMITS),
                stores=charter.stores,
                signature_agent=charter.signature_agent,
                signature_agent_form=charter.signature_agent_form,
                term=charter.term,
                self_certified=charter.self_certified,
            ),
            challenge=self.new_challenge(),
        )
