"""The interface through which an application takes part in the ledger's transactions.

Hooks that take ``tx`` run on the writer's thread, and what they write commits with the operation that caused it. A
transaction may be rolled back and repeated, so a hook must change nothing except through ``tx``, or in a way that
is safe to repeat. The other hooks may run on any thread.

The tables belong to the ledger, which migrates, backs up, exports and deletes their rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.db.writer import Writer
from rendezvous.ledger.models.ops import DoneItem, FailedItem, Follow
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.policy.families import FamilyRules
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import JobId, Refusal, Status, TaskId
from swarm.wire import CrawlView, TaskBody

if TYPE_CHECKING:
    from rendezvous.ledger.tasks.report import PollState
    from rendezvous.ledger.transfer.format import BulkRow

_Page = TypeVar("_Page")

#: Applies a group's operations of one type, and returns their results in order.
Handler = Callable[[Transaction, Sequence[Any]], Sequence[Any]]
#: The handler for each type of operation, in execution order.
Handlers = Mapping[type, Handler]


def one_by_one(handle: Callable[[Transaction, Any], object]) -> Handler:
    """Make a handler from a function that applies a single operation."""
    return lambda tx, batch: [handle(tx, op) for op in batch]


class LinkFollower(Protocol[_Page]):
    """The part of an application that turns the links of a result into further tasks."""

    def prepare(self, db: Writer, follows: Sequence[Follow]) -> list[_Page]:
        """Do the slow work for each operation. This may run before the write lock is taken, so it must not write."""

    def follow(self, tx: Transaction, pages: Sequence[_Page]) -> list[TaskId | None]:
        """Queue the prepared links before any operation of the group runs, and return the result of each ``Follow``."""


class Judge:
    """The decisions on the reports of one family of tasks, after the assignee check. By default, each report stands."""

    def review_result(
        self, tx: Transaction, poll: PollState, row: TaskRow, item: DoneItem
    ) -> DoneItem | Status | Refusal:
        """Return the result that completes the task. Otherwise, end the grant and return the response to the worker."""
        return item

    def review_failure(self, tx: Transaction, poll: PollState, row: TaskRow, item: FailedItem) -> bool:
        """Return True after ending the grant, if the failure should not count as an attempt."""
        return False


class Judges(dict[FamilyRules, Judge]):
    """The judge of each family, which is loaded on first use."""

    def __init__(self, hooks: Sequence[LedgerHooks]) -> None:
        self._hooks = hooks

    def __missing__(self, family: FamilyRules) -> Judge:
        loaded = (application.load_judge(family) for application in self._hooks)
        judge = self[family] = next(filter(None, loaded), Judge())
        return judge


class LedgerHooks:
    """An application's part of the ledger. Every method does nothing by default.

    Attributes:
        link_follower: the follower of links. Only one application may have one.
    """

    link_follower: LinkFollower[Any] | None = None

    def load_handlers(self) -> Handlers:
        """Return the handlers of the application's operations. They run after submissions and before polls.

        The ledger calls this when it meets an unknown operation, so slow imports belong here.
        """
        return {}

    def load_judge(self, family: FamilyRules) -> Judge | None:
        """Return the judge of a family of tasks, if it is this application's."""
        return None

    def prefetch_grants(self, tx: Transaction, grants: Iterable[tuple[TaskRow, str]]) -> None:
        """Read what ``extend_grant`` needs for these tasks and their stored bodies, in few queries."""

    def extend_grant(self, tx: Transaction, row: TaskRow, task: TaskBody) -> TaskBody:
        """Return a granted task as its worker should receive it."""
        return task

    def sweep(self, tx: Transaction) -> bool:
        """Do one batch of periodic work, and return True if more is due. This runs about once per second."""
        return False

    def before_commit(self, tx: Transaction) -> None:
        """React to ``tx.events``, which has the transitions of all the group's operations."""

    def extend_crawl_view(self, reader: Reader, job: int, view: CrawlView) -> CrawlView:
        """Return the view of a crawl as requesters should see it."""
        return view

    def is_baseline(self, reader: Reader, job: JobId) -> bool:
        """Return True if the next run of this job would be compared with it. A schedule then keeps it."""
        return False

    def transfer_row(self, row: BulkRow) -> BulkRow:
        """Return a row that is being exported or imported, without whatever is only valid in its own ledger.

        Raises:
            ValueError: the application's data in the row is damaged.
        """
        return row


def transfer_row(hooks: Iterable[LedgerHooks], row: BulkRow) -> BulkRow:
    for application in hooks:
        row = application.transfer_row(row)
    return row


def find_link_follower(hooks: Iterable[LedgerHooks]) -> LinkFollower[Any] | None:
    return next((each.link_follower for each in hooks if each.link_follower is not None), None)
