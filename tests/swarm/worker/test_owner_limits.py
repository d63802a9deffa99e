"""The limits that a worker's owner can set, and the stalls that a worker reports."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
import trio
from trio.testing import MockClock

from harness.memory_api import MemoryApi, MemoryIpfs
from harness.sites import open_site, redirect, reply
from swarm.apps.crawler.worker.meter import Meter
from swarm.content.capture import TaskDeclined
from swarm.errors import ConfigurationError
from swarm.system.net.byte_counts import ByteCounter
from swarm.system.net.counted_sockets import count_bytes
from swarm.system.process.settings import load
from swarm.system.text.hours import parse_window
from swarm.wire import RequestOptions
from swarm.wire.workers import Stall, TaskFilter
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.results import Executed
from swarm.worker.settings import WorkerSettings
from swarm.worker.slots import Slots
from swarm.worker.traffic import SAVE_STEP, MonthlyCap, Traffic, find_oversized, reserve_result
from tests.swarm.apps.crawler.web.test_fetcher import open_test_fetcher
from tests.swarm.worker.leasing.test_leasing import Harness
from tests.swarm.worker.test_work import running_worker

FULL = Stall(code="disk_full", message="/data: no space left", hint="free up space")


@pytest.mark.parametrize(
    ("field", "given", "expected"),
    [
        ("bandwidth_bytes_per_s", "500kB/s", 500_000),
        ("bandwidth_bytes_per_s", "2MB", 2_000_000),
        ("bandwidth_bytes_per_s", "20Mbit/s", 2_500_000),
        ("bandwidth_bytes_per_s", "8Mbps", 1_000_000),
        ("deny_hosts", ("Bücher.example.", "::1"), ("xn--bcher-kva.example", "[::1]")),
        ("min_reward_wei", "2gwei", 2 * 10**9),
    ],
)
def test_limits_are_parsed(field: str, given: Any, expected: Any) -> None:
    assert getattr(load(WorkerSettings, {field: given}, {}), field) == expected


@pytest.mark.parametrize(
    ("field", "given"),
    [
        ("bandwidth_bytes_per_s", "20Mb/s"),
        ("bandwidth_bytes_per_s", "500"),
        ("allow_hosts", ("*.example.com",)),
        ("allow_hosts", ("example.com:8080",)),
        ("deny_hosts", ("https://example.com/",)),
        ("hours", "9-5"),
        ("min_reward_wei", "5"),
        ("name", "a\nb"),
    ],
)
def test_unclear_limits_are_rejected_with_an_example(field: str, given: Any) -> None:
    with pytest.raises(ConfigurationError, match=r"such as|at most"):
        load(WorkerSettings, {field: given}, {})


def test_host_rules_include_subdomains_and_ports() -> None:
    rules = TaskFilter(allow_hosts=("shop.test",), deny_hosts=("ads.shop.test",))
    hosts = ["shop.test", "www.shop.test:81", "myshop.test", "shop.test.evil.test", "a.ads.shop.test"]

    assert [rules.check_host(host) is None for host in hosts] == [True, True, False, False, False]


async def test_denied_host_is_not_contacted_through_a_redirect_or_as_a_proxy() -> None:
    with open_site({}) as denied, open_site({"/": redirect(f"http://localhost:{denied.port}/")}) as site:
        async with open_test_fetcher(task_filter=TaskFilter(deny_hosts=("localhost",))) as fetcher:
            with pytest.raises(TaskDeclined, match="excluded by --deny-host"):
                await fetcher.get(site.url)
            with pytest.raises(TaskDeclined, match="the proxy localhost"):
                await fetcher.get(site.url, options=RequestOptions(proxy=f"http://localhost:{denied.port}"))

    assert (site.paths, denied.paths) == (["/"], [])


@pytest.mark.slow
@pytest.mark.parametrize("page_bytes", [2_000, 100_000, 3_000_000])
async def test_bandwidth_is_shared_by_concurrent_downloads(autojump_clock: MockClock, page_bytes: int) -> None:
    traffic = Traffic(bytes_per_s=100_000, cap=None, max_body_bytes=1, at_cap=lambda: None)
    received = []

    async def download() -> None:
        while True:
            meter = Meter(traffic)
            end = await meter.enter("site.test", has_crawl_delay=False)
            await trio.sleep(0.2)
            for start in range(0, page_bytes, 50_000):
                received.append(min(50_000, page_bytes - start))
                await meter.receive(received[-1])
            end()

    with trio.move_on_after(40):
        async with trio.open_nursery() as nursery:
            for _ in range(32):
                nursery.start_soon(download)

    assert sum(received) == pytest.approx(40 * 100_000, rel=0.1)


async def test_monthly_cap_stops_downloads_survives_a_crash_and_renews(tmp_path: Path) -> None:
    now = [datetime(2027, 1, 15, tzinfo=UTC).timestamp()]
    open_cap = lambda: MonthlyCap(250_000, tmp_path / "traffic.json", wall=lambda: now[0])  # noqa: E731
    stops: list[None] = []
    traffic = Traffic(bytes_per_s=None, cap=open_cap(), max_body_bytes=1, at_cap=lambda: stops.append(None))
    counter = ByteCounter()
    with open_site({"/": reply(bytes(100_000))}) as site, traffic.follow(counter):
        async with count_bytes(counter), open_test_fetcher() as fetcher:
            for _ in range(2):
                await fetcher.get(site.url, gate=Meter(traffic))
            assert counter.sent_bytes > 0
            left_bytes = 250_000 - counter.received_bytes - counter.sent_bytes
            assert 49_000 < left_bytes < 50_000
            assert 0 <= left_bytes - open_cap().remaining_bytes <= 250_000 * SAVE_STEP
            for _ in range(2):
                with pytest.raises(TaskDeclined, match="monthly traffic cap"):
                    await fetcher.get(site.url, gate=Meter(traffic))

    assert len(site.paths) == 3
    assert stops
    assert open_cap().remaining_bytes <= 0
    now[0] -= 31 * 86_400
    assert open_cap().remaining_bytes <= 0
    now[0] += 62 * 86_400
    assert open_cap().remaining_bytes == 250_000


async def test_a_task_whose_result_did_not_fit_is_declined_without_running_again(tmp_path: Path) -> None:
    cap = MonthlyCap(1000, tmp_path / "traffic.json")
    traffic = Traffic(bytes_per_s=None, cap=cap, max_body_bytes=1000, at_cap=lambda: None)
    grant = SimpleNamespace(fence=1, task=SimpleNamespace(id="large"))
    manifest = SimpleNamespace(new_content_refs=lambda: [SimpleNamespace(size_bytes=2000)])
    results = []

    async def take(result: Any) -> None:
        results.append(result)

    with reserve_result(traffic, Executed(grant=grant, manifest=manifest, ran_s=60.0)) as result:
        results.append(result)
    send, grants = trio.open_memory_channel(1)
    with send:
        send.send_nowait(grant)
    unused = dict.fromkeys(("executors", "tools", "executions", "storage", "clock"))
    machine = SimpleNamespace(leases=SimpleNamespace(started=lambda *_: True))
    await Slots(machine=machine, intake=SimpleNamespace(take=take), traffic=traffic, applications=(), **unused).run(
        grants
    )
    assert [(one.reason, one.ran_s) for one in results] == [("worker_declined", 60.0), ("worker_declined", 0.0)]
    assert find_oversized(traffic, "another") is None


async def test_worker_takes_no_tasks_outside_its_hours(tmp_path: Path, autojump_clock: MockClock) -> None:
    autojump_clock.autojump_threshold = 0.005
    hour, ipfs = datetime.now(UTC).hour, MemoryIpfs()
    api = MemoryApi(clock=trio.current_time, ipfs=ipfs)
    api.submit("scripted")

    hours = parse_window(f"+00:00,{(hour + 2) % 24:02d}:00-{(hour + 3) % 24:02d}:00")
    async with running_worker(tmp_path, api, ipfs, hours=hours) as alice:
        await api.until(lambda: len(api.polls) == 2)

    assert not alice.executor.runs
    assert not any(poll.free for poll in api.polls)


def with_hello(**fields: Any) -> Harness:
    alice = Harness()
    hello = msgspec.structs.replace(alice.machine.handshake.hello, **fields)
    alice.machine = StateMachine(boot="boot-one", hello=hello, instance="alice", now=alice.now)
    return alice


def test_first_poll_has_the_name_and_the_filter() -> None:
    rules = TaskFilter(deny_hosts=("site.test",))
    alice = with_hello(name="attic", filter=rules)

    first, _ = alice.exchange()

    assert first.hello is not None
    assert (first.free, first.hello.name, first.hello.filter) == (3, "attic", rules)
    assert alice.is_idle()


def test_stall_is_reported_when_it_begins_and_ends() -> None:
    alice = with_hello()
    alice.exchange()

    alice.machine.throttle.stall("disk", FULL)
    began, _ = alice.exchange()
    alice.machine.throttle.stall("disk", FULL)
    assert alice.is_idle()
    alice.machine.throttle.resume("disk")
    ended, _ = alice.exchange()

    assert [(poll.free, poll.hello and poll.hello.stall) for poll in (began, ended)] == [(0, FULL), (3, None)]
    assert ended.hello is not None


def test_stall_with_a_grace_period_holds_at_once_and_is_reported_later() -> None:
    alice = with_hello()
    alice.exchange()

    alice.machine.throttle.stall("disk", FULL, since=alice.now + 60)
    held, _ = alice.exchange()
    alice.now += 60
    overdue, _ = alice.exchange()

    assert [(poll.free, poll.hello and poll.hello.stall) for poll in (held, overdue)] == [(0, None), (0, FULL)]


def test_draining_worker_tells_the_root_not_to_wait_for_it() -> None:
    alice = with_hello()
    alice.exchange()

    alice.machine.drain(alice.now)
    poll, _ = alice.exchange()

    assert poll.hello is not None
    assert poll.hello.stall is not None
    assert (poll.hello.stall.code, poll.hello.stall.is_planned) == ("draining", True)
