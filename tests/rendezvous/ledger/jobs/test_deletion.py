"""Tests for job deletion in the ledger."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import attrs
import pytest

from harness.ledger import ALICE, FAST, World, check_consistency, new_task
from rendezvous.ledger.db.tables import metadata
from rendezvous.ledger.jobs.deletion import BATCH_SIZE, FinishDeletion, PurgeJob
from rendezvous.ledger.models.ops import Cancel, Submit
from rendezvous.ledger.money.ops import ChannelSeen, SeeChannels
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.progress import SampleJobs
from swarm.model import Refusal, RefusalCode, Settle, Status
from swarm.wire import CrawlRules
from tests.rendezvous.apps.crawler.ledger.test_crawl import SITE, Crawl
from tests.rendezvous.ledger.tasks.test_archive import DAY_S, JOB, archive, completed_task

PAYER = "0x" + "1" * 40
#: Tables whose rows do not belong to a job.
SHARED_TABLES = {
    *("acts", "counters", "demands", "durations", "hosts", "lanes", "last_writer", "status_counts", "workers"),
    *("credits", "segments"),
}


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database, attrs.evolve(FAST, payer=PAYER))
    yield world
    purge(world)
    check_consistency(world)
    world.close()


def prepare(world: World, job: str) -> Any:
    return world.reader.prepare_deletion(job, "owner", who="owner", why="test", now=world.now)


def delete(world: World, job: str) -> Any:
    op = prepare(world, job)
    return op if isinstance(op, Refusal) else world.apply(op)


def purge(world: World) -> None:
    for job in world.reader.list_deleted_jobs():
        while world.apply(PurgeJob(job=job.n)):
            pass
        world.apply(FinishDeletion(jobs=(job.n,)))


def dump_tables(world: World) -> dict[str, set[Any]]:
    tables = metadata.tables.keys() - SHARED_TABLES
    return {name: set(world.rows(str(metadata.tables[name].select()))) for name in tables}


@pytest.mark.parametrize("age_s", [0.0, 31 * DAY_S], ids=["recent", "archived"])
def test_deletion_removes_all_rows_of_the_job_and_no_others(world: World, age_s: float) -> None:
    def crawl() -> str:
        run = Crawl(world)
        page = run.fetch()
        assert page is not None
        run.report_links(page[1], "/a", "/a?page=2", "https://other.example/", names=(f"{SITE}/home",))
        run.run({})
        world.apply(SampleJobs(jobs=(run.job,)))
        world.now += age_s
        archive(world)
        return run.job

    crawl()
    before = dump_tables(world)
    world.submit(new_task(), job=JOB, idempotency_key="key", body_digest=b"digest")
    world.complete(ALICE, *world.claim(ALICE), manifest=b"manifest")
    job = crawl()
    last_event = world.reader.last_event_id()

    assert [delete(world, JOB), delete(world, job)] == [None, None]
    purge(world)

    assert dump_tables(world) == before
    assert world.reader.last_event_id() == last_event


def test_partly_purged_job_is_invisible_after_a_restart(world: World) -> None:
    tasks = world.submit(*(new_task() for _ in range(BATCH_SIZE)), new_task(host="failing.test"), job=JOB)
    world.cancel(*tasks[:-1])
    world.fail(ALICE, *world.claim(ALICE), reason="http_4xx")
    assert delete(world, JOB) is None
    world.apply(PurgeJob(job=world.reader.list_deleted_jobs()[0].n))
    world.core.close()
    world.open()

    assert world.value("SELECT count(*) FROM tasks") == 1
    assert (world.reader.job(JOB), world.reader.task(tasks[-1]), world.reader.tasks().items) == (None, None, ())
    assert world.replay(tasks[-1])[0].code is RefusalCode.NOT_FOUND


def test_unfinished_or_restarted_job_is_kept(world: World) -> None:
    (task,) = world.submit(new_task(), job=JOB)
    assert "has not finished" in delete(world, JOB).message
    world.fail(ALICE, *world.claim(ALICE), reason="http_4xx")
    op = prepare(world, JOB)
    world.replay(task)
    assert "has just changed" in world.apply(op).message


def test_baseline_is_kept_until_the_later_crawl_finishes(world: World) -> None:
    first = Crawl(world)
    first.run({"/": ["/unlinked"]})
    second = Crawl(world, since=first.job)
    second.run({})
    assert second.job in delete(world, first.job).message
    world.advance(1)
    assert second.job in delete(world, first.job).message
    assert second.run({}) == ["/unlinked"]
    assert delete(world, first.job) is None


def test_crawl_is_rejected_if_its_baseline_was_deleted_during_the_submission(world: World) -> None:
    first = Crawl(world)
    first.run({})
    delete(world, first.job)
    rules = CrawlRules(start=("https://shop.example/",), since=first.job)
    op = Submit(owner="alice", job="later", job_named=False, name=None, tasks=(new_task(),), crawl=rules)
    assert "has just been deleted" in world.apply(op).message


def test_deletion_frees_dedupe_keys_and_leaves_deduplicated_jobs_intact(world: World) -> None:
    original = completed_task(world, dedupe_key="key")
    duplicate, other = world.submit(new_task(dedupe_key="key"), new_task())
    assert duplicate == original
    view = world.reader.job(world.task(other).job)

    delete(world, JOB)
    replacement = world.submit_one(dedupe_key="key")
    purge(world)

    assert world.submit_one(dedupe_key="key") == replacement != original
    assert world.reader.job(world.task(other).job) == view


def test_job_with_unsettled_escrow_is_kept(world: World) -> None:
    task = completed_task(world, reward_wei=5)
    assert f"open payments, such as for task {task}" in delete(world, JOB).message


def test_late_result_is_paid_and_its_voucher_outlives_the_job(world: World) -> None:
    (task,) = world.submit(new_task(reward_wei=5), job=JOB, settle=Settle.CHANNEL)
    (lease,) = world.claim(ALICE)
    assert world.reader.find_oldest_lease(now=world.now + 1) == world.now
    assert world.reader.find_oldest_lease(now=world.now + 1, ignore=[lease.task]) == world.now + 1
    assert world.reader.list_holders([lease.task]) == {(lease.task, ALICE.address): JOB}
    assert world.reader.list_holders([]) == {}
    world.apply(Cancel(owner="owner", who="owner", job=JOB))
    assert "open payments" in delete(world, JOB).message
    assert world.reader.find_oldest_lease(now=world.now + 1) == world.now
    assert world.complete(ALICE, lease) is Status.COMPLETED

    assert delete(world, JOB) is None
    purge(world)

    funded = ChannelSeen(payee=ALICE.address, locked_wei=5, settled_wei=0, exit_at=None)
    world.apply(SeeChannels(payer=PAYER, number=1, seen=(funded,)))
    voucher = MoneyReader(world.reader).vouchers_since(PAYER, ALICE.address, since_wei=0)
    assert voucher is not None
    assert [(entry.task, entry.reward_wei) for entry in voucher.tasks] == [(task, 5)]


def test_size_and_retention_follow_the_latest_result(world: World) -> None:
    completed_task(world)
    world.now += 31 * DAY_S
    archive(world)
    completed_task(world)

    assert [job.size_bytes for job in world.reader.jobs().items] == [20]
    assert not world.reader.list_idle_jobs(before=world.now - 1, after=0)
    assert world.reader.list_idle_jobs(before=world.now + 1, after=0) == {1: JOB}
