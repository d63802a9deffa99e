"""The state of a recovery's payments, and the decisions that follow from it: when to resume, and what to release."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

import msgspec

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, Value
from rendezvous.ledger.money.fundings import find_payer, queue_refund
from rendezvous.ledger.money.journal import REREAD_CHAIN, add_intent
from rendezvous.ledger.money.ops import RESTORED, AddIntent, IntentKind, Sender
from rendezvous.ledger.money.recovery.payments import Payments
from rendezvous.ledger.money.recovery.rows import State
from rendezvous.ledger.money.recovery.tasks import PaidTasks
from rendezvous.ledger.recovery import RECOVERY, Cause, is_holding_paid_work, load_state, resume_paid_work
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.rules import IN_GRACE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.reservations import ABSENT_S
from swarm.eth.amounts import show_wei
from swarm.model import Address, Refusal, RefusalCode, TaskId, Wei

#: The reason that keeps a sender stopped after a recovery in which no worker confirmed that the ledger went back. It is
#: the only one that ``swarm-root wallet resume`` ends.
KEY_SHARED: Final = "another program may have the key; its transactions so far are accounted for"

_STOP_SIGNING: Final = Sql("UPDATE senders SET stopped = :reason, stopped_at = coalesce(stopped_at, :now)")
_RESUME_SIGNING: Final = Sql(
    "UPDATE senders SET stopped = NULL, stopped_at = NULL WHERE stopped IN (:restored, :shared)"
)
_KEEP_STOPPED: Final = Sql("UPDATE senders SET stopped = :shared WHERE stopped = :restored")
_PAYMENTS: Final = Sql("""
    SELECT state, reward_wei, count(*) FROM recovered_payments WHERE state <> 'recorded' OR at >= :since
    GROUP BY state, reward_wei
""")
_ANY_AWAITED: Final = Sql("SELECT worker FROM statements WHERE is_complete = 0 LIMIT 1")
_UNEXAMINED: Final = Sql("SELECT n FROM recovered_payments WHERE state IN ('new', 'approved') LIMIT 1")
_APPROVE: Final = Sql("UPDATE recovered_payments SET state = 'approved' WHERE state = 'owed'")
_ACCEPT_EXCESS: Final = Sql("UPDATE recovery SET excess_wei = '0', approved_wei = :approved_wei")
#: The rewards whose results are due, whether a job still needs them, and whether their workers are present. A crawl may
#: not have found the task again yet.
_DUE: Final = Sql("""
    SELECT task, paid.reward_wei, EXISTS (
            SELECT 1 FROM jobs JOIN job_counts ON job_counts.job = jobs.n
            WHERE jobs.id = paid.job AND job_counts.tasks > 0
                AND job_counts.status IN ('waiting', 'pending', 'active')),
        coalesce(workers.seen_at, 0) >= :since OR coalesce(statements.at, 0) >= :since
    FROM recovered_payments AS paid LEFT JOIN tasks ON tasks.id = paid.task
    LEFT JOIN workers ON workers.n = paid.worker LEFT JOIN statements ON statements.worker = paid.worker
    WHERE delivery = 'due' AND (tasks.seq IS NULL OR (
        tasks.status IN ('waiting', 'pending') AND tasks.funding_generation = paid.generation))
""")
_UNNAMED_PAYMENTS: Final = Sql("""
    SELECT payee, amount_wei, count(*) FROM intents WHERE task IS NULL AND kind = 'complete'
    GROUP BY payee, amount_wei
""")
_UNNAMED_ESCROW: Final = Sql("""
    SELECT key, amount_wei FROM intents WHERE task IS NULL AND kind = 'create' AND NOT EXISTS (
        SELECT 1 FROM intents AS settling WHERE settling.slot = 'settle' AND settling.key = intents.key)
""")
_CHANNELS: Final = Sql("""
    SELECT channels.payee, accepted, owed_wei, locked_wei, settled_wei, exit_at,
        coalesce(unexplained_wei, '0'), coalesce(returned_wei, '0')
    FROM channels LEFT JOIN recovered_channels ON recovered_channels.payee = channels.payee WHERE payer = :payer
""")
_WORKERS: Final = Sql("""
    SELECT coalesce(payout, address), seen_at IS NOT NULL, is_complete
    FROM workers LEFT JOIN statements ON statements.worker = workers.n
""")
_RECOVERED_PAYEES: Final = Sql("SELECT DISTINCT payee FROM recovered_payments WHERE delivery = 'due' AND fence = 0")
_UNFINISHED_REWARDS: Final = Sql("""
    SELECT reward_wei, count(*) FROM tasks WHERE status IN ('waiting', 'pending', 'active') AND reward_wei <> '0'
    GROUP BY reward_wei
""")
_UNFINISHED_BUDGETS: Final = Sql("""
    SELECT budget_wei, spent_wei FROM budgets WHERE budget_wei IS NOT NULL
        AND job IN (SELECT job FROM job_counts WHERE status IN ('waiting', 'pending', 'active') AND tasks > 0)
""")


class Rewards(Value, frozen=True):
    """A number of rewards, and their total."""

    count: int = 0
    wei: Wei = 0


class Report(Value, frozen=True, kw_only=True):
    """The state of the latest recovery.

    Args:
        begun_at: The time at which the recovery began.
        backup_at: The time of the backup's last activity.
        is_in_grace: All work waits for workers to return.
        paid_work_waits: Tasks with rewards are not offered.
        is_chain_read: The contract's events have been imported.
        read_to: The last block that was imported.
        recovered: The rewards that were earned after the backup, and have been charged.
        unexamined: The IOUs that have yet to be compared with the chain.
        awaited: The payees whose workers have not all reported, with the most that their vouchers can still add.
        unexplained: The amounts that payees have received for tasks that nobody has named.
        unread_wei: While the chain is unread, the most that it can have paid for the unfinished jobs.
        owed: Rewards that were promised, but exceed a budget or an allowance.
        undelivered: Paid tasks whose results are due from workers that have returned.
        stranded: The same for workers that are absent. Resuming offers these tasks again.
        excess_wei: The amount that has been charged beyond budgets and allowances.
        cost_wei: The most by which resuming can exceed budgets, or pay for pages twice.
        unknown_escrow: The reward of each open task on the chain that the ledger does not know, by the contract's ID.
        unknown_channels: The collateral of each channel for which the ledger knows of no earnings, by payee.
        cause: The ``Cause`` of the recovery.
    """

    begun_at: float
    backup_at: float
    is_in_grace: bool
    paid_work_waits: bool = False
    is_chain_read: bool = True
    read_to: int | None = None
    recovered: Rewards = Rewards()
    unexamined: Rewards = Rewards()
    awaited: dict[Address, Wei] = msgspec.field(default_factory=dict)
    unexplained: dict[Address, Wei] = msgspec.field(default_factory=dict)
    unread_wei: Wei = 0
    owed: Rewards = Rewards()
    undelivered: Rewards = Rewards()
    stranded: Rewards = Rewards()
    excess_wei: Wei = 0
    cost_wei: Wei = 0
    unknown_escrow: dict[str, Wei] = msgspec.field(default_factory=dict)
    unknown_channels: dict[Address, Wei] = msgspec.field(default_factory=dict)
    cause: str = Cause.RESTORE.value

    @property
    def needs_decision(self) -> bool:
        """True if resuming would change anything."""
        return self.paid_work_waits or self.cost_wei > 0

    @property
    def is_over(self) -> bool:
        """True if nothing is left to do, unless a worker returns late."""
        is_busy = self.is_in_grace or self.unexamined.count or self.undelivered.count
        return not (is_busy or self.needs_decision or self.unknown_wei)

    @property
    def unknown_wei(self) -> Wei:
        """The total that is locked for tasks and channels that the ledger does not know."""
        return sum(self.unknown_escrow.values()) + sum(self.unknown_channels.values())


class ResumePaidWork(Operation[Refusal | None], frozen=True, kw_only=True):
    """Resume paid work, pay what is owed, and offer stranded tasks again, unless that can cost over ``max_wei``."""

    who: str
    max_wei: Wei


class ReleaseUnknown(Operation[Report | Refusal], frozen=True, kw_only=True):
    """Refund the unknown escrow and close the unknown channels. Returns the report that listed them."""

    who: str


def build_report(tx: Transaction) -> Report | None:
    """Describe the latest recovery, if there was one. This only reads, so the transaction can be read-only."""
    state, payer = load_state(tx), find_payer(tx)
    if state is None:
        return None
    if payer is None:
        is_in_grace = bool(tx.counter(IN_GRACE))
        return Report(begun_at=state.begun_at, backup_at=state.backup_at, is_in_grace=is_in_grace, cause=state.cause)
    unexplained, headroom, unknown_channels = Counter[Address](), {}, {}
    for payee, amount_wei, payments in tx.db.rows(_UNNAMED_PAYMENTS):
        unexplained[payee] += int(amount_wei) * payments
    for payee, accepted, owed, locked, settled, exit_at, adopted, returned in tx.db.rows(_CHANNELS, payer=payer):
        unexplained[payee] += int(adopted)
        headroom[payee] = max(0, int(locked) + int(settled) + int(returned) - int(owed))
        if not accepted and int(locked) and exit_at is None:
            unknown_channels[payee] = int(locked)
    awaited = {payee: headroom.get(payee, 0) for payee in _find_awaited(tx, +(unexplained + Counter(headroom)))}
    payments = tx.db.rows(_PAYMENTS, since=state.begun_at)
    owed = _add_up(row[1:] for row in payments if row[0] == State.OWED)
    due = [row[1:] for row in _list_due(tx, state.begun_at)]
    stranded = _add_up((reward, 1) for reward, is_needed, is_present in due if is_needed and not is_present)
    waits, excess_wei = is_holding_paid_work(tx), int(state.excess_wei)
    unread_wei = _bound_unread(tx) if waits and not state.is_read else 0
    uncertain_wei = unexplained.total() + sum(awaited.values()) + unread_wei
    if not waits:
        uncertain_wei = max(0, unexplained.total() - int(state.approved_wei))
    return Report(
        begun_at=state.begun_at,
        backup_at=state.backup_at,
        is_in_grace=bool(tx.counter(IN_GRACE)),
        paid_work_waits=waits,
        is_chain_read=bool(state.is_read),
        read_to=state.read_to,
        recovered=_add_up(row[1:] for row in payments if row[0] == State.RECORDED),
        unexamined=_add_up(row[1:] for row in payments if row[0] in (State.NEW, State.APPROVED)),
        awaited=awaited,
        unexplained=dict(+unexplained),
        unread_wei=unread_wei,
        owed=owed,
        undelivered=_add_up((reward, 1) for reward, is_needed, is_present in due if is_needed and is_present),
        stranded=stranded,
        excess_wei=excess_wei,
        cost_wei=uncertain_wei + owed.wei + stranded.wei + excess_wei,
        unknown_escrow={key: int(amount_wei) for key, amount_wei in tx.db.rows(_UNNAMED_ESCROW)},
        unknown_channels=unknown_channels,
        cause=state.cause,
    )


def _list_due(tx: Transaction, begun_at: float) -> list[tuple[TaskId, str, bool, bool]]:
    return tx.db.rows(_DUE, since=max(begun_at, tx.now - ABSENT_S))


def _find_awaited(tx: Transaction, uncertain: Iterable[Address]) -> list[Address]:
    """Return the payees with workers that were active at the backup, or may have earned since, and are silent."""
    payees = {*uncertain, *(payee for (payee,) in tx.db.rows(_RECOVERED_PAYEES))}
    awaited, heard = set(), set()
    for payee, is_member, is_complete in tx.db.rows(_WORKERS):
        if is_complete:
            heard.add(payee)
        elif is_complete == 0 or (is_member and payee in payees):
            awaited.add(payee)
    return sorted(awaited | (payees - heard))


def _bound_unread(tx: Transaction) -> Wei:
    unspent_wei = sum(max(0, int(budget) - int(spent)) for budget, spent in tx.db.rows(_UNFINISHED_BUDGETS))
    return _add_up(tx.db.rows(_UNFINISHED_REWARDS)).wei + unspent_wei


def _add_up(rewards: Iterable[tuple[str, int]]) -> Rewards:
    listed = list(rewards)
    return Rewards(sum(count for _, count in listed), sum(int(reward_wei) * count for reward_wei, count in listed))


def begin(tx: Transaction) -> None:
    """Stop signing, because the original root may still be running and the ledger's intents may be outdated."""
    tx.db.run(_STOP_SIGNING, reason=RESTORED, now=tx.now)
    tx.db.run(REREAD_CHAIN)


def advance(tx: Transaction, payer: Address) -> bool:
    """Examine one batch of payments, and resume paid work if nothing is left to decide. Return True for more."""
    if Payments(tx, payer).examine():
        return True
    if is_holding_paid_work(tx) and not tx.counter(IN_GRACE) and not tx.db.rows(_UNEXAMINED):
        state = load_state(tx)
        if state is not None and state.is_read and not tx.db.rows(_ANY_AWAITED):  # cheaper than a report
            report = build_report(tx)
            if report is not None and not report.awaited and not report.cost_wei:
                resume_paid_work(tx, who=RECOVERY, why="all payments are accounted for")
    if not is_holding_paid_work(tx):
        _resume_signing(tx)
    return False


def _resume_signing(tx: Transaction) -> None:
    state = load_state(tx)
    if state is not None and state.is_read:
        tx.db.run(
            _KEEP_STOPPED if state.cause == Cause.NONCE else _RESUME_SIGNING, restored=RESTORED, shared=KEY_SHARED
        )


def has_unexamined_stop(sender: Sender) -> bool:
    """Return True if the outbox has stopped at an unknown transaction, and no recovery has looked into that."""
    return sender.stopped not in (None, RESTORED, KEY_SHARED)


def resume(tx: Transaction, op: ResumePaidWork) -> Refusal | None:
    report, payer = build_report(tx), find_payer(tx)
    if report is None or payer is None or not report.needs_decision:
        return Refusal(RefusalCode.WRONG_STATUS, "no paid work is waiting for a decision")
    if report.cost_wei > op.max_wei:
        message = f"resuming can cost {show_wei(report.cost_wei)}, which is more than {show_wei(op.max_wei)}"
        return Refusal(RefusalCode.BUDGET_EXCEEDED, message)
    tasks = PaidTasks(tx, payer)
    for task, _, is_needed, is_present in _list_due(tx, report.begun_at):
        if is_needed and not is_present:
            tasks.waive(task)
    tx.db.run(_APPROVE)
    approved_wei = sum(report.unexplained.values()) + sum(report.awaited.values()) + report.unread_wei
    tx.db.run(_ACCEPT_EXCESS, approved_wei=str(approved_wei))
    resume_paid_work(tx, who=op.who, why=f"accepted a cost of up to {show_wei(report.cost_wei)}")
    return None


def release(tx: Transaction, op: ReleaseUnknown) -> Report | Refusal:
    report, payer = build_report(tx), find_payer(tx)
    if report is None or payer is None or not report.unknown_wei:
        return Refusal(RefusalCode.NOT_FOUND, "no unknown escrow or channel is listed")
    for key in report.unknown_escrow:
        queue_refund(tx, key)
    for payee, locked_wei in report.unknown_channels.items():
        key = f"{payer}:{payee}:unknown:{report.begun_at}:{locked_wei}"
        add_intent(tx, AddIntent(kind=IntentKind.EXIT, key=key, sender=payer, amount_wei=0, payee=payee))
    log_action(tx, who=op.who, action="released", subject="unknown escrow", why=show_wei(report.unknown_wei))
    return report
