"""A stateful test of the ledger against a simple model, under random operations, delays and crashes.

The model tracks each task's status and lease using only the ledger's results and events, and predicts the outcome of
each report. The tables are checked for consistency after every step.
"""

from __future__ import annotations

import itertools
import random
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import attrs
import pytest
import uuid_utils
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from sqlalchemy import text

from harness.ledger import ALICE, BOB, CAROL, CID, NOOP, OTHER_CID, World, check_consistency, new_task
from harness.services.postgres import Postgres
from rendezvous.ledger.models.admin_ops import (
    FailByHand,
    LiftQuarantine,
    Pause,
    Quarantine,
    Resume,
    Revoke,
    RevokeLeases,
)
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import (
    Assign,
    Assignable,
    Cancel,
    DoneItem,
    FailedItem,
    HoldHost,
    LeaseRef,
    PollResult,
    ProcessPoll,
    Rearm,
    RemoveWorker,
    Replay,
    SetHostPace,
    Submit,
    Sweep,
)
from rendezvous.ledger.policy.leases import MIN_LEASE_S
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import TERMINAL, TRANSITIONS, Actor, Reason, Refusal, RefusalCode, Status, Transition, is_retryable

WORKERS: Final = (ALICE, BOB, CAROL)
HOSTS: Final = ("one.test", "two.test")
#: A network failure may move to another worker without using an attempt. ``tests/simulation`` checks those moves.
REASONS: Final = ("http_5xx", "http_4xx", "blocked")
LEASE_S: Final = 60.0

workers = st.sampled_from(WORKERS)
#: Uniform random choices. Hypothesis prefers minimal values, which would leave most polls empty.
rngs = st.integers(0, 2**32 - 1).map(random.Random)


@attrs.define
class TaskModel:
    """The expected state of a task."""

    status: Status
    fence: int = 0
    holder: WorkerRef | None = None
    lease_until: float = 0.0
    attempts: int = 0
    max_attempts: int = 3
    lost: set[tuple[WorkerRef, int]] = attrs.Factory(set)
    #: The holder's boot number.
    boot: int = 0
    #: The number of times a holder restarted.
    restarts: int = 0
    result: str | None = None
    history: list[Transition] = attrs.Factory(list)

    def is_held(self, worker: WorkerRef, fence: int, now: float) -> bool:
        return self.status is Status.ACTIVE and self.holder == worker and self.fence == fence and self.lease_until > now


class LedgerMachine(RuleBasedStateMachine):
    #: Creates an empty ledger and returns its location.
    new_ledger: Callable[[], str]

    def __init__(self) -> None:
        super().__init__()
        self.tasks: dict[str, TaskModel] = {}
        #: Every lease ever granted, including stale ones for workers to report late.
        self.leases: list[tuple[WorkerRef, LeaseRef]] = []
        self.boots = dict.fromkeys(WORKERS, 1)
        self.fence = 0
        self.events = 0

    @initialize(rate_limited=st.booleans())
    def begin(self, rate_limited: bool) -> None:
        settings = LedgerSettings(host_rate_per_s=0.2 if rate_limited else 0.0, host_burst=3.0)
        self.world = World(type(self).new_ledger(), settings)
        self.submit_tasks([(5, HOSTS[0], 0.0), (5, HOSTS[1], 0.0), (7, HOSTS[0], 0.0), (2, HOSTS[1], 40.0)])

    def teardown(self) -> None:
        if hasattr(self, "world"):
            self.world.close()

    # ── model updates ─────────────────────────────────────────────────────────────────────────────────────────────

    def apply_ops(self, *ops: Any) -> list[Any]:
        results = self.world.apply_group(*ops)
        for result in results:
            if isinstance(result, Exception):
                raise result
        self.update_model()
        return results

    def update_model(self) -> None:
        """Apply new events to the model. Each must be a legal transition from the task's expected status."""
        for event in self.world.events[self.events :]:
            rule_ = TRANSITIONS[event.move]
            assert event.source in rule_.sources
            assert event.to in rule_.targets
            assert event.by in rule_.actors
            if event.move is Transition.SUBMIT:
                self.tasks[event.task] = TaskModel(event.to)
            model = self.tasks[event.task]
            model.history.append(event.move)
            assert event.seq == len(model.history)
            if event.move is not Transition.SUBMIT:
                assert event.source is model.status
            model.status = event.to
            if event.move is Transition.GRANT:
                assert event.fence is not None
                assert event.fence > self.fence, "fences must increase strictly across all grants"
                self.fence = model.fence = event.fence
                model.holder = event.worker
                model.boot = self.boots[event.worker]
                model.lease_until = self.world.now + LEASE_S
            if event.move is Transition.RENEW:
                model.lease_until = self.world.now + LEASE_S
            worker_failed = event.move is Transition.FAIL and event.by is Actor.ASSIGNEE
            if worker_failed or event.move in (Transition.COMPLETE, Transition.RETRY, Transition.FAIL_BY_HAND):
                model.attempts += 1
            if event.by is Actor.LEDGER and event.move in (
                Transition.RELEASE,
                Transition.FAIL,
            ):  # the holder restarted
                model.restarts += 1
                model.attempts += model.restarts > 1
                assert event.reason == (Reason.WORKER_LOST if model.restarts > 1 else None)
                assert (event.to is Status.FAILED) == (model.attempts >= model.max_attempts)
            if event.move is Transition.EXPIRE_LEASE:
                assert model.lease_until <= self.world.now, "no lease is reaped early"
                assert model.holder is not None
                model.attempts += (model.holder, model.boot) not in model.lost
                model.lost.add((model.holder, model.boot))
                assert (event.to is Status.FAILED) == (model.attempts >= model.max_attempts)
            if event.move is Transition.REPLAY:
                model.attempts = model.restarts = 0
                model.lost = set()
        self.events = len(self.world.events)

    # ── rules ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @rule(
        tasks=st.lists(
            st.tuples(st.integers(0, 9), st.sampled_from(HOSTS), st.sampled_from((0.0, 0.0, 40.0))),
            min_size=1,
            max_size=4,
        )
    )
    def submit(self, tasks: list[tuple[int, str, float]]) -> None:
        self.submit_tasks(tasks)

    def submit_tasks(self, tasks: list[tuple[int, str, float]]) -> None:
        new = [new_task(priority=priority, host=host, not_before_s=delay) for priority, host, delay in tasks]
        self.apply_ops(
            Submit(owner="owner", job=str(uuid_utils.uuid7()), job_named=False, name=None, tasks=tuple(new)),
        )
        for task in new:
            assert self.tasks[task.id].status is (Status.WAITING if task.not_before_s else Status.PENDING)

    def random_poll(self, worker: WorkerRef, rng: random.Random) -> ProcessPoll:
        """Build a poll that reports a mix of live, stale and foreign leases."""
        own = [lease for holder, lease in self.leases if holder == worker]
        foreign = [lease for holder, lease in self.leases if holder != worker]
        live = [lease for lease in own if self.tasks[lease.task].is_held(worker, lease.fence, self.world.now)]
        pool = list(dict.fromkeys(live + rng.sample(own, min(len(own), 2)) + rng.sample(foreign, min(len(foreign), 1))))
        rng.shuffle(pool)
        reports: dict[str, list[Any]] = {"done": [], "failed": [], "released": [], "held": [], "renew": []}
        for lease in pool:
            action = rng.choice(["done", "failed", "released", "held", "renew", "renew", "nothing"])
            if action == "done":
                cid = rng.choice([CID, CID, OTHER_CID])
                reports["done"].append(DoneItem(task=lease.task, fence=lease.fence, cid=cid, size_bytes=1))
            elif action == "failed":
                reason = rng.choice(REASONS)
                reports["failed"].append(FailedItem(task=lease.task, fence=lease.fence, reason=reason))
            elif action != "nothing":
                reports[action].append(lease)
        task_ids = sorted(self.tasks)
        return ProcessPoll(
            worker=worker,
            boot=f"boot-{self.boots[worker]}",
            facts=NOOP,
            want=rng.choice([0, 1, 3]),
            room=rng.choice([None, 0, 2]),
            offers=tuple(rng.sample(task_ids, min(len(task_ids), rng.choice([0, 1, 2])))),
            partial=rng.choice([True, False, False]),
            explain=rng.choice([True, False]),
            **{name: tuple(items) for name, items in reports.items()},
        )

    @rule(rng=rngs)
    def polls(self, rng: random.Random) -> None:
        """Run a few polls from random workers, advancing the clock between them."""
        for _ in range(4):
            self.world.now += rng.choice([0.1, 1.0, 10.0, 30.0])
            worker = rng.choice(WORKERS)
            op = self.random_poll(worker, rng)
            before = {task: attrs.evolve(model) for task, model in self.tasks.items()}
            (result,) = self.apply_ops(op)
            self.check_poll(op, result, before)

    @rule(rng=rngs)
    def polls_in_one_group(self, rng: random.Random) -> None:
        ops = [self.random_poll(worker, rng) for worker in WORKERS]
        results = self.apply_ops(*ops)
        for op, result in zip(ops, results, strict=True):
            for ended in result.ended:
                if ended.outcome is Status.COMPLETED:
                    reports = [item.cid for item in op.done if item.task == ended.task and item.fence == ended.fence]
                    self.tasks[ended.task].result = reports[0]
            self.record_grants(op, result)

    def record_grants(self, op: ProcessPoll, result: PollResult) -> None:
        for grant in result.granted:
            model = self.tasks[grant.task.id]
            assert model.is_held(op.worker, grant.fence, self.world.now), "a grant must be a live lease in the model"
            assert grant.lease_s > 0
            self.leases.append((op.worker, LeaseRef(grant.task.id, grant.fence)))
        fresh = [grant for grant in result.granted if not grant.again]
        assert len(fresh) <= min(op.want + len(set(op.offers)), 99 if op.room is None else op.room)

    def check_poll(self, op: ProcessPoll, result: PollResult, before: dict[str, TaskModel]) -> None:
        """Check a poll's result against the model's previous state."""
        now = self.world.now
        for item, ended in zip((*op.done, *op.failed, *op.released), result.ended, strict=True):
            model = before[item.task]
            held = model.is_held(op.worker, item.fence, now)
            if isinstance(item, DoneItem):
                same = model.status is Status.COMPLETED and model.holder == op.worker and model.result == item.cid
                if held:
                    assert ended.outcome is Status.COMPLETED
                    self.tasks[item.task].result = item.cid
                    before[item.task] = attrs.evolve(self.tasks[item.task])
                elif same:
                    assert ended.outcome is Status.COMPLETED
                else:
                    self.check_refusal(ended.outcome, model, op.worker, item.fence)
            elif held:
                if isinstance(item, FailedItem):
                    final = not is_retryable(item.reason) or model.attempts + 1 >= model.max_attempts
                    assert ended.outcome is (Status.FAILED if final else Status.WAITING)
                else:
                    assert ended.outcome is Status.PENDING
                before[item.task] = attrs.evolve(model, status=ended.outcome, attempts=model.attempts + 1)
            elif isinstance(ended.outcome, Refusal):
                self.check_refusal(ended.outcome, model, op.worker, item.fence)
            else:  # a repeated report: it changes nothing
                assert ended.outcome is model.status
        reported = {ref.task for ref in (*op.done, *op.failed, *op.released)}
        for ref in {*op.held, *op.renew}:
            model = before[ref.task]
            if ref.task in reported or (not op.partial and self.tasks[ref.task].history[-1] is Transition.RELEASE):
                continue
            if not model.is_held(op.worker, ref.fence, now) and model.status not in TERMINAL:
                assert ref.fence in result.lost
        self.record_grants(op, result)

    def check_refusal(self, outcome: object, model: TaskModel, worker: WorkerRef, fence: int) -> None:
        assert isinstance(outcome, Refusal)
        is_own_lease = model.holder == worker and model.fence == fence
        if not is_own_lease:
            assert outcome.code is RefusalCode.INVALID_ASSIGNEE
        elif model.status is Status.COMPLETED:
            assert outcome.code in (RefusalCode.RESULT_DIFFERS, RefusalCode.WRONG_STATUS)
        else:
            assert outcome.code in (RefusalCode.LEASE_EXPIRED, RefusalCode.WRONG_STATUS)

    @rule(free=st.integers(0, 3))
    def assign(self, free: int) -> None:
        """Push tasks to all workers, with free slot counts that may be out of date."""
        slots = 4
        workers = [
            Assignable(worker=worker, boot=f"boot-{self.boots[worker]}", facts=NOOP, free=free, slots=slots)
            for worker in WORKERS
        ]
        (assigned,) = self.apply_ops(Assign(workers=tuple(workers)))
        for assignment in assigned:
            assert 0 < len(assignment.granted) <= free
            for grant in assignment.granted:
                model = self.tasks[grant.task.id]
                model.lease_until = self.world.now + MIN_LEASE_S
                assert model.is_held(assignment.worker, grant.fence, self.world.now)
                self.leases.append((assignment.worker, LeaseRef(grant.task.id, grant.fence)))
            holds = [
                task
                for task in self.tasks.values()
                if task.status is Status.ACTIVE and task.holder == assignment.worker
            ]
            assert len(holds) <= slots

    @rule(seconds=st.sampled_from((0.5, 20.0, 61.0)))
    def time_passes(self, seconds: float) -> None:
        self.world.now += seconds

    def sweep(self) -> None:
        due_s = 0.0
        while due_s == 0.0:
            (due_s,) = self.apply_ops(Sweep())
        for model in self.tasks.values():
            assert model.status is not Status.ACTIVE or model.lease_until > self.world.now

    @rule(rng=rngs)
    def time_passes_and_is_swept(self, rng: random.Random) -> None:
        self.world.now += rng.choice([20.0, 61.0, 650.0])
        self.sweep()

    @rule()
    def rearm(self) -> None:
        self.apply_ops(Rearm())
        for model in self.tasks.values():
            if model.status is Status.ACTIVE:
                model.lease_until = max(model.lease_until, self.world.now + LEASE_S)

    @precondition(lambda self: self.tasks)
    @rule(rng=rngs)
    def cancel(self, rng: random.Random) -> None:
        task = rng.choice(sorted(self.tasks))
        was_finished = self.tasks[task].status in TERMINAL
        ((ended,),) = self.apply_ops(Cancel(owner="owner", who="owner", tasks=(task,)))
        assert isinstance(ended.outcome, Refusal) == was_finished

    @precondition(lambda self: self.tasks)
    @rule(rng=rngs)
    def replay(self, rng: random.Random) -> None:
        task = rng.choice(sorted(self.tasks))
        failed_before = self.tasks[task].status is Status.FAILED
        ((ended,),) = self.apply_ops(Replay(owner=None, who="operator", tasks=(task,)))
        assert isinstance(ended.outcome, Refusal) != failed_before

    @precondition(lambda self: self.tasks)
    @rule(rng=rngs, retry=st.booleans())
    def fail_by_hand(self, rng: random.Random, retry: bool) -> None:
        task = rng.choice(sorted(self.tasks))
        model = attrs.evolve(self.tasks[task])
        ((ended,),) = self.apply_ops(FailByHand(who="operator", tasks=(task,), retry=retry))
        if model.status in TERMINAL:
            assert isinstance(ended.outcome, Refusal)
        else:
            is_retried = retry and model.attempts + 1 < model.max_attempts
            assert ended.outcome is (Status.WAITING if is_retried else Status.FAILED)

    @rule(worker=workers)
    def worker_is_revoked(self, worker: WorkerRef) -> None:
        held = sum(
            model.status is Status.ACTIVE and model.holder is not None and model.holder.address == worker.address
            for model in self.tasks.values()
        )
        revoked = self.apply_ops(Revoke(owner=worker.address, who="operator", why="a test"))[0]
        assert revoked.requeued == held

    @rule(host=st.sampled_from(HOSTS), for_s=st.sampled_from((0.0, 30.0)))
    def hold_host(self, host: str, for_s: float) -> None:
        self.apply_ops(HoldHost(host=host, for_s=for_s, why="a test"))

    @rule(host=st.sampled_from(HOSTS), rate=st.sampled_from((0.0, 0.1, 5.0)), one_at_a_time=st.booleans())
    def set_rate_limit(self, host: str, rate: float, one_at_a_time: bool) -> None:
        self.apply_ops(SetHostPace(host=host, rate_per_s=rate, burst=2.0, one_at_a_time=one_at_a_time))

    @rule(host=st.sampled_from(HOSTS), resumed=st.booleans())
    def pause_host(self, host: str, resumed: bool) -> None:
        op = Resume(scope=Scope.HOST, name=host, who="olga") if resumed else None
        self.apply_ops(op or Pause(scope=Scope.HOST, name=host, who="olga", why="a test"))

    @precondition(lambda self: self.tasks)
    @rule(rng=rngs, resumed=st.booleans())
    def pause_job(self, rng: random.Random, resumed: bool) -> None:
        job = self.world.task(rng.choice(sorted(self.tasks))).job
        op = Resume(scope=Scope.JOB, name=job, who="olga") if resumed else None
        self.apply_ops(op or Pause(scope=Scope.JOB, name=job, who="olga", why="a test"))

    @rule(worker=workers, host=st.sampled_from(HOSTS), lifted=st.booleans())
    def quarantine(self, worker: WorkerRef, host: str, lifted: bool) -> None:
        if lifted:
            self.apply_ops(LiftQuarantine(worker=worker, host=host, who="olga"))
            return
        (requeued,) = self.apply_ops(Quarantine(worker=worker, host=host, for_s=100.0, who="olga", why="a test"))
        for task in requeued:
            assert self.tasks[task].status is Status.PENDING
            assert self.tasks[task].holder == worker

    @precondition(lambda self: self.tasks)
    @rule(rng=rngs)
    def take_back(self, rng: random.Random) -> None:
        task = rng.choice(sorted(self.tasks))
        active_before = self.tasks[task].status is Status.ACTIVE
        ((ended,),) = self.apply_ops(RevokeLeases(tasks=(task,), who="olga"))
        assert isinstance(ended.outcome, Refusal) != active_before

    @rule(worker=workers)
    def worker_restarts(self, worker: WorkerRef) -> None:
        self.boots[worker] += 1

    @rule(worker=workers)
    def worker_is_removed(self, worker: WorkerRef) -> None:
        held = sum(model.status is Status.ACTIVE and model.holder == worker for model in self.tasks.values())
        assert self.apply_ops(RemoveWorker(worker=worker, who="operator")) == [held]

    @rule(rng=rngs)
    def crash_before_commit_and_open_again(self, rng: random.Random) -> None:
        """A crash just before COMMIT must leave no trace of the group."""

        def die(_last_event: int | None) -> None:
            raise KeyboardInterrupt

        self.world.core._connection.commit = die  # type: ignore[method-assign]
        ops = [
            Submit(owner="owner", job=str(uuid_utils.uuid7()), job_named=False, name=None, tasks=(new_task(),)),
            *(self.random_poll(worker, rng) for worker in WORKERS),
            Sweep(),
        ]
        with pytest.raises(KeyboardInterrupt):
            self.world.core.apply(ops, now=self.world.now)
        self.world.close()
        self.world.open()

    # ── invariants ────────────────────────────────────────────────────────────────────────────────────────────────

    @invariant()
    def tables_are_consistent_and_match_model(self) -> None:
        if not hasattr(self, "world"):
            return
        check_consistency(self.world)
        with self.world.reading.connect() as connection:
            rows = {row.id: row for row in connection.execute(text("SELECT * FROM tasks"))}
        assert rows.keys() == self.tasks.keys()
        for task, model in self.tasks.items():
            row = rows[task]
            assert (row.status, row.fence, row.attempts) == (model.status.value, model.fence, model.attempts)
            assert row.events == len(model.history)
            if model.status is Status.ACTIVE:
                assert row.lease_until == pytest.approx(model.lease_until)


def run_machine(new_ledger: Callable[[], str], monkeypatch: pytest.MonkeyPatch, *, examples: int) -> None:
    monkeypatch.setattr("rendezvous.ledger.policy.leases.MIN_SAMPLES", 10**9)  # fixes every lease at LEASE_S
    machine = type("Machine", (LedgerMachine,), {"new_ledger": staticmethod(new_ledger)})
    case = machine.TestCase  # type: ignore[attr-defined]
    case.settings = settings(
        max_examples=examples,
        stateful_step_count=25,
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.large_base_example],
    )
    case().runTest()


@pytest.mark.slow
def test_random_operations_follow_the_transition_table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    template = tmp_path / "template.sqlite"
    World(template).close()
    numbers = itertools.count()

    def copied() -> str:  # a migration per example would dominate the run time
        path = tmp_path / f"{next(numbers)}.sqlite"
        shutil.copy(template, path)
        return str(path)

    run_machine(copied, monkeypatch, examples=settings().max_examples // 2)


def test_random_operations_follow_the_transition_table_on_postgresql(
    postgres: Postgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    urls: list[str] = []

    def fresh() -> str:
        urls.append(postgres.new_database())
        return urls[-1]

    run_machine(fresh, monkeypatch, examples=settings().max_examples // 6)
    for url in urls:
        postgres.drop(url)
