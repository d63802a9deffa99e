"""What stands on top of the ledger: money. The ledger knows three hooks of it, and loads it once it is needed.

That is when a task has a reward, a job a budget, or somebody asks about money: never in a swarm that pays nothing. It
is loaded by its name, as a database's driver is, so that whatever opens a ledger with money in it keeps the books.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import attrs

from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.models.rows import TaskRow
from swarm.model import JobId, Move, Refusal, Status, Wei

__all__ = ["Money", "Moved"]


@attrs.frozen
class Moved:
    """A move of a task that has a reward.

    Args:
        row: the task; it may have moved on since.
        move: which step it was.
        to: the status that it had then.
        lease_until: when the lease of a task that was cancelled would have run out, ledger seconds.
    """

    row: TaskRow
    move: Move
    to: Status
    lease_until: float | None


class Money(Protocol):
    """What one transaction means in money."""

    def check(self, job: JobId, total_wei: Wei, opened_by: Submit | None = None) -> Refusal | None:
        """Refuse rewards that there is no room for, before anything is written.

        Args:
            job: whose tasks are to have them.
            total_wei: what they come to.
            opened_by: the submission that makes the job, where it isn't there yet.
        """

    def after_moves(self, moves: Sequence[Moved]) -> None:
        """Write what moves mean; the tasks' rows are written already."""

    def may_still_complete(self, row: TaskRow) -> bool:
        """Whether a result that crossed its task's cancelling is paid for nevertheless."""
