"""Admission of requests to sites: concurrency limits, rate limits and memory for response bodies.

The root applies a site's rate limit when it grants a task. Grants can then pile up on a worker, behind robots.txt, a
slow response or a busy CPU, so the limit is applied again just before each task's first request.

In a job that renders pages, every request waits for the limit here, and is reported to the root, which then delays the
grants of all workers.
"""

from __future__ import annotations

import contextlib
import math
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

import attrs
import structlog
import trio
from msgspec.structs import replace

from swarm.apps.crawler.web.gate import OPEN, SMALL_BODY_BYTES, Gate
from swarm.apps.crawler.worker.meter import Meter
from swarm.model import TaskId
from swarm.protocol.poll import Grant, HostTerms
from swarm.system.net.token_bucket import TokenBuckets
from swarm.wire import MAX_SLOTS
from swarm.worker.leasing.effects import Effect, StopReason
from swarm.worker.leasing.executions import Executions
from swarm.worker.leasing.host_limit import HostLimit
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.traffic import Traffic

log = structlog.get_logger()

MAX_HOSTS: Final = 8 * MAX_SLOTS
#: (size in bytes, count): the number of larger bodies that may be in memory, from their download until they are parsed
#: and stored. 256 bodies of 10 MB take about 200 MB. Permits are acquired in this order, which prevents deadlocks.
BODY_LIMITS: Final = ((SMALL_BODY_BYTES, 64), (1024**2, 16), (4 * 1024**2, 8))
#: A download that waits this long for memory is released, before the site drops the connection and the attempt fails.
MEMORY_WAIT_S: Final = 30.0
#: No tasks are requested while this many downloads wait for memory.
MAX_MEMORY_WAITERS: Final = 16
HOLD_NO_MEMORY: Final = "large downloads are waiting for memory"
HOLD_NO_BANDWIDTH: Final = "the bandwidth limit is used up"
#: That hold lasts this much longer than the backlog, so that the next piece of a download renews it.
BACKLOG_MARGIN_S: Final = 0.1
#: Workers cannot see each other's delayed grants, so one that is this late is exchanged for a new one.
LATE_S: Final = 1.0
#: After a rate-limit response, a host's tasks wait this long for the report to reach the root, which enforces the rest.
BACK_OFF_S: Final = 0.5
LAG_INTERVAL_S: Final = 0.05


class LoopLag:
    """The total time by which a periodic timer has been late, because this process or the machine was busy."""

    def __init__(self) -> None:
        self._total_s = 0.0
        self._due_at = math.inf
        self._needed = trio.Event()

    def read(self) -> float:
        """Return the total in seconds, and start the timer if it has stopped."""
        self._needed.set()
        return self._total_s + max(0.0, trio.current_time() - self._due_at)

    async def measure(self, is_needed: Callable[[], bool]) -> None:
        """Run the timer from each ``read`` until it is no longer needed."""
        while True:
            await self._needed.wait()
            while is_needed():
                self._due_at = trio.current_time() + LAG_INTERVAL_S
                await trio.sleep_until(self._due_at)
                self._total_s = self.read()
            self._due_at, self._needed = math.inf, trio.Event()


@attrs.define
class _Host:
    limit: HostLimit
    permits: trio.CapacityLimiter
    paused_until: float = -math.inf


class RequestLimiter:
    """The limits that all tasks of a worker share.

    Args:
        apply: applies the state machine's effects.
        clock: the lease clock.
        traffic: the owner's limits on downloads, if any.
    """

    def __init__(
        self,
        machine: StateMachine,
        executions: Executions,
        apply: Callable[[Iterable[Effect]], None],
        *,
        clock: Callable[[], float],
        traffic: Traffic | None = None,
    ) -> None:
        self._traffic = traffic
        self._machine = machine
        self._executions = executions
        self._apply = apply
        self._clock = clock
        self._concurrency = machine.concurrency
        self._permits = trio.CapacityLimiter(self._concurrency.requests)
        self._hosts: OrderedDict[str, _Host] = OrderedDict()
        self._buckets = TokenBuckets(MAX_HOSTS)
        self._bodies = [(size_bytes, trio.Semaphore(count)) for size_bytes, count in BODY_LIMITS]
        self._memory_waiters = 0
        #: A task is exchanged only once, because the cause of its delay may be permanent.
        self._exchanged: deque[TaskId] = deque(maxlen=MAX_HOSTS)
        self._lag = LoopLag()
        if traffic is not None:
            traffic.on_backlog = self._hold_for_bandwidth

    def gate(self, grant: Grant) -> Gate:
        """Return the gate for the requests of a task that is starting."""
        is_plugin = grant.task.kind in self._concurrency.plugin_kinds
        meter = OPEN if self._traffic is None else Meter(self._traffic)
        return _TaskGate(self, grant, is_plugin=is_plugin, meter=meter, is_metered=meter.is_metered)

    async def run(self) -> None:
        """Measure the worker's own delays while requests are in flight, until cancelled."""
        if self._concurrency.per_host is not None:
            await self._lag.measure(lambda: self._permits.borrowed_tokens > 0)

    # Requests

    async def admit(self, task: _TaskGate, name: str, *, has_crawl_delay: bool) -> Callable[[], None]:
        """Implement ``Gate.enter``."""
        fence, host, request = task.grant.fence, self._get_host(name), object()
        is_first, task.has_entered = not task.has_entered, True
        terms = task.grant.host if is_first else None  # the root takes one token per task
        can_restart = is_first and not task.is_plugin
        task.free_memory()  # or it could deadlock with a download that has the host's permit
        host.permits.total_tokens = 1 if has_crawl_delay else host.limit.value
        if can_restart:
            self._machine.leases.queued(fence)
        page_terms = self._charge(task, name)
        with contextlib.ExitStack() as stack:
            for permits in (host.permits, self._permits):
                try:
                    permits.acquire_on_behalf_of_nowait(request)
                except trio.WouldBlock:
                    with self._executions.pause_limit(fence):
                        await permits.acquire_on_behalf_of(request)
                stack.callback(permits.release_on_behalf_of, request)
            if task.is_metered:
                with self._executions.pause_limit(fence):
                    stack.callback(await task.meter.enter(name, has_crawl_delay=has_crawl_delay))
            if terms is not None and not terms.exclusive:
                if can_restart:
                    await self._exchange_if_stale(task.grant, terms, has_crawl_delay=has_crawl_delay)
                await self._take_token(fence, terms)
            elif page_terms is not None:
                await self._take_token(fence, page_terms)
            if can_restart and trio.current_time() < host.paused_until:
                with self._executions.pause_limit(fence):
                    await trio.sleep_until(host.paused_until)
                await self._release(fence, StopReason.NOT_STARTED)
            self._machine.leases.started(fence)
            if is_first and (expired := self._machine.leases.check_before_fetch(fence, self._clock())):
                self._apply(expired)
            await trio.lowlevel.checkpoint_if_cancelled()
            if self._concurrency.per_host is not None and not has_crawl_delay:
                stack.callback(self._adapt, task, name, host, trio.current_time(), self._lag.read())
            return stack.pop_all().close

    async def receive(self, task: _TaskGate, size_bytes: int) -> None:
        """Implement ``Gate.receive``."""
        with self._executions.pause_limit(task.grant.fence):
            await task.meter.receive(size_bytes)

    def _hold_for_bandwidth(self, backlog_s: float) -> None:
        """Request no tasks that could only wait here, because each grant uses up a turn of its site's rate limit."""
        self._machine.throttle.hold(HOLD_NO_BANDWIDTH, until=self._clock() + backlog_s + BACKLOG_MARGIN_S)
        self._apply(())

    def back_off(self, name: str) -> None:
        """Implement ``Gate.back_off``. Without a per-host limit, no tasks are queued behind the response."""
        if self._concurrency.per_host is not None:
            self._get_host(name).paused_until = trio.current_time() + BACK_OFF_S

    def _charge(self, task: _TaskGate, name: str) -> HostTerms | None:
        """Count a request of a task that may render its page, and return the rate limit that applies to it.

        Each host that a page uses gets the rate limit of the page's site, so the site is charged for the busiest one.
        """
        terms = task.grant.host
        if task.is_plugin or "render" not in task.grant.task.spec or terms is None:
            return None
        task.requests[name] += 1
        if task.requests[name] > task.charged:
            task.charged += 1
            self._machine.charge(task.grant.fence)
            self._apply(())
        return None if terms.exclusive else replace(terms, name=name)  # the fetcher applies a crawl delay

    async def _exchange_if_stale(self, grant: Grant, terms: HostTerms, *, has_crawl_delay: bool) -> None:
        """Release a grant that is late, or that the root issued before it knew of the crawl delay."""
        is_late = terms.rate_per_s and self._machine.leases.held_s(grant.fence, self._clock()) > LATE_S
        if (
            (is_late or has_crawl_delay)
            and self._machine.claims.live_workers > 1
            and grant.task.id not in self._exchanged
        ):
            self._exchanged.append(grant.task.id)
            await self._release(grant.fence, StopReason.NOT_STARTED)

    async def _take_token(self, fence: int, terms: HostTerms) -> None:
        # Tokens are not reserved, because sleepers that a busy CPU wakes together would then send together.
        while terms.rate_per_s and (
            wait_s := self._buckets.take(
                terms.name, rate_per_s=terms.rate_per_s, burst=terms.burst, now=trio.current_time()
            )
        ):
            with self._executions.pause_limit(fence):
                await trio.sleep(wait_s + 1e-6)  # rounding must not leave the bucket just short

    async def _release(self, fence: int, reason: StopReason) -> None:
        self._apply(self._machine.leases.release(fence, self._clock(), reason))
        await trio.lowlevel.checkpoint()

    def _adapt(self, task: _TaskGate, name: str, host: _Host, sent_at: float, lag_s: float) -> None:
        if task.waited_for_memory:
            return
        previous = host.limit.value
        # The timer misses the busy time before it is due, which can be as long again.
        host.limit.record(sent_at=sent_at, now=trio.current_time(), own_delay_s=2 * (self._lag.read() - lag_s))
        if host.limit.value != previous:
            host.permits.total_tokens = self._machine.demand.lowered[name] = host.limit.value
        if host.limit.value < previous:
            log.info("host_concurrency_lowered", host=name, limit=host.limit.value)

    def _get_host(self, name: str) -> _Host:
        if name not in self._hosts:
            idle = (other for other, host in self._hosts.items() if not host.permits.borrowed_tokens)
            for other in list(islice(idle, max(0, len(self._hosts) - MAX_HOSTS))):
                del self._hosts[other]
                self._machine.demand.lowered.pop(other, None)
            limit = self._concurrency.per_host or MAX_SLOTS
            self._hosts[name] = _Host(HostLimit(limit), trio.CapacityLimiter(limit))
        self._hosts.move_to_end(name)
        return self._hosts[name]

    # Memory

    async def reserve(self, task: _TaskGate, size_bytes: int) -> None:
        """Implement ``Gate.reserve``."""
        if task.is_plugin or self._concurrency.slots:
            return  # their slots bound the memory
        for threshold_bytes, permits in self._bodies[len(task.memory) :]:
            if size_bytes <= threshold_bytes:
                return
            try:
                permits.acquire_nowait()
            except trio.WouldBlock:
                task.waited_for_memory = True
                await self._wait_for_memory(task.grant.fence, permits)
            task.memory.append(permits)
            self._executions.call_at_exit(task.grant.fence, task.free_memory)

    async def _wait_for_memory(self, fence: int, permits: trio.Semaphore) -> None:
        self._memory_waiters += 1
        if self._memory_waiters >= MAX_MEMORY_WAITERS:
            self._machine.throttle.hold(HOLD_NO_MEMORY)
        try:
            while True:  # until the release cancels the execution
                with self._executions.pause_limit(fence), trio.move_on_after(MEMORY_WAIT_S):
                    return await permits.acquire()
                await self._release(fence, StopReason.RELEASED)
        finally:
            self._memory_waiters -= 1
            if self._memory_waiters < MAX_MEMORY_WAITERS and self._machine.throttle.resume(HOLD_NO_MEMORY):
                self._apply(())


@attrs.define(eq=False)
class _TaskGate(Gate):
    limiter: RequestLimiter
    grant: Grant
    is_plugin: bool
    meter: Gate
    is_metered: bool
    has_entered: bool = False
    #: The requests per host, and the number of tokens that the root has taken or has been told to take.
    requests: Counter[str] = attrs.field(factory=Counter)
    charged: int = 1
    waited_for_memory: bool = False
    memory: list[trio.Semaphore] = attrs.field(factory=list)

    async def enter(self, host: str, *, has_crawl_delay: bool) -> Callable[[], None]:
        return await self.limiter.admit(self, host, has_crawl_delay=has_crawl_delay)

    def back_off(self, host: str) -> None:
        self.limiter.back_off(host)

    async def reserve(self, size_bytes: int) -> None:
        await self.limiter.reserve(self, size_bytes)

    async def receive(self, size_bytes: int) -> None:
        await self.limiter.receive(self, size_bytes)

    def free_memory(self) -> None:
        while self.memory:
            self.memory.pop().release()
