"""Tests for the storage of repaired results."""

from harness.ledger import ALICE, CID, new_task
from rendezvous.apps.crawler.ledger.repairs import SaveRepairedResults
from swarm.ipfs.cid import raw_cid
from tests.rendezvous.apps.crawler.ledger import test_fields
from tests.rendezvous.ledger.jobs.test_deletion import delete, purge

world = test_fields.world
AMENDED = raw_cid(b"amended")


def test_amended_manifest_replaces_the_result_and_is_kept_until_the_job_is_deleted(world):
    (task,) = world.submit(new_task())
    world.complete(ALICE, *world.claim(ALICE), cid=CID)
    job = world.reader.task(task).job

    for _ in range(2):  # a repair is repeated after a crash
        world.apply(SaveRepairedResults(job=job, results={CID: AMENDED}))

    assert [view.result for view in world.reader.finished_tasks(job, None, 10).items] == [AMENDED]
    assert world.reader.task(task).result == CID
    assert set(world.reader.result_cids()) == {CID, AMENDED}

    delete(world, job)
    assert list(world.reader.result_cids()) == []
    purge(world)
    assert world.value("SELECT count(*) FROM repaired_results") == 0
