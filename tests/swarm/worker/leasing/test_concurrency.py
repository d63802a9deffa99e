"""Tests of a worker's concurrency in virtual time, with the real state machine, poll loop and request limiter."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import attrs
import msgspec
import pytest
import trio
from trio.testing import MockClock

from harness.sites import open_site, reply
from rendezvous.ledger.policy.claim_limits import is_host_full
from swarm.apps.crawler.worker.application import Crawler
from swarm.apps.crawler.worker.limiter import RequestLimiter
from swarm.content.capture import TaskFailed
from swarm.executors.registry import load_executors
from swarm.protocol.poll import Failed, Grant, HostTerms, Outcome, PollRejected, PollRequest, PollResponse, Stats
from swarm.system.process.settings import load
from swarm.wire import Hello
from swarm.worker.embed import FunctionExecutor
from swarm.worker.leasing.concurrency import Concurrency, resolve_concurrency
from swarm.worker.leasing.effects import Effect, Start, Stop
from swarm.worker.leasing.executions import Executions
from swarm.worker.leasing.poll import expire_leases, poll_loop
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.settings import WorkerSettings
from swarm.worker.traffic import Traffic
from swarm.worker.wake import Wake
from tests.swarm.apps.crawler.web.test_fetcher import open_test_fetcher
from tests.swarm.worker.leasing.test_leasing import done, grant, task_id

now = trio.current_time
DEFAULT = Concurrency(requests=256, per_host=16)


@attrs.define
class Job:
    """A minimal root, and a record of the requests that the sites receive."""

    pending: list[str]
    latency_s: Callable[[Job, str], float] = lambda *_: 0.2
    rate_per_s: float = 0.0
    robots_at: float = 0.0
    body_bytes: int = 0
    voucher_wei: str | None = None
    has_crawl_delay: bool = False
    report_after_s: float = 0.0

    sessions: int = 0
    workers: int = 1
    polls: int = 0
    fence: int = 0
    tokens: float = 5.0
    refilled_at: float = 0.0
    leases: dict[int, tuple[str, str]] = attrs.Factory(dict)
    completed: Counter[str] = attrs.Factory(Counter)
    in_flight: Counter[str] = attrs.Factory(Counter)
    #: (time, host, requests in flight at the host, requests in flight in total)
    requests: list[tuple[float, str, int, int]] = attrs.Factory(list)
    bodies: int = 0
    max_bodies: int = 0

    async def poll(self, request: PollRequest) -> PollResponse | PollRejected:
        await trio.sleep(0.02)
        self.polls += 1
        self.completed.update(self.leases.pop(entry.fence)[0] for entry in request.done)
        self.pending += [self.leases.pop(entry.fence)[1] for entry in request.released]
        self.tokens = min(5.0, self.tokens + (now() - self.refilled_at) * self.rate_per_s)
        self.refilled_at = now()
        held, grants = Counter(host for boot, host in self.leases.values() if boot == request.boot), []
        for host in list(self.pending):
            if len(grants) == request.want or (self.rate_per_s and self.tokens < 1):
                break
            if not is_host_full(request.limits, host, held[host]):
                held[host] += 1
                grants.append(self.issue(request.boot, host))
        outcomes = tuple(Outcome(entry.task, entry.fence) for entry in (*request.done, *request.released))
        return PollResponse(
            request.n,
            outcomes,
            tuple(grants),
            live_workers=self.workers,
            report_after_s=self.report_after_s,
            at_limit=any(is_host_full(request.limits, host, held[host]) for host in self.pending),
        )

    def issue(self, boot: str, host: str) -> Grant:
        self.pending.remove(host)
        self.tokens -= 1
        self.fence += 1
        self.leases[self.fence] = (boot, host)
        task = msgspec.structs.replace(grant(self.fence).task, voucher_wei=self.voucher_wei)
        return Grant(task, self.fence, 900.0, "want", host=HostTerms(host, self.rate_per_s, 5.0))

    async def download(self, host: str, gate: Any) -> None:
        await trio.sleep_until(self.robots_at)
        leave = await gate.enter(host, has_crawl_delay=self.has_crawl_delay)
        self.in_flight[host] += 1
        self.requests.append((now(), host, self.in_flight[host], self.in_flight.total()))
        await trio.sleep(self.latency_s(self, host))
        await gate.reserve(self.body_bytes)
        self.in_flight[host] -= 1
        leave()
        self.bodies += 1
        self.max_bodies = max(self.max_bodies, self.bodies)
        await trio.sleep(0.05)  # parsing and storing
        self.bodies -= 1

    async def work(self, boot: str, concurrency: Concurrency, nursery: trio.Nursery) -> None:
        hello = Hello(version="1", kinds={"noop": "1"}, slots=concurrency.slots or concurrency.requests)
        machine = StateMachine(boot=boot, hello=hello, instance=boot, now=now(), concurrency=concurrency)
        executions, wake = Executions(), Wake()

        async def execute(granted: Grant) -> None:
            machine.leases.started(granted.fence)
            with executions.scope(granted.fence):
                await self.download(self.leases[granted.fence][1], limiter.gate(granted))
                machine.report(done(granted.fence), now())
                wake.notify()

        def apply(effects: Iterable[Effect]) -> None:
            for effect in effects:
                if isinstance(effect, Start):
                    nursery.start_soon(execute, effect.grant)
                elif isinstance(effect, Stop):
                    executions.stop(effect.fence, effect.why)
            wake.notify()

        limiter = RequestLimiter(machine, executions, apply, clock=now)
        nursery.start_soon(limiter.run)
        nursery.start_soon(partial(expire_leases, machine, apply, leased=wake, clock=now))
        nursery.start_soon(partial(poll_loop, machine, self, apply, wake=wake, clock=now, stats=Stats))
        while self.rate_per_s:
            await trio.sleep(1 / self.rate_per_s)
            machine.timer.wake_up()
            wake.notify()

    async def run(self, concurrency: Concurrency = DEFAULT) -> Job:
        with trio.fail_after(300):
            async with trio.open_nursery() as nursery:
                for number in range(self.workers):
                    nursery.start_soon(self.work, f"worker-{number}", concurrency, nursery)
                while self.pending or self.leases:  # noqa: ASYNC110 -- virtual time
                    await trio.sleep(0.5)
                nursery.cancel_scope.cancel()
        return self

    @property
    def peak(self) -> int:
        return max(total for *_, total in self.requests)

    def loads(self, start: int, end: int | None = None) -> Sequence[int]:
        return [load for _, _, load, _ in self.requests[start:end]]


def many_hosts(count: int) -> list[str]:
    return [f"host-{number}" for number in range(count)]


async def test_one_site_gets_16_requests_without_gaps_from_few_polls(autojump_clock: MockClock) -> None:
    job = await Job(["site"] * 320).run()
    assert job.peak == 16
    assert job.requests[-1][0] - job.requests[0][0] == pytest.approx(19 * 0.2, abs=0.05)
    assert job.polls <= 25


@pytest.mark.parametrize("requests", [5, 256])
async def test_requests_across_sites_reach_the_limit(autojump_clock: MockClock, requests: int) -> None:
    job = await Job(many_hosts(requests + 30)).run(Concurrency(requests=requests, per_host=16))
    assert job.peak == requests


@pytest.mark.slow
@pytest.mark.parametrize(
    "concurrency",
    [Concurrency(requests=8, per_host=8), Concurrency(requests=256, per_host=8)],
    ids=["concurrency", "host-concurrency"],
)
async def test_loaded_root_gets_larger_polls_at_the_same_throughput(
    autojump_clock: MockClock, concurrency: Concurrency
) -> None:
    async def run(report_after_s: float) -> tuple[float, int]:
        rng = random.Random(0)
        job = Job(["site"] * 240, lambda *_: rng.uniform(0.5, 1.5), report_after_s=report_after_s)
        await job.run(concurrency)
        assert job.peak == 8
        return job.requests[-1][0] - job.requests[0][0], job.polls

    (usual_s, usual_polls), (delayed_s, delayed_polls) = await run(0.0), await run(0.8)
    assert delayed_polls <= 0.2 * 240 < usual_polls / 2
    assert delayed_s <= 1.02 * usual_s


@pytest.mark.slow
async def test_delayed_polls_neither_exceed_nor_waste_the_rate_limit(autojump_clock: MockClock) -> None:
    job = await Job(["site"] * 205, rate_per_s=5.0, workers=2, report_after_s=0.8).run()
    times = [at for at, *_ in job.requests]
    assert times[-1] - times[0] == pytest.approx(200 / 5.0, abs=1.0)
    assert all(later - at >= (20 - 5) / 5.0 for at, later in zip(times, times[20:], strict=False))
    assert job.polls <= 2 * 42 / 0.8


async def test_fixed_slots_may_all_serve_one_site(autojump_clock: MockClock) -> None:
    assert (await Job(["site"] * 40).run(resolve_concurrency(WorkerSettings(slots=40), {}))).peak == 40


def test_slots_default_to_eight_but_are_fixed_only_if_set() -> None:
    default, explicit = attrs.evolve(load(WorkerSettings, {}, {})), load(WorkerSettings, {}, {"SWARM_SLOTS": "8"})
    assert (default.slots, resolve_concurrency(default, {}).slots) == (8, None)
    assert resolve_concurrency(explicit, {}).slots == 8


def test_only_executors_that_are_not_built_in_count_as_plugins() -> None:
    executors = load_executors({"fetch": FunctionExecutor(print)}, plugins=())
    executors.add_built_in(Crawler().executors)
    assert resolve_concurrency(WorkerSettings(), executors).plugin_kinds == ("fetch",)


@pytest.mark.slow
async def test_limit_falls_while_the_site_is_overloaded_and_then_recovers(autojump_clock: MockClock) -> None:
    def latency_s(job: Job, host: str) -> float:
        return 0.15 * job.in_flight[host] if 32 < len(job.requests) < 120 else 0.1

    job = await Job(["site"] * 320, latency_s).run()
    assert max(job.loads(100, 120)) <= 8
    assert max(job.loads(-40)) == 16


async def test_own_cpu_load_does_not_lower_the_limit(autojump_clock: MockClock) -> None:
    def latency_s(job: Job, _: str) -> float:
        if len(job.requests) > 32 and len(job.requests) % 16 == 0:
            autojump_clock.jump(0.9)  # blocks the event loop
        return 0.1

    assert max((await Job(["site"] * 128, latency_s).run()).loads(-32)) == 16


async def test_hanging_site_does_not_delay_others(autojump_clock: MockClock) -> None:
    job = await Job(["slow"] * 40 + ["fast"] * 64, lambda _, host: 6.0 if host == "slow" else 0.1).run()
    assert max(at for at, host, *_ in job.requests if host == "fast") < 2.0
    assert len(job.requests) == 104


async def test_small_job_is_shared_between_workers(autojump_clock: MockClock) -> None:
    assert list((await Job(many_hosts(64), workers=4).run()).completed.values()) == [16] * 4


@pytest.mark.parametrize("workers", [1, 4])
async def test_grants_delayed_by_robots_txt_are_not_sent_in_a_burst(autojump_clock: MockClock, workers: int) -> None:
    job = await Job(["site"] * 25, rate_per_s=1.0, robots_at=10.5, workers=workers).run()
    times = [at for at, *_ in job.requests]
    assert len(times) == 25
    assert all(last - first < 5.001 + times[last] - times[first] for last in range(25) for first in range(last))


async def test_site_with_crawl_delay_gets_one_request_at_a_time(autojump_clock: MockClock) -> None:
    assert (await Job(["site"] * 10, has_crawl_delay=True).run()).peak == 1


async def test_few_large_bodies_are_in_memory_at_once(autojump_clock: MockClock) -> None:
    job = await Job(many_hosts(100), body_bytes=10_000_000).run()
    assert (job.max_bodies, len(job.requests)) == (8, 100)


async def test_work_on_credit_is_limited(autojump_clock: MockClock) -> None:
    assert (await Job(many_hosts(60), voucher_wei="1").run(resolve_concurrency(WorkerSettings(), {}))).peak == 16


@pytest.mark.parametrize(("via", "remaining"), [("offer", 12), ("want", 0)])
def test_offers_are_kept_only_while_the_root_grants_nothing_else(via: str, remaining: int) -> None:
    hello = Hello(version="1", kinds={"noop": "1"}, slots=256)
    machine = StateMachine(boot="boot", hello=hello, instance="alice", now=0.0, concurrency=DEFAULT)
    machine.timer.wake_up([task_id(number) for number in range(1, 21)])
    machine.next_poll(0.0)
    machine.handle_response(PollResponse(1, grants=(msgspec.structs.replace(grant(1), via=via),)), 0.0)
    assert len(machine.offers) == remaining


@pytest.mark.parametrize("is_paused", [False, True])
def test_waiting_tasks_are_released_after_a_rate_limit_response_or_a_pause(is_paused: bool) -> None:
    machine = StateMachine(boot="boot", hello=Hello(version="1", kinds={}), instance="alice", now=0.0)
    grants = [msgspec.structs.replace(grant(fence), host=HostTerms(host)) for fence, host in enumerate("aab", 1)]
    machine.next_poll(0.0)
    machine.handle_response(PollResponse(1, grants=tuple(grants)), 0.0)
    machine.report(Failed(task_id(1), 1, "blocked", retry_after_s=5.0), 0.0)
    machine.pause("maintenance" if is_paused else None)
    assert [bool(machine.leases.check_before_fetch(fence, 0.0)) for fence in (2, 3)] == [True, is_paused]


async def test_no_task_is_requested_while_the_bandwidth_is_used_up(autojump_clock: MockClock) -> None:
    machine = StateMachine(boot="boot", hello=Hello(version="1", kinds={}), instance="alice", now=now())
    traffic = Traffic(bytes_per_s=1000, cap=None, max_body_bytes=1, at_cap=lambda: None)
    RequestLimiter(machine, Executions(), lambda _: None, clock=now, traffic=traffic)

    await traffic.receive(100, prepaid_bytes=0)
    assert machine.throttle.reason(now()) is None
    await traffic.receive(10_000, prepaid_bytes=0)
    assert machine.throttle.reason(now()) == "the bandwidth limit is used up"
    assert machine.throttle.reason(now() + 1) is None


@pytest.mark.parametrize(("status", "requests"), [(429, 1), (503, 1), (200, 2)])
async def test_queued_request_is_not_sent_after_a_rate_limit_response(status: int, requests: int) -> None:
    hello, concurrency = Hello(version="1", kinds={}), Concurrency(requests=8, per_host=1)
    machine = StateMachine(boot="boot", hello=hello, instance="alice", now=0.0, concurrency=concurrency)
    machine.next_poll(0.0)
    machine.handle_response(PollResponse(1, grants=(grant(1), grant(2))), 0.0)
    executions = Executions()

    def apply(effects: Iterable[Effect]) -> None:
        for effect in effects:
            assert isinstance(effect, Stop)
            executions.stop(effect.fence, effect.why)

    async def fetch(fence: int) -> None:
        with executions.scope(fence), suppress(TaskFailed):
            await fetcher.get(site.url, gate=limiter.gate(grant(fence)))

    limiter = RequestLimiter(machine, executions, apply, clock=lambda: 0.0)
    with open_site({"/": reply(b"", status, {"Retry-After": "60"})}) as site:
        async with open_test_fetcher() as fetcher, trio.open_nursery() as nursery:
            nursery.start_soon(fetch, 1)
            nursery.start_soon(fetch, 2)

    assert len(site.requests) == len(machine.leases) == requests
