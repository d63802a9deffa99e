"""The choice of the job that gets a core. ``tests/simulation/test_shares.py`` checks the shares over time."""

from msgspec.structs import replace

from harness.ledger import ALICE, BOB, UNDO_AFTER_0050, World
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from swarm.protocol.poll import ClaimLimits
from swarm.wire.workers import Resources
from tests.rendezvous.ledger.tasks.test_calls import FACTS, submit_calls, world

__all__ = ["world"]


def offer(cores, slots, **finished):
    limits = ClaimLimits(per_host=1, call_slots=slots, finished_calls=finished)
    return replace(FACTS, resources=Resources(cores), limits=limits)


def claim(world, facts, worker=ALICE):
    grants = world.poll(worker, facts=facts, want=50, partial=True).granted
    return [(grant.task.job, grant.task.job_cores) for grant in grants]


def test_call_that_is_being_uploaded_holds_no_core(world):
    submit_calls(world, 1, job="large")
    assert claim(world, offer(1, 1)) == [("large", 1)]
    submit_calls(world, 1, job="next")
    assert claim(world, offer(1, 2)) == []
    assert claim(world, offer(1, 2, large=1)) == [("next", 1)]


def test_job_without_cores_is_found_behind_many_that_hold_some(world):
    for number in range(6):
        submit_calls(world, 2, job=f"old-{number}")
    assert len(set(claim(world, offer(6, 6)))) == 6
    world.now += 1
    submit_calls(world, 1, job="new")
    assert claim(world, offer(1, 1), BOB) == [("new", 1)]


def test_migration_counts_the_running_calls(database):
    world = World(database)
    for kind in ("fn.one", "fn.two"):
        submit_calls(world, 2, job="old", kind=kind)
    claim(world, offer(4, 4))
    world.close()
    engine = open_engine(database)
    with engine.begin() as old:
        for statement in (*UNDO_AFTER_0050, "UPDATE alembic_version SET version_num = '0050'"):
            old.exec_driver_sql(statement)
    migrate(engine, keeps_copy=False)
    engine.dispose()

    world = World(database)
    assert [(held.worker, held.cores) for held in world.reader.list_held_cores()] == [(ALICE, 4)]
    world.close()
