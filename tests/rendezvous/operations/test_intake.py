"""Tests of importing tasks from Redis with ``--intake``."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from redis import Redis

from harness.api import ApiHarness, running_api
from harness.families import build_families
from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.services.redis_server import RedisServer, running_redis
from rendezvous.alerts.watch import INTAKE_DEAD, INTAKE_STALLED
from rendezvous.api.metrics import Metrics
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.ledger import open_ledger
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.ledger.state.storage_limits import SetStorageLimit
from rendezvous.operations.intake import open_intakes
from swarm.errors import ConfigurationError, QueueUnreachable
from swarm.queue.open import open_redis_queue
from swarm.queue.redis_link import read_redis_url
from swarm.queue.redis_queue import RedisQueue

_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, needs_redis: None) -> Iterator[RedisServer]:
    with running_redis(tmp_path_factory.mktemp("redis")) as opened:
        yield opened


@pytest.fixture
def name() -> str:
    return f"pages{next(_numbers)}"


@pytest.fixture
def queue(server: RedisServer, name: str) -> Iterator[RedisQueue]:
    with open_queue(server, name) as queue:
        yield queue


def open_queue(server: RedisServer, name: str) -> RedisQueue:
    return open_redis_queue(read_redis_url(f"{server.url}?queue={name}", known=("queue",)))


async def until(probe: Callable[[], Any], what: str) -> Any:
    """Poll a sync or async probe until it returns a truthy value."""
    try:
        async with asyncio.timeout(TEST_TIMEOUT_S):
            while True:
                result = probe()
                if asyncio.iscoroutine(result):
                    result = await result
                if result:
                    return result
                await asyncio.sleep(0.02)
    except TimeoutError:
        raise AssertionError(f"waited {TEST_TIMEOUT_S} s for {what}") from None


async def tasks_of(stage: ApiHarness) -> list[dict[str, Any]]:
    page = (await stage.operator.get("/v1/tasks?limit=500")).data
    return list(page["items"])


async def tasks_if_at_least(stage: ApiHarness, number: int) -> list[dict[str, Any]] | None:
    result = await tasks_of(stage)
    return result if len(result) >= number else None


def outcome_counts(stage: ApiHarness) -> dict[str, float]:
    return {outcome: value for (outcome,), value in stage.server.metrics.counts["swarm_intake_total"].items()}


async def test_messages_become_tasks_of_one_job(
    server: RedisServer, name: str, queue: RedisQueue, tmp_path: Path
) -> None:
    server.client.lpush(
        name,
        "https://a.test/plain",
        json.dumps({"url": "https://b.test/json", "meta": {"depth": 2}, "priority": 8}),
        json.dumps({"kind": "scrape", "urls": ["https://c.test/"], "spec": {"extract": {"title": "h1::text"}}}),
    )
    queue.push("https://d.test/pushed")
    async with running_api(tmp_path, intake=(f"{server.url}?queue={name}",)) as stage:
        await until(lambda: queue.stats().done == 4, "the queue to be drained")
        tasks = {task["urls"][0]: task for task in await tasks_of(stage)}
        assert set(tasks) == {"https://a.test/plain", "https://b.test/json", "https://c.test/", "https://d.test/pushed"}
        assert {task["job"] for task in tasks.values()} == {tasks["https://c.test/"]["job"]}
        assert {task["owner"] for task in tasks.values()} == {"operator"}
        assert tasks["https://b.test/json"]["meta"] == {"depth": 2}
        assert tasks["https://b.test/json"]["priority"] == 8
        assert tasks["https://c.test/"]["kind"] == "scrape"
        assert outcome_counts(stage) == {"created": 4}
        job = (await stage.operator.get(f"/v1/jobs/{tasks['https://c.test/']['job']}")).data
        assert (job["name"], job["total"]) == (name, 4)
        server.client.lpush(name, "https://e.test/later")
        await until(lambda: queue.stats().done == 5, "a later message")


@pytest.mark.parametrize(("option", "outcome"), [("", "dead"), ("&trust_all_workers=on", "created")])
async def test_key_in_a_url_needs_a_trusted_worker(
    server: RedisServer, name: str, tmp_path: Path, option: str, outcome: str
) -> None:
    server.client.lpush(name, "https://a.test/?api_key=hunter2")
    async with running_api(tmp_path, intake=(f"{server.url}?queue={name}{option}",)) as stage:
        await until(lambda: stage.server.metrics.counts.get("swarm_intake_total"), "the message")
        assert outcome_counts(stage) == {outcome: 1}


async def test_invalid_messages_become_dead_letters(
    server: RedisServer, name: str, queue: RedisQueue, tmp_path: Path
) -> None:
    bad = {
        "rubbish": "malformed",
        '{"urls": ["https://a.test/", "https://b.test/"]}': "urls_of_many_hosts",
        '{"url": "https://"}': "bad_url",
        '{"urls": ["https://a.test/"], "reward_wei": "5"}': "unpaid_swarm",
    }
    server.client.lpush(name, *bad, "https://a.test/good")
    async with running_api(tmp_path, intake=(f"{server.url}?queue={name}",)) as stage:
        await until(lambda: queue.stats().dead == len(bad), "the dead letters")
        letters = {letter.message: letter.reason for letter in queue.dead()}
        assert {message: reason.partition(":")[0] for message, reason in letters.items()} == bad
        await until(lambda: tasks_if_at_least(stage, 1), "the good one")
        assert queue.stats().pending == queue.stats().in_flight == 0
        await until(lambda: outcome_counts(stage) == {"created": 1, "dead": float(len(bad))}, "the counts")


@pytest.mark.redis
async def test_redis_crash_before_acknowledgement_creates_no_duplicates(tmp_path: Path) -> None:
    (tmp_path / "redis").mkdir()
    with running_redis(tmp_path / "redis") as dedicated:
        dedicated.client.lpush("pages", *(f"https://h{number}.test/" for number in range(50)))
        # With dedupe=off, only the message ID identifies a redelivery.
        async with running_api(tmp_path, intake=(f"{dedicated.url}?queue=pages&visible=200ms&dedupe=off",)) as stage:
            killed = asyncio.Event()

            def kill_once(events: Sequence[LedgerEvent]) -> None:
                if any(event.move == "submitted" for event in events) and not killed.is_set():
                    dedicated.kill()  # committed; the intake is about to acknowledge
                    killed.set()

            stage.server.ledger.subscribe(kill_once)
            await until(killed.is_set, "the first commit")
            await until(lambda: tasks_if_at_least(stage, 50), "the rest of the batch")
            dedicated.start()
            with open_queue(dedicated, "pages") as queue:
                await until(lambda: queue.stats().done == 50, "the acknowledgements")
                assert queue.stats().pending == queue.stats().in_flight == queue.stats().dead == 0
            assert len(await tasks_of(stage)) == 50
            dedicated.client.lpush("pages", "https://after.test/")
            await until(lambda: tasks_if_at_least(stage, 51), "the later message")


async def test_two_intakes_can_share_a_queue(server: RedisServer, queue: RedisQueue, tmp_path: Path) -> None:
    server.client.lpush(queue.name, *(["https://a.test/"] * 600))
    location = f"{server.url}?queue={queue.name}&dedupe=off"
    async with (
        open_ledger(str(tmp_path / "ledger.db"), hooks=LEDGER_HOOKS) as ledger,
        open_intakes(
            (location, location), ledger, Metrics(), build_families(ledger), network_id="one", paid=False
        ) as intakes,
    ):
        assert len({intake.job for intake in intakes}) == 1
        running = [asyncio.create_task(intake.run()) for intake in intakes]
        await until(lambda: queue.stats().done == 600, "the messages")
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
        counts = await ledger.read(lambda reader: reader.counts())
        assert sum(counts.values()) == 600


async def test_messages_stay_queued_while_ledger_is_locked(
    server: RedisServer, queue: RedisQueue, tmp_path: Path
) -> None:
    server.client.lpush(queue.name, *(f"https://h{number}.test/" for number in range(5)))
    database = tmp_path / "ledger.db"
    async with (
        open_ledger(str(database), hooks=LEDGER_HOOKS, busy_timeout_ms=50) as ledger,
        open_intakes(
            (f"{server.url}?queue={queue.name}",),
            ledger,
            Metrics(),
            build_families(ledger),
            network_id="one",
            paid=False,
        ) as (intake,),
    ):
        with contextlib.closing(sqlite3.connect(database, isolation_level=None)) as other:
            other.execute("BEGIN IMMEDIATE")
            running = asyncio.create_task(intake.run())
            await until(lambda: intake.error, "the intake to report an error")
            assert str(database) in str(intake.error)
            assert (len(queue), queue.in_flight(), queue.stats().dead) == (5, 0, 0)
            other.execute("ROLLBACK")
        await until(lambda: queue.stats().done == 5, "the messages")
        await until(lambda: intake.error is None, "the intake to recover")
        running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await running


@pytest.mark.parametrize(("dedupe", "tasks"), [("on", 1), ("off", 2)])
async def test_dedupe_option_controls_repeated_urls(
    server: RedisServer, queue: RedisQueue, tmp_path: Path, dedupe: str, tasks: int
) -> None:
    server.client.lpush(queue.name, "https://a.test/", "https://a.test/")
    async with running_api(tmp_path, intake=(f"{server.url}?queue={queue.name}&dedupe={dedupe}",)) as stage:
        await until(lambda: queue.stats().done == 2, "both messages")
        assert len(await tasks_of(stage)) == tasks


async def test_repeated_message_id_creates_one_task(
    server: RedisServer, name: str, queue: RedisQueue, tmp_path: Path
) -> None:
    message = '{"url": "https://a.test/", "id": "order-17"}'
    server.client.lpush(name, message, message, '{"url": "https://b.test/", "id": "order-17"}')
    async with running_api(tmp_path, intake=(f"{server.url}?queue={name}&dedupe=off",)) as stage:
        await until(lambda: queue.stats().done == 2 and queue.stats().dead == 1, "the three messages")
        assert [task["urls"] for task in await tasks_of(stage)] == [["https://a.test/"]]
        assert queue.dead()[0].reason.startswith("idempotency_mismatch")


async def test_intake_pauses_at_backlog_limit(
    server: RedisServer, name: str, queue: RedisQueue, tmp_path: Path
) -> None:
    server.client.lpush(name, *(f"https://h{number}.test/" for number in range(10)))
    async with running_api(tmp_path, intake=(f"{server.url}?queue={name}&backlog=3",)) as stage:
        tasks = await until(lambda: tasks_if_at_least(stage, 3), "the first three")
        assert len(queue) == 7
        await stage.operator.post(f"/v1/tasks/{tasks[0]['id']}/cancel")
        await until(lambda: tasks_if_at_least(stage, 4), "the fourth")
        assert len(queue) == 6


async def test_url_options_set_owner_and_kind(
    server: RedisServer, name: str, queue: RedisQueue, tmp_path: Path
) -> None:
    server.client.lpush(name, "https://a.test/")
    async with running_api(tmp_path, intake=(f"{server.url}?queue={name}&owner=alice&kind=scrape",)) as stage:
        await until(lambda: queue.stats().done == 1, "the message")
        alice = await stage.requester("alice")
        (task,) = (await alice.get("/v1/tasks")).data["items"]
        assert (task["owner"], task["kind"]) == ("alice", "scrape")


async def test_shutdown_leaves_no_messages_in_flight(
    server: RedisServer, name: str, queue: RedisQueue, tmp_path: Path
) -> None:
    async with running_api(tmp_path, intake=(f"{server.url}?queue={name}",)):
        server.client.lpush(name, *(f"https://h{number}.test/" for number in range(2_000)))
    assert queue.stats().in_flight == 0
    assert queue.stats().pending + queue.stats().done == 2_000


async def test_root_does_not_start_if_redis_is_unreachable(tmp_path: Path) -> None:
    port = free_port()
    with pytest.raises(QueueUnreachable, match=f"redis://127.0.0.1:{port}.*refused"):
        async with running_api(tmp_path, intake=(f"redis://127.0.0.1:{port}?queue=pages",)):
            raise AssertionError("it started")


async def test_unknown_url_option_suggests_closest_match(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="unknown option ownr") as excinfo:
        async with running_api(tmp_path, intake=("redis://127.0.0.1?ownr=alice",)):
            raise AssertionError("it started")
    assert excinfo.value.hint == "did you mean owner?"


def test_unreachable_redis_exits_3_without_leaking_password(tmp_path: Path) -> None:
    port = free_port()
    done = run(
        *("swarm-root", "run", "--data", str(tmp_path / "root"), "--p2p", "off", "--bind", f"127.0.0.1:{free_port()}"),
        *("--intake", f"redis://:hunter2@127.0.0.1:{port}/0?queue=pages"),
        env={"HOME": str(tmp_path)},
    )
    assert done.returncode == 3, done.stderr
    assert f"error: redis://127.0.0.1:{port}/0: " in done.stderr
    assert "no other queue was used" in done.stderr
    assert "hunter2" not in done.stderr + done.stdout


async def test_damaged_message_raises_alert_without_blocking_others(
    server: RedisServer, name: str, queue: RedisQueue, tmp_path: Path
) -> None:
    damaged, _ = queue.batch_submit(("https://a.test/", "https://b.test/"))
    server.client.hset(f"{{{name}}}:about", damaged, b"rubbish")
    async with running_api(tmp_path, intake=(f"{server.url}?queue={name}",)) as stage:
        await until(lambda: queue.stats().done == 1, "the other one")
        await until(lambda: outcome_counts(stage) == {"created": 1, "dead": 1.0}, "the counts")
        stage.server.watch.check_counts()
        (alert,) = stage.server.alerts.active
        assert (alert.code, alert.subject) == (INTAKE_DEAD, f"{name} of {queue.where.shown}")
        assert alert.message == f"1 dead letters from {alert.subject} in 10 min"


async def test_stalled_intake_raises_alert_until_it_recovers(
    server: RedisServer, name: str, queue: RedisQueue, tmp_path: Path
) -> None:
    async with running_api(tmp_path, intake=(f"{server.url}?queue={name}",)) as stage:
        server.client.set(name, "a text, not a list")

        def active_alerts() -> list[str]:
            stage.server.watch.check_counts()
            return [alert.code for alert in stage.server.alerts.active]

        await until(lambda: active_alerts() == [INTAKE_STALLED], "the alert")
        server.client.delete(name)
        await until(lambda: active_alerts() == [], "the alert to clear")


async def test_queues_with_same_name_require_an_alias(server: RedisServer, name: str, tmp_path: Path) -> None:
    databases = [server.url, f"{server.url.removesuffix('/0')}/1"]
    locations = [f"{url}?queue={name}" for url in databases]
    with pytest.raises(ConfigurationError, match=f"two intakes are named {name}: .*/0 and .*/1"):
        async with running_api(tmp_path / "refused", intake=locations):
            raise AssertionError("it was opened")
    async with running_api(tmp_path / "root", intake=[locations[0], f"{locations[1]}&as={name}-2"]) as stage:
        for url in databases:
            with Redis.from_url(url) as client:
                client.lpush(name, json.dumps({"id": "1", "kind": "noop", "urls": [f"https://site.test{url[-2:]}"]}))
        await until(lambda: outcome_counts(stage) == {"created": 2}, "one task from each queue")
        for url in databases:
            with Redis.from_url(url) as client:
                client.set(name, "a text, not a list")

        def active_alerts() -> list[tuple[str, str]]:
            stage.server.watch.check_counts()
            return sorted((alert.code, alert.subject) for alert in stage.server.alerts.active)

        await until(lambda: len(active_alerts()) == len(databases), "their alerts")
        assert active_alerts() == [(INTAKE_STALLED, f"{name} of {url}") for url in databases]


async def test_messages_wait_while_the_owner_is_at_the_storage_limit(
    server: RedisServer, name: str, queue: RedisQueue, tmp_path: Path
) -> None:
    async with running_api(tmp_path, intake=(f"{server.url}?queue={name}&owner=carol",)) as stage:
        await stage.server.ledger.call(SetStorageLimit(owner="carol", limit_bytes=0))
        queue.push("https://a.test/")

        def is_reported() -> bool:
            stage.server.watch.check_counts()
            return any("storage limit has been reached" in alert.message for alert in stage.server.alerts.active)

        await until(is_reported, "the alert")
        await stage.server.ledger.call(SetStorageLimit(owner="carol", limit_bytes=None))
        await until(lambda: outcome_counts(stage) == {"created": 1}, "the message to be imported")
        assert (queue.stats().done, queue.stats().dead) == (1, 0)
