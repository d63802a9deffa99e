"""The ledger's synchronous core, which applies groups of operations and returns their results and events.

Each group is one transaction. Operations run by type in a fixed order, and in arrival order within a type. Each sees
the writes of those before it. Reordering is safe because callers wait for their results, so the operations in a group
are concurrent.

If a group fails, it is rolled back and its operations are retried individually, so that a bad operation affects only
its caller. If the database is unavailable, every operation gets ``LedgerUnavailable`` and nothing is partly written.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import attrs
import structlog

from rendezvous.ledger import (
    recovery,
    rollback,
    timeline,
)
from rendezvous.ledger.cluster.timekeeper import Timekeeper
from rendezvous.ledger.db.writer import open_writer
from rendezvous.ledger.dispatch import Dispatcher
from rendezvous.ledger.hooks import LedgerHooks, find_link_follower
from rendezvous.ledger.jobs import schedules
from rendezvous.ledger.models import admin_ops, ops
from rendezvous.ledger.models.ops import LedgerEvent, Op
from rendezvous.ledger.payments import open_money
from rendezvous.ledger.policy.leases import REARM_S
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.live_workers import LiveWorkers
from rendezvous.ledger.state.rules import PAID_WORK_WAITS, WAITS_FOR_NONCE
from rendezvous.ledger.state.shared_rate_limit import SharedRateLimiter, Tokens, TokensWanted
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import SPOT_CHECKED
from swarm.errors import ConfigurationError, LedgerUnavailable
from swarm.model import CRAWL_KIND, TERMINAL, TaskId

if TYPE_CHECKING:
    from rendezvous.ledger.db.engine import LedgerEngine

log = structlog.get_logger()

_NO_CRAWLER: Final = "this root runs without the crawler, so it cannot change a crawl"


@attrs.frozen(kw_only=True)
class Group:
    """The outcome of a group of operations.

    Args:
        results: one result or exception per operation, in order.
        events: the events that the group wrote, in order.
    """

    results: list[Any]
    events: list[LedgerEvent]


class LedgerCore:
    """A ledger's writer. It holds one connection until ``close``, and is not thread-safe.

    Args:
        hooks: the applications' parts of the ledger.
        checks_nonce: hold back paid tasks after each new connection, until ``rollback.CheckNonce`` is applied.

    Attributes:
        mark: the mark of the latest commit. Any thread may read it.
        awaits_nonce_check: whether paid tasks waited for ``rollback.CheckNonce`` at that commit.
        announced_event: the latest event that another root has made durable. Any thread may raise it.
    """

    def __init__(
        self,
        engine: LedgerEngine,
        *,
        hooks: Sequence[LedgerHooks],
        rng: random.Random | None = None,
        settings: LedgerSettings | None = None,
        shared_limiter: SharedRateLimiter | None = None,
        timekeeper: Timekeeper | None = None,
        checks_nonce: bool = False,
    ) -> None:
        self.timekeeper: Final = timekeeper
        self.mark: timeline.Mark | None = None
        self.awaits_nonce_check = False
        self.announced_event = 0
        self._hooks: Final = hooks
        self._link_follower: Final = find_link_follower(hooks)
        self._dispatcher: Final = Dispatcher(hooks)
        self._checks_nonce: Final = checks_nonce
        #: True until this connection has committed, and the time at which it last started a segment.
        self._is_new_connection = True
        self._segment_at: float | None = None
        self._connection: Final = open_writer(engine)
        self._settings: Final = settings or LedgerSettings()
        self.programs: Final = self._settings.programs
        self.store_access: Final = self._settings.store_access
        self._rng: Final = rng or random.Random()  # noqa: S311 -- used only for jitter
        self._shared_limiter: Final = shared_limiter
        self._fleet = LiveWorkers(self._settings.tier_shares, self.programs)
        #: The counters read by ``acquire_write_lock``, or None if it has not opened a transaction.
        self._open_counters: dict[str, int] | None = None
        #: The pages that it prepared before taking the lock.
        self._prepared: list[Any] = []
        #: True if any job uses spot checks. Assumed until the first group has read the counters.
        self.has_spot_checks = True

    def close(self) -> None:
        self._connection.close()

    def sync_only_results(self) -> None:
        self._connection.defers_sync = True

    @property
    def session_id(self) -> int | None:
        """The PostgreSQL backend PID of the writer's session, or None on SQLite."""
        return self._connection.session_id

    def acquire_write_lock(self, ops: Sequence[Op] = ()) -> None:
        """Begin a write transaction early, so that operations queued while waiting for the lock can join the group.

        ``apply`` must be called next. It reports the error if the database is unavailable.

        Args:
            ops: the first operations of that group. Their pages are prepared while other roots can still write.
        """
        try:
            # Reads can see commits that are not durable yet. If a crash undoes them, it also ends this connection.
            self._connection.connect()
            if self._link_follower is not None and (follows := list_follows(ops)):
                self._prepared = self._link_follower.prepare(self._connection, follows)
            self._open_counters = self._connection.begin()
        except Exception:  # noqa: BLE001 -- ``apply`` repeats these steps and reports the error to the right caller
            self._abandon()

    def apply(self, ops: Sequence[Op], *, now: float) -> Group:
        """Apply a group of operations in one transaction.

        Args:
            ops: the operations, in arrival order.
            now: the current ledger time, unless the core has a timekeeper.

        Returns:
            One result per operation, and the events of those that succeeded.
        """
        try:
            return self._transact(ops, now=now)
        except LedgerUnavailable as exc:
            self._abandon()
            return Group(results=[exc] * len(ops), events=[])
        except Exception as exc:
            # Supervision boundary: retry individually, so that a bad operation affects only its caller.
            self._abandon()
            if len(ops) == 1:
                log.warning("operation_failed", operation=type(ops[0]).__name__, exc_info=exc)
                return Group(results=[exc], events=[])
        retried = [self.apply([op], now=now) for op in ops]
        return Group(
            results=[result for group in retried for result in group.results],
            events=[event for group in retried for event in group.events],
        )

    def _abandon(self) -> None:
        """Roll back by closing the connection, which works in any state."""
        self._connection.close()
        self._open_counters, self._prepared = None, []
        self._is_new_connection = True
        self._segment_at = None

    def _transact(self, ops: Sequence[Op], *, now: float) -> Group:
        if self._shared_limiter is None:
            return self._attempt(ops, now=now, tokens=None)
        try:
            return self._attempt(ops, now=now, tokens=Tokens(self._shared_limiter.where))
        except TokensWanted as exc:
            self._connection.rollback()
            return self._attempt(ops, now=now, tokens=self._shared_limiter.tokens(exc.asks))

    def _attempt(self, ops: Sequence[Op], *, now: float, tokens: Tokens | None) -> Group:
        open_counters, self._open_counters = self._open_counters, None
        counters = self._connection.begin() if open_counters is None else open_counters
        if self.timekeeper is not None:
            counters = self.timekeeper.synchronise(self._connection, counters, on_step=self._fleet.shift)
            now = self.timekeeper.clock()
        if self._fleet.reconnect_by is None:
            self._fleet.resumed_at = now
            self._fleet.reconnect_by = now + REARM_S
        tx = Transaction(
            self._connection,
            counters,
            self._fleet,
            settings=self._settings,
            rng=self._rng,
            now=now,
            open_money=open_money,
            tokens=tokens,
        )
        before = self._check_history(tx)
        results = self._dispatcher.run(tx, ops, iter(self._follow_links(tx, list_follows(ops))))
        if self._link_follower is None and any(event.kind == CRAWL_KIND for event in tx.events):
            raise ConfigurationError(_NO_CRAWLER)  # a page that completed without its links would end the crawl early
        for application in self._hooks:
            application.before_commit(tx)
        tx.write()
        tx.hosts.finish()
        starts_segment = self._is_segment_due(tx, before)
        if starts_segment:
            timeline.start_segment(tx, after=before)
        tx.finish()
        self._connection.commit(tx.events[-1].id if tx.events else None)
        if self._connection.defers_sync and any(event.to in TERMINAL for event in tx.events):
            self._connection.sync()
        if starts_segment:
            self._segment_at = now
        self._record_commit(tx)
        self._fleet.count(tx.outcomes)
        self.has_spot_checks = tx.counter(SPOT_CHECKED) > 0
        return Group(results=results, events=tx.events)

    def _follow_links(self, tx: Transaction, follows: Sequence[ops.Follow]) -> list[TaskId | None]:
        prepared, self._prepared = self._prepared, []
        if not follows:
            return []
        if self._link_follower is None:
            raise ConfigurationError(_NO_CRAWLER)
        prepared += self._link_follower.prepare(tx.db, follows[len(prepared) :])
        return self._link_follower.follow(tx, prepared)

    def _check_history(self, tx: Transaction) -> timeline.Mark:
        """Start a recovery if the ledger was restored or went back. Return the mark that it had before."""
        timeline.initialize(tx)
        before = timeline.get_mark(tx)
        recovery.begin_if_restored(tx)
        if self.mark is not None and self.mark != before:
            rollback.check_mark(tx, self.mark)
        rollback.check_event(tx, self.announced_event)
        if self._is_new_connection and self._checks_nonce:
            rollback.require_nonce_check(tx)
        return before

    def _is_segment_due(self, tx: Transaction, before: timeline.Mark) -> bool:
        if self._segment_at is not None and abs(tx.now - self._segment_at) < timeline.SEGMENT_S:
            return False
        return timeline.get_mark(tx).position != before.position

    def _record_commit(self, tx: Transaction) -> None:
        mark = timeline.get_mark(tx)
        if self.mark is not None and mark.era != self.mark.era:
            # It refers to rows by numbers that may be reused.
            self._fleet = LiveWorkers(self._settings.tier_shares, self.programs)
        self.mark = mark
        self.awaits_nonce_check = bool(tx.counter(PAID_WORK_WAITS) & WAITS_FOR_NONCE)
        self._is_new_connection = False


def list_follows(group: Sequence[Op]) -> list[ops.Follow]:
    """List the ``Follow`` operations of a group in order, including those that are attached to results."""
    follows = []
    for op in group:
        if isinstance(op, ops.Follow):
            follows.append(op)
        elif isinstance(op, ops.ProcessPoll):
            follows += [item.follow for item in op.done if item.follow]
    return follows


def weight_of(op: Op) -> int:
    """Return the number of tasks that an operation may change, as an estimate of its time in the writer."""
    if isinstance(op, ops.Submit | admin_ops.FailByHand | admin_ops.RevokeLeases):
        return len(op.tasks)
    if isinstance(op, schedules.StartRun) and isinstance(op.submit, ops.Submit):
        return len(op.submit.tasks)
    if isinstance(op, ops.Follow):
        return len(op.links) + len(op.sitemaps)
    if isinstance(op, ops.ProcessPoll):
        reported = len(op.done) + len(op.failed) + len(op.released) + len(op.renew)
        return reported + len(op.offers) + op.want + sum(map(weight_of, list_follows([op])))
    if isinstance(op, recovery.SubmitStatement):
        return len(op.results) + len(op.ious)
    if isinstance(op, ops.Assign):
        return sum(worker.free for worker in op.workers)
    return 1
