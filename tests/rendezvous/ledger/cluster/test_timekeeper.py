"""Ledger time follows a wall clock that is wrong, corrected or reset."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

import attrs
import pytest
import sqlalchemy as sa

from harness.ledger import ALICE, FAST, World, check_consistency, new_task
from rendezvous.alerts.board import Alerts
from rendezvous.alerts.clock import ALERT_S, check_clock
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.cluster import stored_times
from rendezvous.ledger.cluster.clock import LedgerClock
from rendezvous.ledger.cluster.timekeeper import (
    MIN_GAP_S,
    PROBATION_S,
    STORE_INTERVAL_S,
    Jump,
    JumpKind,
    ReadConfirmedTime,
    Timekeeper,
)
from rendezvous.ledger.core import LedgerCore
from rendezvous.ledger.db.tables import metadata
from rendezvous.ledger.ledger import open_ledger
from rendezvous.ledger.models.admin_ops import PutKey
from rendezvous.ledger.models.ops import HoldHost, Probe
from swarm.model import Role, Status
from swarm.protocol.schedules import AfterDowntime
from tests.rendezvous.ledger.jobs.test_schedules import add, runs_of, start_due_runs

HOUR_S = 3600.0
DAY_S = 86_400.0
#: Ten minutes past an hour.
BOOT = 1_800_000_600.25


@attrs.define
class Machine:
    """The real time, and the error of the wall clock."""

    now: float = BOOT
    error_s: float = 0.0

    def wall(self) -> float:
        return self.now + self.error_s


class Root(World):
    """A ledger whose time comes from a timekeeper."""

    def __init__(self, location: str, machine: Machine) -> None:
        self.machine = machine
        super().__init__(location)

    def open(self) -> None:
        super().open()
        self.clock = LedgerClock(wall=self.machine.wall(), steady_s=lambda: self.machine.now)
        self.timekeeper = Timekeeper(self.clock, last_timestamp=self.reader.last_timestamp(), wall=self.machine.wall)
        self.core = LedgerCore(self.engine, hooks=LEDGER_HOOKS, settings=self.settings, timekeeper=self.timekeeper)
        self.tick(0.0)

    def tick(self, seconds: float = 1.0) -> None:
        """Let time pass, and sweep."""
        self.machine.now += seconds
        self.sweep()
        self.now = self.clock()

    def run_for(self, seconds: float) -> None:
        """Let time pass in steps that are too short to be downtime."""
        for _ in range(round(seconds / 30)):
            self.tick(30.0)

    def set_clock(self, error_s: float) -> None:
        self.machine.error_s = error_s
        self.tick(STORE_INTERVAL_S)

    def restart(self, error_s: float) -> None:
        self.core.close()
        self.machine.now += 2.0
        self.machine.error_s = error_s
        self.open()


Change = Callable[[Root, float], None]
both_ways = pytest.mark.parametrize("change", [Root.set_clock, Root.restart], ids=["running", "restart"])


@pytest.fixture
def root(database: str) -> Iterator[Root]:
    root = Root(database, Machine())
    root.apply(PutKey(digest=b"key", role=Role.REQUESTER, owner="owner"))
    yield root
    check_consistency(root)
    root.close()


def about(seconds: float) -> object:
    return pytest.approx(seconds, abs=20.0)


@both_ways
def test_wrong_clock_fails_no_task_and_leaves_no_trace(root: Root, change: Change) -> None:
    queued = root.submit_one(expires_in_s=HOUR_S)
    change(root, 30 * DAY_S)
    later = root.submit_one(expires_in_s=HOUR_S)
    assert root.task(queued).status == Status.PENDING
    assert root.apply(ReadConfirmedTime()) == about(root.machine.now)

    change(root, 0.0)

    assert root.now == about(root.machine.now)
    assert root.apply(ReadConfirmedTime()) == about(root.machine.now)
    for task in (queued, later):
        assert (root.row(task).created_at, root.row(task).expires_at) == (about(BOOT), about(BOOT + HOUR_S))
    assert root.value("SELECT max(at) FROM events") <= root.now
    last = root.submit_one()
    assert [lease.task for lease in root.claim(ALICE, want=3)] == [queued, later, last]


@pytest.mark.parametrize("error_s", [3 * HOUR_S, -3 * HOUR_S])
def test_leases_and_holds_keep_their_length(root: Root, error_s: float) -> None:
    task = root.submit_one()
    root.claim(ALICE)
    root.apply(HoldHost(host="site.test", for_s=900.0, why="busy"))
    remaining_s = root.row(task).lease_until - root.now

    root.set_clock(error_s)

    assert root.now == root.machine.wall()
    assert root.row(task).lease_until - root.now == pytest.approx(remaining_s - STORE_INTERVAL_S)
    assert root.value("SELECT held_until FROM hosts") - root.now == pytest.approx(900.0 - STORE_INTERVAL_S)
    root.run_for(remaining_s + 30)
    assert root.task(task).status != Status.ACTIVE


@both_ways
@pytest.mark.parametrize("error_s", [30 * DAY_S, -3 * HOUR_S])
def test_schedule_follows_the_corrected_clock(root: Root, change: Change, error_s: float) -> None:
    add(root, after_downtime=AfterDowntime.ONCE)
    change(root, error_s + 0.5)
    start_due_runs(root)

    change(root, 0.0)
    start_due_runs(root)

    assert root.value("SELECT due_at FROM schedules") == BOOT - BOOT % HOUR_S + HOUR_S
    assert all(run.due_at <= root.now for run in runs_of(root))


@both_ways
def test_clock_that_was_behind_rewrites_no_history_and_repeats_one_run_at_most(root: Root, change: Change) -> None:
    add(root, after_downtime=AfterDowntime.ALL)
    task = root.submit_one()
    root.complete(ALICE, *root.claim(ALICE))
    finished = root.row(task)

    change(root, -30 * DAY_S)
    change(root, 0.0)

    assert root.row(task) == finished
    assert len(start_due_runs(root)) == 1
    assert root.reader.due_runs(root.now) == []


def test_reset_clock_is_not_followed(root: Root) -> None:
    root.restart(-BOOT)
    assert root.now == about(BOOT)
    root.run_for(60)
    assert root.now == about(BOOT + 60)
    assert root.timekeeper.last_jump is None


def test_small_setback_does_not_repeat_a_run(root: Root) -> None:
    add(root, cron="* * * * *")
    root.run_for(60)
    assert len(start_due_runs(root)) == 1
    root.set_clock(-30.0)
    root.run_for(60)
    assert start_due_runs(root) == []


def test_deadline_passes_while_the_root_runs_or_restarts(root: Root) -> None:
    task = root.submit_one(expires_in_s=2 * MIN_GAP_S)
    root.restart(0.0)
    root.run_for(2 * MIN_GAP_S)
    assert root.task(task).status == Status.FAILED
    assert root.timekeeper.last_jump is None


def test_downtime_delays_deletion_only_during_probation(root: Root) -> None:
    root.submit(new_task(), idempotency_key="key", body_digest=b"digest")
    root.tick(30 * DAY_S)
    root.tick(HOUR_S)  # a smaller gap does not end the probation
    assert root.value("SELECT count(*) FROM idempotency") == 1
    root.tick(PROBATION_S)
    assert root.now - root.apply(ReadConfirmedTime()) == about(PROBATION_S)
    assert root.value("SELECT count(*) FROM idempotency") == 0


@pytest.mark.parametrize("error_s", [30 * DAY_S, -30 * DAY_S, 25.0, -25.0])
def test_several_roots_apply_a_jump_once(root: Root, database: str, error_s: float) -> None:
    other = Root(database, root.machine)
    task = root.submit_one(expires_in_s=HOUR_S)
    root.set_clock(error_s)
    other.timekeeper.follow(BOOT + 100.0)  # an event from the other side of the jump
    for _ in range(3):
        other.tick(2.0)
        root.tick(2.0)
    joining = Root(database, root.machine)

    assert root.clock() == other.clock() == joining.clock() == root.machine.wall()
    assert root.row(task).expires_at == pytest.approx(BOOT + HOUR_S + error_s, abs=0.01)
    other.close()
    joining.close()


async def test_ledger_that_an_older_release_left_ahead_returns_to_the_wall_clock(database: str) -> None:
    world = World(database)
    world.now = time.time() + 30 * DAY_S
    task = world.submit_one(expires_in_s=HOUR_S)
    async with open_ledger(database, FAST, hooks=LEDGER_HOOKS) as ledger:
        await ledger.call(Probe())
        assert ledger.now() == pytest.approx(time.time(), abs=HOUR_S)
        assert ledger.last_jump is not None
    assert world.row(task).expires_at == pytest.approx(time.time(), abs=2 * HOUR_S)
    world.close()


@pytest.mark.parametrize(
    ("kind", "by_s", "messages"),
    [
        (JumpKind.STEP, -3 * HOUR_S, ["the clock was set back by 3 h; dates and schedules now follow it"]),
        (JumpKind.GAP, 30 * DAY_S, ["according to the clock, no root has run for 30 d; task deadlines were extended"]),
        (JumpKind.GAP, 14 * HOUR_S, []),
    ],
)
def test_jump_raises_an_alert_for_an_hour(kind: JumpKind, by_s: float, messages: list[str]) -> None:
    alerts = Alerts(wall=lambda: BOOT)
    jump = Jump(kind=kind, by_s=by_s, to=BOOT)
    check_clock(alerts, jump, now=BOOT)
    assert [alert.message for alert in alerts.active] == messages
    check_clock(alerts, jump, now=BOOT + ALERT_S)
    assert alerts.active == ()


def test_every_time_column_is_classified() -> None:
    groups = ("TIMERS", "TASK_TIMERS", "RECENT_TIMERS", "DATES", "RUN_DATES", "FIXED")
    listed = {
        f"{table}.{name}" for group in groups for table, names in getattr(stored_times, group).items() for name in names
    }
    with_own_statement = {"tasks.expires_at", "schedules.due_at", "schedules.wake_at"}
    times = {
        f"{table.name}.{column.name}"
        for table in metadata.tables.values()
        for column in table.columns
        if isinstance(column.type, sa.Double) and column.name.split("_")[-1] in ("at", "until", "since", "before")
    }
    assert times - listed == with_own_statement
