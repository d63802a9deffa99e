"""The rule for when compiled files leave the caller's machine."""

from __future__ import annotations

import enum

from swarm.content.machines import describe_machine
from swarm.functions.distributions import Distribution


class Copying(enum.Enum):
    """What a pool sends as it is installed. A program that ran with 0.4.0 must keep its route."""

    NEVER = enum.auto()
    #: Only packages without which 0.4.0 has stopped the program.
    IF_REQUIRED = enum.auto()
    #: Also the project's compiled modules, and whatever calls turn out to lack.
    IF_USEFUL = enum.auto()


def choose_copying(*, may_move: bool) -> Copying:
    """Return what a drop-in may send from this machine. ``may_move`` lets a program take another route than before."""
    if describe_machine() is None:
        return Copying.NEVER
    return Copying.IF_USEFUL if may_move else Copying.IF_REQUIRED


def can_copy(distribution: Distribution) -> bool:
    """Return whether a copy of a compiled package would be complete. One of the system needs the system's others."""
    is_system = distribution.directory.parts[:3] in (("/", "usr", "lib"), ("/", "usr", "lib64"))
    return bool(distribution.list_files()) and not distribution.is_pure and not is_system
