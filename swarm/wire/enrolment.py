"""Messages for joining a swarm: its signed settings and worker enrolment."""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from swarm.wire.base import (
    MAX_LABELS,
    MAX_SLOTS,
    AddressText,
    Count,
    KindText,
    Label,
    MultiaddrText,
    NameText,
    PeerIdText,
    Request,
    Response,
    SignatureText,
)
from swarm.wire.payments import EthereumSettings
from swarm.wire.workers import Resources, Stall, TaskFilter, WorkerName

MAX_KINDS: Final = 256


class PeerSettings(Response, frozen=True):
    """Connection details of the root's libp2p peer."""

    id: str
    addrs: tuple[str, ...]
    #: The multiaddr of the IPFS API for uploading results, or None to use the root's restricted IPFS endpoint.
    ipfs: str | None
    topic: str
    #: True if peers need the swarm's pre-shared key to connect.
    closed: bool = False


class DhtSettings(Response, frozen=True):
    """The interval, in seconds, at which a worker looks up providers of the rendezvous tag."""

    interval_s: Annotated[float, Meta(gt=0, le=86_400)] = 10.0


#: ``dictionary`` is ``Signature-Agent: sig1="https://bots.example"``. ``string`` omits the label, as in drafts before
#: October 2025.
SignatureAgentForm = Literal["dictionary", "string"]


class SwarmSettings(Response, frozen=True):
    """The swarm's identity, root URLs (``doors``) and limits."""

    name: str
    network_id: str
    rendezvous_tag: str
    admission: Literal["invite", "allowlist", "open"]
    roots: tuple[str, ...]
    doors: tuple[str, ...]
    versions: dict[str, str] = {}
    limits: dict[str, int] = {}
    dht: DhtSettings = DhtSettings()
    #: Peer IDs of the Kubo nodes that store the roots' blocks. Workers serve them blocks but ignore their gossip.
    #: If there is one, workers prefer the IPFS API for their uploads.
    stores: tuple[str, ...] = ()
    #: The origin on whose behalf requests are signed, such as ``https://bots.example``. None disables signing.
    signature_agent: str | None = None
    signature_agent_form: SignatureAgentForm = "dictionary"
    #: Incremented whenever the ledger is restored from a backup. If two roots share a key, the higher term wins.
    term: Count = 0
    #: True if the root serves a certificate that the swarm key has signed. Workers then accept no other.
    self_certified: bool = False


class Settings(Response, frozen=True):
    """The ``data`` of ``GET /settings``: everything a worker needs besides the root's URL."""

    peer: PeerSettings | None
    ethereum: EthereumSettings | None
    swarm: SwarmSettings
    challenge: str


class Signature(Response, frozen=True):
    """The swarm key's signature over the exact bytes of ``data``."""

    key: str
    value: bytes


class SignedSettings(Response, frozen=True):
    """The response of ``GET /settings``. ``data`` is kept raw because the signature covers its exact bytes."""

    data: msgspec.Raw
    signature: Signature


class RootProof(Response, frozen=True):
    """A root's proof of its identity on one connection."""

    #: The ID of the swarm key.
    key_id: str
    #: A hash of the nonce and of the connection's two ends.
    connection: str
    #: A MAC under the API key's hash, or else the swarm key's signature.
    value: bytes


class Hello(Request, frozen=True):
    """A worker's version and capabilities, sent at enrolment, after each start, and whenever they change."""

    version: Label
    kinds: Annotated[dict[KindText, Label], Meta(max_length=MAX_KINDS)]
    slots: Annotated[int, Meta(ge=1, le=MAX_SLOTS)] = 8
    labels: Annotated[tuple[Label, ...], Meta(max_length=MAX_LABELS)] = ()
    region: NameText | None = None
    peer_id: PeerIdText | None = None
    addrs: Annotated[tuple[MultiaddrText, ...], Meta(max_length=16)] = ()
    name: WorkerName | None = None
    filter: TaskFilter | None = None
    stall: Stall | None = None
    #: What it offers to function calls.
    resources: Resources | None = None

    @property
    def task_kinds(self) -> dict[str, str]:
        """The executor's version for each kind of task that the worker runs."""
        # The descriptions of workers that were stored before 0.8.0 have this entry, which is not a kind.
        return {kind: version for kind, version in self.kinds.items() if kind != "binary-values"}


class Enrolment(Request, frozen=True):
    """A new worker's request for an API key. Its Ethereum and peer keys both sign the same EIP-712 digest."""

    challenge: Annotated[str, Meta(max_length=256)]
    address: AddressText
    payout: AddressText
    instance: Annotated[str, Meta(min_length=8, max_length=64)]
    peer_id: PeerIdText
    signature: SignatureText
    peer_signature: Annotated[bytes, Meta(max_length=128)]
    #: The invite from a join link, or a proof that the worker is local (``swarm.protocol.local_proof``).
    invite: Annotated[str, Meta(max_length=128)] | None = None
    hello: Hello | None = None


class Enrolled(Response, frozen=True):
    """A worker's API key, which is returned only once, and the identity it is bound to."""

    api_key: str
    address: str
    payout: str
    instance: str
