"""Deliberate ledger bugs, used to verify that the simulation detects them."""

from __future__ import annotations

from enum import StrEnum
from typing import Any

from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.tasks import report
from rendezvous.ledger.tasks.assignee import check_lease
from swarm.model import Refusal, Status

__all__ = ["Bug", "plant"]


class Bug(StrEnum):
    """The bugs that can be planted."""

    #: There is no assignee check, so any worker can finish an active task.
    NO_GUARD = "no_guard"
    #: The assignee check ignores the fence, so an expired lease can finish a newer one.
    NO_FENCE = "no_fence"


def plant(bug: Bug | None) -> None:
    """Plant a bug in this process. None restores the correct behaviour."""
    guards: dict[Bug | None, Any] = {None: check_lease, Bug.NO_GUARD: _no_guard, Bug.NO_FENCE: _no_fence}
    report.check_lease = guards[bug]


def _no_guard(row: TaskRow, worker: int, fence: int, *, now: float) -> Refusal | None:
    return None if row.status is Status.ACTIVE else check_lease(row, worker, fence, now=now)


def _no_fence(row: TaskRow, worker: int, fence: int, *, now: float) -> Refusal | None:
    del fence
    return check_lease(row, worker, row.fence, now=now)
