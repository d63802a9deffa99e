"""The ether and gas that are left for paid tasks, which the scheduler counts down as it grants them.

The sender sets the limits (``rendezvous.chain.affordability``). Each has a running sum of what was reserved from it,
which only grows. The sender reads that sum *before* it counts the root's commitments, and sets the total to the sum
plus whatever they leave. A task that is granted meanwhile is counted once or twice, but never missed, and the next
update corrects it. The same update frees whatever was reserved and not spent.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from typing import Any, Final, NamedTuple

import msgspec

from rendezvous.ledger.admin import unpark_all, unpark_jobs
from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.money.allowances import load_allowance
from rendezvous.ledger.money.fundings import PAYEE, task_key
from rendezvous.ledger.money.gas import GWEI, describe_spending
from rendezvous.ledger.money.ops import Hold, Limit, LimitsSet, TaskCosts
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.read_only import read_only_transaction
from rendezvous.ledger.state.rules import HAS_SPENDING_LIMITS
from rendezvous.ledger.state.transaction import Transaction
from swarm.eth.amounts import format_eth, show_wei
from swarm.model import Address, JobId, Wei
from swarm.system.text.shell import quote

# The names of the limits.
FUNDS: Final = "funds"  # the wallet and the escrow balance, for rewards and gas
WALLET: Final = "wallet"  # the wallet alone, for gas
GAS: Final = "gas"  # the operator's gas limits
UNECONOMIC_GAS: Final = "uneconomic_gas"  # the same with their defaults, for tasks whose gas exceeds their reward
REQUESTER: Final = "requester:"  # followed by a name: that requester's gas limit
COLLATERAL: Final = "collateral:"  # followed by an address: the part of that channel's collateral that is not earned
UNFUNDED: Final = "unfunded"  # exists only while the root cannot pay, and has no amount: see ``HoldUnfunded``

#: The counter that stores each field of ``TaskCosts``.
_COST_COUNTERS: Final = {field: field.replace("_wei", "_gwei") for field in TaskCosts.__struct_fields__}
_NOT_SET: Final = Hold(
    message="paid work waits until the root has reached its Ethereum node", hint="it continues automatically"
)

ALL_LIMITS: Final = Sql("SELECT name, total_wei, reserved_wei, message, hint FROM spending_limits")
_LIMIT: Final = Sql("SELECT name, total_wei, reserved_wei, message, hint FROM spending_limits WHERE name = :name")
_PUT_LIMIT: Final = Sql("""
    INSERT INTO spending_limits (name, total_wei, reserved_wei, message, hint)
    VALUES (:name, :total_wei, '0', :message, :hint)
    ON CONFLICT (name) DO UPDATE SET total_wei = excluded.total_wei, message = excluded.message, hint = excluded.hint
""")
_DELETE_LIMIT: Final = Sql("DELETE FROM spending_limits WHERE name = :name")
_SET_RESERVED: Final = Sql("UPDATE spending_limits SET reserved_wei = :reserved_wei WHERE name = :name")
_PUT_WAITING: Final = Sql("""
    INSERT INTO unaffordable (job, cost, reward_wei) VALUES (:job, :cost, :reward_wei) ON CONFLICT DO NOTHING
""")
_IS_UNFINISHED: Final = """
    EXISTS (SELECT 1 FROM job_counts WHERE job_counts.job = unaffordable.job AND tasks > 0
        AND status IN ('waiting', 'pending', 'active'))
"""
_DELETE_WAITING: Final = Sql("DELETE FROM unaffordable WHERE job = :job")
_DELETE_FINISHED: Final = Sql(f"DELETE FROM unaffordable WHERE NOT {_IS_UNFINISHED}")  # noqa: S608 -- a constant
WAITING: Final = Sql(f"""
    SELECT unaffordable.job, cost, reward_wei, budgets.owner
    FROM unaffordable LEFT JOIN budgets ON budgets.job = unaffordable.job WHERE {_IS_UNFINISHED}
""")  # noqa: S608 -- only constants are interpolated
_OWNER: Final = Sql("SELECT owner FROM budgets WHERE job = :job")
_IS_UNFUNDED: Final = Sql("SELECT n FROM intents WHERE slot = 'create' AND key = :key AND state = 'queued'")
_HAS_HELD: Final = Sql("SELECT fence FROM held_payments WHERE task = :task")
_IS_ANY_WAITING: Final = Sql("SELECT job FROM unaffordable LIMIT 1")
_FUNDED_TASKS: Final = Sql("""
    SELECT task FROM intents WHERE sender = :sender AND nonce = :nonce AND kind = 'create' AND task IS NOT NULL
""")
_NEWEST_PENDING: Final = Sql("""
    SELECT tasks.seq FROM jobs JOIN tasks ON tasks.job = jobs.n
    WHERE jobs.id = :job AND status = 'pending' ORDER BY tasks.seq DESC LIMIT 1
""")


class Cost(StrEnum):
    """The transactions that a reward still needs."""

    #: A task's funding and its settlement.
    UNFUNDED = "unfunded"
    #: Only the settlement of a task, whose funding is signed.
    FUNDED = "funded"
    #: A top-up of a channel whose collateral does not cover the reward.
    UNCOVERED = "uncovered"


class Need(NamedTuple):
    """A reward to pay. ``owner`` is the requester who is charged for its gas, if any."""

    cost: Cost
    reward_wei: Wei
    owner: str | None

    def list_amounts(self, costs: TaskCosts) -> dict[str, Wei]:
        """Return the amount that it takes from each limit."""
        gas_wei = costs.settlement_wei
        least_economic_wei = costs.estimate_wei
        if self.cost is Cost.UNCOVERED:
            gas_wei = least_economic_wei = costs.top_up_wei
        if self.cost is Cost.UNFUNDED:
            gas_wei += costs.funding_wei
        amounts = {FUNDS: gas_wei, WALLET: gas_wei, GAS: gas_wei}
        if self.cost is not Cost.FUNDED:
            amounts[FUNDS] += self.reward_wei
        if self.reward_wei < least_economic_wei:
            amounts[UNECONOMIC_GAS] = gas_wei
        if self.owner is not None:
            amounts[REQUESTER + self.owner] = gas_wei
        return amounts


def find_short_limit(amounts: Mapping[str, Wei], get_left_wei: Callable[[str], Wei], costs: TaskCosts) -> str | None:
    """Return the name of the first limit that these amounts and the margin would exceed."""
    return next((name for name, wei in amounts.items() if wei + costs.margin_wei > get_left_wei(name)), None)


def describe_requester_limit(owner: str, limit_wei: Wei, *, spent_wei: Wei = 0, oldest_at: float | None = None) -> Hold:
    return Hold(
        message=f"paid tasks are waiting, because their gas could exceed {owner}'s limit of "
        f"{show_wei(limit_wei)} a day",
        hint=f"{describe_spending(spent_wei, oldest_at)}; the operator can raise the limit with: "
        f"swarm-root keys allowance {quote(owner)} --gas AMOUNT",
    )


def decode_limits(rows: Sequence[Any]) -> dict[str, Limit]:
    return {
        name: Limit(total_wei=int(total_wei), reserved_wei=int(reserved_wei), hold=Hold(message=message, hint=hint))
        for name, total_wei, reserved_wei, message, hint in rows
    }


def load_costs(tx: Transaction) -> TaskCosts:
    return TaskCosts(**{field: tx.counter(counter) * GWEI for field, counter in _COST_COUNTERS.items()})


class Headroom:
    """The limits, as one transaction uses them. Call ``flush`` after each operation."""

    def __init__(self, tx: Transaction) -> None:
        self._tx: Final = tx
        self._limits: Final[dict[str, Limit]] = {}
        self._owners: Final[dict[int, str | None]] = {}
        self._payees: Final[dict[int, Address]] = {}
        self._changed: Final[set[str]] = set()
        self._waiting: Final[set[tuple[int, Need]]] = set()

    # ── granting ──────────────────────────────────────────────────────────────────────────────────────────────────

    def check(self, row: TaskRow, worker: int | None) -> Hold | None:
        """Return the reason why the root cannot afford to have a paid task run, by this worker if one is given."""
        if self._is_provided_for(row) or self._is_covered(row, worker):
            return None
        return self._check_start(self._find_need(row))

    def reserve(self, row: TaskRow, worker: int) -> None:
        """Count down the cost of a task that passed ``check``."""
        if self._is_provided_for(row):
            return
        if self._is_covered(row, worker):
            self._add({self._name_collateral(worker): int(row.reward_wei)})
        else:
            self._add(self._find_need(row).list_amounts(load_costs(self._tx)))

    def can_afford_rerun(self, row: TaskRow) -> bool:
        """Return True if the root can afford to fund a task again, for any worker."""
        return self._check_need(self._find_rerun_need(row)) is None

    def reserve_rerun(self, row: TaskRow) -> None:
        """Count down the cost of the run that confirms a held result. Its grant then reserves nothing."""
        self._add(self._find_rerun_need(row).list_amounts(load_costs(self._tx)))

    def set_aside(self, row: TaskRow) -> None:
        """Take a task that failed ``check`` out of its queue, until the limits allow it."""
        self._waiting.add((row.job, self._find_need(row)))
        if row.on_channels:
            self._tx.hosts.place_now(row, collateral_wei=int(row.reward_wei))
        else:
            self._tx.hosts.place_now(row, parked=True)

    def has_collateral(self, worker: int, amount_wei: Wei) -> bool:
        """Return True if a worker's channel covers this much more than its earnings and its running tasks."""
        return self._get_left_wei(self._name_collateral(worker)) >= amount_wei

    # ── sending ───────────────────────────────────────────────────────────────────────────────────────────────────

    def try_reserve(self, amounts: Mapping[str, Wei]) -> bool:
        """Count down the cost of a transaction. Return False if the tasks that were granted meanwhile need it."""
        if find_short_limit(amounts, self._get_left_wei, load_costs(self._tx)) is not None:
            return False
        self._add(amounts)
        self.flush()
        return True

    def set_limits(self, entry: LimitsSet) -> None:
        """Store the sender's figures, and requeue each job that has a task which was set aside and can run now."""
        tx = self._tx
        is_first = self._get(FUNDS).hold == _NOT_SET
        tx.set_counter(HAS_SPENDING_LIMITS, 1)
        for field, counter in _COST_COUNTERS.items():
            tx.set_counter(counter, getattr(entry.costs, field) // GWEI)
        waiting = self._list_waiting()
        needs = {need for _, need in waiting}
        was_covered = self._list_covered(needs, entry.limits)
        for name, limit in entry.limits.items():
            self._store(name, limit)
        self._limits.clear()
        payable = {need for _, need in self._list_covered(needs, entry.limits) - was_covered}
        payable |= {need for need in needs if self._check_start(need) is None}
        jobs = sorted({job for job, need in waiting if need in payable})
        tx.db.run(_DELETE_FINISHED)
        for job in jobs:
            tx.db.run(_DELETE_WAITING, job=job)
        if is_first:  # an earlier release's holds left no record of their jobs
            unpark_all(tx, who="reconciler")
        elif jobs:
            unpark_jobs(tx, jobs, who="reconciler")

    def hold_unfunded(self, hold: Hold | None) -> None:
        """Begin or end the wait of unfunded tasks. Those that a limit still excludes are set aside again."""
        tx = self._tx
        if hold is not None:
            tx.set_counter(HAS_SPENDING_LIMITS, 1)
            self._store(UNFUNDED, Limit(total_wei=0, hold=hold))
        elif tx.db.run(_DELETE_LIMIT, name=UNFUNDED) and (jobs := sorted({job for job, _ in self._list_waiting()})):
            for job in jobs:
                tx.db.run(_DELETE_WAITING, job=job)
            unpark_jobs(tx, jobs, who="reconciler")

    def flush(self) -> None:
        """Write the changes, and forget the limits, which the next operation may set."""
        reserved = [{"name": name, "reserved_wei": str(self._get(name).reserved_wei)} for name in sorted(self._changed)]
        waiting = [
            {"job": job, "cost": need.cost.value, "reward_wei": str(need.reward_wei)} for job, need in self._waiting
        ]
        if reserved:
            self._tx.db.write(_SET_RESERVED, reserved)
        if waiting:
            self._tx.db.write(_PUT_WAITING, waiting)
        self._limits.clear()
        self._changed.clear()
        self._waiting.clear()

    # ── reporting ─────────────────────────────────────────────────────────────────────────────────────────────────

    def check_job(self, newest: TaskRow) -> Hold | None:
        """Return the reason why a job's tasks were set aside, or else why its newest pending task will be."""
        needs = [need for job, need in self._list_waiting() if job == newest.job]
        if not (self._is_provided_for(newest) or newest.reward_wei == "0" or self._may_be_covered(newest)):
            needs.append(self._find_need(newest))
        return next(filter(None, map(self._check_start, needs)), None)

    def _may_be_covered(self, row: TaskRow) -> bool:
        if not row.on_channels:
            return False
        limits = decode_limits(self._tx.db.rows(ALL_LIMITS)).items()
        return any(name.startswith(COLLATERAL) and limit.left_wei >= int(row.reward_wei) for name, limit in limits)

    # ── rows ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _find_need(self, row: TaskRow) -> Need:
        db = self._tx.db
        if row.job not in self._owners:
            self._owners[row.job] = next((owner for (owner,) in db.rows(_OWNER, job=row.job)), None)
        cost = Cost.FUNDED
        if row.on_channels:
            cost = Cost.UNCOVERED
        elif db.rows(_IS_UNFUNDED, key=task_key(row.id, row.funding_generation)):
            cost = Cost.UNFUNDED
        return Need(cost, int(row.reward_wei), self._owners[row.job])

    def _find_rerun_need(self, row: TaskRow) -> Need:
        return self._find_need(row)._replace(cost=Cost.UNCOVERED if row.on_channels else Cost.UNFUNDED)

    def _is_provided_for(self, row: TaskRow) -> bool:
        """Return True if a task's next run was paid before a restore, or reserved when a result was held back."""
        if row.requirements.prepaid:
            return True
        return row.funding_generation > 1 and bool(self._tx.db.rows(_HAS_HELD, task=row.id))

    def _check_start(self, need: Need) -> Hold | None:
        """Return the reason why a task must wait. If the root cannot pay, no other remedy would help."""
        shortage = self._check_need(need)
        if shortage is None and need.cost is Cost.FUNDED:
            return None
        stop = self._get(UNFUNDED).hold
        return shortage if stop == _NOT_SET else stop

    def _check_need(self, need: Need) -> Hold | None:
        costs = load_costs(self._tx)
        amounts = need.list_amounts(costs)
        name = find_short_limit(amounts, self._get_left_wei, costs)
        if name is None:
            return None
        hold = self._get(name).hold
        if name not in (FUNDS, WALLET) or hold == _NOT_SET:
            return hold
        missing_wei = costs.margin_wei + max(amounts[each] - self._get_left_wei(each) for each in (FUNDS, WALLET))
        missing_wei += costs.margin_wei  # a funding can cost slightly more than its estimate
        # Followers of a job repeat a message whenever it changes, so the amount belongs in the hint.
        lack = f"the next task alone needs about {format_eth(missing_wei)} more"
        return Hold(message=hold.message, hint=f"{hold.hint}; {lack}")

    def _is_covered(self, row: TaskRow, worker: int | None) -> bool:
        return row.on_channels and worker is not None and self.has_collateral(worker, int(row.reward_wei))

    def _list_covered(self, needs: set[Need], limits: Mapping[str, Limit]) -> set[tuple[str, Need]]:
        """Return the channels among these limits, each with the needs that its collateral covers."""
        uncovered = [need for need in needs if need.cost is Cost.UNCOVERED]
        channels = [name for name in limits if name.startswith(COLLATERAL)]
        return {(name, need) for need in uncovered for name in channels if self._get_left_wei(name) >= need.reward_wei}

    def _list_waiting(self) -> list[tuple[int, Need]]:
        rows = self._tx.db.rows(WAITING)
        return [(job, Need(Cost(cost), int(reward_wei), owner)) for job, cost, reward_wei, owner in rows]

    def _name_collateral(self, worker: int) -> str:
        if worker not in self._payees:
            self._payees[worker] = next((payee for (payee,) in self._tx.db.rows(PAYEE, worker=worker)), "")
        return COLLATERAL + self._payees[worker]

    def _get_left_wei(self, name: str) -> Wei:
        return self._get(name).left_wei

    def _get(self, name: str) -> Limit:
        if name not in self._limits:
            self._limits[name] = decode_limits(self._tx.db.rows(_LIMIT, name=name)).get(name) or self._start(name)
        return self._limits[name]

    def _start(self, name: str) -> Limit:
        """Return a limit that the sender has not set yet. A new requester has used no gas."""
        if not name.startswith(REQUESTER):
            return Limit(total_wei=-1, hold=_NOT_SET)
        owner = name.removeprefix(REQUESTER)
        limit_wei = load_allowance(self._tx, owner).daily_gas_wei
        return Limit(total_wei=limit_wei, hold=describe_requester_limit(owner, limit_wei))

    def _add(self, amounts: Mapping[str, Wei]) -> None:
        for name, amount_wei in amounts.items():
            limit = self._get(name)
            if not limit.reserved_wei:  # it may have no row yet
                self._store(name, limit)
            self._limits[name] = msgspec.structs.replace(limit, reserved_wei=limit.reserved_wei + amount_wei)
            self._changed.add(name)

    def _store(self, name: str, limit: Limit) -> None:
        hold = limit.hold
        self._tx.db.run(_PUT_LIMIT, name=name, total_wei=str(limit.total_wei), message=hold.message, hint=hold.hint)


def release_funded(tx: Transaction, sender: Address, nonce: int) -> None:
    """Requeue the tasks that were set aside while they still needed the funding that this transaction carries."""
    if not tx.db.rows(_IS_ANY_WAITING):
        return
    tasks = [task for (task,) in tx.db.rows(_FUNDED_TASKS, sender=sender, nonce=nonce)]
    for row in tx.tasks_by_id(tasks).values():
        if row.requirements.parked:
            tx.hosts.place_now(row, parked=False)


def read_unfunded_hold(reader: Reader) -> Hold | None:
    """Return the reason that ``HoldUnfunded`` has stored."""
    limit = decode_limits(reader._database.select(_LIMIT, name=UNFUNDED)).get(UNFUNDED)
    return None if limit is None else limit.hold


def read_job_hold(reader: Reader, job: JobId) -> Hold | None:
    """Return the lack of ether or gas that keeps a job's tasks from workers."""
    tx = read_only_transaction(reader._database, settings=LedgerSettings(), now=0.0)
    if not tx.counter(HAS_SPENDING_LIMITS):
        return None
    for newest in tx.select(_NEWEST_PENDING, job=job):
        return Headroom(tx).check_job(newest)
    return None
