"""The ledger's core: groups of operations in, answers and events out. Synchronous, and without a clock of its own.

A group is one transaction: each kind of operation is done for the whole group at once, in a fixed order of kinds, and
in arrival order within a kind; each reads after the one before has written. Callers wait for their answers, so
operations of one group are concurrent, and any order of them is a right one. Where a group fails it is rolled back
whole and tried again one by one, so that poison hurts its sender alone; where the database itself can't be had, all get
``LedgerUnavailable`` and nothing is half-written.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import attrs
import structlog
from sqlalchemy.engine import Engine

from rendezvous.ledger import accounts, admin, progress
from rendezvous.ledger import sweep as clock
from rendezvous.ledger.db.writer import open_writer
from rendezvous.ledger.jobs import crawl, reviews, schedules
from rendezvous.ledger.jobs import field_stats as fields
from rendezvous.ledger.models import admin_ops, ops
from rendezvous.ledger.models.ops import LedgerEvent, Op
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.live_workers import Fleet
from rendezvous.ledger.state.shared_rate_limit import SharedPace, Tokens, TokensWanted
from rendezvous.ledger.state.transaction import Transaction, load_money
from rendezvous.ledger.tasks import archive
from rendezvous.ledger.tasks.claim import answer, assign, grant
from rendezvous.ledger.tasks.cookies import SaveCookies, save_cookies
from rendezvous.ledger.tasks.report import settle
from rendezvous.ledger.tasks.request_options import HoldsProxy, holds_proxy
from rendezvous.ledger.tasks.submit import SPOT_CHECKED, submit
from swarm.errors import LedgerUnavailable, SwarmError

__all__ = ["Group", "LedgerCore"]

log = structlog.get_logger()


@attrs.frozen(kw_only=True)
class Group:
    """What became of a group.

    Args:
        answers: in the order of the operations; an exception where one failed.
        events: the history that the group wrote, in order.
    """

    answers: list[Any]
    events: list[LedgerEvent]


def _take_turns(tx: Transaction, said: Sequence[ops.TakeTurn]) -> list[ops.TurnResult]:
    turns = settle(tx, said)
    tx.write()
    grant(tx, turns)
    tx.write()
    return [answer(tx, turn) for turn in turns]


def _set_pace(tx: Transaction, op: ops.SetHostPace) -> None:
    tx.hosts.set_pace(op.host, rate_per_s=op.rate_per_s, burst=op.burst, one_at_a_time=op.one_at_a_time)


def _probe(tx: Transaction, _op: ops.Probe) -> None:
    tx.next("probe")


#: What is done for each operation of a kind, in this order of kinds; those of ``_TOGETHER`` are done together.
#: What isn't in it is about money, and comes first.
EACH: Final[Mapping[type, Callable[[Transaction, Any], Any]]] = {
    admin_ops.PutKey: accounts.put_key,
    ops.KeepAcceptance: accounts.keep_acceptance,
    admin_ops.PutInvite: accounts.put_invite,
    admin_ops.Enrol: accounts.enrol,
    ops.SeeWorkers: accounts.see_workers,
    ops.KeepSigningKey: accounts.keep_signing_key,
    SaveCookies: save_cookies,
    HoldsProxy: holds_proxy,
    ops.SetHostPace: _set_pace,
    ops.ReturnTokens: lambda tx, op: tx.hosts.return_tokens(op.grants),
    ops.HoldHost: lambda tx, op: tx.hosts.hold(op.host, for_s=op.for_s, why=op.why),
    admin_ops.Pause: admin.pause,
    admin_ops.Resume: admin.resume,
    admin_ops.ApproveVersion: admin.approve,
    ops.NoteElsewhere: lambda tx, op: tx.fleet.note_elsewhere(op.workers),
    ops.Probe: _probe,
    ops.Rearm: lambda tx, _: clock.rearm(tx),
    ops.Sweep: lambda tx, op: clock.sweep(tx, reaps=op.reaps),
    ops.Submit: submit,
    ops.Follow: crawl.follow,
    ops.ChangeRules: crawl.change_rules,
    schedules.AddSchedule: schedules.add,
    schedules.ChangeSchedule: schedules.change,
    schedules.PutPart: schedules.put_part,
    schedules.RemoveSchedule: schedules.remove,
    schedules.StartRun: schedules.start,
    ops.Cancel: admin.cancel,
    ops.Replay: admin.replay,
    admin_ops.FailByHand: admin.fail_by_hand,
    admin_ops.TakeBack: admin.take_back,
    admin_ops.Quarantine: admin.quarantine,
    admin_ops.LiftQuarantine: admin.lift,
    admin_ops.KeepApart: admin.keep_apart,
    ops.RemoveWorker: accounts.remove_worker,
    admin_ops.Revoke: accounts.revoke,
    admin_ops.Admit: accounts.admit,
    admin_ops.UseLoginLink: accounts.use_login_link,
    ops.TakeTurn: _take_turns,
    ops.Assign: assign,
    ops.Forget: archive.forget,
    ops.ClearLanes: archive.clear_lanes,
    progress.SampleJobs: progress.sample,
    fields.KeepFields: fields.keep,
    reviews.SaveReview: reviews.save_review,
    fields.EndWarnings: fields.end_warnings,
}
_TOGETHER: Final = (ops.Submit, schedules.StartRun, ops.TakeTurn)
_ORDER: Final = {kind: place for place, kind in enumerate(EACH)}


class LedgerCore:
    """The one writer of a ledger. Not for several threads.

    *Resource handling*: keeps one connection of the engine; ``close`` gives it back.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        rng: random.Random | None = None,
        settings: LedgerSettings | None = None,
        pace: SharedPace | None = None,
    ) -> None:
        self._connection: Final = open_writer(engine)
        self._settings: Final = settings or LedgerSettings()
        self._rng: Final = rng or random.Random()  # noqa: S311 -- jitter, no secret
        self._pace: Final = pace
        self._fleet: Final = Fleet(self._settings.tier_shares)
        #: The kept numbers, in the transaction that ``take_turn`` opened; None without one.
        self._turn: dict[str, int] | None = None
        #: Whether there are jobs some of whose results are looked at before they count; until a group has told, maybe.
        self.has_spot_checks = True

    def close(self) -> None:
        """Give the connection back."""
        self._connection.close()

    @property
    def session_id(self) -> int | None:
        """What the database's server calls the writing session; None without a server."""
        return self._connection.session_id

    def take_turn(self) -> None:
        """Wait until the database is ours, before a group is closed: what comes meanwhile joins it.

        The group must follow. Where the database can't be had, the group is told.
        """
        try:
            self._turn = self._connection.begin()
        except SwarmError:
            self._abandon()

    def apply(self, ops: Sequence[Op], *, now: float) -> Group:
        """Do a group of operations in one transaction.

        Args:
            ops: in order of arrival.
            now: ledger time, Unix seconds.

        Returns:
            One answer for each operation, and the events of those that were done.
        """
        try:
            return self._transact(ops, now=now)
        except LedgerUnavailable as fault:
            self._abandon()
            return Group(answers=[fault] * len(ops), events=[])
        except Exception as fault:
            # The supervision boundary of a group: poison hurts its sender alone, the others are tried one by one.
            self._abandon()
            if len(ops) == 1:
                log.warning("operation_failed", operation=type(ops[0]).__name__, exc_info=fault)
                return Group(answers=[fault], events=[])
        alone = [self.apply([op], now=now) for op in ops]
        return Group(
            answers=[answer for group in alone for answer in group.answers],
            events=[event for group in alone for event in group.events],
        )

    def _abandon(self) -> None:
        """Roll back, whatever happened."""
        self._connection.close()
        self._turn = None

    def _transact(self, ops: Sequence[Op], *, now: float) -> Group:
        if self._pace is None:
            return self._once(ops, now=now, tokens=None)
        try:
            return self._once(ops, now=now, tokens=Tokens(self._pace.where))
        except TokensWanted as wanted:
            self._connection.rollback()
            return self._once(ops, now=now, tokens=self._pace.tokens(wanted.asks))

    def _once(self, ops: Sequence[Op], *, now: float, tokens: Tokens | None) -> Group:
        turn, self._turn = self._turn, None
        counters = self._connection.begin() if turn is None else turn
        tx = Transaction(
            self._connection, counters, self._fleet, settings=self._settings, rng=self._rng, now=now, tokens=tokens
        )
        answers = _do(tx, ops)
        crawl.release_waiting_links(tx)
        tx.write()
        tx.hosts.finish()
        tx.finish()
        self._connection.commit(tx.events[-1].id if tx.events else None)
        self._fleet.count(tx.outcomes)
        self.has_spot_checks = tx.counter(SPOT_CHECKED) > 0
        return Group(answers=answers, events=tx.events)


def _do(tx: Transaction, ops: Sequence[Op]) -> list[Any]:
    """Answer the operations, kind by kind."""
    answers: list[Any] = [None] * len(ops)
    by_kind: dict[type, list[int]] = {}
    for index, op in enumerate(ops):
        by_kind.setdefault(type(op), []).append(index)
    for kind in sorted(by_kind, key=lambda kind: _ORDER.get(kind, -1)):
        do, places = EACH.get(kind) or load_money().OPERATIONS[kind], by_kind[kind]
        if kind in _TOGETHER:
            done = do(tx, [ops[place] for place in places])
        else:
            done = [do(tx, ops[place]) for place in places]
        for place, answered in zip(places, done, strict=True):
            answers[place] = answered
        tx.write()
    return answers


def weight_of(op: Op) -> int:
    """How many tasks an operation may change; the group that it is in keeps others waiting for so long."""
    if isinstance(op, ops.Submit | admin_ops.FailByHand | admin_ops.TakeBack):
        return len(op.tasks)
    if isinstance(op, schedules.StartRun) and isinstance(op.submit, ops.Submit):
        return len(op.submit.tasks)
    if isinstance(op, ops.Follow):
        return len(op.links) + len(op.sitemaps)
    if isinstance(op, ops.TakeTurn):
        return len(op.done) + len(op.failed) + len(op.released) + len(op.renew) + len(op.offers) + op.want
    if isinstance(op, ops.Assign):
        return sum(one.free for one in op.workers)
    return 1
