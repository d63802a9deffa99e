"""Path B in the ledger: accepted tasks become vouchers, channels are asked to be funded, and follow the chain.

A voucher is a payment: its row is written in the *same transaction* as the task's acceptance, one for each (task,
generation), and never for a task that was to be funded by itself. What is signed is what these rows say, so that a
signature after a crash is the same bytes; and only as far as the chain's money covers them (``covered``), so that
nothing is promised above what is locked. What was earned beyond is a debt: to be locked at once, and signed then.

Of one channel there is one open funding at most, and it holds a target, so that none is ever doubled.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import attrs

from rendezvous.ledger.db.errors import StatementFailed
from rendezvous.ledger.db.writer import Sql
from rendezvous.money.allowances import give_back
from rendezvous.money.journal import add_intent
from rendezvous.money.mark_paid import mark_vouchers_on_chain, mark_vouchers_paid
from rendezvous.money.ops import AddIntent, AdoptVoucher, ChannelSeen, IntentKind, IntentState
from rendezvous.policy.collateral import AHEAD_WITHOUT_BUDGET, collateral_target_wei
from swarm.content.cid import parse_cid
from swarm.eth.vouchers import EMPTY_TASKS_ROOT, chain_task_id, next_tasks_root
from swarm.model import Address, Cid, Wei

if TYPE_CHECKING:
    from rendezvous.ledger.models.rows import TaskRow
    from rendezvous.ledger.state.transaction import Transaction

#: The digits that a ``uint96`` has at most.
AMOUNT_DIGITS: Final = 29
#: The generation of a voucher that is no task's: it was adopted from its payee.
ADOPTED: Final = 0
#: The chain's clock may be behind ours: an exit is finished so much after its time, seconds.
CLOSE_AFTER_S: Final = 60.0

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
#: A task is settled by one path: none that was ever to be funded by itself gets a voucher.
INSERT_VOUCHER: Final = Sql(
    """
    INSERT INTO vouchers (task, generation, payer, payee, n, result, reward_wei, cumulative_wei, tasks_root, at)
    SELECT :task, :generation, :payer, :payee, :n, :result, :reward_wei, :cumulative_wei, :tasks_root, :now
    WHERE NOT EXISTS (SELECT 1 FROM intents WHERE slot = 'create' AND key = :key) ON CONFLICT DO NOTHING
    """
)
#: The last voucher that an amount pays for.
LAST_WITHIN: Final = Sql("""
    SELECT max(n) FROM vouchers WHERE payer = :payer AND payee = :payee AND cumulative_wei <= :amount
""")
PAYEE: Final = Sql("SELECT coalesce(payout, address) FROM workers WHERE n = :worker")
ASKED: Final = Sql("SELECT n, state FROM intents WHERE slot = :slot AND key = :key")
RAISE_AMOUNT: Final = Sql("UPDATE intents SET amount_wei = :amount WHERE n = :n AND state = 'queued'")
LIVE_TASKS: Final = Sql("""
    SELECT coalesce(sum(tasks), 0) FROM job_counts WHERE job = :job AND status IN ('waiting', 'pending', 'active')
""")
#: The job of a voucher's task, and what it paid; none where that task is archived, or wasn't known.
TASK_OF_VOUCHER: Final = Sql("""
    SELECT tasks.job, vouchers.reward_wei FROM vouchers JOIN tasks ON tasks.id = vouchers.task
    WHERE payer = :payer AND payee = :payee AND n = :n
""")


def padded(amount_wei: Wei) -> str:
    """An amount as text that compares as the number does."""
    return str(amount_wei).rjust(AMOUNT_DIGITS, "0")


def fund_key(payer: Address, payee: Address, number: int) -> str:
    """The key of a channel's n-th funding."""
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
        """The row as it was read."""
        names = [field.name for field in attrs.fields(cls)]
        values = dict(zip(names, row, strict=True))
        for name in names:
            if name.endswith("_wei"):
                values[name] = int(values[name])
        return cls(**{**values, "tasks_root": bytes(values["tasks_root"])})

    def columns(self) -> dict[str, Any]:
        """As it is written."""
        values = attrs.asdict(self)
        return {name: str(value) if name.endswith("_wei") else value for name, value in values.items()}

    @property
    def held_wei(self) -> Wei:
        """What the chain's money covers in all."""
        return self.settled_wei + self.locked_wei

    @property
    def due_wei(self) -> Wei:
        """What was earned and can be paid now."""
        return min(max(0, self.owed_wei - self.settled_wei), self.locked_wei)


class Channels:
    """The channels of one payer, in one transaction."""

    def __init__(self, tx: Transaction, payer: Address) -> None:
        self._tx: Final = tx
        self._payer: Final = payer

    def accept(self, row: TaskRow, *, worker: int, result: Cid) -> None:
        """Write the voucher of a completed task, and ask for collateral where there is too little.

        Raises:
            StatementFailed: the task was paid for already, or is to be paid another way.
        """
        tx, generation, reward_wei = self._tx, row.funding_generation, int(row.reward_wei)
        # A late result of a task that was called off: what came back then is spent after all.
        give_back(tx, row.id, generation, at=None)
        ((payee,),) = tx.db.rows(PAYEE, worker=worker)
        channel = self._channel(payee)
        tasks_root = next_tasks_root(
            channel.tasks_root,
            chain_task=chain_task_id(row.id, generation),
            output=parse_cid(result).digest,
            reward_wei=reward_wei,
        )
        self._owe(channel, reward_wei, tasks_root, task=row.id, generation=generation, result=result)
        open_fund = self._open_fund(channel)
        budget = tx.worker_by_number(worker).budget or tx.settings.newcomer_budget or AHEAD_WITHOUT_BUDGET
        held_wei = max(channel.held_wei, channel.target_wei if open_fund else 0)
        target_wei = self._target_wei(channel, row.job, reward_wei, budget=budget, held_wei=held_wei)
        if target_wei is not None:
            self._ask(channel, target_wei, open_fund)
        self._keep(channel)

    def see(self, seen: ChannelSeen, number: int) -> bool:
        """Take in what the chain has of a channel in a block; False where a later one was seen already."""
        channel = self._channel(seen.payee)
        if channel.seen_number is not None and channel.seen_number > number:
            return False
        channel.seen_number, channel.exit_at = number, seen.exit_at
        channel.locked_wei, channel.settled_wei = seen.locked_wei, seen.settled_wei
        self._cover_debt(channel)
        if seen.exit_at is not None and channel.locked_wei:
            # Taken back once the delay is over: whoever started the exit meant that.
            key = f"{self._payer}:{channel.payee}:{seen.exit_at}"
            if not self._tx.db.rows(ASKED, slot=IntentKind.CLOSE.slot, key=key):
                self._intend(IntentKind.CLOSE, key, channel, 0, not_before=seen.exit_at + CLOSE_AFTER_S)
        self._keep(channel)
        return True

    def adopt(self, voucher: AdoptVoucher) -> bool:
        """Owe what was signed once, though the tasks that it was for aren't known any more."""
        channel = self._channel(voucher.payee)
        reward_wei = voucher.cumulative_wei - channel.owed_wei
        if reward_wei <= 0:
            return False
        name = f"adopted:{voucher.payee}:{voucher.cumulative_wei}"
        self._owe(channel, reward_wei, voucher.tasks_root, task=name, generation=ADOPTED, result="")
        self._cover_debt(channel)
        self._keep(channel)
        return True

    def _owe(
        self, channel: ChannelRow, reward_wei: Wei, tasks_root: bytes, *, task: str, generation: int, result: str
    ) -> None:
        """Write the next voucher of a channel."""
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
            raise StatementFailed(f"task {task} was to be paid for twice in one generation")

    # ── collateral ────────────────────────────────────────────────────────────────────────────────────────────────

    def _open_fund(self, channel: ChannelRow) -> int | None:
        """The number of the channel's funding that isn't on the chain yet."""
        if not channel.fundings:
            return None
        key = fund_key(channel.payer, channel.payee, channel.fundings)
        ((n, state),) = self._tx.db.rows(ASKED, slot=IntentKind.FUND.slot, key=key)
        return None if state in (IntentState.DONE, IntentState.VOID) else n

    def _target_wei(self, channel: ChannelRow, job: int, reward_wei: Wei, *, budget: int, held_wei: Wei) -> Wei | None:
        """What a channel should hold in all while its worker does tasks of a job; None where it holds enough."""
        ((live,),) = self._tx.db.rows(LIVE_TASKS, job=job)
        live = int(live) + self._tx.counted(job)
        return collateral_target_wei(
            owed_wei=channel.owed_wei, held_wei=held_wei, budget=budget, reward_wei=reward_wei, live=live
        )

    def _cover_debt(self, channel: ChannelRow) -> None:
        """Ask for what was earned above the collateral: while a funding was under way, or after it was taken back.

        Where nothing was taken back the worker has outrun the funding, and the next one is for tasks to come, too: else
        it would wait for another one at once.
        """
        if channel.owed_wei <= channel.held_wei or self._open_fund(channel) is not None:
            return
        target_wei: Wei | None = None
        if channel.held_wei >= channel.target_wei:
            last = {"payer": self._payer, "payee": channel.payee, "n": channel.accepted}
            for job, reward_wei in self._tx.db.rows(TASK_OF_VOUCHER, **last):
                target_wei = self._target_wei(
                    channel, job, int(reward_wei), budget=AHEAD_WITHOUT_BUDGET, held_wei=channel.held_wei
                )
        self._ask(channel, target_wei or channel.owed_wei, None)

    def _ask(self, channel: ChannelRow, target_wei: Wei, open_fund: int | None) -> None:
        """Ask for so much in all: by the funding that waits, or by a new one; behind a signed one once it is done."""
        if open_fund is None:
            channel.fundings += 1
            key = fund_key(channel.payer, channel.payee, channel.fundings)
            self._intend(IntentKind.FUND, key, channel, target_wei)
        elif not self._tx.db.run(RAISE_AMOUNT, amount=str(target_wei), n=open_fund):
            return
        channel.target_wei = target_wei

    def _intend(
        self, kind: IntentKind, key: str, channel: ChannelRow, amount_wei: Wei, *, not_before: float | None = None
    ) -> None:
        op = AddIntent(kind=kind, key=key, sender=self._payer, amount_wei=amount_wei, payee=channel.payee)
        if not add_intent(self._tx, op, not_before=not_before):
            raise StatementFailed(f"{kind} {key} was asked for already")

    # ── rows ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _channel(self, payee: Address) -> ChannelRow:
        found = self._tx.db.rows(CHANNEL, payer=self._payer, payee=payee)
        return ChannelRow.of(found[0]) if found else ChannelRow(payer=self._payer, payee=payee)

    def _keep(self, channel: ChannelRow) -> None:
        """Write a channel, and say of each task whether the chain's money covers it, and whether it was paid."""
        covered = self._within(channel, channel.held_wei)
        paid = self._within(channel, channel.settled_wei)
        mark_vouchers_on_chain(self._tx, channel.payer, channel.payee, old_count=channel.covered, new_count=covered)
        mark_vouchers_paid(self._tx, channel.payer, channel.payee, old_count=channel.paid, new_count=paid)
        channel.covered, channel.paid = covered, paid
        self._tx.db.write(PUT_CHANNEL, [channel.columns()])

    def _within(self, channel: ChannelRow, amount_wei: Wei) -> int:
        """How many of a channel's vouchers an amount pays for."""
        if amount_wei >= channel.owed_wei:
            return channel.accepted
        ((last,),) = self._tx.db.rows(LAST_WITHIN, payer=channel.payer, payee=channel.payee, amount=padded(amount_wei))
        return int(last or 0)
