"""The rule for when compiled files leave the caller's machine."""

from __future__ import annotations

import enum

from swarm.functions.distributions import Distribution

__all__: list[str] = []


class Copying(enum.Enum):
    """What a pool sends as it is installed. A program that ran with 0.4.0 must keep its route."""

    NEVER = enum.auto()
    #: Only packages without which 0.4.0 has stopped the program.
    IF_REQUIRED = enum.auto()
    #: Also the project's compiled modules, and whatever calls turn out to lack.
    IF_USEFUL = enum.auto()


def can_copy(distribution: Distribution) -> bool:
    """Return whether a copy of a compiled package would be complete. One of the system needs the system's others."""
    is_system = distribution.directory.parts[:3] in (("/", "usr", "lib"), ("/", "usr", "lib64"))
    return bool(distribution.list_files()) and not distribution.is_pure and not is_system
