"""The fate of a call that its pool has sent again."""

import pytest

from harness.ledger import ALICE, CID, World, check_consistency
from swarm.content.manifest import ContentRef
from swarm.model import REPLACED
from tests.rendezvous.apps.functions.ledger.test_code_senders import ALLOW, ANY_SENDER, new_call


@pytest.fixture
def world(database):
    world = World(database)
    world.apply(ALLOW)
    yield world
    check_consistency(world)
    world.close()


def repeat(world, task, **options):
    return world.submit(new_call(spec={"function": "words.count", "replaces": task}), **options)


def test_only_a_task_of_the_same_job_is_replaced(world):
    tasks = world.submit(new_call(), new_call(), new_call(), job="pool")
    leases = {lease.task: lease for lease in world.claim(ALICE, want=3, facts=ANY_SENDER)}
    replaced, kept, running = tasks
    for task in (replaced, kept):
        world.complete(ALICE, leases[task], call_record=ContentRef(CID, 1))

    repeat(world, kept)
    for task in (replaced, running, "0" * 36, "\0", 7):
        repeat(world, task, job="pool", job_named=True)

    assert [(view.status, view.reason) for view in map(world.task, tasks)] == [
        ("completed", REPLACED),
        ("completed", None),
        ("cancelled", REPLACED),
    ]


def test_a_failed_task_that_is_replaced_is_not_retried(world):
    replaced, kept = world.submit(new_call(), new_call(), job="pool")
    for lease in world.claim(ALICE, want=2, facts=ANY_SENDER):
        world.fail(ALICE, lease, "executor_error", retryable=False)
    repeat(world, replaced, job="pool", job_named=True)

    refusal, status = world.replay(replaced, kept)

    assert (refusal.message, status) == ("the task can't be replayed: its pool has sent the call again", "pending")


def test_a_task_that_is_retried_before_its_replacement_arrives_does_not_run_again(world):
    (retried,) = world.submit(new_call(), job="pool")
    (lease,) = world.claim(ALICE, want=1, facts=ANY_SENDER)
    world.fail(ALICE, lease, "executor_error", retryable=False)
    world.replay(retried)

    replacements = repeat(world, retried, job="pool", job_named=True)

    assert [lease.task for lease in world.claim(ALICE, want=2, facts=ANY_SENDER)] == list(replacements)
