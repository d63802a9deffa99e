"""Unit tests for the worker's smaller components."""

from __future__ import annotations

import threading
import time
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from swarm.apps.crawler.worker.selfcheck import FIRST_WAIT_S, MAX_WAIT_S, SelfCheck, host_group
from swarm.content.manifest import UrlOutcome
from swarm.errors import ConfigurationError, StoreFull
from swarm.executors.base import Execution, TaskFailed, Tools
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import LEAF_BYTES, build
from swarm.ipfs.frames import decompress
from swarm.protocol.identity import open_identity
from swarm.protocol.poll import Failed, Grant
from swarm.system.platform.processes import boottime
from swarm.wire import Hello, PeerSettings, Settings, SwarmSettings, TaskBody, decode, encode
from swarm.worker import Worker
from swarm.worker.embed import FunctionExecutor
from swarm.worker.execute import clean, run_grant
from swarm.worker.leasing.effects import StopReason
from swarm.worker.leasing.executions import Executions
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.notices import IDLE_LOG_INTERVAL_S, log_idle, why_idle
from swarm.worker.outbox.ipfs_address import ipfs_address, url_to_multiaddr
from swarm.worker.outbox.storage import ContentLostError, Storage
from swarm.worker.p2p import listen_by_default, peer_config
from swarm.worker.results import Deferred, Executed, Failure
from swarm.worker.settings import WorkerSettings

TASK = "0192a000-0000-7000-8000-000000000001"


def swarm_at(ipfs: str | None, *urls: str) -> Settings:
    peer = PeerSettings(id="peer", addrs=(), ipfs=ipfs, topic="topic")
    swarm = SwarmSettings(name="s", network_id="n", rendezvous_tag="t", admission="open", roots=(), doors=urls)
    return Settings(peer=peer, ethereum=None, swarm=swarm, challenge="")


# Peer configuration


async def test_swarm_store_may_fetch_blocks_but_is_not_a_trusted_root(tmp_path: Path) -> None:
    swarm = swarm_at(None, "http://127.0.0.1:1")
    swarm = msgspec.structs.replace(swarm, swarm=msgspec.structs.replace(swarm.swarm, stores=("kubo",)))
    with open_identity(tmp_path) as identity:
        config = await peer_config(WorkerSettings(serve_to=("bob",)), identity, swarm, root_url="http://127.0.0.1:1")
    assert config is not None
    assert config.serve_to == frozenset({"kubo", "bob"})
    assert config.roots == {"peer"}


async def test_roots_only_worker_gives_other_peers_no_address(tmp_path: Path) -> None:
    url = "https://root.example"
    with open_identity(tmp_path) as identity:
        config = await peer_config(WorkerSettings(roots_only=True), identity, swarm_at(None, url), root_url=url)
    assert config.listen == ("/ip4/127.0.0.1/tcp/0",)
    assert (config.dht, config.mdns, config.known_peers) == (False, False, None)


# Network backoff


def test_failures_on_three_unrelated_hosts_start_backoff() -> None:
    check = SelfCheck()
    assert check.failed_at("a.one.test", "connect") is None
    assert check.failed_at("two.test", "dns") is None
    assert check.failed_at("three.test", "timeout") == FIRST_WAIT_S


def test_related_hosts_count_once() -> None:
    check = SelfCheck()
    for host in ("a.shop.test", "b.shop.test", "shop.test", "127.0.0.1", "127.0.0.1"):
        assert check.failed_at(host, "connect") is None


def test_success_resets_failure_count() -> None:
    check = SelfCheck()
    check.failed_at("one.test", "connect")
    check.failed_at("two.test", "connect")
    assert not check.succeeded()
    assert check.failed_at("three.test", "connect") is None


def test_http_errors_do_not_start_backoff() -> None:
    check = SelfCheck()
    for host in ("one.test", "two.test", "three.test", "four.test"):
        assert check.failed_at(host, "http_5xx") is None


def test_backoff_doubles_until_success() -> None:
    check = SelfCheck()
    waits = [check.failed_at(f"{number}.test{number}", "connect") for number in range(10)]
    assert waits[2:5] == [FIRST_WAIT_S, 2 * FIRST_WAIT_S, 4 * FIRST_WAIT_S]
    assert waits[-1] == MAX_WAIT_S
    assert check.succeeded()
    assert check.failed_at("one.test", "connect") is None


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("www.Example.org:8080", "example.org"),
        ("[::1]", "::1"),
        ("10.0.0.1:80", "10.0.0.1"),
        ("localhost", "localhost"),
    ],
)
def test_host_group_is_ip_address_or_domain(host: str, expected: str) -> None:
    assert host_group(host) == expected


# Storage


async def test_multi_block_content_is_read_back(tmp_path: Path) -> None:
    storage = Storage(BlockStore(tmp_path / "blocks", max_bytes=None), owed=list)
    ref = await storage.store(1, bytes(2 * LEAF_BYTES + 1))

    blocks = {block.cid: decompress(block.frame) for block in storage.read_compressed(ref.cid)}
    assert ref.size_bytes == 2 * LEAF_BYTES + 1
    assert ref.cid in blocks
    assert sum(len(block) for block in blocks.values()) > LEAF_BYTES


async def test_store_all_handles_small_and_large_content(tmp_path: Path) -> None:
    blocks = BlockStore(tmp_path, max_bytes=None)
    storage = Storage(blocks, owed=list)
    for contents in ([b"page", b"rows", b"page"], [b"rows", bytes(2 * LEAF_BYTES + 1)]):
        refs = await storage.store_all(1, *contents)
        assert [blocks.read(ref.cid) for ref in refs] == contents
        assert [ref.size_bytes for ref in refs] == [len(data) for data in contents]


async def test_full_store_evicts_unreferenced_blocks(tmp_path: Path) -> None:
    owed: list[str] = []
    storage = Storage(BlockStore(tmp_path / "blocks", max_bytes=250), owed=lambda: owed)
    accepted = await storage.store(1, Random("a").randbytes(100))
    storage.release(1)
    pending = await storage.store(2, Random("b").randbytes(100))
    storage.release(2)
    owed.append(pending.cid)

    fresh = await storage.store(3, Random("c").randbytes(100))

    assert await storage.get(accepted.cid) is None
    assert await storage.get(pending.cid) is not None
    assert await storage.get(fresh.cid) is not None


async def test_content_of_running_execution_is_not_evicted(tmp_path: Path) -> None:
    storage = Storage(BlockStore(tmp_path / "blocks", max_bytes=250), owed=list)
    first = await storage.store(1, Random("a").randbytes(100))
    await storage.store(1, Random("b").randbytes(100))
    with pytest.raises(StoreFull):
        await storage.store(2, Random("c").randbytes(100))
    assert await storage.get(first.cid) is not None


async def test_content_stored_during_eviction_is_not_evicted(tmp_path: Path) -> None:
    blocks = BlockStore(tmp_path / "blocks", max_bytes=None)
    (cid,) = build(b"stored meanwhile").blocks

    def owed() -> list[str]:
        blocks.put(cid, b"stored meanwhile")
        return []

    await Storage(blocks, owed=owed).evict()
    assert blocks.has(cid)


async def test_missing_block_raises_content_lost(tmp_path: Path) -> None:
    blocks = BlockStore(tmp_path / "blocks", max_bytes=None)
    storage = Storage(blocks, owed=list)
    ref = await storage.store(1, bytes(range(256)) * 8192)
    leaf = next(cid for cid in blocks.cids() if cid != ref.cid)
    blocks.delete(leaf)
    with pytest.raises(ContentLostError):
        list(storage.read_compressed(ref.cid))


# Execution


def grant(kind: str = "mine", **fields: object) -> Grant:
    body = TaskBody(id=TASK, job=TASK, kind=kind, urls=("http://site/", "http://site/2"), **fields)  # type: ignore[arg-type]
    return Grant(task=body, fence=1, lease_s=60.0, via="want")


def tools(storage: Storage | None = None) -> Tools:
    async def never(*_: object) -> object:
        raise AssertionError

    async def store(data: bytes) -> object:
        assert storage is not None
        return await storage.store(1, data)

    return Tools(fetch=never, store=store, worker="0x71C7656EC7ab88b098defB751B7401B5f6d8976F")  # type: ignore[arg-type]


async def run(
    executor: object, executions: Executions | None = None, **fields: object
) -> Executed | Failure | Deferred | None:
    return await run_grant(
        grant(**fields),
        {"mine": executor},
        lambda _: tools(),
        versions={},
        executions=Executions() if executions is None else executions,
        clock=trio.current_time,  # type: ignore[dict-item]
    )


async def test_task_exceeding_max_run_time_fails(autojump_clock: object) -> None:
    async def slow(task: TaskBody, tools: Tools) -> None:
        await trio.sleep(1000)

    result = await run(FunctionExecutor(slow), max_run_s=5.0)
    assert isinstance(result, Failure)
    assert (result.reason, result.ran_s) == ("run_too_long", 5.0)


async def test_a_stopped_task_has_no_result() -> None:
    executions = Executions()

    async def stopped(task: TaskBody, tools: Tools) -> None:
        executions.stop(1, StopReason.LOST)
        await trio.sleep_forever()

    assert await run(FunctionExecutor(stopped), executions=executions) is None


async def test_task_succeeds_if_any_url_succeeds() -> None:
    async def half(task: TaskBody, tools: Tools) -> Execution:
        return Execution(outcomes=(UrlOutcome(url=task.urls[0], reason="dns"), UrlOutcome(url=task.urls[1])))

    assert isinstance(await run(FunctionExecutor(half)), Executed)


async def test_task_fails_with_first_reason_if_all_urls_fail() -> None:
    async def none(task: TaskBody, tools: Tools) -> Execution:
        return Execution(
            outcomes=(UrlOutcome(url=task.urls[0], reason="dns"), UrlOutcome(url=task.urls[1], reason="tls"))
        )

    result = await run(FunctionExecutor(none))
    assert isinstance(result, Failure)
    assert result.reason == "dns"


@pytest.mark.parametrize(
    ("raised", "reason", "requested_s", "wait_s"),
    [
        ("blocked", "blocked", 1e9, 86_400.0),
        ("blocked", "blocked", -5.0, 0.0),
        ("blocked", "blocked", float("nan"), None),
        ("Too slow!", "executor_error", 5.0, 5.0),
        ("x" * 41, "executor_error", None, None),
    ],
)
async def test_executor_failure_is_sanitised_for_report(
    raised: str, reason: str, requested_s: float | None, wait_s: float | None
) -> None:
    async def fails(task: TaskBody, tools: Tools) -> None:
        raise TaskFailed(raised, "details", retry_after_s=requested_s)

    result = await run(FunctionExecutor(fails))
    assert isinstance(result, Failure)
    assert (result.reason, result.retry_after_s) == (reason, wait_s)
    assert raised in result.detail or reason == raised
    failed = Failed(
        task=result.grant.task.id,
        fence=1,
        reason=result.reason,
        detail=result.detail,
        retry_after_s=result.retry_after_s,
        ran_s=result.ran_s,
    )
    assert decode(encode(failed), Failed) == failed


async def test_unknown_kind_fails_task() -> None:
    result = await run_grant(
        grant("alien"), {}, lambda _: tools(), versions={}, executions=Executions(), clock=trio.current_time
    )
    assert isinstance(result, Failure)
    assert result.reason == "bad_spec"


async def test_full_disk_defers_task() -> None:
    async def full(task: TaskBody, tools: Tools) -> None:
        raise StoreFull("here")

    result = await run(FunctionExecutor(full))
    assert isinstance(result, Deferred)
    assert result.disk_full


def test_clean_makes_detail_storable() -> None:
    assert clean("a\0b\ud800c" + "x" * 1000).startswith("a�b?c")
    assert len(clean("x" * 1000)) == 500


async def test_stopped_execution_records_reason() -> None:
    executions = Executions()
    with executions.scope(7) as execution:
        executions.stop(7, StopReason.LOST)
        await trio.sleep_forever()
    assert execution.stopped is StopReason.LOST
    assert len(executions) == 0
    executions.stop(7, StopReason.LOST)  # an unknown fence is ignored


def test_lease_clock_advances_during_system_suspend(monkeypatch: pytest.MonkeyPatch) -> None:
    clocks = {time.CLOCK_BOOTTIME: 100.0, time.CLOCK_MONOTONIC: 100.0, time.CLOCK_REALTIME: 1.7e9}
    monkeypatch.setattr(time, "clock_gettime", clocks.__getitem__)
    before = boottime()

    clocks[time.CLOCK_BOOTTIME] += 3600  # a suspend advances every clock except the monotonic one
    clocks[time.CLOCK_REALTIME] += 3600
    assert boottime() - before == 3600

    clocks[time.CLOCK_REALTIME] -= 86_400  # setting the system time has no effect
    assert boottime() - before == 3600


# FunctionExecutor


async def test_returned_records_are_stored_as_json_lines(tmp_path: Path) -> None:
    async def crawl(task: TaskBody, tools: Tools) -> list[dict[str, str]]:
        return [{"title": "one"}, {"title": "two"}]

    blocks = BlockStore(tmp_path / "blocks", max_bytes=None)
    execution = await FunctionExecutor(crawl).run(grant().task, tools(Storage(blocks, owed=list)))

    outcome = execution.outcomes[0]
    assert outcome.record_count == 2
    assert outcome.records is not None
    assert blocks.read(outcome.records.cid) == b'{"title":"one"}\n{"title":"two"}\n'


async def _crawl(depth: int, task: TaskBody, tools: Tools) -> list[dict[str, int]]:
    await trio.lowlevel.checkpoint()
    return [{"depth": depth}]


@pytest.mark.parametrize(
    "function",
    [partial(_crawl, 1), partial(partial(_crawl), 1), lambda task, tools: _crawl(1, task, tools)],
    ids=["partial", "partial of a partial", "lambda"],
)
async def test_returned_coroutine_is_awaited(function: Any, tmp_path: Path) -> None:
    blocks = BlockStore(tmp_path / "blocks", max_bytes=None)
    execution = await FunctionExecutor(function).run(grant().task, tools(Storage(blocks, owed=list)))
    assert execution.outcomes[0].record_count == 1


async def test_async_callable_object_runs_on_event_loop() -> None:
    loop_thread, threads = threading.get_ident(), []

    class Crawler:
        async def __call__(self, task: TaskBody, tools: Tools) -> None:
            threads.append(threading.get_ident())

    execution = await FunctionExecutor(Crawler()).run(grant().task, tools())
    assert len(execution.outcomes) == 2
    assert threads == [loop_thread]


async def test_sync_function_is_supported() -> None:
    execution = await FunctionExecutor(lambda task, tools: None).run(grant().task, tools())
    assert [outcome.url for outcome in execution.outcomes] == ["http://site/", "http://site/2"]


async def test_invalid_return_value_fails_task() -> None:
    result = await run(FunctionExecutor(lambda task, tools: object()))
    assert isinstance(result, Failure)
    assert result.reason == "executor_error"


def test_worker_accepts_only_functions_and_executors() -> None:
    Worker("http://root", crawl=lambda task, tools: None, other=FunctionExecutor(lambda task, tools: None))
    with pytest.raises(ConfigurationError, match="neither a function nor an executor"):
        Worker("http://root", crawl=7)  # type: ignore[arg-type]


# Addresses and status messages


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("http://127.0.0.1:8765", "/ip4/127.0.0.1/tcp/8765/http"),
        ("https://root.example", "/dns/root.example/tcp/443/https"),
        ("http://[::1]:80/swarm", "/ip6/::1/tcp/80/http"),
    ],
)
def test_url_to_multiaddr(url: str, expected: str) -> None:
    assert url_to_multiaddr(url) == expected


def test_only_root_receives_api_key() -> None:
    url = "http://127.0.0.1:8765"
    assert ipfs_address(swarm_at(None), url) == ("/ip4/127.0.0.1/tcp/8765/http", True)
    assert ipfs_address(swarm_at("/ip4/127.0.0.1/tcp/8765/http", url), url)[1]
    assert ipfs_address(swarm_at("/dns4/ipfs.example/tcp/5001", url), url) == ("/dns4/ipfs.example/tcp/5001", False)


def test_worker_listens_on_loopback_if_root_does() -> None:
    assert listen_by_default("http://127.0.0.2:8765") == ("/ip4/127.0.0.1/tcp/0",)
    assert listen_by_default("http://localhost:8765") == ("/ip4/127.0.0.1/tcp/0",)
    assert listen_by_default("https://root.example") == ("/ip4/0.0.0.0/tcp/0", "/ip6/::/tcp/0")


def test_idle_reason() -> None:
    machine = StateMachine(boot="boot-one", hello=Hello(version="1", kinds={}), instance="alice", now=0.0)
    assert why_idle(machine, connected=False, now=0.0) == "the root is not responding"
    assert why_idle(machine, connected=True, now=0.0) == "there is no task for this worker"
    machine.throttle.hold("the disk is full")
    assert why_idle(machine, connected=True, now=0.0) == "the disk is full"


async def test_idle_log_asks_for_a_new_link_if_another_swarm_has_the_url(autojump_clock: MockClock) -> None:
    machine = StateMachine(boot="boot-one", hello=Hello(version="1", kinds={}), instance="alice", now=0.0)
    connection = SimpleNamespace(connected=False, member=SimpleNamespace(foreign_url="https://root.example"))
    with capture_logs() as lines, trio.move_on_after(1.5 * IDLE_LOG_INTERVAL_S):
        await log_idle(machine, connection, clock=trio.current_time)
    assert [(line["reason"], line["todo"]) for line in lines] == [
        ("another swarm now runs at https://root.example", "ask its operator for a new join link")
    ]


async def test_idle_log_suggests_doctor_if_root_is_unreachable(autojump_clock: MockClock) -> None:
    machine = StateMachine(boot="boot-one", hello=Hello(version="1", kinds={}), instance="alice", now=0.0)
    with capture_logs() as lines:
        for is_connected in (True, False):
            connection = SimpleNamespace(connected=is_connected, member=SimpleNamespace(foreign_url=None, refusal=None))
            with trio.move_on_after(1.5 * IDLE_LOG_INTERVAL_S):
                await log_idle(machine, connection, clock=trio.current_time)
    online, offline = lines
    assert "todo" not in online
    assert "swarm doctor" in offline["todo"]
    machine.pause("maintenance")
    assert why_idle(machine, connected=True, now=0.0) == "paused: maintenance"
