"""Sites and dead letters, as an operator looks for what is wrong."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.models.admin_ops import FailByHand, Pause
from rendezvous.ledger.readers.hosts import DeadLetters
from rendezvous.policy.pauses import Scope
from swarm.errors import MalformedInput
from swarm.model import TaskId
from tests.postgres import Postgres
from tests.rendezvous.ledger_harness import ALICE, World, new_task


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


def fail(world: World, reason: str, host: str, tasks: int) -> list[TaskId]:
    made = world.submit(*(new_task(host=host) for _ in range(tasks)))
    world.apply(FailByHand(tasks=tuple(made), who="bob", reason=reason))
    return made


def walk(world: World, reason: str, host: str | None = None) -> list[TaskId]:
    found: list[TaskId] = []
    after = None
    while True:
        tasks, after = world.reader.failed_tasks(reason, host=host, after=after, limit=2)
        found += tasks
        if after is None:
            return found


def test_dead_letters_are_counted_and_listed_by_reason_and_site(world: World) -> None:
    tea, milk = fail(world, "robots", "tea.test", 5), fail(world, "robots", "milk.test", 2)
    gone = fail(world, "tls", "tea.test", 1)
    world.submit_one(host="tea.test")

    reader = world.reader
    assert reader.dead_letters() == [DeadLetters(reason="robots", tasks=7), DeadLetters(reason="tls", tasks=1)]
    assert [(one.host, one.tasks) for one in reader.dead_letters_by_site("robots", 9)] == [
        ("tea.test", 5),
        ("milk.test", 2),
    ]
    assert [(one.reason, one.tasks) for one in reader.dead_letters_of("tea.test")] == [("robots", 5), ("tls", 1)]
    assert walk(world, "robots") == [*tea, *milk]
    assert walk(world, "robots", "milk.test") == milk
    assert walk(world, "tls") == gone
    world.replay(*tea)
    assert walk(world, "robots") == milk


def test_nothing_failed(world: World) -> None:
    assert world.reader.dead_letters() == []
    assert walk(world, "robots", "no.test") == []


@pytest.mark.parametrize("after", ["x", "1", "1.2.3"])
def test_a_place_of_somebody_elses_making_is_malformed(world: World, after: str) -> None:
    with pytest.raises(MalformedInput):
        world.reader.failed_tasks("robots", after=after, limit=2)


def test_sites_with_work_are_found_also_when_they_are_paused(world: World) -> None:
    world.submit(*(new_task(host="done.test") for _ in range(2)))
    for lease in world.claim(ALICE, 2):
        world.complete(ALICE, lease)
    world.submit(*(new_task(host="busy.test") for _ in range(3)))
    world.claim(ALICE, 2)
    world.submit_one(host="paused.test")
    world.apply(Pause(scope=Scope.HOST, name="paused.test", who="bob", why="asked"))

    found = {site.host: site for site in world.reader.active_sites(5)}

    assert set(found) == {"busy.test", "paused.test"}
    assert (found["busy.test"].active, found["busy.test"].ready) == (2, 1)
    assert found["paused.test"].bucket.paused
    assert [site.host for site in world.reader.known_sites(limit=2)] == ["busy.test", "done.test"]
    assert [site.host for site in world.reader.known_sites(after="done.test", limit=2)] == ["paused.test"]
    assert world.reader.site("no.test") is None


def test_the_list_of_sites_leaves_none_out_however_a_server_orders_names(postgres: Postgres) -> None:
    order = "LOCALE_PROVIDER icu ICU_LOCALE 'en-US-u-ka-shifted' LOCALE 'C.UTF-8'"  # hyphens count for nothing
    postgres.execute(f"CREATE DATABASE english TEMPLATE template0 {order}")
    migrate(engine := open_engine(postgres.url("english")))
    engine.dispose()
    world = World(postgres.url("english"))
    names = ["a-b.test", "aa.test", "a-c.test", "ad.test", "a.test"]
    world.submit(*(new_task(host=name) for name in names))
    found: list[str] = []
    while page := world.reader.known_sites(after=found[-1] if found else "", limit=2):
        found += [site.host for site in page]
    world.close()

    assert sorted(found) == sorted(names)


def test_running_jobs_are_those_with_tasks_that_havent_ended(world: World) -> None:
    tasks = [world.submit_one(), *world.submit(new_task(), new_task())]
    world.submit(new_task(not_before_s=99.0), name="late")
    world.cancel(tasks[0])

    assert [job.name for job in world.reader.running_jobs(5)] == ["late", None]
    assert [job.name for job in world.reader.running_jobs(1)] == ["late"]
