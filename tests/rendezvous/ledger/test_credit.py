"""The totals of accepted tasks, and the public summary of them."""

import msgspec
import pytest

from harness.ledger import ALICE, BOB, CAROL, DAVE, FAST, NOOP, START, World, new_task
from rendezvous.api.public_summary import read_summary
from rendezvous.ledger.credit import HideName, SetCreditName
from rendezvous.ledger.jobs.deletion import DeleteJob
from rendezvous.ledger.models.ops import ProcessPoll, RemoveWorker
from tests.rendezvous.ledger.tasks.test_spot_checks import VIEW

DAY_S = 86_400


@pytest.fixture
def world(database):
    world = World(database, FAST)
    yield world
    world.close()


def work(world, worker, *, held_s=0, **report):
    world.submit_one()
    (lease,) = world.claim(worker)
    world.advance(held_s)
    world.complete(worker, lease, **report)
    return lease


def read_credits(world):
    found = world.reader.read_credits([ALICE, BOB, CAROL])
    return {worker: (credit.tasks, credit.time_s) for worker, credit in found.items() if credit.tasks}


def list_contributors(world):
    summary = read_summary(world.reader, now=world.now, workers_online=0, is_open=False)
    return [(one.name, one.workers, one.tasks) for one in summary.contributors]


def test_a_task_counts_once_and_for_no_longer_than_it_was_held(world):
    lease = work(world, ALICE, held_s=5, ran_s=2)
    world.complete(ALICE, lease)  # the response was lost
    work(world, ALICE, held_s=5)
    work(world, BOB, held_s=3, ran_s=3600)
    world.submit_one()
    world.fail(CAROL, *world.claim(CAROL))

    assert read_credits(world) == {ALICE: (2, 7), BOB: (1, 3)}


def test_an_outvoted_result_does_not_count(world):
    for worker in (ALICE, BOB, CAROL):
        world.apply(ProcessPoll(worker=worker, boot="boot", facts=NOOP))
    world.submit(new_task(), acceptance="spot-check")
    fences = []
    for worker in (ALICE, BOB):
        (lease,) = world.claim(worker, boot="boot")
        world.complete(worker, lease, is_right=True, waits=VIEW)
        fences.append(lease.fence)
    world.complete(CAROL, *world.claim(CAROL, boot="boot"), is_right=True, agreed=fences[1:], alone=fences[:1])

    assert read_credits(world) == {CAROL: (1, 0)}


def test_credit_outlives_its_job_and_a_restart(world):
    job = world.task(work(world, ALICE).task).job
    world.apply(DeleteJob(job=job, changed_at=world.now, who="operator", why=""))
    world.close()
    world.open()

    assert world.reader.job(job) is None
    assert read_credits(world) == {ALICE: (1, 0)}


def test_the_chart_has_the_last_thirty_days(world):
    for wait_days in (0, 1, 0, 29):
        world.advance(wait_days * DAY_S)
        work(world, ALICE)
    summary = read_summary(world.reader, now=START + 30 * DAY_S, workers_online=1, is_open=False)

    assert [day.tasks for day in summary.days] == [2, *[0] * 28, 1]
    assert (summary.days[0].date, summary.days[-1].date) == ("1970-01-13", "1970-02-11")
    assert msgspec.structs.astuple(*summary.contributors) == (None, 1, 4, 0, 3)


def test_a_name_groups_workers_until_it_is_hidden_or_withdrawn(world):
    for worker, name in {ALICE: "Ada", BOB: "Ada", CAROL: "Straße", DAVE: None}.items():
        work(world, worker)
        world.apply(SetCreditName(worker=worker, name=name))
    assert list_contributors(world) == [("Ada", 2, 2), ("Straße", 1, 1), (None, 1, 1)]

    assert world.apply(HideName(name="STRASSE", is_hidden=True, who="operator"))
    world.apply(RemoveWorker(worker=BOB, who="operator", why=""))
    assert list_contributors(world) == [("Ada", 1, 1), (None, 3, 3)]

    assert world.apply(HideName(name="straße", is_hidden=False, who="operator"))
    world.apply(SetCreditName(worker=ALICE, name=None))
    assert list_contributors(world) == [("Straße", 1, 1), (None, 3, 3)]
