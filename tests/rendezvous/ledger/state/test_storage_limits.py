"""Tests for requesters' storage limits in the ledger."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from harness.endless_site import EndlessSite
from harness.ledger import ALICE, CID, OTHER_CID, UNDO_AFTER_0049, World, new_task
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.jobs.inputs import AddInputBlocks, InputBlock
from rendezvous.ledger.models.ops import DoneItem, Follow, Submit, SubmitResult
from rendezvous.ledger.models.rows import encode_body
from rendezvous.ledger.state.storage_limits import SetStorageLimit, StorageLimit, measure_task
from swarm.ipfs.cid import LEAF_BYTES, build, raw_cid
from swarm.model import RefusalCode, Status
from tests.rendezvous.ledger.jobs.test_deletion import delete

EXCEEDED = RefusalCode.STORAGE_LIMIT_EXCEEDED
TASK_BYTES = measure_task(encode_body(new_task()))


@pytest.fixture
def world(database):
    world = World(database)
    yield world
    world.close()


def set_limit(world, limit_bytes):
    world.apply(SetStorageLimit(owner="owner", limit_bytes=limit_bytes))


def upload(world, job, cid, size_bytes):
    return world.apply(AddInputBlocks(job=job, input=cid, blocks={cid: InputBlock(cid, size_bytes)}))


def submit(world, job, owner="owner", **fields):
    return world.apply(Submit(owner=owner, job=job, job_named=False, name=None, tasks=(new_task(),), **fields))


def read_usage(world):
    used_bytes = world.reader.find_storage_limit("owner").used_bytes
    assert used_bytes == world.reader.measure_storage("owner")
    return used_bytes


def test_upload_must_fit_and_counts_once(world):
    submit(world, "job")
    assert upload(world, "job", CID, 60) is None
    set_limit(world, TASK_BYTES + 100)

    assert upload(world, "job", OTHER_CID, 41).code is EXCEEDED
    assert read_usage(world) == TASK_BYTES + 60
    assert [upload(world, "job", OTHER_CID, 40) for _ in range(2)] == [None, None]
    assert read_usage(world) == TASK_BYTES + 100


def test_submitted_tasks_finish_over_the_limit_and_deletion_frees_their_share(world):
    set_limit(world, 2 * TASK_BYTES + 15)
    first = submit(world, "first", idempotency_key="key")
    submit(world, "second")
    submit(world, "other", owner="bob")
    upload(world, "first", CID, 15)

    assert [world.complete(ALICE, lease) for lease in world.claim(ALICE, want=3)] == [Status.COMPLETED] * 3
    assert read_usage(world) == 2 * TASK_BYTES + 35
    refusal = submit(world, "third")
    assert refusal.code is EXCEEDED
    assert "your jobs store 1.17 kB of 1.15 kB; delete finished jobs with swarm rm JOB" in refusal.message
    assert submit(world, "first", idempotency_key="key") == first
    assert isinstance(submit(world, "second", is_follow_up=True), SubmitResult)
    assert isinstance(submit(world, "other", owner="bob"), SubmitResult)

    assert delete(world, "first") is None
    assert read_usage(world) == 2 * TASK_BYTES + 10
    assert isinstance(submit(world, "third"), SubmitResult)


def test_arguments_count_towards_the_limit(world):
    set_limit(world, 10_000)
    task = new_task(spec={"text": "x" * 10_000})
    world.apply(Submit(owner="owner", job="job", job_named=False, name=None, tasks=(task,)))

    assert 10_000 < read_usage(world) < 11_000
    assert submit(world, "job").code is EXCEEDED


def test_running_crawl_follows_its_links_over_the_limit(world):
    site = EndlessSite(hosts=1, pages=1)
    submission = site.build_submission()
    world.apply(submission)
    world.apply(SetStorageLimit(owner=submission.owner, limit_bytes=1))
    poll = site.build_poll(ALICE, (), want=1)
    (grant,) = world.apply(poll).granted
    link = "https://h0.site.test/next"
    follow = Follow(worker=ALICE, task=grant.task.id, fence=grant.fence, links=(link,))
    done = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1, follow=follow)
    world.apply(replace(poll, done=(done,), want=0))

    assert [grant.task.urls for grant in world.apply(poll).granted] == [(link,)]


def test_limit_can_be_removed(world):
    set_limit(world, 0)
    assert submit(world, "job").code is EXCEEDED
    set_limit(world, None)
    assert isinstance(submit(world, "job"), SubmitResult)
    assert world.reader.find_storage_limit("owner") is None


def test_migration_counts_existing_inputs_and_results(database):
    world = World(database)
    submit(world, "job")
    world.complete(ALICE, *world.claim(ALICE))
    dag = build(b"a" * LEAF_BYTES + b"b" * LEAF_BYTES)
    blocks = {cid: InputBlock(raw_cid(b"sealed " + data), len(data)) for cid, data in dag.blocks.items()}
    world.apply(AddInputBlocks(job="job", input=dag.root, blocks=blocks))
    world.close()
    engine = open_engine(database)
    with engine.begin() as old:
        for statement in (*UNDO_AFTER_0049, "UPDATE alembic_version SET version_num = '0049'"):
            old.exec_driver_sql(statement)
    migrate(engine, keeps_copy=False)
    engine.dispose()

    world = World(database)
    assert world.reader.find_storage_limit("owner") is None
    set_limit(world, 5)
    assert world.reader.find_storage_limit("owner") == StorageLimit(TASK_BYTES + 2 * LEAF_BYTES + 10, 5)
    assert set(world.reader.iter_stored_inputs()) == {block.stored for block in blocks.values()}
    assert delete(world, "job") is None
    assert read_usage(world) == 0
    world.close()
