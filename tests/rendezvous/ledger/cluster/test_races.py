"""Operator actions that race with worker polls on several roots. The outcome must be serialisable."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from typing import Any, Final

import attrs
import pytest
import uuid_utils
from sqlalchemy import text

from harness.ledger import ALICE, BOB, CAROL, CID, START, World, check_consistency, facts, new_task
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.core import LedgerCore
from rendezvous.ledger.models.admin_ops import (
    Admit,
    FailByHand,
    LiftQuarantine,
    Pause,
    Quarantine,
    Resume,
    Revoke,
    Revoked,
    RevokeLeases,
)
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import (
    Cancel,
    DoneItem,
    FailedItem,
    LeaseRef,
    Op,
    PollResult,
    ProcessPoll,
    RemoveWorker,
    Replay,
    Submit,
    SubmitResult,
    Sweep,
)
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import Refusal, RefusalCode

WORKERS: Final = (ALICE, BOB, CAROL)
HOSTS: Final = ("a.test", "b.test")
ROOTS: Final = 3
#: The number of groups per root.
GROUPS: Final = 60
#: Ledger time is accelerated so that leases and backoffs expire.
SPEEDUP: Final = 20.0
BY: Final = {"who": "operator", "why": "a race"}


@attrs.frozen
class Call:
    """An operation, its result, and the interval in which it ran."""

    started: float
    ended: float
    op: Any
    result: Any

    def overlaps(self, other: Call) -> bool:
        return self.started <= other.ended and other.started <= self.ended


class Race:
    """Concurrent roots that apply random worker, requester and operator operations."""

    def __init__(self, database: str) -> None:
        self.world = World(database, LedgerSettings(host_rate_per_s=0, newcomer_budget=0, first_lease_s=15.0))
        self.calls: list[Call] = []
        self.tasks: list[str] = []
        self._started = time.monotonic()

    def run(self) -> None:
        threads = [threading.Thread(target=self._run_root, args=(number,)) for number in range(ROOTS)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.world.now = self._now()

    def _now(self) -> float:
        return START + (time.monotonic() - self._started) * SPEEDUP

    def _run_root(self, number: int) -> None:
        rng = random.Random(number)
        core = LedgerCore(
            self.world.engine, hooks=LEDGER_HOOKS, rng=random.Random(number), settings=self.world.settings
        )
        held: dict[WorkerRef, dict[str, int]] = defaultdict(dict)
        for _ in range(GROUPS):
            ops = [self._random_operation(rng, held, number) for _ in range(rng.randint(1, 4))]
            started = time.monotonic()
            results = core.apply(ops, now=self._now()).results
            self.calls += [Call(started, time.monotonic(), *call) for call in zip(ops, results, strict=True)]
            for op, result in zip(ops, results, strict=True):
                if isinstance(result, SubmitResult):
                    self.tasks += [task for task, _ in result.tasks]
                elif isinstance(result, PollResult):
                    self._update_leases(held[op.worker], result)  # type: ignore[union-attr]
        core.close()

    @staticmethod
    def _update_leases(held: dict[str, int], result: PollResult) -> None:
        gone = {ended.task for ended in result.ended} | set(result.cancelled)
        gone |= {task for task, fence in held.items() if fence in result.lost}
        for task in gone:
            held.pop(task, None)
        held.update((grant.task.id, grant.fence) for grant in result.granted)

    def _random_operation(self, rng: random.Random, held: dict[WorkerRef, dict[str, int]], root: int) -> Op:
        worker, host = rng.choice(WORKERS), rng.choice(HOSTS)
        tasks = tuple(rng.choice(self.tasks) for _ in range(2)) if self.tasks else ()
        kinds: dict[str, Callable[[], Op]] = {
            "poll": lambda: _random_poll(rng, worker, held[worker], root),
            "submit": lambda: _submission(rng),
            "pause": lambda: Pause(scope=Scope.SWARM, name="", **BY),
            "resume": lambda: Resume(scope=Scope.SWARM, name="", **BY),
            "pause host": lambda: Pause(scope=Scope.HOST, name=host, **BY),
            "resume host": lambda: Resume(scope=Scope.HOST, name=host, **BY),
            "quarantine": lambda: Quarantine(worker=worker, host=host, for_s=10_000.0, **BY),
            "lift": lambda: LiftQuarantine(worker=worker, host=host, **BY),
            "revoke": lambda: Revoke(owner=worker.address, **BY),
            "admit": lambda: Admit(owner=worker.address, **BY),
            "remove": lambda: RemoveWorker(worker=worker, **BY),
            "fail": lambda: FailByHand(tasks=tasks, who="operator", retry=rng.random() < 0.5),
            "take back": lambda: RevokeLeases(tasks=tasks, **BY),
            "replay": lambda: Replay(owner=None, who="operator", tasks=tasks),
            "cancel": lambda: Cancel(owner=None, who="operator", tasks=tasks),
            "sweep": Sweep,
        }
        weights = [30 if kind == "poll" else 6 if kind in {"submit", "resume", "resume host"} else 3 for kind in kinds]
        return kinds[rng.choices(list(kinds), weights)[0]]()

    # ── invariants ────────────────────────────────────────────────────────────────────────────────────────────────

    def granted_between(
        self, first: Callable[[Any], bool], last: Callable[[Any], bool], *, worker: WorkerRef | None, host: str | None
    ) -> list[Call]:
        """Return the polls that got a grant between an operation and the one that reverses it, on any root."""
        ends = [call for call in self.calls if last(call.op)]
        violations = []
        for operation in self.calls:
            if (
                not first(operation.op)
                or isinstance(operation.result, Refusal)
                or any(operation.overlaps(end) for end in ends)
            ):
                continue
            if isinstance(operation.result, Revoked) and not operation.result.workers:
                continue  # the worker was not known yet
            until = min((end.started for end in ends if end.started > operation.ended), default=float("inf"))
            violations += [
                call
                for call in self.calls
                if isinstance(call.op, ProcessPoll)
                and operation.ended < call.started
                and call.ended < until
                and (worker is None or call.op.worker == worker)
                and any(not grant.again and host in {None, grant.host} for grant in call.result.granted)
            ]
        return violations


def _random_poll(rng: random.Random, worker: WorkerRef, held: dict[str, int], root: int) -> ProcessPoll:
    items = rng.sample(sorted(held.items()), len(held))
    done, failed, rest = items[:2], items[2:3], items[3:]
    leases = tuple(LeaseRef(*item) for item in rest)
    return ProcessPoll(
        worker=worker,
        boot=f"boot-of-{worker.instance}",
        facts=facts(slots=8),
        done=tuple(DoneItem(task=task, fence=fence, cid=CID, size_bytes=1) for task, fence in done),
        failed=tuple(
            FailedItem(task=task, fence=fence, reason=rng.choice(("timeout", "tls"))) for task, fence in failed
        ),
        held=leases,
        renew=leases if root else (),
        want=rng.randint(0, 4),
        partial=True,
    )


def _submission(rng: random.Random) -> Submit:
    tasks = tuple(new_task(host=rng.choice(HOSTS)) for _ in range(rng.randint(1, 5)))
    return Submit(owner="owner", job=str(uuid_utils.uuid7()), job_named=False, name=None, tasks=tasks)


def _is(kind: type, **fields: Any) -> Callable[[Any], bool]:
    return lambda op: isinstance(op, kind) and all(getattr(op, name) == value for name, value in fields.items())


def completions(rows: Iterable[Any]) -> Counter[tuple[int, int]]:
    """Count the completions of each task between replays."""
    replays: Counter[int] = Counter()
    counts: Counter[tuple[int, int]] = Counter()
    for seq, move in rows:
        replays[seq] += move == "replayed"
        counts[seq, replays[seq]] += move == "completed"
    return counts


@pytest.mark.slow
def test_operator_action_applies_to_all_later_polls_on_every_root(database: str) -> None:
    race = Race(database)
    race.run()
    assert not [call for call in race.calls if isinstance(call.result, Exception)]
    check_consistency(race.world)
    with race.world.reading.connect() as connection:
        counts = completions(connection.execute(text("SELECT seq, move FROM events ORDER BY id")))
    assert max(counts.values()) == 1
    swarm = {"scope": Scope.SWARM}
    assert not race.granted_between(_is(Pause, **swarm), _is(Resume, **swarm), worker=None, host=None)
    for host in HOSTS:
        paused = {"scope": Scope.HOST, "name": host}
        assert not race.granted_between(_is(Pause, **paused), _is(Resume, **paused), worker=None, host=host)
        for worker in WORKERS:
            quarantine = {"worker": worker, "host": host}
            first, last = _is(Quarantine, **quarantine), _is(LiftQuarantine, **quarantine)
            assert not race.granted_between(first, last, worker=worker, host=host)
    for worker in WORKERS:
        revoked = {"owner": worker.address}
        assert not race.granted_between(_is(Revoke, **revoked), _is(Admit, **revoked), worker=worker, host=None)
    race.world.close()


def test_poll_authenticated_before_revocation_gets_no_grant(database: str) -> None:
    world = World(database)
    first, second = world.submit(new_task(), new_task())
    assert [lease.task for lease in world.claim(ALICE)] == [first]
    assert world.apply(Revoke(owner=ALICE.address, **BY)).requeued == 1
    refusal = world.poll(ALICE, offers=(second,), want=5, explain=True).refused[second]
    assert (refusal.code, refusal.message) == (
        RefusalCode.KEY_REVOKED,
        f"operator revoked {ALICE.address}: a race",
    )
    assert len(world.claim(BOB, 5)) == 2
    world.apply(Admit(owner=ALICE.address, **BY))
    third = world.submit_one()
    assert [lease.task for lease in world.claim(ALICE)] == [third]
    check_consistency(world)
    world.close()
