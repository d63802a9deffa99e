"""The results of diagnostic checks."""

from __future__ import annotations

import enum
from typing import Final

import attrs

from swarm.errors import SwarmError

#: A root's ledger or a worker's stored pages would soon fill less free space than this.
LOW_DISK_BYTES: Final = 1_000_000_000


class FindingLevel(enum.StrEnum):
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
    verdict: FindingLevel
    says: str
    next_step: str | None = None


def ok(check: str, message: str) -> Finding:
    return Finding(check, FindingLevel.OK, message)


def warning(check: str, message: str, next_step: str) -> Finding:
    return Finding(check, FindingLevel.WARNING, message, next_step)


def wrong(check: str, message: str, next_step: str | None) -> Finding:
    return Finding(check, FindingLevel.WRONG, message, next_step)


def from_error(check: str, error: SwarmError, next_step: str | None = None) -> Finding:
    """Convert an error to a failed check. The error's own hint takes precedence over ``next_step``."""
    return wrong(check, str(error), error.hint or next_step)
