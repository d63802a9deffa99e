"""The payment simulation at a steady gas price, with open jobs, short wallets and daily limits.

The root still crashes and loses its node, but nothing is rolled back. Every completed task must then be paid without a
refill and on the same day, and every task that waits must run once the operator has removed the cause.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from uuid import UUID

import attrs

from harness.chain.market import GWEI, MISER
from harness.chain.planted import Bug
from harness.chain.simulation import ETHER, MAX_RECOVERY_STEPS, REWARDS, ROOT, Simulation
from harness.ledger import new_task
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LeaseRef
from rendezvous.ledger.money.gas import DAY_S
from rendezvous.ledger.money.headroom import read_job_hold
from rendezvous.ledger.money.ops import RequireLimits
from swarm.ipfs.cid import raw_cid
from swarm.model import Settle, Status


class SteadySimulation(Simulation):
    """One run. See ``Simulation`` for the arguments."""

    def __init__(
        self, seed: int, directory: Path, *, trace: Callable[[str], None] | None = None, bug: Bug | None = None
    ) -> None:
        super().__init__(seed, directory, trace=trace, bug=bug)
        rng = self.rng
        self.foreign = False
        self.uses_channels = rng.random() < 0.6
        self.chain.base_fee = rng.choice((GWEI // 100, GWEI, GWEI, 5 * GWEI))
        wallet_wei = rng.choice((ETHER // 500, ETHER // 100, ETHER // 25, 1000 * ETHER))
        self.chain.give(ROOT, wallet_wei - self.chain.ether(ROOT))
        self.rules = attrs.evolve(self.rules, max_daily_gas_wei=rng.choice((None, ETHER // 1000, ETHER // 250)))
        #: The owner and the settlement mode of each open job.
        self.open_jobs: dict[str, tuple[str, Settle]] = {}
        self.world.apply(RequireLimits())

    def list_actions(self) -> list[tuple[float, str]]:
        return [
            (4, "submit"),
            (6, "add_calls"),
            (16, "claim"),
            (16, "finish"),
            (2, "cancel"),
            (1, "replay"),
            (6, "wait"),
            (30, "round"),
            (20, "mine"),
            (1, "restart"),
            (1, "outage"),
            (12 if self.uses_channels else 0, "follow"),
            (3 if self.uses_channels else 0, "redeem"),
        ]

    async def do_mine(self) -> None:
        """Include every transaction, because the root would raise the tip of one that waits."""
        self.chain.mine()

    async def do_wait(self) -> None:
        self.chain.mine()
        await super().do_wait()

    async def do_add_calls(self) -> None:
        """Add tasks to an open job, as a pool does."""
        rng = self.rng
        if not self.open_jobs or rng.random() < 0.2:
            settle = Settle.CHANNEL if self.uses_channels and rng.random() < 0.6 else Settle.TASK
            self.open_jobs[str(UUID(int=rng.getrandbits(128)))] = (rng.choice((MISER, "owner")), settle)
        job, (owner, settle) = rng.choice(list(self.open_jobs.items()))
        reward_wei = 7 if owner == MISER else rng.choice(REWARDS)
        ids = [str(UUID(int=rng.getrandbits(128))) for _ in range(rng.randint(1, 10))]
        tasks = [new_task(id=task, dedupe_key=task, reward_wei=reward_wei) for task in ids]
        is_new = not self.world.reader.has_job(job, None)
        self.tasks += self.world.submit(*tasks, job=job, job_named=not is_new, owner=owner, settle=settle, is_open=True)
        if owner == MISER:
            self.miser_tasks += ids

    def finish_one(self) -> None:
        if self.rng.random() < 0.25:
            self.hold_back(*self.leases.pop())
        else:
            super().finish_one()

    def hold_back(self, worker: WorkerRef, lease: LeaseRef) -> None:
        """Report a result that a spot check has selected for another run."""
        outcome = self.world.complete(worker, lease, cid=raw_cid(b"%d" % lease.fence), waits={})
        self.counts["→ held back"] += outcome is Status.PENDING

    async def heal(self) -> None:
        self.trace("paying without a refill")
        self.chain.down = False
        self.market.is_calm = False  # no day may pass
        await self.work_until_stuck()
        self.check_gas()
        unpaid = self.list_unpaid()
        assert not unpaid, f"{len(unpaid)} completed tasks are unpaid: {self.sender.backlog.holds}"
        assert not self.world.rows("SELECT task FROM held_payments"), "a held result waits for its confirmation"
        waiting = [view for task in self.tasks if (view := self.world.task(task)).status == Status.PENDING]
        self.counts["→ waited"] = len(waiting)
        for job in {view.job for view in waiting}:
            assert read_job_hold(self.world.reader, job) is not None, f"job {job} waits without a reason"

        self.trace("lifting the limits")
        self.chain.give(ROOT, 1000 * ETHER)
        self.rules = attrs.evolve(self.rules, max_daily_gas_wei=1000 * ETHER)
        self.restart()
        self.world.apply(SetAllowance(owner=MISER, amount_wei=0, relative=True, gas_wei=ETHER))
        await self.work_until_stuck()
        assert not [task for task in self.tasks if self.world.task(task).status == Status.PENDING]
        await super().heal()

    async def work_until_stuck(self) -> None:
        """Run and pay every task that the root grants."""
        for _ in range(3 * MAX_RECOVERY_STEPS):
            before = self.describe_progress()
            for worker in self.workers:
                for lease in self.world.claim(worker, want=8):
                    self.world.complete(worker, lease, cid=raw_cid(lease.task.encode()))
            await self.rounds()
            for _ in range(1 + self.rules.finality_blocks + (self.chain.finality_blocks or 0)):
                self.chain.mine()
            self.world.advance(60.0)
            await self.rounds()
            await self.follow()
            await self.rounds()
            if self.describe_progress() == before and not self.count_unfinished():
                return
        raise AssertionError(f"the work does not end within {3 * MAX_RECOVERY_STEPS * 60 / DAY_S:.0%} of a day")

    def describe_progress(self) -> tuple:
        statuses = self.world.rows("SELECT status, count(*) FROM tasks GROUP BY status ORDER BY status")
        return statuses, self.world.rows("SELECT * FROM spending_limits ORDER BY name"), self.chain.nonce(ROOT)

    def count_unfinished(self) -> int:
        return self.world.value("SELECT count(*) FROM tasks WHERE status IN ('active', 'waiting')")

    def list_unpaid(self) -> list[str]:
        """Return the completed tasks that have neither a payment nor a voucher with collateral."""
        on_channels = set(self.channel_tasks())
        views = [view for task in self.tasks if (view := self.world.task(task)).status == Status.COMPLETED]
        self.counts["→ paid without a refill"] = len(views)
        return [view.id for view in views if (view.on_chain if view.id in on_channels else view.paid) is None]
