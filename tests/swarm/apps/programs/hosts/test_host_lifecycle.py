"""The state machine of places, with a fake clock."""

import random

import pytest

from swarm.apps.programs.hosts.lifecycle import (
    IDLE_S,
    LOGIN_S,
    MAX_ATTEMPTS,
    MAX_LOGINS,
    MAX_RETRY_S,
    SUBMIT_DELAY_S,
    Failure,
    Lifecycle,
    Phase,
    Slot,
)


def count_attempts(lifecycle, failure, times):
    count = 0
    for now in times:
        lifecycle.note_demand("pool", 1, has_state=False, now=now)
        for slot in lifecycle.start_due(now=now):
            lifecycle.note_end(slot, failure, has_reached_host=False, now=now)
            count += 1
    return count


@pytest.mark.parametrize(
    ("failure", "first", "second"),
    [
        (Failure.TRANSIENT, 2 * MAX_ATTEMPTS, 2 * MAX_ATTEMPTS),
        (Failure.OTHER, 2, 2),
        (Failure.NEEDS_TERMINAL, 2, 2),
        (Failure.INTERNAL, 2, 2),
        (Failure.WRONG_PASSWORD, 1, 0),
    ],
)
def test_the_attempts_of_each_pool_depend_on_the_failure(failure, first, second):
    lifecycle = Lifecycle([Slot(destination="lab1"), Slot(destination="lab1")])

    lifecycle.open_pool("pool")
    assert count_attempts(lifecycle, failure, range(500)) == first
    lifecycle.open_pool("pool")
    assert count_attempts(lifecycle, failure, range(500, 1000)) == second


def test_a_host_that_has_worked_is_tried_for_as_long_as_calls_wait():
    lifecycle = Lifecycle([Slot(has_worked=True)])

    assert 60 <= count_attempts(lifecycle, Failure.OTHER, range(3600)) <= 70
    assert not lifecycle.start_due(now=4000)


def test_the_first_login_goes_alone_for_as_long_as_its_prompt_is_open():
    lifecycle = Lifecycle([Slot(destination="login") for _ in range(24)])

    (first,) = lifecycle.start_due(now=0)
    assert not lifecycle.start_due(now=100, is_prompting=True)
    first.note_login()
    assert len(lifecycle.start_due(now=101)) == MAX_LOGINS


def test_a_job_with_state_is_kept_until_its_pool_closes():
    used, unused = Slot(is_batch_job=True), Slot(is_batch_job=True)
    lifecycle = Lifecycle([used, unused])
    for slot in lifecycle.start_due(now=0):
        slot.note_joined(now=0)
    used.note_tasks(0, 1, now=0)
    lifecycle.note_demand("pool", 0, has_state=True, now=0)

    assert lifecycle.release_idle(now=1000) == [unused]
    lifecycle.close_pool("pool")
    lifecycle.note_demand("pool", 0, has_state=True, now=1000)
    assert lifecycle.release_idle(now=1001) == [used]


def test_a_step_is_released_only_while_no_pool_is_open():
    lifecycle = Lifecycle([Slot(is_step=True)])
    lifecycle.open_pool("first")
    (step,) = lifecycle.start_due(now=0)
    step.note_joined(now=0)

    assert not lifecycle.release_idle(now=1000)
    lifecycle.close_pool("first")
    assert lifecycle.release_idle(now=1001) == [step]
    lifecycle.note_end(step, Failure.OTHER, has_reached_host=True, now=1001)
    assert not lifecycle.start_due(now=1002)
    lifecycle.note_demand("second", 1, has_state=False, now=1003)
    assert lifecycle.start_due(now=1003) == [step]


class Simulation:
    """A program with bursts of calls, and places that start slowly and fail at random."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.slots = [Slot(destination=f"host{n % 8}", is_batch_job=n % 3 > 0) for n in range(20)]
        self.lifecycle = Lifecycle(self.slots)
        self.waiting = 0
        self.waited_s = 0
        self.started_at = {}
        self.needed_at = {}
        self.stopped_at = {}
        self.refused = set()
        self.releases = 0

    def decide(self, now):
        self.waited_s = self.waited_s + 1 if self.waiting else 0
        calls = self.waiting + sum(slot.running for slot in self.slots)
        self.lifecycle.note_demand("pool", calls, has_state=False, now=now)
        for slot in self.lifecycle.release_idle(now=now):
            assert slot.is_batch_job
            assert slot.running == self.waiting == 0
            assert now - self.needed_at[slot] >= IDLE_S
            self.releases += 1
        for slot in self.lifecycle.start_due(now=now):
            assert slot not in self.refused
            if slot in self.needed_at:
                assert self.waited_s > (SUBMIT_DELAY_S if slot.is_batch_job else 0)
            self.started_at[slot] = now

    def check(self, now):
        logins = [one for one in self.slots if one.phase is Phase.LOGGING_IN and now - self.started_at[one] < LOGIN_S]
        assert len(logins) <= MAX_LOGINS
        for slot in self.slots:
            if slot.phase is Phase.WORKING and self.waiting:
                self.needed_at[slot] = now
            if slot.phase is Phase.WORKING and slot.is_batch_job:
                assert now - self.needed_at[slot] < IDLE_S
            if slot.phase is Phase.STOPPED and self.waited_s > SUBMIT_DELAY_S and not logins:
                assert now - self.stopped_at[slot] < MAX_RETRY_S

    def advance(self, slot, now):
        chance = self.rng.random()
        if slot.phase is Phase.RELEASING or chance < 0.002:
            self.end(slot, Failure.OTHER, now)
        elif slot.phase is Phase.LOGGING_IN and chance < 0.1:
            self.end(slot, self.rng.choices(list(Failure), [30, 5, 1, 1, 1])[0], now)
        elif slot.phase is Phase.LOGGING_IN and chance < 0.4:
            slot.note_login()
        elif slot.phase is Phase.STARTING and chance < 0.1:
            slot.note_joined(now=now)
            self.needed_at[slot] = now
        elif slot.running:
            is_done = chance < 0.03
            slot.note_tasks(int(not is_done), slot.finished + is_done, now=now)
            self.needed_at[slot] = now
        elif slot.phase is Phase.WORKING and self.waiting:
            self.waiting -= 1
            slot.note_tasks(1, slot.finished, now=now)

    def end(self, slot, failure, now):
        self.waiting += slot.running
        self.stopped_at[slot] = now
        if failure is Failure.WRONG_PASSWORD:
            self.refused.add(slot)
        self.lifecycle.note_end(slot, failure, has_reached_host=slot.phase is Phase.WORKING, now=now)


@pytest.mark.parametrize("seed", range(10))
def test_places_follow_demand_through_random_failures(seed):
    world = Simulation(seed)

    for now in range(2400):
        if now in (30, 600, 700, 1400):
            world.lifecycle.open_pool("pool")
            world.waiting += world.rng.randrange(1, 80)
        world.decide(now)
        world.check(now)
        for slot in world.slots:
            if slot.phase is not Phase.STOPPED and not slot.has_failed:
                world.advance(slot, now)

    assert world.releases
    assert not world.waiting
    assert not [slot for slot in world.slots if slot.is_batch_job and slot.phase is Phase.WORKING]
