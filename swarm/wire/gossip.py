"""Task offers that roots publish over GossipSub."""

from __future__ import annotations

import hashlib
from typing import Annotated

from msgspec import Meta

from swarm.wire.base import (
    DEFAULT_TIER,
    MAX_CLOSED_PER_MESSAGE,
    MAX_OFFERS_PER_MESSAGE,
    MAX_ROOT_URL_CHARS,
    Count,
    KindText,
    PeerIdText,
    Response,
    TaskIdText,
    TierText,
    WeiText,
)
from swarm.wire.tasks import Requires


class Offer(Response, frozen=True):
    """An advertisement for a task that can be claimed soon. The full task is sent with the grant."""

    id: TaskIdText
    kind: KindText
    host: Annotated[str, Meta(max_length=260)]
    priority: Annotated[int, Meta(ge=0, le=9)] = 5
    tier: TierText = DEFAULT_TIER
    reward_wei: WeiText = "0"
    requires: Requires = Requires()
    #: The only worker that should claim the task (see ``tag_recipient``), or None if any may. Such a task is also
    #: listed in ``closed``, so that workers that do not know this field leave it alone.
    recipient: Annotated[str, Meta(max_length=64)] | None = None


def tag_recipient(instance: str, task: str) -> str:
    """Return a worker's tag in an offer. It differs for each task, so that peers cannot list a worker's sites."""
    return hashlib.blake2b(f"{task}/{instance}".encode(), digest_size=8).hexdigest()


class Announcement(Response, frozen=True):
    """A root's gossip message. ``(term, epoch, seq)`` strictly increases, so stale messages can be detected."""

    v: Annotated[int, Meta(ge=1, le=1_000)]
    root: PeerIdText
    epoch: Count
    seq: Count
    offers: Annotated[tuple[Offer, ...], Meta(max_length=MAX_OFFERS_PER_MESSAGE)] = ()
    closed: Annotated[tuple[TaskIdText, ...], Meta(max_length=MAX_CLOSED_PER_MESSAGE)] = ()
    live_workers: Count = 0
    spread_s: Annotated[float, Meta(ge=0, le=600)] = 0.0
    #: The root's URL, for workers that have lost contact with it, and the term of its ledger.
    door: Annotated[str, Meta(max_length=MAX_ROOT_URL_CHARS)] | None = None
    term: Count = 0
