"""The results of diagnostic checks."""

from __future__ import annotations

import enum
from typing import Final

import attrs

from swarm.errors import SwarmError

__all__ = ["LOW_DISK_BYTES", "Finding", "Verdict", "of_fault", "ok", "warning", "wrong"]


#: A root's ledger or a worker's stored pages would soon fill less free space than this.
LOW_DISK_BYTES: Final = 1_000_000_000


class Verdict(enum.StrEnum):
    """The severity of a finding."""

    #: No action is needed.
    OK = "ok"
    #: It works, but needs attention.
    WARNING = "warning"
    #: The check failed.
    WRONG = "wrong"


@attrs.frozen
class Finding:
    """The result of one check. ``swarm doctor --json`` prints these fields, so they must stay stable.

    Args:
        check: The name of the check.
        verdict: The severity.
        says: A one-line message.
        next_step: The suggested fix.
    """

    check: str
    verdict: Verdict
    says: str
    next_step: str | None = None


def ok(check: str, says: str) -> Finding:
    return Finding(check, Verdict.OK, says)


def warning(check: str, says: str, next_step: str) -> Finding:
    return Finding(check, Verdict.WARNING, says, next_step)


def wrong(check: str, says: str, next_step: str | None) -> Finding:
    return Finding(check, Verdict.WRONG, says, next_step)


def of_fault(check: str, fault: SwarmError, next_step: str | None = None) -> Finding:
    """Convert an error to a failed check. The error's own hint takes precedence over ``next_step``."""
    return wrong(check, str(fault), fault.hint or next_step)
