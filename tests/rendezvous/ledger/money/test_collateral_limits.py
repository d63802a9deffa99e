"""The size and number of a job's deposits, given its page limit, its budget and its workers."""

from __future__ import annotations

import itertools
from typing import Any

import pytest
import sqlalchemy as sa
import uuid_utils

from harness.ledger import ALICE, BOB, CAROL, CID, World, new_task
from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of
from rendezvous.apps.crawler.ledger.operations import KIND
from rendezvous.fleet.worker import facts_of
from rendezvous.ledger.db import money_tables as m
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Follow, Submit
from swarm.model import Settle
from swarm.wire import CrawlRules, Hello
from swarm.wire.workers import Stall
from tests.rendezvous.apps.crawler.ledger.test_crawl import CRAWLER, SITE
from tests.rendezvous.ledger.money.test_channels import REWARD, channel, do_task, intents, observe, submit, world

__all__ = ["world"]

_pages = itertools.count()


def start_crawl(world: World, *, max_pages: int = 100_000, allowance_wei: int = 0, **limits: Any) -> None:
    if allowance_wei:
        world.apply(SetAllowance(owner="owner", amount_wei=allowance_wei))
    job, url = str(uuid_utils.uuid7()), f"{SITE}/"
    start = new_task(kind=KIND, urls=(url,), host="shop.example", dedupe_key=key_of(job, url), reward_wei=REWARD)
    fields = {"job": job, "job_named": False, "name": None, "settle": Settle.CHANNEL, **limits}
    world.apply(Submit(owner="owner", tasks=(start,), crawl=CrawlRules(start=(url,), max_pages=max_pages), **fields))
    for worker in (ALICE, BOB):
        world.poll(worker, facts=CRAWLER)


def fetch(world: World, worker: WorkerRef, *, links: int = 1) -> None:
    """Complete a page that links to new ones. Any deposit then becomes final."""
    (lease,) = world.claim(worker, facts=CRAWLER)
    urls = tuple(f"{SITE}/item/{next(_pages)}" for _ in range(links))
    world.apply(Follow(worker=worker, task=lease.task, fence=lease.fence, links=urls))
    done = DoneItem(task=lease.task, fence=lease.fence, cid=CID, size_bytes=10)
    world.poll(worker, facts=CRAWLER, done=(done,), partial=True)
    if finish_fundings(world):
        observe(world, locked=channel(world, worker).target_wei, who=worker)


def finish_fundings(world: World) -> int:
    with world.engine.begin() as connection:
        return connection.execute(
            sa.update(m.intents).where(m.intents.c.state == "queued").values(state="done")
        ).rowcount


def list_targets(world: World) -> list[int]:
    return [intent.amount_wei // REWARD for intent in intents(world)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limits", "targets"),
    [
        ({}, [257, 257]),
        ({"max_pages": 40}, [21, 19]),
        ({"budget_wei": 40 * REWARD}, [21, 19]),
        ({"allowance_wei": 40 * REWARD}, [21, 19]),
    ],
)
def test_crawl_needs_one_deposit_per_worker_within_its_limits(
    world: World, limits: dict[str, Any], targets: list[int]
) -> None:
    start_crawl(world, **limits)
    for worker in (ALICE, BOB) * 19:
        fetch(world, worker)
    assert list_targets(world) == targets


def test_only_earned_rewards_are_deposited_beyond_the_page_limit(world: World) -> None:
    start_crawl(world, max_pages=40)
    for worker in (ALICE, BOB, CAROL, CAROL):
        fetch(world, worker)
    assert list_targets(world) == [21, 19, 1, 2]


@pytest.mark.slow
def test_small_crawl_with_a_high_page_limit_needs_one_deposit(world: World) -> None:
    start_crawl(world)
    for _ in range(190):
        fetch(world, ALICE)
    assert list_targets(world) == [257]


def test_crawl_without_links_gets_no_spare_collateral(world: World) -> None:
    start_crawl(world)
    fetch(world, ALICE, links=0)
    assert list_targets(world) == [1]


def test_collateral_left_from_an_earlier_job_does_not_count_against_the_limit(world: World) -> None:
    start_crawl(world)
    fetch(world, ALICE)
    fetch(world, ALICE, links=0)
    world.advance(1)
    start_crawl(world, max_pages=40)
    for worker in (ALICE, BOB):
        fetch(world, worker)
    assert list_targets(world) == [257, 20]


def test_open_job_locks_about_what_its_calls_need(world: World) -> None:
    submit(world, 4, is_open=True)
    for worker in (ALICE, BOB) * 2:
        do_task(world, worker)
    assert list_targets(world) == [4, 4]


@pytest.mark.slow
def test_collateral_of_an_open_job_grows_with_its_earnings(world: World) -> None:
    job = str(uuid_utils.uuid7())
    for number in range(100):
        submit(world, 1, job=job, job_named=number > 0, is_open=True)
        do_task(world)
        if finish_fundings(world):
            observe(world, locked=channel(world).target_wei)
    assert list_targets(world) == [1, 3, 5, 9, 15, 25, 41, 67, 107, 171]


def test_worker_that_declines_vouchers_gets_only_the_other_tasks(world: World) -> None:
    on_channel = submit(world, 2)
    others = world.submit(new_task(), new_task(reward_wei=REWARD))
    doubting = facts_of(Hello(version="1", kinds={"noop": "1"}, stall=Stall(code="unpaid", message="no", hint="ask")))
    assert world.claim(ALICE, want=0, offers=tuple(on_channel), facts=doubting) == []
    assert [lease.task for lease in world.claim(ALICE, want=4, facts=doubting)] == others
    assert [lease.task for lease in world.claim(BOB)] == on_channel[:1]
    assert [lease.task for lease in world.claim(ALICE)] == on_channel[1:]


def test_spot_checks_are_funded_with_the_first_deposit(world: World) -> None:
    submit(world, 10)
    with world.engine.begin() as connection:
        connection.execute(sa.text("UPDATE jobs SET acceptance = 'spot-check'"))
    do_task(world)
    assert list_targets(world) == [19]


def test_deposit_is_not_repeated_before_its_channel_is_read_again(world: World) -> None:
    submit(world, 10)
    do_task(world)
    finish_fundings(world)
    do_task(world, content=b"more")
    assert list_targets(world) == [10]
