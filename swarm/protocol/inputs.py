"""The limits and messages for a job's inputs, and the permits with which workers fetch inputs from each other."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable
from typing import Annotated, Final, Self

from msgspec import Meta

from swarm.ipfs import trees
from swarm.ipfs.cid import LEAF_BYTES
from swarm.model import Cid
from swarm.protocol.signing import sign, verify
from swarm.wire import MAX_CONTENTS_PER_CALL, CidText, Count, Request, Response

MAX_INPUT_BYTES: Final = trees.MAX_INPUT_BYTES

#: A permit cannot be revoked, so it is short-lived. It must still outlast the differences between clocks.
PERMIT_TTL_S: Final = 120
#: The number of blocks of one input that a worker with a peer requests from the root at once.
MAX_ROOT_REQUESTS: Final = 2
#: A domain separation prefix, because the swarm's key signs other messages too.
_PERMIT_CONTEXT: Final = "task-swarm input permit\0"


class InputBlocks(Request, frozen=True):
    """The CIDs of some of an input's leaves."""

    cids: Annotated[tuple[CidText, ...], Meta(min_length=1, max_length=MAX_CONTENTS_PER_CALL)]
    #: The number of this input's leaves that earlier responses listed as missing.
    missing_count: Count = 0
    #: The average size of the leaves, from which the root estimates the space that they need.
    leaf_bytes: Annotated[int, Meta(ge=0, le=LEAF_BYTES)] = LEAF_BYTES


class MissingBlocks(Response, frozen=True):
    """The leaves that must be uploaded."""

    cids: tuple[CidText, ...]


class Permit(Response, frozen=True):
    """The root's permission for one peer to fetch one input from other workers, until a Unix time."""

    input: CidText
    expires_at: Count
    signature: Annotated[bytes, Meta(max_length=64)]


class Availability(Response, frozen=True):
    """A worker's response to a permit. It is empty if the permit is invalid or the worker does not have the input."""

    #: A little-endian bitmap of the distinct leaves that it has, in the file's order.
    present: bytes = b""
    #: The leaves that it is downloading from the root.
    requested: Annotated[tuple[CidText, ...], Meta(max_length=MAX_ROOT_REQUESTS)] = ()

    @classmethod
    def describe(cls, leaves: Collection[Cid], *, missing: Container[Cid], requested: Iterable[Cid]) -> Self:
        bitmap = bytearray((len(leaves) + 7) // 8)
        for index, cid in enumerate(leaves):
            bitmap[index // 8] |= (cid not in missing) << index % 8
        return cls(bytes(bitmap), tuple(requested)[:MAX_ROOT_REQUESTS])  # its peer may have only just started

    def select_present(self, leaves: Iterable[Cid]) -> set[Cid]:
        """Return those of the input's leaves that the worker has."""
        indexed = zip(range(8 * len(self.present)), leaves, strict=False)
        return {cid for index, cid in indexed if self.present[index // 8] >> index % 8 & 1}


def sign_permit(seed: bytes, cid: Cid, peer_id: str, *, now: float) -> Permit:
    """Permit a peer to fetch an input. ``seed`` is the swarm's key."""
    expires_at = int(now) + PERMIT_TTL_S
    return Permit(cid, expires_at, sign(seed, _encode_terms(cid, peer_id, expires_at)))


def is_valid_permit(permit: Permit, peer_id: str, *, key_id: str, now: float) -> bool:
    """Return whether a permit was signed by the swarm's key for this peer, and has not expired."""
    terms = _encode_terms(permit.input, peer_id, permit.expires_at)
    return now < permit.expires_at and verify(key_id, terms, permit.signature)


def _encode_terms(cid: Cid, peer_id: str, expires_at: int) -> bytes:
    return f"{_PERMIT_CONTEXT}{cid} {peer_id} {expires_at}".encode()
