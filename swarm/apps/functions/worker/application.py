"""The part of a worker that runs calls: its child processes, and their jobs."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import attrs
import trio
from msgspec.structs import replace

from swarm.apps.functions.children import Children
from swarm.apps.functions.presence import Presence
from swarm.apps.functions.watch import Process
from swarm.apps.functions.worker.introductions import run_introduced_peer
from swarm.apps.functions.worker.start import open_executors
from swarm.apps.functions.worker.wage import leave_underpaid_jobs
from swarm.content.calls import CODE_KIND, is_call
from swarm.protocol.poll import MAX_IDLE_JOBS, PollRequest, PollResponse
from swarm.worker.application import ProcessUsage, Services, Startup, WorkerApplication
from swarm.worker.checkpoints import Checkpoints
from swarm.worker.inputs.cache import InputCache
from swarm.worker.metering import Meter
from swarm.worker.p2p import report_addresses
from swarm.worker.results import Deferred, Executed, Failure, Result
from swarm.worker.status import JobStatus, ProcessStatus

if TYPE_CHECKING:
    from swarm.apps.functions.worker.executor import CodeExecutor

#: The root reads its ledger for each list of idle jobs, and a busy worker polls many times a second.
MIN_INTERVAL_S: Final = 2.0


class IdleJobReporter:
    """The source of ``idle_jobs`` for the polls that are due anyway, such as heartbeats."""

    def __init__(self) -> None:
        self._next_at = -math.inf

    def extend_poll(self, request: PollRequest, children: Children) -> PollRequest:
        if trio.current_time() < self._next_at or not (jobs := children.list_idle_jobs()):
            return request
        self._next_at = trio.current_time() + MIN_INTERVAL_S
        return replace(request, idle_jobs=tuple(jobs[:MAX_IDLE_JOBS]))


class Functions(WorkerApplication):
    """The application that runs ``@swarm.task`` functions and sent code."""

    _services: Services
    _checkpoints: Checkpoints

    def __init__(self) -> None:
        #: None if the worker offers no function.
        self._children: Children | None = None
        self._idle_jobs: Final = IdleJobReporter()

    @asynccontextmanager
    async def open(self, startup: Startup) -> AsyncIterator[None]:
        async with open_executors(startup) as executors:
            self.executors = executors
            self._children = next((executor.children for executor in executors.values()), None)
            yield

    def start(self, services: Services) -> None:
        self._services = services
        settings, start_soon = services.settings, services.nursery.start_soon
        meter = Meter(services.input_cache)
        self._start_checkpoints(services, meter)
        if settings.runs_sent_code:
            self._start_code_executor(services, meter)
        if settings.min_wage_wei and self._children is not None:
            start_soon(leave_underpaid_jobs, settings.min_wage_wei, self._children, services.machine)
        if settings.agent is not None and not settings.p2p:
            opened = partial(report_addresses, services.machine, services.wake)
            start_soon(run_introduced_peer, services.p2p, settings.agent, services.identity, services.storage, opened)

    def _start_checkpoints(self, services: Services, meter: Meter) -> None:
        """Recover the checkpoints. A worker that no longer runs functions must still give up their calls."""
        self._checkpoints = Checkpoints(
            services.identity.directory,
            services.control,
            meter,
            apply=services.apply,
            clock=services.clock,
            is_durable=services.settings.journal,
        )
        if self._children is not None:
            self._children.checkpoints = self._checkpoints
        services.nursery.start_soon(self._checkpoints.run)

    def _start_code_executor(self, services: Services, meter: Meter) -> None:
        from swarm.apps.functions.worker.fetching import Fetcher

        start_soon = services.nursery.start_soon
        cast("CodeExecutor", self.executors[CODE_KIND]).start(
            services.input_cache,
            services.machine.handshake.withdraw_label,
            services.api,
            services.identity.address,
            meter=meter,
            traffic=services.traffic,
            on_received=services.counters.add_downloaded,
            start_soon=start_soon,
            preparations=services.preparations,
            fetcher=Fetcher(services.api, services.input_cache, lambda: services.p2p.peer, start_soon),
        )

    def extend_poll(self, request: PollRequest) -> PollRequest:
        if self._children is None:
            return request
        return self._idle_jobs.extend_poll(request, self._children)

    def handle_response(self, response: PollResponse) -> None:
        """End the idle processes of the jobs that have ended, and the jobs whose requesters may no longer send code."""
        children, nursery = self._children, self._services.nursery
        if children is None:
            return
        for job in response.ended_jobs:
            nursery.start_soon(children.end_idle_of_job, job)
        if response.code_senders is not None:
            for presence in children.jobs.values():
                if presence.has_code and presence.requester not in response.code_senders:
                    nursery.start_soon(children.end_job, presence.job, "its requester may no longer send code")

    async def review(self, result: Result) -> Result:
        """Release a call that failed after a stop signal, which may have reached its process too.

        The run time of a resumed call includes its earlier runs.
        """
        task = result.grant.task
        is_terminated = self._services.machine.is_terminated
        if is_terminated and isinstance(result, Failure) and is_call(task.kind, has_urls=bool(task.urls)):
            return Deferred(grant=result.grant, detail=f"the worker is stopping: {result.detail}", retry_after_s=0.0)
        if isinstance(result, Executed | Failure) and (
            earlier_s := self._checkpoints.get_earlier_s(result.grant.fence)
        ):
            return attrs.evolve(result, ran_s=result.ran_s + earlier_s)
        return result

    async def free_machine(self, reason: str, *, is_immediate: bool) -> None:
        children = self._children
        if children is None:
            return
        for presence in list(children.jobs.values()):
            if is_immediate or all(activity.is_build for activity in presence.activities):
                await children.end_job(presence.job, reason, keep_totals=True)
        await children.end_idle(children.list_idle())

    def measure_processes(self) -> ProcessUsage | None:
        if self._children is None:
            return None
        return measure_children(self._children, self._services.input_cache)


def measure_children(children: Children, cache: InputCache) -> ProcessUsage:
    return ProcessUsage(
        jobs=tuple(_list_jobs(children, cache)),
        memory_bytes=sum(tree.memory_bytes for tree in children.watch.trees.values()),
        max_memory_bytes=children.watch.limits.memory_bytes,
    )


def _list_jobs(children: Children, cache: InputCache) -> Iterator[JobStatus]:
    for presence in children.jobs.values():
        if processes := tuple(_list_processes(presence, children)):
            yield JobStatus(
                job=presence.job,
                requester=presence.requester,
                processes=processes,
                disk_bytes=cache.measure_entries(presence.cached),
                downloaded_bytes=presence.downloaded_bytes,
                wage_wei=str(wage_wei) if presence.is_paid and (wage_wei := presence.wage_wei) is not None else None,
            )


def _list_processes(presence: Presence, children: Children) -> Iterator[ProcessStatus]:
    def measure(status: ProcessStatus, child: Process | None) -> ProcessStatus:
        if child is None or (tree := children.watch.trees.get(child)) is None:
            return status
        return replace(status, cores=round(tree.measure_cores(), 2), memory_bytes=tree.memory_bytes)

    for activity in presence.activities:
        age_s = int(trio.current_time() - (activity.reserved_at or activity.started_at))
        process = activity.process or children.watch.list_builds().get(activity)
        yield measure(ProcessStatus(state=activity.state, function=activity.function, age_s=age_s), process)
    for child in children.list_idle(presence.job):
        yield measure(ProcessStatus(state="idle"), child)
