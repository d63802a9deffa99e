"""Several roots on one ledger: leader roles, event delivery, membership and database outages."""

from __future__ import annotations

import asyncio
import os
import resource
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import pytest
import sqlalchemy as sa
import uuid_utils
from structlog.testing import capture_logs

from harness.ledger import ALICE, BOB, CID, FAST, NOOP, World, new_task
from harness.patience import TEST_TIMEOUT_S
from harness.services.postgres import Postgres, postgres_cluster
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.cluster.clock import LedgerClock
from rendezvous.ledger.cluster.registry import live_roots
from rendezvous.ledger.cluster.roles import LeaderRole, RootInfo, SingleRoot
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.ledger import Ledger, open_ledger
from rendezvous.ledger.models.ops import DoneItem, LedgerEvent, ProcessPoll, Submit, SubmitResult
from swarm.errors import ConfigurationError, LedgerUnavailable
from swarm.model import Status, Transition

KEY = "12D3KooWkey"


def root_info(name: str, **changes: Any) -> RootInfo:
    values: dict[str, Any] = {
        "id": name,
        "key_id": KEY,
        "network_id": "network",
        "url": f"http://{name}.test",
        "peer_id": f"peer-of-{name}",
        "stores": ("kubo",),
    }
    return RootInfo(**{**values, **changes})


@asynccontextmanager
async def opened(location: str, name: str | None = None, **options: Any) -> AsyncIterator[Ledger]:
    async with asyncio.timeout(TEST_TIMEOUT_S), open_ledger(location, FAST, hooks=LEDGER_HOOKS, **options) as ledger:
        if name is not None:
            await asyncio.to_thread(ledger.cluster.join, root_info(name))
        yield ledger


async def until(condition: Callable[[], bool]) -> None:
    """Poll a condition. The caller must set a timeout."""
    while not condition():  # noqa: ASYNC110 -- other threads change the condition
        await asyncio.sleep(0.01)


def submission(*tasks: Any) -> Submit:
    return Submit(owner="owner", job=str(uuid_utils.uuid7()), job_named=False, name=None, tasks=tasks)


def poll(worker: Any, **changes: Any) -> ProcessPoll:
    return ProcessPoll(worker=worker, boot="boot-boot", facts=NOOP, partial=True, **changes)


async def test_each_root_gets_all_events_once_and_in_order(postgres_database: str) -> None:
    received: dict[str, list[LedgerEvent]] = {"one": [], "two": []}
    async with opened(postgres_database) as one, opened(postgres_database) as two:
        one.subscribe(received["one"].extend)
        two.subscribe(received["two"].extend)

        async def run_tasks(ledger: Ledger, worker: Any) -> None:
            for _ in range(20):
                await ledger.call(submission(new_task()))
                for grant in (await ledger.call(poll(worker, want=1))).granted:
                    done = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1)
                    await ledger.call(poll(worker, done=(done,)))

        await asyncio.gather(run_tasks(one, ALICE), run_tasks(two, BOB))
        last = await one.read(lambda reader: reader.last_event_id())
        await until(lambda: all(events and events[-1].id == last for events in received.values()))
    assert [event.id for event in received["one"]] == list(range(1, last + 1))
    assert received["one"] == received["two"]


async def test_lagging_clock_catches_up_with_other_roots(postgres_database: str) -> None:
    behind, ahead = LedgerClock(wall=5_000.0), LedgerClock(wall=8_600.0)
    async with opened(postgres_database, clock=behind) as one, opened(postgres_database, clock=ahead) as two:
        await two.call(submission(new_task()))
        await until(lambda: one.now() >= 8_600.0)
        assert two.now() - one.now() < 1.0


def test_stored_events_equal_delivered_events(database: str) -> None:
    world = World(database)
    world.submit(new_task(reward_wei=5), new_task(not_before_s=10.0))
    (lease,) = world.claim(ALICE)
    world.fail(ALICE, lease)
    world.advance(700.0)
    (lease, _) = world.claim(BOB, want=2)
    world.complete(BOB, lease)
    world.advance(700.0)
    assert len(world.events) > 8
    assert world.reader.ledger_events(0, 10**9, 1_000) == world.events
    world.close()


async def test_leader_roles_fail_over_when_a_root_leaves(postgres_database: str) -> None:
    async with opened(postgres_database) as two:
        async with opened(postgres_database) as one:
            await until(lambda: one.cluster.holds(LeaderRole.REAPER) != two.cluster.holds(LeaderRole.REAPER))
            first, other = (one, two) if one.cluster.holds(LeaderRole.REAPER) else (two, one)
            woken = asyncio.get_running_loop().create_future()

            def on_events(events: Sequence[LedgerEvent]) -> None:
                if any(event.move is Transition.WAKE for event in events) and not woken.done():
                    woken.set_result(None)

            other.subscribe(on_events)
            await other.call(submission(new_task(not_before_s=0.05)))
            await woken  # the reaper woke the task, and the other root got the event
            assert first.cluster.holds(LeaderRole.REAPER)
        async with asyncio.timeout(TEST_TIMEOUT_S):
            await until(lambda: two.cluster.holds(LeaderRole.REAPER))
            await until(lambda: two.cluster.holds(LeaderRole.PAYER))


@pytest.fixture
def busy_process() -> Iterator[None]:
    """Open as many files as a root with a thousand sessions."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(before[0], 4_096), before[1]))
    held = [os.open(os.devnull, os.O_RDONLY) for _ in range(1_100)]
    yield
    for descriptor in held:
        os.close(descriptor)
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.mark.usefixtures("busy_process")
async def test_cluster_works_with_over_a_thousand_open_files(
    postgres_database: str,
) -> None:
    async with opened(postgres_database) as one:
        await until(lambda: one.cluster.holds(LeaderRole.REAPER))
        with capture_logs() as logs:
            async with opened(postgres_database) as two:
                received = asyncio.get_running_loop().create_future()
                one.subscribe(lambda events: None if received.done() else received.set_result(events[0].move))
                await two.call(submission(new_task()))
                assert await received is Transition.SUBMIT
        assert [line for line in logs if line["event"].startswith("ledger_neighbours")] == []
        assert one.cluster.holds(LeaderRole.REAPER)


async def test_leader_role_is_released_when_its_session_is_terminated(postgres: Postgres) -> None:
    url = postgres.new_database()
    async with opened(url) as one, opened(url) as two:
        await until(lambda: one.cluster.holds(LeaderRole.REAPER) or two.cluster.holds(LeaderRole.REAPER))
        with capture_logs() as logs:
            postgres.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' "
                "AND database = (SELECT oid FROM pg_database WHERE datname = current_database())",
                url.rsplit("/", 1)[1],
            )
            async with asyncio.timeout(TEST_TIMEOUT_S):
                await until(lambda: any(line["event"] == "ledger_neighbours_back" for line in logs))
                await until(lambda: one.cluster.holds(LeaderRole.REAPER) != two.cluster.holds(LeaderRole.REAPER))
    postgres.drop(url)


async def test_running_roots_list_each_other(postgres_database: str) -> None:
    async with opened(postgres_database, "one") as one:
        async with opened(postgres_database, "two"):
            await until(lambda: len(one.cluster.roots()) == 2)
            assert [root.url for root in one.cluster.roots()] == ["http://one.test", "http://two.test"]
        await until(lambda: len(one.cluster.roots()) == 1)


@pytest.mark.parametrize(
    ("second", "message"),
    [
        ({"key_id": "12D3KooWother"}, "belongs to the swarm with the key 12D3KooWkey"),
        ({"network_id": "other"}, "belongs to the network network"),
        ({"stores": ()}, "would store its blocks locally"),
        ({"stores": ("another kubo",)}, "stores its blocks in kubo"),
        ({"id": "one"}, "a root with the same peer.key is running at http://one.test"),
    ],
)
async def test_incompatible_root_cannot_join(postgres_database: str, second: dict[str, Any], message: str) -> None:
    async with opened(postgres_database, "one"), opened(postgres_database) as other:
        with pytest.raises(ConfigurationError, match=message) as raised:
            await asyncio.to_thread(other.cluster.join, root_info("two", **second))
        assert raised.value.hint
        engine = open_engine(postgres_database)
        with engine.connect() as connection:
            assert [root.id for root in live_roots(connection)] == ["one"]
        engine.dispose()


async def test_killed_root_can_rejoin_immediately(postgres_database: str) -> None:
    engine = open_engine(postgres_database)
    async with opened(postgres_database, "one"):
        pass
    with engine.begin() as connection:  # simulate a root that never unregistered
        connection.execute(
            sa.text("INSERT INTO roots VALUES ('one', 'http://one.test', NULL, '[]', extract(epoch FROM now()))")
        )
    engine.dispose()
    async with opened(postgres_database, "one") as restarted:
        assert len(restarted.cluster.roots()) == 1


async def test_sqlite_ledger_has_a_single_root(tmp_path: Any) -> None:
    async with opened(str(tmp_path / "ledger.sqlite"), "one") as ledger:
        assert isinstance(ledger.cluster, SingleRoot)
        assert ledger.cluster.holds(LeaderRole.PAYER)
        assert [root.id for root in ledger.cluster.roots()] == ["one"]


# ── database outages ──────────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def own_cluster(needs_postgres: None) -> Iterator[Postgres]:
    with postgres_cluster(durable=True) as cluster:
        yield cluster


async def test_committed_work_survives_database_crash(own_cluster: Postgres) -> None:
    url = own_cluster.new_database()
    async with opened(url, "one") as ledger:
        received: list[LedgerEvent] = []
        ledger.subscribe(received.extend)
        result = await ledger.call(submission(new_task(), new_task()))
        assert isinstance(result, SubmitResult)
        (grant,) = (await ledger.call(poll(ALICE, want=1))).granted
        with capture_logs() as logs:
            await asyncio.to_thread(own_cluster.crash)
            with pytest.raises(LedgerUnavailable, match=r"127\.0\.0\.1"):
                await ledger.call(poll(ALICE, want=1))
            with pytest.raises(LedgerUnavailable):
                await ledger.read(lambda reader: reader.counts())
            await until(lambda: any(line["event"] == "ledger_unavailable" for line in logs))
            own_cluster.start()
            await until(lambda: any(line["event"] == "ledger_available" for line in logs))
            await until(lambda: ledger.cluster.holds(LeaderRole.REAPER))
        done = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1)
        assert (await ledger.call(poll(ALICE, done=(done,)))).ended[0].outcome is Status.COMPLETED
        last = await ledger.read(lambda reader: reader.last_event_id())
        assert [event.id for event in received] == list(range(1, last + 1))


async def test_database_owner_needs_no_superuser_rights(postgres: Postgres) -> None:
    postgres.execute("CREATE ROLE plain LOGIN")
    postgres.execute("CREATE DATABASE of_plain TEMPLATE template0 ENCODING 'UTF8' OWNER plain")
    url = postgres.url("of_plain").replace("//root@", "//plain@")
    async with opened(url, "one") as ledger:
        await ledger.call(submission(new_task()))
        (grant,) = (await ledger.call(poll(ALICE, want=1))).granted
        done = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1)
        assert (await ledger.call(poll(ALICE, done=(done,)))).ended[0].outcome is Status.COMPLETED
        assert ledger.cluster.holds(LeaderRole.PAYER)
    postgres.drop(url)
    postgres.execute("DROP ROLE plain")
