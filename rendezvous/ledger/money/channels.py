"""Payment channel accounting: vouchers for accepted tasks, collateral top-ups and on-chain channel state.

A voucher is a payment. Its row is written in the *same transaction* that accepts the task, once per (task, generation),
and never for a task that uses per-task escrow. Signatures are derived from these rows, so they are identical after a
crash. A voucher is signed only when collateral covers it (``covered``). Earnings above that are a debt, which triggers
an immediate top-up.

A channel has at most one open funding. It specifies a target rather than an increment, so it is never applied twice.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import attrs

from rendezvous.ledger.db.errors import StatementFailed
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.money.allowances import return_charge
from rendezvous.ledger.money.forecast import forecast_rewards
from rendezvous.ledger.money.fundings import PAYEE
from rendezvous.ledger.money.journal import add_intent
from rendezvous.ledger.money.mark_paid import mark_vouchers_on_chain, mark_vouchers_paid
from rendezvous.ledger.money.ops import AddIntent, AdoptVoucher, ChannelSeen, IntentKind, IntentState
from rendezvous.ledger.policy.collateral import (
    BASE_PREFUNDED_TASKS,
    DEFAULT_PREFUNDED_TASKS,
    PACE_WINDOW_S,
    REFILL_DIVISOR,
    collateral_target_wei,
    estimate_share,
)
from rendezvous.ledger.state.rules import RECOVERIES
from swarm.eth.vouchers import EMPTY_TASKS_ROOT, chain_task_id, next_tasks_root
from swarm.ipfs.cid import parse_cid
from swarm.model import Address, Cid, TaskId, Wei

if TYPE_CHECKING:
    from rendezvous.ledger.models.rows import TaskRow
    from rendezvous.ledger.state.transaction import Transaction

#: The maximum number of decimal digits in a ``uint96``.
AMOUNT_DIGITS: Final = 29
#: The generation of a voucher that was adopted from its payee and has no task.
ADOPTED: Final = 0
#: Extra wait before finishing an exit, because the chain's clock may be behind ours.
CLOSE_AFTER_S: Final = 60.0
#: Sizing collateral takes many queries, so it is done once in this many tasks, until it covers fewer than that.
REVIEW_TASKS: Final = BASE_PREFUNDED_TASKS // REFILL_DIVISOR

CHANNEL: Final = Sql("""
    SELECT payer, payee, accepted, owed_wei, tasks_root, target_wei, fundings, locked_wei, settled_wei, exit_at,
           covered, paid, seen_number
    FROM channels WHERE payer = :payer AND payee = :payee
""")
PUT_CHANNEL: Final = Sql("""
    INSERT INTO channels (payer, payee, accepted, owed_wei, tasks_root, target_wei, fundings, locked_wei, settled_wei,
                          exit_at, covered, paid, seen_number)
    VALUES (:payer, :payee, :accepted, :owed_wei, :tasks_root, :target_wei, :fundings, :locked_wei, :settled_wei,
            :exit_at, :covered, :paid, :seen_number)
    ON CONFLICT (payer, payee) DO UPDATE SET accepted = excluded.accepted, owed_wei = excluded.owed_wei,
        tasks_root = excluded.tasks_root, target_wei = excluded.target_wei, fundings = excluded.fundings,
        locked_wei = excluded.locked_wei, settled_wei = excluded.settled_wei, exit_at = excluded.exit_at,
        covered = excluded.covered, paid = excluded.paid, seen_number = excluded.seen_number
""")
#: A task is settled in only one way: if it has a per-task funding intent, it gets no voucher.
INSERT_VOUCHER: Final = Sql(
    """
    INSERT INTO vouchers (task, generation, payer, payee, n, result, reward_wei, cumulative_wei, tasks_root, at)
    SELECT :task, :generation, :payer, :payee, :n, :result, :reward_wei, :cumulative_wei, :tasks_root, :now
    WHERE NOT EXISTS (SELECT 1 FROM intents WHERE slot = 'create' AND key = :key) ON CONFLICT DO NOTHING
    """
)
#: The last voucher that an amount covers.
LAST_WITHIN: Final = Sql("""
    SELECT max(n) FROM vouchers WHERE payer = :payer AND payee = :payee AND cumulative_wei <= :amount
""")
_RECOVERED: Final = Sql("SELECT unexplained_wei, voucher, returned_wei FROM recovered_channels WHERE payee = :payee")
_PUT_RECOVERED: Final = Sql("""
    INSERT INTO recovered_channels (payee, unexplained_wei, voucher, returned_wei)
    VALUES (:payee, :unexplained_wei, :voucher, :returned_wei)
    ON CONFLICT (payee) DO UPDATE SET unexplained_wei = excluded.unexplained_wei, voucher = excluded.voucher,
        returned_wei = excluded.returned_wei
""")
#: An adopted voucher may include rewards that were set aside because they seemed to be unpaid.
_RECONSIDER: Final = Sql("""
    UPDATE recovered_payments SET state = 'new' WHERE payee = :payee AND state = 'owed'
""")
#: An amount that was adopted from the chain has no hash chain until its payee presents the voucher.
_SET_ADOPTED_ROOT: Final = Sql("""
    UPDATE vouchers SET tasks_root = :tasks_root WHERE payer = :payer AND payee = :payee AND n = :n AND generation = 0
""")
INTENT_BY_KEY: Final = Sql("SELECT n, state FROM intents WHERE slot = :slot AND key = :key")
RAISE_AMOUNT: Final = Sql("UPDATE intents SET amount_wei = :amount WHERE n = :n AND state = 'queued'")
TASK_OF_VOUCHER: Final = Sql("SELECT task FROM vouchers WHERE payer = :payer AND payee = :payee AND n = :n")
_VOUCHER: Final = Sql("SELECT at, cumulative_wei FROM vouchers WHERE payer = :payer AND payee = :payee AND n = :n")
#: The other channels whose latest task is in this job, and that were funded since the job began.
_FUNDED_FOR_JOB: Final = Sql("""
    SELECT channels.target_wei, channels.owed_wei, vouchers.at, intents.state FROM channels
    CROSS JOIN vouchers CROSS JOIN tasks CROSS JOIN intents
    WHERE channels.payer = :payer AND channels.payee != :payee
        AND vouchers.payer = channels.payer AND vouchers.payee = channels.payee AND vouchers.n = channels.accepted
        AND tasks.id = vouchers.task AND tasks.job = :job
        AND intents.slot = 'fund'
        AND intents.key = channels.payer || ':' || channels.payee || ':' || CAST(channels.fundings AS TEXT)
        AND intents.created_at >= (SELECT created_at FROM jobs WHERE n = :job)
""")


def padded(amount_wei: Wei) -> str:
    """Zero-pad an amount so that text order matches numeric order."""
    return str(amount_wei).rjust(AMOUNT_DIGITS, "0")


def fund_key(payer: Address, payee: Address, number: int) -> str:
    """Return the intent key for a channel's nth funding."""
    return f"{payer}:{payee}:{number}"


@attrs.define(kw_only=True)
class ChannelRow:
    """One row of ``channels``, in the order of its columns."""

    payer: Address
    payee: Address
    accepted: int = 0
    owed_wei: Wei = 0
    tasks_root: bytes = EMPTY_TASKS_ROOT
    target_wei: Wei = 0
    fundings: int = 0
    locked_wei: Wei = 0
    settled_wei: Wei = 0
    exit_at: int | None = None
    covered: int = 0
    paid: int = 0
    seen_number: int | None = None

    @classmethod
    def of(cls, row: Sequence[Any]) -> ChannelRow:
        """Build an instance from a database row."""
        names = [field.name for field in attrs.fields(cls)]
        values = dict(zip(names, row, strict=True))
        for name in names:
            if name.endswith("_wei"):
                values[name] = int(values[name])
        return cls(**{**values, "tasks_root": bytes(values["tasks_root"])})

    def columns(self) -> dict[str, Any]:
        """Return the values to write to the database."""
        values = attrs.asdict(self)
        return {name: str(value) if name.endswith("_wei") else value for name, value in values.items()}

    @property
    def held_wei(self) -> Wei:
        """The total covered on the chain: paid plus locked."""
        return self.settled_wei + self.locked_wei

    @property
    def due_wei(self) -> Wei:
        """The unpaid earnings that can be redeemed now."""
        return min(max(0, self.owed_wei - self.settled_wei), self.locked_wei)


class Channels:
    """The channels of one payer, in one transaction."""

    def __init__(self, tx: Transaction, payer: Address) -> None:
        self._tx: Final = tx
        self._payer: Final = payer

    def accept(self, row: TaskRow, *, worker: int, result: Cid) -> None:
        """Write a completed task's voucher, and request more collateral if needed.

        Raises:
            StatementFailed: The task already has a voucher, or uses per-task escrow.
        """
        # If this is a late result for a cancelled task, reinstate the charge that was returned.
        return_charge(self._tx, row.id, row.funding_generation, at=None)
        ((payee,),) = self._tx.db.rows(PAYEE, worker=worker)
        self.pay(row, row.funding_generation, worker=worker, payee=payee, result=result)

    def pay(self, row: TaskRow, generation: int, *, worker: int, payee: Address, result: Cid) -> None:
        """Write the voucher for one funding generation of a task. See ``accept``."""
        tx, reward_wei = self._tx, int(row.reward_wei)
        channel = self._channel(payee)
        self._add_task(channel, row.id, generation, result, reward_wei)
        pending_funding = self._pending_funding(channel)
        budget = tx.worker_by_number(worker).budget or tx.settings.newcomer_budget or DEFAULT_PREFUNDED_TASKS
        # A funding that has just completed is not in ``held_wei`` until the channel is read from the chain again.
        is_on_its_way = pending_funding is not None or channel.seen_number is None
        held_wei = max(channel.held_wei, channel.target_wei if is_on_its_way else 0)
        target_wei = self._target_wei(channel, row, budget=budget, held_wei=held_wei)
        if target_wei is not None:
            self._request_funding(channel, target_wei, pending_funding)
        self._save(channel)

    def add_debt(self, task: TaskId, generation: int, *, payee: Address, result: Cid, reward_wei: Wei) -> None:
        """Write the voucher for a reward that was promised before a restore."""
        channel = self._channel(payee)
        self._add_task(channel, task, generation, result, reward_wei)
        self._cover_debt(channel)
        self._save(channel)

    def update_from_chain(self, state: ChannelSeen, number: int) -> bool:
        """Record a channel's state at block ``number``. Return False if a later block is already recorded."""
        channel = self._channel(state.payee)
        if channel.seen_number is not None and channel.seen_number > number:
            return False
        channel.seen_number, channel.exit_at = number, state.exit_at
        channel.locked_wei, channel.settled_wei = state.locked_wei, state.settled_wei
        if state.settled_wei > channel.owed_wei and self._tx.counter(RECOVERIES):
            self._add_adopted(channel, state.settled_wei, EMPTY_TASKS_ROOT)
        self._cover_debt(channel)
        if state.exit_at is not None and channel.locked_wei:
            # Finish the exit automatically after the delay.
            key = f"{self._payer}:{channel.payee}:{state.exit_at}"
            if not self._tx.db.rows(INTENT_BY_KEY, slot=IntentKind.CLOSE.slot, key=key):
                self._add_intent(IntentKind.CLOSE, key, channel, 0, not_before=state.exit_at + CLOSE_AFTER_S)
        self._save(channel)
        return True

    def adopt(self, voucher: AdoptVoucher) -> bool:
        """Honour a voucher that we signed for tasks the ledger no longer knows."""
        channel = self._channel(voucher.payee)
        last = {"payer": self._payer, "payee": voucher.payee, "n": channel.accepted, "tasks_root": voucher.tasks_root}
        if voucher.cumulative_wei == channel.owed_wei and self._tx.db.run(_SET_ADOPTED_ROOT, **last):
            channel.tasks_root = voucher.tasks_root
            self._save(channel)
        if voucher.cumulative_wei <= channel.owed_wei:
            return False
        self._add_adopted(channel, voucher.cumulative_wei, voucher.tasks_root)
        self._cover_debt(channel)
        self._save(channel)
        return True

    def find_unexplained(self, payee: Address) -> Wei:
        """Return the part of a payee's adopted vouchers that no reward accounts for."""
        return next((int(amount_wei) for amount_wei, *_ in self._tx.db.rows(_RECOVERED, payee=payee)), 0)

    def explain(self, payee: Address, reward_wei: Wei) -> int:
        """Attribute a reward to a payee's adopted vouchers, and owe what they lack. Return the last one's number."""
        if (missing_wei := reward_wei - self.find_unexplained(payee)) > 0:
            channel = self._channel(payee)
            self._add_adopted(channel, channel.owed_wei + missing_wei, channel.tasks_root)
            self._cover_debt(channel)
            self._save(channel)
        self._add_recovered(payee, unexplained_wei=-reward_wei)
        return int(self._tx.db.rows(_RECOVERED, payee=payee)[0][1])

    def note_closed(self, payee: Address, returned_wei: Wei) -> None:
        """Record that collateral was reclaimed after the backup."""
        self._add_recovered(payee, returned_wei=returned_wei)

    def _add_adopted(self, channel: ChannelRow, cumulative_wei: Wei, tasks_root: bytes) -> None:
        amount_wei, name = cumulative_wei - channel.owed_wei, f"adopted:{channel.payee}:{cumulative_wei}"
        self._add_voucher(channel, amount_wei, tasks_root, task=name, generation=ADOPTED, result="")
        self._add_recovered(channel.payee, unexplained_wei=amount_wei, voucher=channel.accepted)
        self._tx.db.run(_RECONSIDER, payee=channel.payee)

    def _add_recovered(
        self, payee: Address, *, unexplained_wei: Wei = 0, returned_wei: Wei = 0, voucher: int | None = None
    ) -> None:
        unexplained, last_voucher, returned = next(iter(self._tx.db.rows(_RECOVERED, payee=payee)), (0, None, 0))
        self._tx.db.run(
            _PUT_RECOVERED,
            payee=payee,
            unexplained_wei=str(int(unexplained) + unexplained_wei),
            voucher=voucher or last_voucher,
            returned_wei=str(int(returned) + returned_wei),
        )

    def _add_task(self, channel: ChannelRow, task: TaskId, generation: int, result: Cid, reward_wei: Wei) -> None:
        tasks_root = next_tasks_root(
            channel.tasks_root,
            chain_task=chain_task_id(task, generation),
            output=parse_cid(result).digest,
            reward_wei=reward_wei,
        )
        self._add_voucher(channel, reward_wei, tasks_root, task=task, generation=generation, result=result)

    def _add_voucher(
        self, channel: ChannelRow, reward_wei: Wei, tasks_root: bytes, *, task: str, generation: int, result: str
    ) -> None:
        channel.accepted += 1
        channel.owed_wei += reward_wei
        channel.tasks_root = tasks_root
        written = self._tx.db.run(
            INSERT_VOUCHER,
            task=task,
            generation=generation,
            payer=self._payer,
            payee=channel.payee,
            n=channel.accepted,
            result=result,
            reward_wei=str(reward_wei),
            cumulative_wei=padded(channel.owed_wei),
            tasks_root=tasks_root,
            now=self._tx.now,
            key=f"{task}:{generation}",
        )
        if written != 1:
            raise StatementFailed(f"task {task} would be paid twice in one generation")

    # ── collateral ────────────────────────────────────────────────────────────────────────────────────────────────

    def _pending_funding(self, channel: ChannelRow) -> int | None:
        """Return the intent number of the channel's pending funding, if any."""
        if not channel.fundings:
            return None
        key = fund_key(channel.payer, channel.payee, channel.fundings)
        ((n, state),) = self._tx.db.rows(INTENT_BY_KEY, slot=IntentKind.FUND.slot, key=key)
        return None if state in (IntentState.DONE, IntentState.VOID) else n

    def _target_wei(self, channel: ChannelRow, row: TaskRow, *, budget: int, held_wei: Wei) -> Wei | None:
        """Return the total a channel should cover while its worker runs this task's job, or None if it has enough.

        A debt is always covered. Collateral beyond it is limited to what the job can still pay, less the collateral
        that its other workers have yet to earn.
        """
        tx, reward_wei = self._tx, int(row.reward_wei)
        is_low = held_wei < channel.owed_wei + REVIEW_TASKS * reward_wei
        # After a partial funding, early top-ups would move the rest of a short wallet into this channel.
        is_review_due = channel.accepted % REVIEW_TASKS == 0 and channel.held_wei >= channel.target_wei
        if not reward_wei or not (is_low or is_review_due):
            return None
        workers = len(tx.fleet.eligible(row.requirements, now=tx.now))
        forecast = forecast_rewards(tx, row, least_pages=max(1, workers) * BASE_PREFUNDED_TASKS)
        share = min(
            estimate_share(forecast.expected, workers=workers, least=budget),
            estimate_share(forecast.limit, workers=workers, least=DEFAULT_PREFUNDED_TASKS),
        )
        target_for = partial(collateral_target_wei, owed_wei=channel.owed_wei, held_wei=held_wei, reward_wei=reward_wei)
        if target_for(recent_wei=channel.owed_wei, live=share) is None:  # enough at any pace
            return None
        working_wei, stranded_wei = self._sum_others_wei(channel, row)
        unclaimed = max(0, (forecast.limit * reward_wei - working_wei) // reward_wei)
        # Otherwise, the tasks that a worker has left behind would each wait for a deposit.
        least = min(unclaimed, BASE_PREFUNDED_TASKS)
        available = max(least, unclaimed - stranded_wei // reward_wei)
        # A small remainder beyond the workers' shares would need a deposit of its own at the end of the job.
        uncovered = forecast.expected - working_wei // reward_wei
        if working_wei and share < uncovered <= share + share // REFILL_DIVISOR:
            share = uncovered
        return target_for(recent_wei=self._sum_recent_wei(channel), live=min(share, available))

    def _sum_recent_wei(self, channel: ChannelRow) -> Wei:
        """Return a channel's earnings in the pace window. Vouchers have no index by time, but are numbered in order."""
        read_voucher = partial(self._tx.db.rows, _VOUCHER, payer=self._payer, payee=channel.payee)
        numbers = range(1, channel.accepted + 1)
        older = bisect_left(numbers, self._tx.now - PACE_WINDOW_S, key=lambda n: read_voucher(n=n)[0][0])
        if not older:
            return channel.owed_wei
        ((_, cumulative_wei),) = read_voucher(n=older)
        return channel.owed_wei - int(cumulative_wei)

    def _sum_others_wei(self, channel: ChannelRow, row: TaskRow) -> tuple[Wei, Wei]:
        """Return the unearned collateral of this job's other workers: those that work, and those that have stopped."""
        working_wei = stranded_wei = 0
        others = self._tx.db.rows(_FUNDED_FOR_JOB, payer=self._payer, payee=channel.payee, job=row.job)
        for target_wei, owed_wei, earned_at, funding_state in others:
            unearned_wei = max(0, int(target_wei) - int(owed_wei))
            if earned_at < self._tx.now - PACE_WINDOW_S and funding_state == IntentState.DONE:
                stranded_wei += unearned_wei
            else:
                working_wei += unearned_wei
        return working_wei, stranded_wei

    def _cover_debt(self, channel: ChannelRow) -> None:
        """Request collateral for uncovered earnings, which accrue during a pending funding or after an exit.

        If no collateral was withdrawn, the worker has outpaced its funding. The top-up then also covers upcoming tasks,
        so that the worker does not immediately have to wait again.
        """
        if channel.owed_wei <= channel.held_wei or self._pending_funding(channel) is not None:
            return
        target_wei: Wei | None = None
        if channel.held_wei >= channel.target_wei:
            last = {"payer": self._payer, "payee": channel.payee, "n": channel.accepted}
            tasks = [task for (task,) in self._tx.db.rows(TASK_OF_VOUCHER, **last)]
            for row in self._tx.tasks_by_id(tasks).values():  # none if the task is archived or unknown
                target_wei = self._target_wei(channel, row, budget=DEFAULT_PREFUNDED_TASKS, held_wei=channel.held_wei)
        self._request_funding(channel, target_wei or channel.owed_wei, None)

    def _request_funding(self, channel: ChannelRow, target_wei: Wei, pending_funding: int | None) -> None:
        """Raise the queued funding's target, or queue a new funding. A signed funding must complete first."""
        if pending_funding is None:
            channel.fundings += 1
            key = fund_key(channel.payer, channel.payee, channel.fundings)
            self._add_intent(IntentKind.FUND, key, channel, target_wei)
        elif not self._tx.db.run(RAISE_AMOUNT, amount=str(target_wei), n=pending_funding):
            return
        channel.target_wei = target_wei

    def _add_intent(
        self, kind: IntentKind, key: str, channel: ChannelRow, amount_wei: Wei, *, not_before: float | None = None
    ) -> None:
        op = AddIntent(kind=kind, key=key, sender=self._payer, amount_wei=amount_wei, payee=channel.payee)
        if not add_intent(self._tx, op, not_before=not_before):
            raise StatementFailed(f"{kind} intent {key} already exists")

    # ── rows ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _channel(self, payee: Address) -> ChannelRow:
        rows = self._tx.db.rows(CHANNEL, payer=self._payer, payee=payee)
        return ChannelRow.of(rows[0]) if rows else ChannelRow(payer=self._payer, payee=payee)

    def _save(self, channel: ChannelRow) -> None:
        """Write a channel, and update ``on_chain`` and ``paid`` on its tasks."""
        covered = self._count_covered(channel, channel.held_wei)
        paid = self._count_covered(channel, channel.settled_wei)
        mark_vouchers_on_chain(self._tx, channel.payer, channel.payee, old_count=channel.covered, new_count=covered)
        mark_vouchers_paid(self._tx, channel.payer, channel.payee, old_count=channel.paid, new_count=paid)
        channel.covered, channel.paid = covered, paid
        self._tx.db.write(PUT_CHANNEL, [channel.columns()])

    def _count_covered(self, channel: ChannelRow, amount_wei: Wei) -> int:
        """Return the number of the channel's vouchers that an amount covers."""
        if amount_wei >= channel.owed_wei:
            return channel.accepted
        ((last,),) = self._tx.db.rows(LAST_WITHIN, payer=channel.payer, payee=channel.payee, amount=padded(amount_wei))
        return int(last or 0)
