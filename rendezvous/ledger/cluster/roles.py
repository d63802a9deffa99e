"""The roots of a ledger and their duties, without the code that only PostgreSQL needs."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

import attrs

#: The heartbeat interval.
HEARTBEAT_INTERVAL_S: Final = 2.0


@attrs.frozen(kw_only=True)
class RootInfo:
    """A root's entry in the registry.

    Args:
        id: identifies its data directory, and is stable across restarts.
        key_id: identifies the swarm key, which all roots share.
        network_id: the swarm's network ID.
        url: the root's URL.
        peer_id: the peer whose gossip workers trust, or None if the root runs without a peer.
        stores: the URL of its bucket, or the peer IDs of its Kubo nodes. Empty if it uses its data directory.
    """

    id: str
    key_id: str
    network_id: str
    url: str
    peer_id: str | None = None
    stores: tuple[str, ...] = ()


class LeaderRole(StrEnum):
    """A duty held by one root at a time, elected through an advisory lock."""

    #: Sweeps expired leases and due tasks, and posts the alerts that all roots observe.
    REAPER = "reaper"
    #: Signs and sends chain transactions.
    PAYER = "payer"


class SingleRoot:
    """The single-root cluster of a SQLite ledger. The root holds every leader role."""

    #: True if holding a role guarantees that no other root holds it.
    exclusive = False

    def __init__(self) -> None:
        self._card: RootInfo | None = None

    def holds(self, role: LeaderRole) -> bool:
        del role
        return True

    def roots(self) -> tuple[RootInfo, ...]:
        return () if self._card is None else (self._card,)

    def join(self, card: RootInfo) -> None:
        self._card = card

    def set_url(self, url: str) -> None:
        if self._card is not None:
            self._card = attrs.evolve(self._card, url=url)
