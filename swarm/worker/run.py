"""The worker's main flow: join, receive offers, claim, execute, upload and report.

The state machine in ``leasing`` decides which tasks to claim, renew and release, and ``Dispatch`` applies its
decisions. A slot becomes free only when its result is in the journal, so a full disk stops the worker from claiming
tasks.
"""

from __future__ import annotations

import os
import random
import signal
import ssl
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from swarm.errors import ConfigurationError
from swarm.executors.base import Executor
from swarm.executors.families import get_family
from swarm.executors.registry import Executors, load_executors
from swarm.ipfs.blocks import BlockStore
from swarm.protocol.identity import Identity
from swarm.protocol.poll import Grant, Stats
from swarm.protocol.signing import JoinLink
from swarm.system.net.byte_counts import ByteCounter
from swarm.system.net.certificates import trust_certificates
from swarm.system.net.counted_sockets import count_bytes
from swarm.system.platform.processes import boottime
from swarm.system.process.logs import configure_fallback
from swarm.system.text.terminal import escape_line
from swarm.worker.api.connection import Connection, open_connection
from swarm.worker.application import ApplicationPolls, Services, Startup, WorkerApplication
from swarm.worker.copies import JobCopies
from swarm.worker.credit import CreditWatch
from swarm.worker.dispatch import Dispatch
from swarm.worker.duty import Duty, apply_owner_limits
from swarm.worker.hello import build_full_hello, hello_of
from swarm.worker.inputs.service import Inputs, open_cache
from swarm.worker.inputs.sharing import InputServer
from swarm.worker.leasing.concurrency import resolve_concurrency
from swarm.worker.leasing.control import LeaseControl
from swarm.worker.leasing.effects import Effect
from swarm.worker.leasing.poll import expire_leases, handle_pushes, poll_loop
from swarm.worker.leasing.shutdown import drain_on_stop
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.marks import MARK_FILE, MarkKeeper
from swarm.worker.metrics import Counters, serve_metrics
from swarm.worker.notices import log_idle, print_joined
from swarm.worker.outbox.intake import Intake
from swarm.worker.outbox.ipfs_address import Destination
from swarm.worker.outbox.ipfs_upload import BlockSender
from swarm.worker.outbox.journal import open_journal
from swarm.worker.outbox.pending import PendingOutcomes, referenced_cids
from swarm.worker.outbox.recovery import Recovery
from swarm.worker.outbox.room import Room
from swarm.worker.outbox.storage import Storage
from swarm.worker.outbox.upload import Uploads
from swarm.worker.p2p import PeerHandle, find_root_urls, run_peer
from swarm.worker.payee import Payee
from swarm.worker.preparations import PreparationReporter, Preparations
from swarm.worker.resources import Resources
from swarm.worker.root_peer import RootPeerWatch
from swarm.worker.settings import PAUSE_FILE, WorkerSettings
from swarm.worker.slots import Slots
from swarm.worker.statement import Statements
from swarm.worker.status import StatusReporter
from swarm.worker.status_source import StatusSource
from swarm.worker.tools import ToolFactory
from swarm.worker.traffic import Traffic
from swarm.worker.wake import Wake

log = structlog.get_logger()

#: Grants that are stopped before they start stay in the channel until a slot reads them.
GRANTS_PER_SLOT: Final = 4
#: The fraction of the disk limit that unacknowledged results may use.
BACKLOG_SHARE: Final = 0.5
#: The memory for the compressed content of unacknowledged results. Any more goes to the block store.
MAX_BUFFERED_BYTES: Final = 32 * 1024 * 1024
#: The time allowed for pending writes at shutdown.
FLUSH_TIMEOUT_S: Final = 1.0

JOURNAL_FILE: Final = "journal.db"
BLOCKS_DIRECTORY: Final = "blocks"


async def run(
    settings: WorkerSettings,
    link: JoinLink,
    identity: Identity,
    applications: Sequence[WorkerApplication],
    *,
    stops: trio.MemoryReceiveChannel[signal.Signals | None],
    say: Callable[[str], None],
    executors: Mapping[str, Executor] | None = None,
    working: trio.Event | None = None,
    reporter: StatusReporter | None = None,
    on_joined: Callable[[], None] | None = None,
    watch: Callable[[Connection, StateMachine], Awaitable[None]] | None = None,
) -> None:
    """Join a swarm and process tasks until stopped.

    Args:
        settings: the worker's settings.
        link: the swarm's join link.
        identity: the identity from the locked data directory.
        applications: they supply the executors, and extend the steps.
        stops: receives the signal of each stop request, or None. The first drains, and the second releases all tasks.
        say: prints a status line.
        executors: executors that take precedence over the installed ones.
        working: set once the worker is running and handles stop requests.
        reporter: publishes the worker's status.
        on_joined: if given, the worker calls it once it has joined, and returns without taking a task.
        watch: runs alongside the worker, and begins before its first poll.

    Raises:
        ApiUnreachable: no root responded on the first start.
        ApiError: the swarm does not admit this worker, or has revoked it.
        UntrustedSettings: the root's key is not the trusted one.
        ConfigurationError: a setting is invalid.
    """
    configure_fallback("warning")
    rng = random.Random()  # noqa: S311 -- only used for jitter
    tls = _tls_context(settings.ca_file)
    # No fsync, as in the journal: tasks lost in a power failure are executed again.
    blocks = BlockStore(identity.directory / BLOCKS_DIRECTORY, max_bytes=settings.max_disk_bytes, sync=False)
    byte_counter = ByteCounter()
    async with (
        count_bytes(byte_counter),
        _open_executors(settings, link, applications, executors, say=say) as kinds,
        open_journal(identity.directory / JOURNAL_FILE if settings.journal else None, clock=time.time) as journal,
        open_connection(
            link,
            identity,
            hello_of(settings, identity, kinds, applications),
            directory=identity.directory,
            payout=settings.payout,
            tls=tls,
            rng=rng,
            find=partial(find_root_urls, settings, identity, root_url=link.url),
            awaits_update=settings.auto_update and watch is not None and not settings.trial,
        ) as connection,
        AsyncExitStack() as connected,
    ):
        if on_joined is not None:
            await connection.wait_joined()
            say(f'Joined "{escape_line(connection.member.settings.swarm.name)}" at {connection.member.url}.')
            on_joined()
            blocks.close()
            return
        for application in applications:
            await connected.enter_async_context(application.connect(identity, connection.api))
        resources = Resources(
            identity=identity,
            connection=connection,
            journal=journal,
            blocks=blocks,
            executors=kinds,
            applications=applications,
            destination=Destination(connection),
            rng=rng,
            byte_counter=byte_counter,
            watch=None if watch is None else partial(watch, connection),
            is_paused=partial(os.path.exists, identity.directory / PAUSE_FILE),
        )
        async with trio.open_nursery() as notices:
            if reporter is None or not reporter.is_shown:
                notices.start_soon(partial(print_joined, connection, settings, identity, link_url=link.url, say=say))
            await work(settings, resources, stops=stops, say=say, working=working, reporter=reporter)
            notices.cancel_scope.cancel()  # it may still be waiting for a root
    blocks.close()


@asynccontextmanager
async def _open_executors(
    settings: WorkerSettings,
    link: JoinLink,
    applications: Sequence[WorkerApplication],
    extra: Mapping[str, Executor] | None,
    *,
    say: Callable[[str], None],
) -> AsyncIterator[Executors]:
    """Open the applications, and yield all executors. If the owner refuses crawling, leave out all that can fetch."""
    plugins = () if settings.local_pool and not settings.crawl else None  # a pool submits only calls
    executors = load_executors(extra, plugins=plugins)
    startup = Startup(settings=settings, link=link, executors=executors, say=say)
    async with AsyncExitStack() as stack:
        for application in applications:
            await stack.enter_async_context(application.open(startup))
            executors.add_built_in(application.executors)
        if settings.crawl:
            yield executors
            return
        allowed = {kind: executors[kind] for kind in executors if not get_family(executors.get(kind)).can_fetch}
        if not allowed:
            raise ConfigurationError(
                "--crawl off leaves this worker nothing to run", hint="add --tasks or --accept-code"
            )
        yield Executors({}, allowed)


async def work(
    settings: WorkerSettings,
    resources: Resources,
    *,
    stops: trio.MemoryReceiveChannel[signal.Signals | None],
    say: Callable[[str], None],
    working: trio.Event | None = None,
    clock: Callable[[], float] = boottime,
    wall: Callable[[], float] = time.time,
    reporter: StatusReporter | None = None,
) -> None:
    """Process tasks until stopped. ``clock`` times leases and ``wall`` the owner's limits; see also ``run``."""
    machine = _create_state_machine(settings, resources, now=clock())
    member = resources.connection.member
    wake = Wake()
    async with AsyncExitStack() as stack:
        payee = Payee(settings, resources.identity, member, machine, wake=wake, clock=clock, stack=stack)
        await payee.get_earnings()
        async with trio.open_nursery() as disk, trio.open_nursery() as nursery:
            pipeline = _Pipeline(
                settings, resources, machine, payee, wake=wake, clock=clock, stack=stack, nursery=nursery, disk=disk
            )
            if resources.watch is not None:
                await nursery.start(_run_watch, partial(resources.watch, machine))
            # The stages start from the end, because the results of the previous run are recovered first.
            pipeline.upload()
            duty, traffic = pipeline.apply_owner_limits(wall)
            pipeline.start_applications(traffic)
            pipeline.execute(traffic)
            pipeline.poll()
            root_peer = pipeline.receive_offers()
            nursery.start_soon(payee.watch_collateral)
            pipeline.publish_status(reporter, root_peer, duty)

            if working is not None:
                working.set()
            await drain_on_stop(
                stops, machine, pipeline.apply, wake=wake, clock=clock, grace_s=settings.grace_s, say=say
            )
            pipeline.p2p.leave()
            nursery.cancel_scope.cancel()
            disk.cancel_scope.deadline = trio.current_time() + FLUSH_TIMEOUT_S
    pipeline.sender.close()
    if not settings.keep_results and pipeline.storage.total_bytes:
        await pipeline.storage.evict()


async def _run_watch(watch: Callable[[], Awaitable[None]], task_status: Any) -> None:
    task_status.started()  # this does not yield, so the watch takes its first step before the caller continues
    await watch()


def _create_state_machine(settings: WorkerSettings, resources: Resources, *, now: float) -> StateMachine:
    identity = resources.identity
    hello = build_full_hello(settings, identity, resources.executors, resources.applications)
    machine = StateMachine(
        boot=uuid.uuid4().hex,
        hello=hello,
        instance=identity.instance,
        now=now,
        want_limit=None if settings.want else 0,
        concurrency=resolve_concurrency(settings, resources.executors),
    )
    log.info("worker_started", worker=identity.address, instance=identity.instance, slots=hello.slots)
    return machine


class _Pipeline:
    """The state that a worker's stages share. Each stage's method starts its tasks, and returns at once.

    Args:
        stack: closes resources after the tasks have ended.
        nursery: runs the stages.
        disk: runs the writes that may finish during shutdown.
    """

    def __init__(
        self,
        settings: WorkerSettings,
        resources: Resources,
        machine: StateMachine,
        payee: Payee,
        *,
        wake: Wake,
        clock: Callable[[], float],
        stack: AsyncExitStack,
        nursery: trio.Nursery,
        disk: trio.Nursery,
    ) -> None:
        self._settings: Final = settings
        self._resources: Final = resources
        self._machine: Final = machine
        self._wake: Final = wake
        self._clock: Final = clock
        self._stack: Final = stack
        self._nursery: Final = nursery
        directory, journal, connection = resources.identity.directory, resources.journal, resources.connection
        max_owed_bytes = int(settings.max_disk_bytes * BACKLOG_SHARE)
        self.storage = storage = Storage(
            resources.blocks,
            owed=lambda: referenced_cids(journal),
            buffer_limit=lambda: min(MAX_BUFFERED_BYTES, max_owed_bytes) - journal.frame_bytes,
            keeps_copies=settings.keep_results,
        )
        self.p2p: Final = PeerHandle()
        self._counters: Final = Counters(clock)
        self._leased: Final = Wake()
        self._control = control = LeaseControl(machine, wake=wake, leased=self._leased, clock=clock)
        self._preparations: Final = Preparations()
        polls = ApplicationPolls(connection, resources.applications)
        self._progress: Final = PreparationReporter(polls, self._preparations)
        self._marks: Final = MarkKeeper(self._progress, connection.member, directory / MARK_FILE)
        send_grant, self._grants = trio.open_memory_channel[Grant](GRANTS_PER_SLOT * machine.max_running)
        self._input_cache: Final = open_cache(directory, settings.max_disk_bytes, resources.blocks, storage)
        self._copies: Final = JobCopies(directory, resources.blocks, storage, self._input_cache, journal)
        pending = PendingOutcomes(journal, storage, control, self._marks, resources.rng, max_owed_bytes)
        room = Room(connection.api, journal, storage, control, pending)
        self.sender: Final = BlockSender(storage, resources.destination, control, room, resources.rng)
        self._uploads: Final = Uploads(
            journal=journal,
            storage=storage,
            control=control,
            pending=pending,
            room=room,
            sender=self.sender,
            p2p=self.p2p,
        )
        self._intake: Final = Intake(
            journal, storage, control, pending, self._uploads, payee, self._copies, self._counters
        )
        self._recovery: Final = Recovery(journal, control, pending, self._uploads, payee, self._marks, disk)
        self._statements: Final = Statements(connection, journal, control, self._recovery, payee, self._marks)
        self._dispatch: Final = Dispatch(
            control=control,
            journal=journal,
            grants=send_grant,
            counters=self._counters,
            payee=payee,
            intake=self._intake,
            uploads=self._uploads,
            pending=pending,
            nursery=disk,
        )
        self._slot_count = 0
        #: Set by ``execute``.
        self._slots: Slots

    def receive_offers(self) -> RootPeerWatch:
        """Listen for offers over the root's session, and by gossip."""
        settings, resources, machine = self._settings, self._resources, self._machine
        wake, clock, start_soon = self._wake, self._clock, self._nursery.start_soon
        start_soon(partial(handle_pushes, resources.connection.pushes, machine, self.apply, wake=wake, clock=clock))
        root_peer = RootPeerWatch(resources.connection, self.p2p, settings.ca_file)
        if settings.p2p:
            start_soon(root_peer.run)
            peer = partial(run_peer, self.p2p, settings, resources.identity, resources.connection, machine)
            start_soon(partial(peer, storage=self.storage, counters=self._counters, wake=wake, clock=clock))
        return root_peer

    def poll(self) -> None:
        """Claim tasks, renew their leases and report their outcomes."""
        machine, clock, start_soon = self._machine, self._clock, self._nursery.start_soon

        def request_update() -> None:
            machine.timer.request_update(clock())
            self._wake.notify()

        def reconnected() -> None:
            self.sender.restart_uploads()
            self._statements.check()

        start_soon(self._marks.run)
        start_soon(self._progress.run, request_update)
        start_soon(
            partial(
                poll_loop,
                machine,
                self._marks,
                self.apply,
                wake=self._wake,
                clock=clock,
                stats=self._collect_stats,
                reconnected=reconnected,
            )
        )
        start_soon(partial(expire_leases, machine, self.apply, leased=self._leased, clock=clock))
        start_soon(partial(log_idle, machine, self._resources.connection, clock=clock))

    def apply(self, effects: Iterable[Effect]) -> None:
        """Carry out the state machine's decisions, and start slots as they are needed."""
        self.p2p.trust(self._machine.roots)
        self._dispatch.apply(effects)
        while self._slot_count < min(self._counters.grants.total(), self._machine.max_running):
            self._slot_count += 1
            self._nursery.start_soon(self._slots.run, self._grants)

    def execute(self, traffic: Traffic | None) -> None:
        """Prepare the slots, which run the granted tasks and pass their results to the outbox."""
        resources = self._resources
        if traffic is None:  # a limited connection is not spent on other workers
            self.p2p.inputs = InputServer(
                self._input_cache.get_file, key_id=resources.connection.member.key_id, counters=self._counters
            )
        inputs = Inputs(
            resources.connection.api,
            self._input_cache,
            lambda: self.p2p.peer,
            traffic,
            counters=self._counters,
            copies=self._copies,
            preparations=self._preparations,
            read_result=self.storage.get,
        )
        tools = ToolFactory(
            worker=resources.identity.address,
            storage=self.storage,
            max_bytes=self._settings.max_disk_bytes,
            inputs=inputs,
            applications=resources.applications,
        )
        self._slots = Slots(
            machine=self._machine,
            executors=resources.executors,
            tools=tools,
            executions=self._control.executions,
            applications=resources.applications,
            storage=self.storage,
            intake=self._intake,
            traffic=traffic,
            clock=self._clock,
        )

    def start_applications(self, traffic: Traffic | None) -> None:
        services = Services(
            settings=self._settings,
            identity=self._resources.identity,
            api=self._resources.connection.api,
            executors=self._resources.executors,
            machine=self._machine,
            apply=self.apply,
            control=self._control,
            intake=self._intake,
            counters=self._counters,
            storage=self.storage,
            input_cache=self._input_cache,
            preparations=self._preparations,
            p2p=self.p2p,
            traffic=traffic,
            wake=self._wake,
            clock=self._clock,
            nursery=self._nursery,
        )
        for application in self._resources.applications:
            application.start(services)

    def upload(self) -> None:
        """Recover the previous run's results, and upload those and the new ones."""
        resources, start_soon = self._resources, self._nursery.start_soon
        start_soon(self._copies.run, resources.connection.api, self._marks.get_era)
        resources.journal.bind_to_swarm(resources.connection.member.key_id)
        if not self._settings.keep_results:
            resources.journal.clear_accepted()
        self._recovery.recover()
        self._statements.check()
        self._marks.on_new_era = self._statements.check
        start_soon(self._statements.run)
        start_soon(self._uploads.run)

    def apply_owner_limits(self, wall: Callable[[], float]) -> tuple[Duty, Traffic | None]:
        """Enforce the owner's hours and traffic limits."""
        duty, traffic = apply_owner_limits(self._settings, self._resources, self._control, self._stack, wall=wall)
        self._nursery.start_soon(duty.run)
        return duty, traffic

    def publish_status(self, reporter: StatusReporter | None, root_peer: RootPeerWatch, duty: Duty) -> None:
        """Serve the metrics and feed the status, if they are wanted."""
        if self._settings.metrics_bind is not None:
            gossip_stats = partial(self.p2p.collect_stats, self._counters)
            self._stack.enter_context(serve_metrics(self._settings.metrics_bind, self._collect_stats, gossip_stats))
        if reporter is None:
            return
        credit = CreditWatch(self._resources.connection, self._settings.credit, self._counters)
        source = StatusSource(
            self._settings,
            self._resources,
            self._machine,
            self._counters,
            self.p2p,
            root_peer,
            clock=self._clock,
            cache=self._input_cache,
            cap=duty.cap,
            storage=self.storage,
            credit=credit,
        )
        self._nursery.start_soon(credit.run)
        reporter.read = source.read
        self._stack.callback(reporter.freeze)
        self._nursery.start_soon(partial(source.follow_earnings, is_shown=reporter.is_shown))

    def _collect_stats(self) -> Stats:
        return self._counters.stats(peers=self.p2p.peers, blocks_bytes=self.storage.total_bytes)


def _tls_context(ca_file: Path | None) -> ssl.SSLContext:
    try:
        return trust_certificates(ca_file)
    except OSError as exc:
        raise ConfigurationError(f"--ca-file {ca_file}: {exc}", hint="expected a PEM file of certificates") from exc
