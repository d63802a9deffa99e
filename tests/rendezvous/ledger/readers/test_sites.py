"""Queries about hosts and dead letters."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from harness.ledger import ALICE, World, new_task
from harness.services.postgres import Postgres
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.models.admin_ops import FailByHand, Pause
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.readers.hosts import DeadLetters
from swarm.errors import MalformedInput
from swarm.model import TaskId


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


def fail(world: World, reason: str, host: str, tasks: int) -> list[TaskId]:
    ids = world.submit(*(new_task(host=host) for _ in range(tasks)))
    world.apply(FailByHand(tasks=tuple(ids), who="bob", reason=reason))
    return ids


def list_failed(world: World, reason: str, host: str | None = None) -> list[TaskId]:
    listed: list[TaskId] = []
    after = None
    while True:
        tasks, after = world.reader.failed_tasks(reason, host=host, after=after, limit=2)
        listed += tasks
        if after is None:
            return listed


def test_dead_letters_are_counted_and_listed_by_reason_and_site(world: World) -> None:
    tea, milk = fail(world, "robots", "tea.test", 5), fail(world, "robots", "milk.test", 2)
    tls_failures = fail(world, "tls", "tea.test", 1)
    world.submit_one(host="tea.test")

    reader = world.reader
    assert reader.dead_letters() == [DeadLetters(reason="robots", tasks=7), DeadLetters(reason="tls", tasks=1)]
    assert [(group.host, group.tasks) for group in reader.dead_letters_by_site("robots", 9)] == [
        ("tea.test", 5),
        ("milk.test", 2),
    ]
    assert [(group.reason, group.tasks) for group in reader.dead_letters_of("tea.test")] == [("robots", 5), ("tls", 1)]
    assert list_failed(world, "robots") == [*tea, *milk]
    assert list_failed(world, "robots", "milk.test") == milk
    assert list_failed(world, "tls") == tls_failures
    world.replay(*tea)
    assert list_failed(world, "robots") == milk


def test_dead_letter_queries_are_empty_without_failures(world: World) -> None:
    assert world.reader.dead_letters() == []
    assert list_failed(world, "robots", "no.test") == []


@pytest.mark.parametrize("after", ["x", "1", "1.2.3"])
def test_invalid_cursor_is_rejected(world: World, after: str) -> None:
    with pytest.raises(MalformedInput):
        world.reader.failed_tasks("robots", after=after, limit=2)


def test_active_sites_include_paused_ones(world: World) -> None:
    world.submit(*(new_task(host="done.test") for _ in range(2)))
    for lease in world.claim(ALICE, 2):
        world.complete(ALICE, lease)
    world.submit(*(new_task(host="busy.test") for _ in range(3)))
    world.claim(ALICE, 2)
    world.submit_one(host="paused.test")
    world.apply(Pause(scope=Scope.HOST, name="paused.test", who="bob", why="asked"))

    listed = {site.host: site for site in world.reader.active_sites(5)}

    assert set(listed) == {"busy.test", "paused.test"}
    assert (listed["busy.test"].active, listed["busy.test"].ready) == (2, 1)
    assert listed["paused.test"].bucket.paused
    assert [site.host for site in world.reader.known_sites(limit=2)] == ["busy.test", "done.test"]
    assert [site.host for site in world.reader.known_sites(after="done.test", limit=2)] == ["paused.test"]
    assert world.reader.site("no.test") is None


def test_site_pagination_is_complete_under_any_collation(postgres: Postgres) -> None:
    order = "LOCALE_PROVIDER icu ICU_LOCALE 'en-US-u-ka-shifted' LOCALE 'C.UTF-8'"  # this collation ignores hyphens
    postgres.execute(f"CREATE DATABASE english TEMPLATE template0 {order}")
    migrate(engine := open_engine(postgres.url("english")))
    engine.dispose()
    world = World(postgres.url("english"))
    names = ["a-b.test", "aa.test", "a-c.test", "ad.test", "a.test"]
    world.submit(*(new_task(host=name) for name in names))
    listed: list[str] = []
    while page := world.reader.known_sites(after=listed[-1] if listed else "", limit=2):
        listed += [site.host for site in page]
    world.close()

    assert sorted(listed) == sorted(names)


def test_running_jobs_have_unfinished_tasks(world: World) -> None:
    tasks = [world.submit_one(), *world.submit(new_task(), new_task())]
    world.submit(new_task(not_before_s=99.0), name="late")
    world.cancel(tasks[0])

    assert [job.name for job in world.reader.running_jobs(5)] == ["late", None]
    assert [job.name for job in world.reader.running_jobs(1)] == ["late"]
