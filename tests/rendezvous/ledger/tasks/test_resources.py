"""Grants of calls that reserve cores, memory and GPUs."""

import random
from collections import Counter

import msgspec
import pytest

from harness.ledger import ALICE, BOB, CID, World, check_consistency, new_task
from rendezvous.ledger.core_limits import SetCoreLimit
from rendezvous.ledger.policy.eligibility import WorkerFacts
from swarm.content.manifest import ContentRef
from swarm.wire.tasks import NO_HOST
from swarm.wire.workers import NO_RESOURCES, Resources

LARGE = WorkerFacts(kinds=frozenset({"fn.one"}), resources=Resources(4, 8000, 1))
SMALL = msgspec.structs.replace(LARGE, resources=Resources(2, 8000, 0))


@pytest.fixture
def world(database):
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


def submit(world, number, job="job", **resources):
    spec = {"resources": resources} if resources else {}
    return world.submit(*(new_task(kind="fn.one", urls=(), host=NO_HOST, spec=spec) for _ in range(number)), job=job)


def complete(world, worker, lease):
    assert world.complete(worker, lease, call_record=ContentRef(CID, 1)) == "completed"


@pytest.mark.parametrize(
    ("resources", "count"),
    [({}, 9), ({"cores": 2}, 2), ({"memory_bytes": 2500}, 3), ({"gpus": 1}, 1), ({"gpus": 2}, 0)],
)
def test_worker_gets_as_many_calls_as_fit(world, resources, count):
    tasks = submit(world, 9, **resources)
    assert len(world.claim(ALICE, facts=LARGE, offers=tuple(tasks[:3]), want=9)) == count


@pytest.mark.parametrize("facts", [SMALL, msgspec.structs.replace(LARGE, resources=None)])
def test_small_or_old_worker_takes_the_other_calls(world, facts):
    (large,) = submit(world, 1, cores=4)
    plain = submit(world, 2)
    poll = world.poll(BOB, facts=facts, offers=(large,), explain=True, partial=True)
    assert poll.refused[large].code == "worker_too_small"
    assert [lease.task for lease in world.claim(BOB, facts=facts, want=3)] == plain


@pytest.mark.parametrize("job", ["job", "another"])
@pytest.mark.parametrize("max_cores", [None, 4])
def test_small_calls_do_not_starve_a_large_one(world, job, max_cores):
    world.apply(SetCoreLimit(owner="owner", max_cores=max_cores))
    submit(world, 4)
    running = list(world.claim(ALICE, facts=LARGE, want=4))
    (large,) = submit(world, 1, job=job, cores=4)
    small = submit(world, 50)
    started = []
    while large not in started:
        world.advance(1)
        complete(world, ALICE, running.pop(0))
        offers = tuple(task for task in small if task not in started)[:1]
        running += (granted := world.claim(ALICE, facts=LARGE, offers=offers, want=1))
        started += [lease.task for lease in granted]
    assert [lease.task for lease in running] == [large]
    assert len(started) <= 4


@pytest.mark.slow
def test_mixed_calls_all_run_and_never_overcommit(world):
    rng = random.Random(1)
    needs = {}
    for number in range(60):
        resources = {"cores": rng.randint(1, 4), "memory_bytes": rng.randint(0, 8000), "gpus": int(rng.random() < 0.2)}
        (task,) = submit(world, 1, job=f"job {number % 3}", **resources)
        needs[task] = Resources(**resources)
    held = {ALICE: [], BOB: []}
    finished = Counter()
    for _ in range(400):
        worker, facts = rng.choice([(ALICE, LARGE), (BOB, SMALL)])
        if held[worker]:
            lease = held[worker].pop(rng.randrange(len(held[worker])))
            complete(world, worker, lease)
            finished[lease.task] += 1
        held[worker] += world.claim(worker, facts=facts, want=5)
        total = NO_RESOURCES
        for lease in held[worker]:
            total = total.add(needs[lease.task])
        assert total.fits_in(facts.resources)
    assert finished == dict.fromkeys(needs, 1)


def test_call_that_waits_for_a_gpu_holds_back_only_its_own_core(world):
    submit(world, 2, gpus=1)
    plain = submit(world, 9)
    assert [lease.task for lease in world.claim(ALICE, facts=LARGE, want=9)][1:] == plain[:2]


@pytest.mark.parametrize(("resource", "half"), [("gpus", 1), ("memory_bytes", 4000)])
def test_later_call_does_not_take_what_a_waiting_one_needs(world, resource, half):
    facts = msgspec.structs.replace(LARGE, resources=Resources(4, 8000, 2))
    submit(world, 1, **{resource: half})
    (running,) = world.claim(ALICE, facts=facts)
    waiting = submit(world, 1, **{resource: 2 * half})
    submit(world, 1, **{resource: half})
    assert world.claim(ALICE, facts=facts, want=3) == []
    complete(world, ALICE, running)
    assert [lease.task for lease in world.claim(ALICE, facts=facts, want=3)] == waiting


def test_workers_keep_room_in_turn(world):
    """Alice's call never ends, and each of Bob's takes 100 seconds."""
    submit(world, 2)
    world.claim(ALICE, facts=LARGE)
    (first,) = world.claim(BOB, facts=LARGE)
    (large,) = submit(world, 1, cores=4)
    submit(world, 200)
    assert not world.claim(ALICE, facts=LARGE, want=9)
    ends_at = dict.fromkeys([first, *world.claim(BOB, facts=LARGE, want=3)], world.now + 50)
    assert len(ends_at) == 4
    ends_at[first] += 50
    for _ in range(60):
        world.advance(10)
        for lease in [lease for lease, end in ends_at.items() if end <= world.now]:
            complete(world, BOB, lease)
            del ends_at[lease]
        ends_at |= dict.fromkeys(
            world.claim(BOB, facts=LARGE, want=4 - len(ends_at), held=tuple(ends_at)), world.now + 100
        )
        if large in (lease.task for lease in ends_at):
            return
    pytest.fail("the large call never started")


def test_call_above_its_requesters_limit_is_paused_and_blocks_no_others(world):
    world.apply(SetCoreLimit(owner="owner", max_cores=2))
    (large,) = submit(world, 1, cores=4)
    small = submit(world, 2)
    poll = world.poll(ALICE, facts=LARGE, offers=(large,), explain=True, partial=True)
    assert poll.refused[large].code == "paused"
    assert [lease.task for lease in world.claim(ALICE, facts=LARGE, want=3)] == small
