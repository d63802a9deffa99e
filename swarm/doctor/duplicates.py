"""The check for workers that run from copies of one data directory."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.doctor.finding import Finding, wrong
from swarm.wire.workers import DUPLICATE_IDENTITY

__all__: list[str] = []


def check_identity(*, is_duplicated: bool) -> Iterator[Finding]:
    """Report a conflict that the root has detected."""
    if is_duplicated:
        yield wrong("identity", DUPLICATE_IDENTITY.message, DUPLICATE_IDENTITY.hint)
