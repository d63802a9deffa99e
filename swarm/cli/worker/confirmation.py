"""The confirmation step of the commands that spend gas."""

from __future__ import annotations

from typing import Protocol

from swarm.model import Wei


class Confirm(Protocol):
    """A confirmation step that raises if a transaction must not be sent."""

    def __call__(self, question: str, *, cost_wei: Wei, worth_wei: Wei) -> None:
        """Confirm a transaction, given its maximum gas cost and the amount that it transfers."""
