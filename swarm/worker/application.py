"""The interface through which an application, such as the crawler, extends a worker.

A front end passes its applications to ``start``; ``swarm.apps.table`` lists ours. With none, a worker runs ``noop``
tasks and plugins.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from types import MappingProxyType

import attrs
import trio

from swarm.executors.base import Executor, Tools
from swarm.executors.registry import Executors
from swarm.protocol.identity import Identity
from swarm.protocol.poll import Grant, PollRejected, PollRequest, PollResponse
from swarm.protocol.signing import JoinLink
from swarm.worker.api.client import ApiClient
from swarm.worker.inputs.cache import InputCache
from swarm.worker.leasing.control import LeaseControl
from swarm.worker.leasing.poll import Apply, PollClient
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.metrics import Counters
from swarm.worker.outbox.intake import Intake
from swarm.worker.outbox.storage import Storage
from swarm.worker.p2p import PeerHandle
from swarm.worker.preparations import Preparations
from swarm.worker.results import Result
from swarm.worker.settings import WorkerSettings
from swarm.worker.status import JobStatus
from swarm.worker.traffic import Traffic
from swarm.worker.wake import Wake


@attrs.frozen(kw_only=True)
class Startup:
    """What is known before a worker joins.

    Attributes:
        executors: those that the worker has so far.
        say: prints a line for the owner.
    """

    settings: WorkerSettings
    link: JoinLink
    executors: Executors
    say: Callable[[str], None]


@attrs.frozen(kw_only=True)
class Services:
    """The parts of a running worker that its applications use.

    Attributes:
        apply: carries out the state machine's effects.
        traffic: the owner's limits on traffic, if any.
        wake: should be notified when a poll may be due.
        clock: the lease clock.
        nursery: runs tasks until the worker stops.
    """

    settings: WorkerSettings
    identity: Identity
    api: ApiClient
    executors: Executors
    machine: StateMachine
    apply: Apply
    control: LeaseControl
    intake: Intake
    counters: Counters
    storage: Storage
    input_cache: InputCache
    preparations: Preparations
    p2p: PeerHandle
    traffic: Traffic | None
    wake: Wake
    clock: Callable[[], float]
    nursery: trio.Nursery


@attrs.frozen(kw_only=True)
class ProcessUsage:
    """An application's child processes, for the worker's status."""

    jobs: tuple[JobStatus, ...]
    memory_bytes: int
    max_memory_bytes: int | None


class WorkerApplication:
    """An application's part of a worker. The hooks are listed in the order of their first use, and do nothing.

    Attributes:
        executors: its executors by kind. They run like plugins, unless they declare a ``family``.
        labels: the labels that it adds to the worker's. ``open`` may set both attributes.
    """

    executors: Mapping[str, Executor] = MappingProxyType({})
    labels: Sequence[str] = ()

    def check(self, settings: WorkerSettings) -> None:
        """Raise ``ConfigurationError`` if the settings cannot work. It may block."""

    def open(self, startup: Startup) -> AbstractAsyncContextManager[None]:
        """Open what the executors need, before the worker joins. After a full disk, the worker opens it again."""
        del startup
        return nullcontext()

    def connect(self, identity: Identity, api: ApiClient) -> AbstractAsyncContextManager[None]:
        """Open what needs the connection to the root."""
        del identity, api
        return nullcontext()

    def start(self, services: Services) -> None:
        """Start any background tasks, before the worker claims its first task."""

    def extend_poll(self, request: PollRequest) -> PollRequest:
        """Return the poll to send."""
        return request

    def handle_response(self, response: PollResponse) -> None:
        """Act on the root's response to a poll."""

    def extend_tools(self, grant: Grant, tools: Tools) -> Tools:
        """Return the tools for a task of any kind, or raise ``TaskFailed``."""
        del grant
        return tools

    async def review(self, result: Result) -> Result | None:
        """Return the result to report for a task of any kind, or None to take over the responsibility for its lease."""
        return result

    async def free_machine(self, reason: str, *, is_immediate: bool) -> None:
        """End what no running task needs, or everything if ``is_immediate``, while a limit of the owner applies."""

    def measure_processes(self) -> ProcessUsage | None:
        """Return the state of its child processes, if it runs tasks in any."""
        return None


@attrs.frozen
class ApplicationPolls:
    """A poll client that passes each poll and its response through the applications."""

    _api: PollClient
    _applications: Sequence[WorkerApplication]

    @property
    def sessions(self) -> int:
        return self._api.sessions

    async def poll(self, request: PollRequest) -> PollResponse | PollRejected:
        for application in self._applications:
            request = application.extend_poll(request)
        response = await self._api.poll(request)
        if isinstance(response, PollResponse):
            for application in self._applications:
                application.handle_response(response)
        return response
