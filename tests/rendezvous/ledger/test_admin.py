"""Operator actions: pauses, quarantines, version approval, manual failures and lease revocation."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.ledger import ALICE, BOB, CAROL, NOOP, World, check_consistency, facts, new_task
from rendezvous.ledger.models.admin_ops import (
    ApproveVersion,
    FailByHand,
    LiftQuarantine,
    Pause,
    Quarantine,
    Resume,
    RevokeLeases,
)
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import ProcessPoll
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.policy.retry import RetryRules
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import Refusal, RefusalCode, Status, TaskId

OTHER = "other.test"


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


def refusal_of(world: World, task: TaskId, worker: WorkerRef = ALICE, **fields: object) -> Refusal | None:
    """Claim a task by ID and return the rejection, checking that the explain query agrees."""
    result = world.poll(worker, offers=(task,), explain=True, partial=True, **fields)
    refusal = result.refused.get(task)
    capabilities = fields.get("facts", NOOP)
    ((_, explained),) = world.reader.refusals(task, [(worker, capabilities)], now=world.now)  # type: ignore[list-item]
    if refusal is not None:
        assert explained == refusal
    return refusal


def operations(world: World) -> list[tuple[str, str, str, str]]:
    return [(entry.who, entry.act, entry.subject, entry.why) for entry in world.reader.operations()]


# ── pauses ────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_paused_swarm_grants_nothing_but_active_tasks_complete(world: World) -> None:
    held, waiting = world.submit(new_task(), new_task())
    (lease,) = world.claim(ALICE)
    assert lease.task == held
    assert world.apply(Pause(scope=Scope.SWARM, who="olga", why="the site's owner called")) is None
    refusal = refusal_of(world, waiting)
    assert refusal is not None
    assert refusal.code is RefusalCode.PAUSED
    assert "olga" in refusal.message
    assert "the site's owner called" in refusal.message
    result = world.poll(BOB, want=1)
    assert result.granted == ()
    assert result.paused == refusal.message
    assert world.complete(ALICE, lease) is Status.COMPLETED
    assert world.apply(Resume(scope=Scope.SWARM, who="olga")) is None
    assert world.poll(BOB, want=1).paused is None
    assert [entry[:3] for entry in operations(world)] == [("olga", "resumed", "swarm"), ("olga", "paused", "swarm")]


def test_pause_survives_restart(world: World) -> None:
    world.submit_one()
    world.apply(Pause(scope=Scope.SWARM, who="olga", why="repairs"))
    world.close()
    world.open()
    assert world.claim(ALICE) == []
    ((pause),) = world.reader.pauses()
    assert (pause.scope, pause.who, pause.why, pause.since) == (Scope.SWARM, "olga", "repairs", world.now)


def test_paused_host_does_not_block_other_hosts(world: World) -> None:
    tasks = world.submit(*(new_task(priority=9) for _ in range(3)))
    other = world.submit_one(host=OTHER, priority=0)
    world.apply(Pause(scope=Scope.HOST, name="site.test", who="olga", why="it asked us to"))
    refusal = refusal_of(world, tasks[0])
    assert refusal is not None
    assert refusal.code is RefusalCode.PAUSED
    assert refusal.details == {
        "scope": "host", "name": "site.test", "who": "olga", "why": "it asked us to", "since": world.now
    }  # fmt: skip
    assert [lease.task for lease in world.claim(ALICE, 5)] == [other]
    assert world.reader.openings(world.now) == (None, 0)
    world.apply(Resume(scope=Scope.HOST, name="site.test", who="olga"))
    assert [lease.task for lease in world.claim(ALICE, 5)] == tasks


@pytest.mark.slow
def test_paused_job_is_parked_and_resumes_in_order(world: World) -> None:
    tasks = world.submit(*(new_task(priority=9) for _ in range(1_500)))
    job = world.task(tasks[0]).job
    other = world.submit_one(priority=0)
    world.apply(Pause(scope=Scope.JOB, name=job, who="olga", why="a wrong selector"))
    refusal = refusal_of(world, tasks[0])
    assert refusal is not None
    assert refusal.code is RefusalCode.PAUSED
    world.claim(ALICE)  # one claim parks at most 1,000 tasks
    assert [lease.task for lease in world.claim(ALICE)] == [other]
    refusal = refusal_of(world, tasks[1])
    assert refusal is not None
    assert refusal.code is RefusalCode.PAUSED
    check_consistency(world)
    world.apply(Resume(scope=Scope.JOB, name=job, who="olga"))
    world.advance(0)
    assert [lease.task for lease in world.claim(ALICE, 1_500)] == tasks
    assert world.reader.pauses() == []


def test_parked_tasks_that_failed_can_run_after_resume(world: World) -> None:
    tasks = world.submit(*(new_task() for _ in range(3)))
    job = world.task(tasks[0]).job
    world.apply(Pause(scope=Scope.JOB, name=job, who="olga", why="a test"))
    assert world.claim(ALICE, 3) == []
    world.apply(FailByHand(tasks=(tasks[0],), who="olga", reason="timeout"))  # waits for a retry while parked
    world.apply(FailByHand(tasks=(tasks[1],), who="olga"))  # becomes a dead letter while parked
    world.apply(Resume(scope=Scope.JOB, name=job, who="olga"))
    world.advance(0)
    world.replay(tasks[1])
    world.advance(60)
    assert {lease.task for lease in world.claim(ALICE, 5)} == set(tasks)


def test_job_can_be_paused_again_while_resuming(world: World) -> None:
    tasks = world.submit(*(new_task() for _ in range(2)))
    job = world.task(tasks[0]).job
    world.apply(Pause(scope=Scope.JOB, name=job, who="olga", why="a test"))
    world.apply(Resume(scope=Scope.JOB, name=job, who="olga"))
    world.apply(Pause(scope=Scope.JOB, name=job, who="olga", why="a second one"))
    world.advance(0)
    assert world.claim(ALICE, 2) == []
    ((pause),) = world.reader.pauses()
    assert pause.why == "a second one"


@pytest.mark.parametrize(("scope", "name"), [(Scope.SWARM, ""), (Scope.HOST, "site.test"), (Scope.JOB, "no-job")])
def test_resume_without_pause_is_not_found(world: World, scope: Scope, name: str) -> None:
    refusal = world.apply(Resume(scope=scope, name=name, who="olga"))
    assert refusal.code is RefusalCode.NOT_FOUND


def test_pausing_unknown_job_is_not_found(world: World) -> None:
    refusal = world.apply(Pause(scope=Scope.JOB, name="no-job", who="olga", why="a test"))
    assert refusal.code is RefusalCode.NOT_FOUND
    assert operations(world) == []


# ── quarantine ────────────────────────────────────────────────────────────────────────────────────────────────────


def test_quarantine_requeues_only_tasks_of_that_host(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(BOB)
    world.complete(BOB, lease)  # newcomers don't get tasks requeued from a quarantine
    same_host, other_host = world.submit_one(), world.submit_one(host=OTHER)
    world.claim(ALICE, 2)
    op = Quarantine(worker=ALICE, host="site.test", for_s=600.0, who="olga", why="it sends nonsense")
    assert world.apply(op) == (same_host,)
    assert world.task(other_host).status == Status.ACTIVE
    history = world.reader.history(same_host)
    assert (history[-1].move, history[-1].to, history[-1].who) == ("quarantined", "pending", "olga")
    assert history[-1].detail == "it sends nonsense"
    assert world.task(same_host).attempts == 0
    refusal = refusal_of(world, same_host)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.QUARANTINED, 600.0)
    assert "it sends nonsense" in refusal.message
    newcomer = refusal_of(world, same_host, CAROL)
    assert newcomer is not None
    assert newcomer.code is RefusalCode.NEWCOMER
    assert refusal_of(world, same_host, BOB) is None
    assert operations(world) == [("olga", "quarantined", f"{ALICE.address}:{ALICE.instance} on site.test", op.why)]


def test_quarantine_expires_or_can_be_lifted(world: World) -> None:
    world.submit(new_task(), new_task())
    world.apply(Quarantine(worker=ALICE, host="site.test", for_s=600.0, who="olga", why="a test"))
    assert world.claim(ALICE) == []
    (view,) = world.reader.quarantines(now=world.now)
    assert (view.worker, view.host, view.left_s, view.who, view.times) == (ALICE, "site.test", 600.0, "olga", 1)
    world.advance(601)
    assert len(world.claim(ALICE)) == 1
    world.apply(Quarantine(worker=ALICE, host="site.test", for_s=600.0, who="olga", why="a test"))
    assert world.claim(ALICE) == []
    assert world.apply(LiftQuarantine(worker=ALICE, host="site.test", who="olga")) is None
    assert world.reader.quarantines(now=world.now) == []
    assert len(world.claim(ALICE)) == 1
    assert world.apply(LiftQuarantine(worker=ALICE, host="site.test", who="olga")).code is RefusalCode.NOT_FOUND


def test_quarantined_host_queues_do_not_hide_other_queues(world: World) -> None:
    for number in range(20):
        world.submit_one(host=f"bad{number}.test", priority=9)
        world.apply(Quarantine(worker=ALICE, host=f"bad{number}.test", for_s=600.0, who="olga", why="a test"))
    good = world.submit_one(priority=0)
    alice, bob = world.apply_group(
        *(ProcessPoll(worker=worker, boot="some-boot", facts=NOOP, want=1, partial=True) for worker in (ALICE, BOB))
    )
    assert [grant.task.id for grant in alice.granted] == [good]
    assert [grant.host for grant in bob.granted] == ["bad0.test"], "a task that one worker skipped stays available"


# ── versions ──────────────────────────────────────────────────────────────────────────────────────────────────────


def test_only_approved_versions_get_tasks(world: World) -> None:
    task = world.submit_one()
    old, new = facts(versions={"worker": "0.1", "noop": "1"}), facts(versions={"worker": "0.2", "noop": "1"})
    assert world.apply(ApproveVersion(name="worker", version="0.2", who="olga")) == ("0.2",)
    refusal = refusal_of(world, task, facts=old)
    assert refusal is not None
    assert refusal.code is RefusalCode.VERSION_NOT_APPROVED
    assert refusal.message == "worker 0.1 is not approved; approved versions: 0.2 (see swarm-root approve-version)"
    assert world.claim(ALICE, facts=old) == []
    refusal = refusal_of(world, task, facts=NOOP)
    assert refusal is not None
    assert "(unknown version)" in refusal.message
    assert len(world.claim(ALICE, facts=new)) == 1


def test_executor_versions_are_approved_per_kind(world: World) -> None:
    world.submit_one()
    capabilities = facts(versions={"worker": "0.1", "noop": "1"})
    world.apply(ApproveVersion(name="noop", version="2", who="olga"))
    assert world.apply(ApproveVersion(name="noop", version="3", who="olga")) == ("2", "3")
    world.apply(ApproveVersion(name="fetch", version="9", who="olga"))
    assert world.claim(ALICE, facts=capabilities) == []
    assert [(view.name, view.version, view.who) for view in world.reader.approvals()] == [
        ("fetch", "9", "olga"), ("noop", "2", "olga"), ("noop", "3", "olga")
    ]  # fmt: skip
    for version in ("2", "3"):
        world.apply(ApproveVersion(name="noop", version=version, approved=False, who="olga"))
    assert len(world.claim(ALICE, facts=capabilities)) == 1


# ── tasks ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_manual_failure_is_retried_or_dead_lettered_by_reason(tmp_path: Path) -> None:
    retry = RetryRules(extra_retryable=frozenset({"selector_removed"}))
    world = World(tmp_path / "ledger.sqlite", LedgerSettings(host_rate_per_s=0, retry=retry))
    task, other = world.submit_one(), world.submit_one(max_attempts=1)
    (result,) = world.apply(FailByHand(tasks=(task,), who="olga", reason="selector_removed", detail="see the ticket"))
    assert result.outcome is Status.WAITING
    (event,) = world.reader.history(task)[1:]
    assert (event.move, event.by, event.who, event.reason) == ("failed_by_hand", "operator", "olga", "selector_removed")
    assert event.detail == "see the ticket"
    (result,) = world.apply(FailByHand(tasks=(other,), who="olga", reason="selector_removed"))
    assert result.outcome is Status.FAILED
    (result,) = world.apply(FailByHand(tasks=(task,), who="olga"))
    assert (result.outcome, world.task(task).reason, world.task(task).attempts) == (Status.FAILED, "by_hand", 2)
    second, missing = world.apply(FailByHand(tasks=(task, "no-task"), who="olga"))
    assert second.outcome.code is RefusalCode.WRONG_STATUS
    assert missing.outcome.code is RefusalCode.NOT_FOUND
    check_consistency(world)
    world.close()


def test_revoked_lease_is_requeued_without_counting_an_attempt(world: World) -> None:
    task = world.submit_one()
    (lease,) = world.claim(ALICE)
    (result,) = world.apply(RevokeLeases(tasks=(task,), who="olga", why="it hangs"))
    assert result.outcome is Status.PENDING
    assert world.poll(ALICE, renew=(lease,)).lost == (lease.fence,)
    (second,) = world.claim(BOB)
    assert world.task(task).attempts == 0
    assert world.complete(ALICE, lease).code is RefusalCode.INVALID_ASSIGNEE
    assert world.complete(BOB, second) is Status.COMPLETED
    (result,) = world.apply(RevokeLeases(tasks=(task,), who="olga"))
    assert result.outcome.code is RefusalCode.WRONG_STATUS
