"""The interface through which a peer serves the inputs of tasks."""

from __future__ import annotations

from typing import Protocol

from swarm.model import Cid
from swarm.protocol.inputs import Availability, Permit


class InputSource(Protocol):
    """The inputs that a peer serves."""

    def accept(self, peer_id: str, permit: Permit) -> Availability:
        """Record a peer's permit if it is valid, and return what that peer may fetch."""

    def has_permit(self, peer_id: str) -> bool:
        """Return whether a peer has presented a permit that is still valid."""

    async def read(self, peer_id: str, cid: Cid) -> bytes | None:
        """Return a block of an input for which the peer has a valid permit."""


class NoInputs:
    """The source of a peer that serves no inputs."""

    def accept(self, peer_id: str, permit: Permit) -> Availability:
        return Availability()

    def has_permit(self, peer_id: str) -> bool:
        return False

    async def read(self, peer_id: str, cid: Cid) -> bytes | None:
        return None
