"""The payment simulation with two more faults: the root is restored from a backup, or its ledger goes back unannounced.

Jobs have budgets, and some are crawls or use spot checks. Workers leave, return late, share payout addresses, and may
keep no results. The operator sometimes resumes without waiting. Once all workers have returned:

- a recovery has begun only if the ledger lost something, or another program used the key;
- every job finishes, and each accepted fetch has been paid once, to the worker that made it;
- jobs have paid no more beyond their budgets than the reports stated when the operator resumed;
- the ledger equals the chain to the wei, and whatever is still locked is listed.
"""

from __future__ import annotations

import contextlib
import random
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from uuid import UUID

from msgspec.structs import replace

from harness.chain.fake_chain import CHAIN_ID, CONTRACT, address_of, signer_of
from harness.chain.pay_world import WorldLedger
from harness.chain.planted import Bug
from harness.chain.restore_workers import Fetch, Worker
from harness.chain.simulation import ETHER, MAX_RECOVERY_STEPS, REWARDS, ROOT, Simulation
from harness.ledger import check_consistency, new_task
from rendezvous.api.dispatch.vouchers import Vouchers
from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.chain.recovery import EventImporter, NonceChecker
from rendezvous.chain.sender_journal import SenderLost
from rendezvous.commands.channel import payout_of
from rendezvous.ledger.backup import back_up, restore
from rendezvous.ledger.core import LedgerCore
from rendezvous.ledger.db.migrate import copy_sqlite
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.ops import DoneItem, Follow, Granted, LeaseRef, SaveWorkerStatus, SeenWorker, Submit
from rendezvous.ledger.money.ops import AdoptVoucher, IntentKind, IntentState, ResumeSender, RetryParked
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.money.recovery.report import KEY_SHARED, ReleaseUnknown, Report, ResumePaidWork
from rendezvous.ledger.money.tally import Tally
from rendezvous.ledger.money.totals import read_costs, read_totals
from rendezvous.ledger.recovery import AdvanceRecovery, SubmitStatement
from rendezvous.ledger.rollback import CheckMark, CheckVoucher
from rendezvous.ledger.suspension import ConfirmAccess
from rendezvous.ledger.tasks.spot_checks import FUNDS_SPENT
from swarm.errors import RpcError, RpcUnreachable
from swarm.ipfs.cid import raw_cid
from swarm.model import TERMINAL, Cid, Refusal, Settle, Status
from swarm.wire import CrawlRules, EthereumSettings
from swarm.worker.payments.voucher_checks import Expected

ETHEREUM = EthereumSettings(network="fake", chain_id=CHAIN_ID, contract=CONTRACT, payer=ROOT)
#: Each crawled page links to two more, up to this many.
SITE_PAGES = 15
TASKS = "SELECT id, status, paid, key FROM tasks JOIN lanes ON lanes.n = lane JOIN demands ON demands.n = demand"
PAID_RESULTS = """
    SELECT result, payee, reward_wei FROM vouchers WHERE generation > 0
    UNION ALL SELECT result, payee, reward_wei FROM recovered_payments WHERE voucher IS NOT NULL
    UNION ALL SELECT output, payee, amount_wei FROM intents WHERE kind = 'complete'
"""


class RestoreSimulation(Simulation):
    """One run. See ``Simulation`` for the arguments."""

    def __init__(
        self, seed: int, directory: Path, *, trace: Callable[[str], None] | None = None, bug: Bug | None = None
    ) -> None:
        super().__init__(seed, directory, trace=trace, bug=bug)
        rng = self.rng
        self.directory = directory
        self.uses_channels, self.foreign = True, rng.random() < 0.1
        shared = address_of("shared-payout") if rng.random() < 0.25 else None
        self.team = [
            Worker(
                ref=ref, payee=shared if shared and n < 2 else ref.address, payer=ROOT, keeps_results=rng.random() < 0.7
            )
            for n, ref in enumerate(self.workers[: rng.randint(2, 5)])
        ]
        self.grants: list[tuple[Worker, Granted]] = []
        self.prepaid_fences: set[int] = set()
        self.fetches: dict[Cid, Fetch] = {}
        #: Results that await another fetch, by task. They are owed once the task completes in the same term.
        self.held: dict[str, list[Cid]] = {}
        self.jobs: dict[str, Submit] = {}
        self.backups: list[Path] = []
        self.term = self.final_block = self.stated_wei = 0
        self.is_hasty = rng.random() < 0.4
        self.loses_responses = rng.random() < 0.3
        self.world.apply(SetAllowance(owner="owner", amount_wei=rng.choice((40 * REWARDS[0], ETHER))))
        self.start_root()
        self.claim()
        for worker in self.team:
            if worker.payee == shared or rng.random() < 0.7:  # the others may join after the backup
                self.see(worker)

    def list_actions(self) -> list[tuple[float, str]]:
        weights = {name: weight for weight, name in super().list_actions()}
        weights |= {"submit": 6, "claim": 20, "finish": 24, "cancel": 1, "replay": 1, "reorg": 4, "follow": 10}
        weights |= {
            "back_up": 3,
            "restore": 1.5,
            "roll_back": 1.5,
            "leave": 2,
            "return": 5,
            "recover": 20,
            "pay_out": 1,
        }
        weights |= {"resume": 2 if self.is_hasty else 0, "release": 1, "resume_signing": 1}
        return [(weight, name) for name, weight in weights.items()]

    # ── requesters and workers ────────────────────────────────────────────────────────────────────────────────────

    async def do_submit(self) -> None:
        rng = self.rng
        if len(self.jobs) >= 6:
            return
        job, *ids = (str(UUID(int=rng.getrandbits(128))) for _ in range(rng.randint(2, 11)))
        reward_wei, is_crawl, is_checked = rng.choice(REWARDS), rng.random() < 0.4, rng.random() < 0.3
        url = f"https://site.test/{job}/page-0"
        tasks = [new_task(id=task, dedupe_key=task, reward_wei=reward_wei, max_attempts=2) for task in ids]
        owner = rng.choice(("owner", "operator"))
        op = Submit(
            owner=owner,
            job=job,
            job_named=False,
            name=None,
            tasks=(replace(tasks[0], urls=(url,), dedupe_key=key_of(job, url)),) if is_crawl else tuple(tasks),
            crawl=CrawlRules(start=(url,)) if is_crawl else None,
            budget_wei=reward_wei * (len(ids) * (1 + is_checked) + rng.choice((0, 0, 3))),
            settle=rng.choice(list(Settle)),
            acceptance="spot-check" if is_checked else None,
        )
        if not isinstance(self.world.apply(op), Refusal):
            self.jobs[job] = op
            self.tasks += [task.id for task in op.tasks]

    def online(self) -> list[Worker]:
        return [worker for worker in self.team if worker.is_online and worker.term == self.term]

    def see(self, worker: Worker) -> None:
        status = {"peer_id": None, "boot": "", "hello": "{}", "stats": "{}"}
        self.world.apply(
            SaveWorkerStatus(seen=(SeenWorker(worker=worker.ref, payout=worker.payee, at=self.world.now, **status),))
        )

    async def do_claim(self) -> None:
        if online := self.online():
            await self.poll(self.rng.choice(online), want=self.rng.randint(1, 6))

    async def poll(self, worker: Worker, *, want: int) -> None:
        self.present_mark(worker)
        self.see(worker)
        for grant in self.world.poll(worker.ref, want=want, partial=True).granted:
            # A new grant of a task stops the worker's earlier execution of it.
            self.grants = [each for each in self.grants if (each[0], each[1].task.id) != (worker, grant.task.id)]
            self.grants.append((worker, grant))
            if any(row.id == grant.task.id and "prepaid" in row.key for row in self.world.rows(TASKS)):
                self.prepaid_fences.add(grant.fence)
            if grant.task.id not in self.tasks:
                self.tasks.append(grant.task.id)
        vouchers = Vouchers(WorldLedger(self.world), signer_of("root"), ETHEREUM, was_restored=self.era > 0)
        seen = {} if worker.voucher is None else {ROOT: str(worker.voucher.cumulative_wei)}
        for signed in await vouchers.since(worker.payee, seen, earned=True, just_connected=False):
            worker.accept_voucher(signed)
        worker.mark = self.world.core.mark

    @property
    def era(self) -> int:
        return 0 if self.world.core.mark is None else self.world.core.mark.era

    def present_mark(self, worker: Worker) -> None:
        """Start a poll. If a recovery has begun since the last one, send a statement."""
        if worker.mark is not None:
            self.world.apply(CheckMark(mark=worker.mark))
        if (last := worker.voucher) is not None and (worker.term, worker.era) != (self.term, self.era):
            terms = {"payer": ROOT, "payee": worker.payee, "cumulative_wei": last.cumulative_wei}
            self.world.apply(CheckVoucher(**terms))
            self.world.apply(AdoptVoucher(**terms, tasks_root=last.voucher.tasks_root))
        worker.term = self.term
        if worker.era == self.era:
            return
        worker.era = self.era
        worker.mark = self.world.core.mark  # a response carries both
        after_fence = self.world.apply(SubmitStatement(worker=worker.ref))
        if after_fence is not None:
            kept = tuple(LeaseRef(task, fence) for task, (_, fence) in worker.kept.items() if fence > after_fence)
            ious = worker.list_ious(after_fence)
            if self.rng.random() < 0.3:  # the order must not matter
                ious = tuple(self.rng.sample(ious, len(ious)))
            self.world.apply(SubmitStatement(worker=worker.ref, results=kept, ious=ious))
            self.world.apply(SubmitStatement(worker=worker.ref, is_last=True))
            worker.mark = self.world.core.mark  # from the poll that follows a statement

    async def do_finish(self) -> None:
        for _ in range(self.rng.randint(1, 6)):
            if ready := [each for each in self.grants if each[0] in self.online()]:
                self.finish(*self.rng.choice(ready), is_reliable=False)

    def finish(self, worker: Worker, grant: Granted, *, is_reliable: bool) -> None:
        self.grants.remove((worker, grant))
        task, job, roll = grant.task, self.jobs[grant.task.job], 0.0 if is_reliable else self.rng.random()
        lease = LeaseRef(task.id, grant.fence)
        if roll > 0.9:
            self.world.fail(worker.ref, lease, reason=self.rng.choice(("http_4xx", "timeout")))
            return
        result, _ = worker.kept.get(task.id) or (raw_cid(f"{task.id} {self.term} {grant.fence}".encode()), 0)
        if worker.keeps_results:
            worker.kept[task.id] = (result, grant.fence)
        is_prepaid = grant.fence in self.prepaid_fences
        reward_wei = job.tasks[0].reward_wei
        if is_prepaid:
            self.counts["→ delivered for free"] += 1
            assert any((each.task, each.payee) == (task.id, worker.payee) for each in self.fetches.values())
        else:
            self.fetches.setdefault(result, Fetch(task=task.id, job=job.job, payee=worker.payee, reward_wei=reward_wei))
        if task.voucher_wei is not None and task.generation is not None:
            worker.expected[task.id, task.generation] = Expected(result=result, reward_wei=reward_wei)
        is_compared = job.acceptance is not None and len(self.online()) > 1 and 0.0 < roll < 0.4
        done = DoneItem(task=task.id, fence=grant.fence, cid=result, size_bytes=1, waits={} if is_compared else None)
        if job.crawl is not None:
            base, _, page = task.urls[0].rpartition("-")
            links = tuple(f"{base}-{n}" for n in (2 * int(page) + 1, 2 * int(page) + 2) if n < SITE_PAGES)
            follow = Follow(worker=worker.ref, task=task.id, fence=grant.fence, links=links, text=task.urls[0])
            done = replace(done, follow=follow)
        self.report(worker, done, is_answered=not (self.loses_responses and roll > 0.85), is_prepaid=is_prepaid)

    def report(self, worker: Worker, done: DoneItem, *, is_answered: bool = True, is_prepaid: bool = False) -> None:
        (ended,) = self.world.poll(worker.ref, done=(done,), partial=True).ended
        if ended.outcome == FUNDS_SPENT:
            (ended,) = self.world.poll(worker.ref, done=(replace(done, waits=None),), partial=True).ended
        if not is_answered:
            worker.unanswered, worker.is_online = (None if is_prepaid else done), False
            return
        worker.mark = self.world.core.mark
        if ended.iou is not None:
            worker.ious.append((done.fence, done.cid, ended.iou))
        if ended.outcome is Status.PENDING:
            self.held.setdefault(done.task, []).append(done.cid)
        elif ended.outcome is Status.COMPLETED and not is_prepaid:
            for result in (done.cid, *self.held.pop(done.task, ())):
                self.fetches[result].is_owed = True

    async def do_replay(self) -> None:
        tasks = self.rng.sample(self.tasks, min(6, len(self.tasks)))
        for task, outcome in zip(tasks, self.world.replay(*tasks, owner=None), strict=True):
            if outcome is Status.PENDING:
                self.held.pop(task, None)

    async def do_leave(self) -> None:
        self.rng.choice(self.team).is_online = False

    async def do_return(self) -> None:
        self.reconnect(self.rng.choice(self.team))

    def reconnect(self, worker: Worker) -> None:
        """Send what a real worker sends when a session opens."""
        worker.is_online = True
        self.see(worker)
        self.present_mark(worker)
        if worker.unanswered is not None:
            done, worker.unanswered = worker.unanswered, None
            self.report(worker, done)

    async def do_redeem(self) -> None:
        if (last := self.rng.choice(self.team).voucher) is not None:
            self.holders.redeem((last.voucher, last.signature))

    # ── the root and its operator ─────────────────────────────────────────────────────────────────────────────────

    async def do_back_up(self) -> None:
        self.backups.append(self.directory / f"backup-{len(self.backups)}")
        back_up(self.world.engine, self.backups[-1])

    async def do_restore(self) -> None:
        if not self.backups:
            return
        self.counts["→ restored"] += 1
        self.world.close()
        self.world.now += self.rng.choice((10.0, 600.0))
        restore(self.world.engine, self.rng.choice(self.backups[-3:]), now=self.world.now * 1000)
        self.start_root()
        self.resume_after_loss()

    async def do_roll_back(self) -> None:
        """Put a copy of the ledger back. The root either keeps running, as in a failover, or restarts."""
        if not self.backups:
            return
        self.counts["→ rolled back"] += 1
        self.world.close()
        self.world.now += self.rng.choice((10.0, 600.0))
        copy_sqlite(self.rng.choice(self.backups[-3:]), self.world.path)
        if self.rng.random() < 0.7:
            self.start_root()
        else:
            self.restart()
        self.resume_after_loss()

    def start_root(self) -> None:
        world = self.world
        world.core.close()
        world.core = LedgerCore(
            world.engine, hooks=LEDGER_HOOKS, rng=random.Random(7), settings=world.settings, checks_nonce=True
        )

    def resume_after_loss(self) -> None:
        self.sender = self.follower = None
        self.paused, self.grants, self.held = [], [], {}
        self.tally = Tally(range_size=7, batch_size=10)  # as after a restart or a new database session
        self.prepaid_fences.clear()  # a ledger that went back reuses fences until it notices
        self.term += 1
        self.claim()
        for worker in self.team:
            if worker.is_online and self.rng.random() < 0.6:
                self.reconnect(worker)

    async def one_round(self) -> bool:
        try:
            return await super().one_round()
        except SenderLost:  # a recovery has ended the claim
            self.sender = self.follower = None
            return True

    async def do_recover(self) -> None:
        with contextlib.suppress(RpcError, RpcUnreachable):
            await self.recover()

    async def recover(self) -> None:
        """Do what the reconciler and the recovery service do in each sweep, and confirm access."""
        checker = NonceChecker(WorldLedger(self.world), self.chain, ROOT)
        await checker.check(force=self.world.core.awaits_nonce_check)
        importer = EventImporter(WorldLedger(self.world), self.on_chain())
        if await importer.is_due():
            await self.rounds()
            if await importer.run(self.sender.seen, self.sender.backlog):
                self.final_block = max(self.final_block, self.sender.seen.final)
        while self.world.apply(AdvanceRecovery()):
            pass
        self.world.apply(ConfirmAccess(who="operator"))

    def limit_reorg(self, depth: int) -> int:
        """Keep the blocks that were imported as final."""
        return min(super().limit_reorg(depth), self.chain.head.number - self.final_block)

    def read_report(self) -> Report | None:
        return MoneyReader(self.world.reader).recovery_report(now=self.world.now)

    async def do_resume(self) -> None:
        report = self.read_report()
        if report is not None and report.needs_decision:
            self.trace(f"  {report}")
            assert self.world.apply(ResumePaidWork(who="operator", max_wei=report.cost_wei)) is None
            self.stated_wei += report.cost_wei
            self.counts["→ resumed by the operator"] += 1

    async def do_release(self) -> None:
        self.world.apply(ReleaseUnknown(who="operator"))

    async def do_resume_signing(self) -> None:
        """Do what ``swarm-root wallet resume`` does."""
        if MoneyReader(self.world.reader).sender(ROOT).stopped is None:
            return
        with contextlib.suppress(RpcError, RpcUnreachable):
            await NonceChecker(WorldLedger(self.world), self.chain, ROOT).check(force=True)
            if MoneyReader(self.world.reader).sender(ROOT).stopped == KEY_SHARED:
                self.world.apply(ResumeSender(address=ROOT, next_nonce=0))

    async def do_pay_out(self) -> None:
        for row in MoneyReader(self.world.reader).channels(ROOT):
            if row.due_wei:
                self.world.apply(payout_of(row))

    # ── the end of a run ──────────────────────────────────────────────────────────────────────────────────────────

    async def heal(self) -> None:
        """Require every job to finish and every voucher to be redeemed. One worker may return only afterwards."""
        self.trace("healing")
        self.chain.down, self.chain.lag, self.chain.base_fee = False, 0, 10**9
        self.chain.give(ROOT, 1000 * ETHER)
        late = self.rng.choice(self.team) if self.rng.random() < 0.3 and len(self.team) > 1 else None
        present = [worker for worker in self.team if worker is not late]
        for worker in present:
            self.reconnect(worker)
        quiet_steps = 0
        for step in range(3 * MAX_RECOVERY_STEPS):
            if late is not None and not self.has_live_tasks():
                self.reconnect(late)
                late, present = None, self.team
            for worker in present:
                await self.poll(worker, want=8)
                while own := [each for each in self.grants if each[0] is worker]:
                    self.finish(*own[0], is_reliable=True)
            self.world.advance(20.0)
            await self.recover()
            await self.rounds()
            self.follower = None
            await self.follow()
            report = self.read_report()
            if step > 3 and report is not None and report.is_chain_read and not report.is_in_grace:
                await self.do_resume()
            await self.do_resume_signing()
            self.world.apply(RetryParked(address=ROOT))
            for worker in self.team:
                if (
                    worker.voucher
                    and worker.voucher.cumulative_wei > self.chain.channel(ROOT, worker.payee).settled_wei
                ):
                    self.holders.redeem((worker.voucher.voucher, worker.voucher.signature))
            self.chain.mine()
            self.chain.mine()
            quiet_steps = quiet_steps + 1 if late is None and await self.is_finished(report) else 0
            if quiet_steps == 2:
                return
        raise AssertionError(f"the run never finishes: {self.read_report()}, {self.world.reader.counts()}")

    def has_live_tasks(self) -> bool:
        return any(count for status, count in self.world.reader.counts().items() if status not in TERMINAL)

    async def is_finished(self, report: Report | None) -> bool:
        channels = MoneyReader(self.world.reader).channels(ROOT)
        final = await self.on_chain().final()
        return (
            self.is_idle()
            and not (report and (report.needs_decision or report.unexamined.count or not report.is_chain_read))
            and not self.has_live_tasks()
            and all(row.settled_wei == row.owed_wei and (row.seen_number or 0) <= final for row in channels)
            and self.chain.nonce(ROOT) == MoneyReader(self.world.reader).sender(ROOT).next_nonce
        )

    async def check(self) -> None:
        self.chain.check_solvent()
        check_consistency(self.world)
        may_suspect_nonce = self.foreign or self.rules.foreign_nonce_grace_s == 0
        assert self.term or may_suspect_nonce or self.read_report() is None, "a false alarm"
        paid = self.check_fetches_are_paid_once()
        self.check_budgets(paid)
        self.check_marks()
        await self.check_locked_is_listed()
        self.counts["paid"] = len(paid)

    def check_fetches_are_paid_once(self) -> list[Fetch]:
        """Compare the chain's payments with the fetches that workers made, and return those that were paid."""
        payments = self.world.rows(PAID_RESULTS)
        results = Counter(result for result, _, _ in payments)
        assert max(results.values(), default=1) == 1, f"paid twice: {results.most_common(1)}"
        missing = [result for result, fetch in self.fetches.items() if fetch.is_owed and result not in results]
        assert not missing, f"never paid: {missing}"
        recorded = Counter({payee: int(wei) for payee, wei, *_ in self.world.rows("SELECT * FROM recovered_channels")})
        for payee, wei in recorded.items():  # only a fetch whose IOU never arrived can stay unexplained
            unpaid = [fetch for result, fetch in self.fetches.items() if fetch.payee == payee and result not in results]
            assert wei <= sum(fetch.reward_wei for fetch in unpaid)
        for result, payee, reward_wei in payments:
            assert (self.fetches[result].payee, self.fetches[result].reward_wei) == (payee, int(reward_wei))
            recorded[payee] += int(reward_wei)
        received = {w.payee: self.chain.ether(w.payee) + self.chain.balance(w.payee) for w in self.team}
        assert received == {payee: recorded[payee] for payee in received}
        sums = self.tally.update(self.world.reader)
        assert {payee: sums.get("paid_wei", payee) for payee in received} == received
        totals = read_totals(self.world.reader, ROOT, sums=sums)
        assert (totals.spent_wei, totals.owed_wei) == (sum(received.values()), 0)
        return [self.fetches[result] for result in results]

    def check_budgets(self, paid: list[Fetch]) -> None:
        paid_wei: Counter[str] = Counter()
        for fetch in paid:
            paid_wei[fetch.job] += fetch.reward_wei
        excess_wei = sum(max(0, paid_wei[job] - op.budget_wei) for job, op in self.jobs.items())
        assert excess_wei <= self.stated_wei
        self.counts["→ runs over budget"] += excess_wei > 0
        report = self.read_report()
        if report is not None and report.unexplained:
            return
        for job, spent_wei in self.world.rows("SELECT id, spent_wei FROM budgets JOIN jobs ON jobs.n = job"):
            assert int(spent_wei) == paid_wei[job], job
        costs = read_costs(self.world.reader, list(self.jobs), sums=self.tally.update(self.world.reader))
        assert {job: int(cost.cost_wei) for job, cost in costs.items()} == {job: paid_wei[job] for job in costs}
        for cost in costs.values():
            assert cost.paid == cost.rewards <= (cost.on_chain or 0), cost
        charged_wei = sum(wei for job, wei in paid_wei.items() if self.jobs[job].owner == "owner")
        assert MoneyReader(self.world.reader).allowance("owner").spent_wei == charged_wei

    def check_marks(self) -> None:
        for task, status, paid, key in self.world.rows(TASKS):
            if status == Status.COMPLETED or "prepaid" in key:
                assert paid is not None, task
            elif paid is not None:  # it was completed after the backup, whatever the restored ledger did with it
                assert any(fetch.task == task for fetch in self.fetches.values()), task

    async def check_locked_is_listed(self) -> None:
        audit, report = await self.auditor.audit(), self.read_report()
        assert audit.differences == []
        listed_wei = 0 if report is None else sum(report.unknown_escrow.values())
        locked_wei = sum(row.locked_wei for row in MoneyReader(self.world.reader).channels(ROOT))
        assert self.chain.ether(CONTRACT) - sum(map(self.chain.balance, {ROOT, *(w.payee for w in self.team)})) == (
            listed_wei + locked_wei
        )
        assert read_totals(self.world.reader, ROOT).reserved_wei == listed_wei + locked_wei
        withdrawals = [each for each in self.intents() if each.kind is IntentKind.WITHDRAW]
        withdrawn = [event.args["amount"] for event in self.chain.events() if event.name == "Withdrawn"]
        assert len(set(withdrawn)) == len(withdrawn), "a withdrawal was repeated"
        assert {each.amount_wei for each in withdrawals if each.state is IntentState.DONE} <= set(withdrawn)
