"""Random actions by requesters and operators in a simulated swarm.

A restriction is checked as an invariant once the root has confirmed it. If the response is lost, the restriction may or
may not be in force, so it is not checked. Its removal is retried until the root confirms that.
"""

from __future__ import annotations

import random
import uuid
from collections.abc import Callable
from typing import Any, Final, Protocol

from msgspec.structs import replace

from harness.ledger import START, new_task
from harness.simulation.invariants import InvariantChecker
from harness.simulation.root import Root
from harness.simulation.sites import Sites
from harness.simulation.time import Timeline
from harness.simulation.worker import POISON_PATH, Worker
from rendezvous.ledger.models.admin_ops import (
    Admit,
    ApproveVersion,
    FailByHand,
    LiftQuarantine,
    Pause,
    Quarantine,
    Resume,
    Revoke,
    Revoked,
    RevokeLeases,
    SetAntiAffinity,
)
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import Cancel, HoldHost, Op, PreparedTask, RemoveWorker, Replay, SetHostPace, Submit
from rendezvous.ledger.policy.pauses import Scope
from swarm.model import JobId, Status, TaskId
from swarm.wire import Requires
from swarm.wire.tasks import NO_HOST

__all__ = ["USER_ACTIONS", "Users"]

OPERATOR: Final = "operator"
REASON: Final = "a test"
RETRY_S: Final = 1.0
#: Short lifetimes for tasks whose requirements no worker may meet.
RARE_EXPIRES_S: Final = (60.0, 120.0)
PROFILES: Final = ("profile-0", "profile-1")
SESSIONS: Final = 3
POISON_SHARE: Final = 0.01

#: The user actions and their relative weights.
USER_ACTIONS: Final = (
    ("submit", 30),
    ("submit_without_urls", 8),
    ("cancel", 6),
    ("replay", 6),
    ("pause", 3),
    ("quarantine", 3),
    ("lift_quarantine", 1),
    ("fail_manually", 2),
    ("take_back", 2),
    ("remove_worker", 1),
    ("revoke", 1),
    ("pin_version", 1),
    ("set_anti_affinity", 1),
    ("hold_host", 1),
    ("change_rate_limit", 2),
)


class Swarm(Protocol):
    """The parts of a simulation that users interact with."""

    rng: random.Random
    timeline: Timeline
    roots: list[Root]
    sites: Sites
    checker: InvariantChecker
    workers: dict[WorkerRef, Worker]


class Users:
    """Requesters and operators, who submit at most ``max_tasks`` tasks in total."""

    def __init__(self, swarm: Swarm, *, max_tasks: int) -> None:
        self._swarm: Final = swarm
        self._rng: Final = swarm.rng
        self._checker: Final = swarm.checker
        self._max_tasks: Final = max_tasks
        self.jobs: Final[list[JobId]] = []
        self.tasks: Final[list[TaskId]] = []
        #: The undo function of each restriction that may be in force.
        self._undo: Final[dict[tuple[str, ...], Callable[[], bool]]] = {}

    def send(self, *ops: Op) -> list[Any]:
        """Send operations to a random root. There are no results if it is down or stalled, or if it fails."""
        return self._call(self._rng.choice(self._swarm.roots), *ops)

    @staticmethod
    def _call(root: Root, *ops: Op) -> list[Any]:
        results: list[Any] = []

        def do() -> None:
            results.extend(result for result in root.apply(*ops) if not isinstance(result, Exception))

        if root.is_up and not root.is_stalled:
            root.in_process(do)()
        return results

    def _undo_after(self, name: tuple[str, ...], undo: Callable[[], bool], seconds: float) -> None:
        self._undo[name] = undo
        self._swarm.timeline.after(seconds, lambda: self._lift(name))

    def _lift(self, name: tuple[str, ...]) -> None:
        """Lift a restriction, retrying until a root confirms it."""
        if name in self._undo:
            if self._undo[name]():
                del self._undo[name]
            else:
                self._swarm.timeline.after(RETRY_S, lambda: self._lift(name))

    def lift_restrictions(self) -> None:
        """Lift all restrictions."""
        for name in sorted(self._undo):
            self._lift(name)

    # Requesters

    def _new_id(self) -> str:
        """Return a deterministic UUIDv7."""
        stamp = int((START + self._swarm.timeline.now) * 1000)
        rng = self._rng
        bits = (stamp << 80) | (0x7 << 76) | (rng.getrandbits(12) << 64) | (0b10 << 62) | rng.getrandbits(62)
        return str(uuid.UUID(int=bits))

    def _new_task(self) -> PreparedTask:
        rng, task = self._rng, self._new_id()
        host = rng.choice(list(self._swarm.sites.all))
        key = f"key-{rng.randrange(20)}" if rng.random() < 0.1 else task
        path = POISON_PATH if rng.random() < POISON_SHARE else "/"
        requires, expires_in_s = Requires(), rng.choice((300.0, 86_400.0, 86_400.0))
        match rng.randrange(20):
            case 0 | 1:
                requires = Requires(labels=("big",))
            case 2:
                requires, expires_in_s = Requires(session=f"session-{rng.randrange(SESSIONS)}"), RARE_EXPIRES_S[1]
            case 3:
                requires, expires_in_s = Requires(profile=rng.choice(PROFILES)), rng.choice(RARE_EXPIRES_S)
            case 4:
                requires, expires_in_s = Requires(versions={"scrape": "2"}), rng.choice(RARE_EXPIRES_S)
        return new_task(
            id=task,
            kind=rng.choice(("noop", "scrape", "scrape")),
            host=host,
            urls=tuple(f"https://{host}{path}{task}/{page}" for page in range(rng.choice((1, 1, 3)))),
            priority=rng.randrange(10),
            tier=rng.choice(("interactive", "bulk")),
            requires=requires,
            max_run_s=rng.choice((30.0, 300.0)),
            not_before_s=rng.choice((0.0, 0.0, 0.0, 20.0)),
            expires_in_s=expires_in_s,
            dedupe_key=key,
        )

    def submit(self, number: int | None = None) -> None:
        """Submit tasks. Half of the submissions have an idempotency key and are retried until they succeed."""
        if len(self.tasks) >= self._max_tasks:
            return
        number = min(number or self._rng.randint(1, 10), self._max_tasks - len(self.tasks))
        named = bool(self.jobs) and self._rng.random() < 0.3
        job = self._rng.choice(self.jobs) if named else self._new_id()
        key = self._new_id() if self._rng.random() < 0.5 else None
        tasks = tuple(self._new_task() for _ in range(number))
        self._send(
            Submit(owner="owner", job=job, job_named=named, name=None, tasks=tasks, idempotency_key=key),
            retry=key is not None,
        )

    def submit_without_urls(self) -> None:
        """Start a job that takes turns, usually with a limit on its running tasks."""
        number = min(self._rng.randint(1, 10), self._max_tasks - len(self.tasks))
        if number <= 0:
            return
        job, limit = self._new_id(), self._rng.choice((None, 1, 2))
        if limit is not None:
            self._checker.job_limits[job] = limit
        tasks = tuple(replace(self._new_task(), kind="noop", urls=(), host=NO_HOST) for _ in range(number))
        owner = self._rng.choice(("owner", "other"))
        submission = Submit(owner=owner, job=job, job_named=False, name=None, tasks=tasks, max_running=limit)
        for result in self.send(submission):
            self.tasks.extend(task for task, created in result.tasks if created)
            self._checker.check_submission(submission, result)

    def _send(self, submission: Submit, *, retry: bool) -> None:
        results = self.send(submission)
        for result in results:
            self.tasks.extend(task for task, created in result.tasks if created)
            self._checker.check_submission(submission, result)
            if submission.job not in self.jobs:
                self.jobs.append(submission.job)
        if retry and (not results or self._rng.random() < 0.1):  # sometimes simulate a lost response
            self._swarm.timeline.after(RETRY_S, lambda: self._send(submission, retry=not results))

    def cancel(self) -> None:
        """Cancel a task or a job."""
        if self.jobs and self._rng.random() < 0.1:
            self.send(Cancel(owner="owner", who="owner", job=self._rng.choice(self.jobs)))
        elif self.tasks:
            self.send(Cancel(owner="owner", who="owner", tasks=(self._rng.choice(self.tasks),)))

    def replay(self) -> None:
        """Replay one dead letter, or all of a job's dead letters."""
        if self.jobs and self._rng.random() < 0.1:
            self.send(Replay(owner="owner", who="owner", job=self._rng.choice(self.jobs)))
            return
        failed = self._tasks_with_status(Status.FAILED)
        if failed:
            self.send(Replay(owner="owner", who="owner", tasks=(self._rng.choice(failed),)))

    def _tasks_with_status(self, *statuses: Status) -> list[TaskId]:
        return [task for task, state in self._checker.tasks.items() if state.status in statuses]

    # Operators

    def _pick_host(self) -> str:
        return self._rng.choice(list(self._swarm.sites.all))

    def pause(self) -> None:
        """Pause the swarm, a host or a job for a while."""
        scope, name = self._rng.choice(
            [("swarm", ""), ("host", self._pick_host()), *(("job", job) for job in self.jobs[:1])]
        )
        if ("pause", scope, name) in self._undo:
            return

        def undo() -> bool:
            self._checker.paused.discard((scope, name))
            return bool(self.send(Resume(scope=Scope(scope), name=name, who=OPERATOR)))

        if self.send(Pause(scope=Scope(scope), name=name, who=OPERATOR, why=REASON)):
            self._checker.paused.add((scope, name))
        self._undo_after(("pause", scope, name), undo, self._rng.uniform(1, 30))

    def quarantine(self) -> None:
        worker, host = self._rng.choice(list(self._swarm.workers)), self._pick_host()
        for_s, root = self._rng.uniform(5, 60), self._rng.choice(self._swarm.roots)
        self._checker.quarantined.pop((worker, host), None)  # the new quarantine may replace it
        if root.is_up and self._call(root, Quarantine(worker=worker, host=host, for_s=for_s, who=OPERATOR, why=REASON)):
            self._checker.quarantined[worker, host] = root.world.now + for_s

    def lift_quarantine(self) -> None:
        if self._checker.quarantined:
            worker, host = self._rng.choice(list(self._checker.quarantined))
            del self._checker.quarantined[worker, host]
            self.send(LiftQuarantine(worker=worker, host=host, who=OPERATOR))

    def fail_manually(self) -> None:
        """Fail an attempt of a random unfinished task."""
        open_tasks = self._tasks_with_status(Status.PENDING, Status.WAITING, Status.ACTIVE)
        if open_tasks:
            retry = self._rng.random() < 0.5
            self.send(FailByHand(tasks=(self._rng.choice(open_tasks),), who=OPERATOR, retry=retry))

    def take_back(self) -> None:
        """Withdraw a task from its assignee."""
        held = self._tasks_with_status(Status.ACTIVE)
        if held:
            self.send(RevokeLeases(tasks=(self._rng.choice(held),), who=OPERATOR, why=REASON))

    def remove_worker(self) -> None:
        """Unregister a worker. It registers again with its next poll."""
        worker, root = self._rng.choice(list(self._swarm.workers)), self._rng.choice(self._swarm.roots)
        if self._call(root, RemoveWorker(worker=worker, who=OPERATOR, why=REASON)):
            root.fleet.remove(worker)

    def revoke(self) -> None:
        """Revoke a worker's keys, and readmit it later."""
        worker, root = self._rng.choice(list(self._swarm.workers.values())), self._rng.choice(self._swarm.roots)
        owner = worker.ref.address
        if ("revoke", owner) in self._undo:
            return

        def undo() -> bool:
            if not self.send(Admit(owner=owner, who=OPERATOR, why=REASON)):
                return False
            worker.revoked = False
            if not worker.is_up:
                worker.start()
            return True

        worker.revoked = True
        for result in self._call(root, Revoke(owner=owner, who=OPERATOR, why=REASON)):
            assert isinstance(result, Revoked)
            for ref in result.workers:
                root.fleet.remove(ref)
            if worker.session is not None and worker.session.root is root:
                worker.session.close(4003, REASON)
        self._undo_after(("revoke", owner), undo, self._rng.uniform(1, 60))

    def pin_version(self) -> None:
        """Temporarily approve only one version of an executor."""
        version = self._rng.choice(("1", "2"))
        if ("pin", "scrape") in self._undo:
            return

        def undo() -> bool:
            self._checker.pinned.pop("scrape", None)
            return bool(self.send(ApproveVersion(name="scrape", version=version, approved=False, who=OPERATOR)))

        if self.send(ApproveVersion(name="scrape", version=version, who=OPERATOR)):
            self._checker.pinned["scrape"] = version
        self._undo_after(("pin", "scrape"), undo, self._rng.uniform(1, 60))

    def set_anti_affinity(self) -> None:
        """Temporarily limit a host to one worker per network."""
        host = self._pick_host()
        if ("anti-affinity", host) in self._undo:
            return

        def undo() -> bool:
            self._checker.anti_affinity.discard(host)
            return bool(self.send(SetAntiAffinity(host=host, apart=False, who=OPERATOR)))

        if self.send(SetAntiAffinity(host=host, who=OPERATOR)):
            self._checker.anti_affinity.add(host)
        self._undo_after(("anti-affinity", host), undo, self._rng.uniform(1, 60))

    def hold_host(self) -> None:
        """Put a host on hold, as happens when its robots.txt is unavailable."""
        self.send(HoldHost(host=self._pick_host(), for_s=self._rng.uniform(1, 30), why=REASON))

    def change_rate_limit(self) -> None:
        """Change a host's rate limit, unless it has a crawl delay."""
        host = self._pick_host()
        limit = self._checker.rate_limits[host]
        if limit.delay_s is not None or limit.rate_per_s <= 0 or ("rate limit", host) in self._undo:
            return
        rate, burst = self._rng.choice((0.5, 2.0, 20.0)), self._rng.choice((1.0, 5.0))
        limit.loosen(rate_per_s=rate, burst=burst)

        def apply() -> bool:
            root = self._rng.choice(self._swarm.roots)
            if not self._call(root, SetHostPace(host=host, rate_per_s=rate, burst=burst)):
                return False
            limit.set_limit(rate_per_s=rate, burst=burst, at=root.world.now)
            return True

        self._undo["rate limit", host] = apply
        self._lift(("rate limit", host))
