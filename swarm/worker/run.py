"""The worker's main flow: receive offers, claim, execute, triage, upload and report.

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
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

import structlog
import trio

import swarm
from swarm.api.client import open_api_client
from swarm.content.calls import CODE_KIND
from swarm.errors import ConfigurationError
from swarm.executors.base import Executor
from swarm.executors.families import get_family
from swarm.executors.registry import BUILT_IN, Executors
from swarm.formatting.terminal import escape_line
from swarm.net.byte_counts import ByteCounter
from swarm.net.certificates import trust_certificates
from swarm.net.counted_sockets import count_bytes
from swarm.process.logs import configure_fallback
from swarm.process.platform import boottime
from swarm.protocol.identity import Identity
from swarm.protocol.poll import Grant, Stats
from swarm.protocol.signing import JoinLink
from swarm.storage.blocks import BlockStore
from swarm.web.guard import Guard
from swarm.worker.copies import JobCopies
from swarm.worker.dispatch import Counters, Dispatch
from swarm.worker.duty import apply_owner_limits
from swarm.worker.execute import execute
from swarm.worker.functions import find_children, open_executors
from swarm.worker.hello import build_full_hello, hello_of
from swarm.worker.idle_jobs import IdleJobReporter
from swarm.worker.inputs.service import Inputs, open_cache
from swarm.worker.inputs.sharing import InputServer
from swarm.worker.introductions import run_introduced_peer
from swarm.worker.leasing.concurrency import resolve_concurrency
from swarm.worker.leasing.effects import Effect
from swarm.worker.leasing.executions import Executions
from swarm.worker.leasing.limiter import RequestLimiter
from swarm.worker.leasing.poll import expire_leases, handle_pushes, poll_loop
from swarm.worker.leasing.shutdown import drain_on_stop
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.marks import MARK_FILE, MarkKeeper
from swarm.worker.metrics import serve_metrics
from swarm.worker.network_check import NetworkCheck, probe_host
from swarm.worker.notices import log_idle, print_joined
from swarm.worker.outbox.ipfs_address import open_uploader, send_blocks, send_bundle
from swarm.worker.outbox.journal import open_journal
from swarm.worker.outbox.storage import Storage
from swarm.worker.outbox.upload import Uploads, referenced_cids
from swarm.worker.p2p import PeerHandle, find_root_urls, report_addresses, run_peer
from swarm.worker.payee import Payee
from swarm.worker.preparations import PreparationReporter, Preparations
from swarm.worker.rendering import open_shared_browser
from swarm.worker.resources import Resources
from swarm.worker.root_peer import RootPeerWatch
from swarm.worker.settings import PAUSE_FILE, WorkerSettings
from swarm.worker.signing_key import keep_published
from swarm.worker.site_check import SiteCheck
from swarm.worker.statement import Statements
from swarm.worker.status import StatusReporter
from swarm.worker.status_source import StatusSource
from swarm.worker.tools import cache_robots_rules, fetcher_for, tools_for
from swarm.worker.traffic import find_oversized, take_within_cap
from swarm.worker.triage import Triage
from swarm.worker.wage import leave_underpaid_jobs
from swarm.worker.wake import Wake

if TYPE_CHECKING:
    from swarm.api.client import ApiClient
    from swarm.crawler.parsing.parser_client import ParserProcess
    from swarm.worker.code.executor import CodeExecutor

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
    *,
    stops: trio.MemoryReceiveChannel[signal.Signals | None],
    executors: Mapping[str, Executor] | None = None,
    say: Callable[[str], None] = lambda _: None,
    started: Callable[[], None] = lambda: None,
    parser_process: ParserProcess | None = None,
    reporter: StatusReporter | None = None,
    on_joined: Callable[[], None] | None = None,
) -> None:
    """Join a swarm and process tasks until stopped.

    Args:
        settings: the worker's settings.
        link: the swarm's join link.
        identity: the identity from the locked data directory.
        stops: receives the signal of each stop request, or None. The first drains, and the second releases all tasks.
        executors: executors that take precedence over the installed ones.
        say: prints a status line.
        started: called once the worker is running and handles stop requests.
        parser_process: a parser that the caller has already started.
        reporter: publishes the worker's status.
        on_joined: if given, the worker calls it once it has joined, and returns without taking a task.

    Raises:
        ApiUnreachable: no root responded on the first start.
        ApiError: the swarm does not admit this worker, or has revoked it.
        UntrustedSettings: the root's key is not the trusted one.
        ConfigurationError: a setting is invalid.
    """
    rng = random.Random()  # noqa: S311 -- only used for jitter
    tls = _tls_context(settings.ca_file)
    # No fsync, as in the journal: tasks lost in a power failure are executed again.
    blocks = BlockStore(identity.directory / BLOCKS_DIRECTORY, max_bytes=settings.max_disk_bytes, sync=False)
    byte_counter = ByteCounter()
    async with (
        count_bytes(byte_counter),
        _open_allowed_executors(settings, link, executors, say=say) as kinds,
        open_journal(identity.directory / JOURNAL_FILE if settings.journal else None, clock=time.time) as journal,
        open_api_client(
            link,
            identity,
            hello_of(settings, identity, kinds),
            directory=identity.directory,
            payout=settings.payout,
            tls=tls,
            rng=rng,
            find=partial(find_root_urls, settings, identity, root_url=link.url),
        ) as api,
        fetcher_for(settings, identity, api) as fetcher,
        _open_parser(settings, parser_process) as parser,
        open_shared_browser(settings, fetcher) as browser,
        trio.open_nursery() as notices,
    ):
        if on_joined is not None:
            await api.wait_joined()
            say(f'Joined "{escape_line(api.settings.swarm.name)}" at {api.url}.')
            on_joined()
            blocks.close()
            return
        if reporter is None or not reporter.is_shown:
            notices.start_soon(partial(print_joined, api, settings, identity, link_url=link.url, say=say))
        notices.start_soon(keep_published, identity, api)
        means = Resources(
            identity=identity,
            api=api,
            journal=journal,
            blocks=blocks,
            executors=kinds,
            fetch=fetcher.get,
            learn=partial(cache_robots_rules, fetcher),
            sitemaps=fetcher.sitemaps,
            parser=parser,
            open_uploader=partial(open_uploader, api),
            send_blocks=partial(send_blocks, api),
            send_bundle=partial(send_bundle, api),
            rng=rng,
            on_announcement=api.on_announcement,
            save_cookies=api.save_cookies,
            send_statement=api.send_statement,
            foreign_url=lambda: api.foreign_url,
            fetch_earnings=api.fetch_earnings,
            reserve_space=api.reserve_space,
            list_deleted_jobs=api.list_deleted_jobs,
            get_session=api.get_login_session,
            browser=browser,
            byte_counter=byte_counter,
            is_paused=partial(os.path.exists, identity.directory / PAUSE_FILE),
            network=NetworkCheck(
                partial(
                    probe_host, Guard(allow_private=settings.allow_private, allow_unresolved=settings.allow_unresolved)
                ),
                api.robots,
            ),
        )
        await work(settings, means, stops=stops, say=say, started=started, reporter=reporter)
        notices.cancel_scope.cancel()  # these may still be waiting for a root
    blocks.close()


def _open_parser(settings: WorkerSettings, first: ParserProcess | None) -> AbstractAsyncContextManager[Any]:
    if not settings.crawl:
        configure_fallback("warning")
        return nullcontext()
    from swarm.crawler.parsing.parser import open_parser

    return open_parser(first=first)


@asynccontextmanager
async def _open_allowed_executors(
    settings: WorkerSettings, link: JoinLink, extra: Mapping[str, Executor] | None, *, say: Callable[[str], None]
) -> AsyncIterator[Executors]:
    """Yield the worker's executors. If its owner refuses crawling, leave out all that can fetch."""
    async with open_executors(settings, link, extra, say=say) as executors:
        if settings.crawl:
            yield executors
            return
        added = [kind for kind in executors if kind not in BUILT_IN]
        allowed = {kind: executors[kind] for kind in added if not get_family(executors.get(kind)).can_fetch}
        if not allowed:
            raise ConfigurationError(
                "--crawl off leaves this worker nothing to run", hint="add --tasks or --accept-code"
            )
        yield Executors({}, allowed)


async def work(
    settings: WorkerSettings,
    means: Resources,
    *,
    stops: trio.MemoryReceiveChannel[signal.Signals | None],
    say: Callable[[str], None] = lambda _: None,
    started: Callable[[], None] = lambda: None,
    clock: Callable[[], float] = boottime,
    wall: Callable[[], float] = time.time,
    reporter: StatusReporter | None = None,
) -> None:
    """Process tasks until stopped. ``clock`` times leases and ``wall`` the owner's limits; see also ``run``."""
    identity, api, journal = means.identity, means.api, means.journal
    max_owed_bytes = int(settings.max_disk_bytes * BACKLOG_SHARE)
    storage = Storage(
        means.blocks,
        owed=lambda: referenced_cids(journal),
        buffer_limit=lambda: min(MAX_BUFFERED_BYTES, max_owed_bytes) - journal.frame_bytes,
        keeps_copies=settings.keep_results,
    )
    counters, wake, leased, p2p, executions = Counters(clock), Wake(), Wake(), PeerHandle(), Executions()
    hello = build_full_hello(settings, identity, means.executors)
    machine = StateMachine(
        boot=uuid.uuid4().hex,
        hello=hello,
        instance=identity.instance,
        now=clock(),
        want_limit=None if settings.want else 0,
        concurrency=resolve_concurrency(settings, means.executors),
    )
    log.info("worker_started", worker=identity.address, instance=identity.instance, slots=hello.slots)

    children = find_children(means.executors)
    preparations = Preparations()
    progress = PreparationReporter(IdleJobReporter(api, children), preparations)
    marks = MarkKeeper(progress, identity.directory / MARK_FILE)

    def request_update() -> None:
        machine.request_update(clock())
        wake.notify()

    def era() -> int:
        return max(marks.era, api.settings.swarm.term)  # older roots have only a term, which each restore raises

    payee = Payee(settings, means, machine, wake, clock)
    send_grant, grants = trio.open_memory_channel[Grant](GRANTS_PER_SLOT * machine.max_running)

    async with (
        AsyncExitStack() as stack,
        payee.open_earnings() as earnings,
        trio.open_nursery() as disk,
        trio.open_nursery() as nursery,
    ):
        dispatch = Dispatch(
            machine, executions, journal, send_grant, counters, wake=wake, leased=leased, clock=clock, nursery=disk
        )
        payee.attach(dispatch, earnings, stack)

        input_cache = open_cache(identity.directory, settings.max_disk_bytes, means.blocks, storage)
        copies = JobCopies(identity.directory, means.blocks, storage, input_cache, journal)
        if means.list_deleted_jobs is not None:
            nursery.start_soon(copies.run, means.list_deleted_jobs, era)
        uploads = dispatch.uploads = Uploads(
            journal,
            storage,
            dispatch.hooks(),
            open_uploader=means.open_uploader,
            send_blocks=means.send_blocks,
            send_bundle=means.send_bundle,
            max_owed_bytes=max_owed_bytes,
            rng=means.rng,
            prove=payee.sign,
            provide=p2p.provide,
            term=era,
            awaits_pay=payee.awaits_pay,
            reserve_space=means.reserve_space,
            track=copies.add,
            uses_kubo=lambda: bool(api.settings.swarm.stores),
        )
        journal.bind_to_swarm(api.key_id)
        if not settings.keep_results:
            journal.clear_accepted()
        uploads.recover()
        statements = Statements(
            machine, dispatch, journal, send=means.send_statement, settings=lambda: api.settings, era=era
        )
        statements.check()
        marks.on_new_era = statements.check
        nursery.start_soon(marks.run)
        nursery.start_soon(progress.run, request_update)
        nursery.start_soon(statements.run)

        def reconnected() -> None:
            uploads.reconnected()
            statements.check()

        def stats() -> Stats:
            return counters.stats(peers=p2p.peers, blocks_bytes=storage.total_bytes)

        if settings.metrics_bind is not None:
            stack.enter_context(serve_metrics(settings.metrics_bind, stats, partial(p2p.collect_stats, counters)))

        slot_count = 0

        def apply(effects: Iterable[Effect]) -> None:
            nonlocal slot_count
            p2p.trust(machine.roots)
            dispatch.apply(effects)
            while slot_count < min(counters.grants.total(), machine.max_running):  # slots start on demand
                slot_count += 1
                nursery.start_soon(slot, grants.clone(), partial(take_within_cap, traffic, triage.take))

        def check_lease(fence: int) -> None:
            overdue = machine.check_before_fetch(fence, clock())
            if overdue:
                apply(overdue)

        duty, traffic = apply_owner_limits(
            settings,
            identity.directory,
            dispatch,
            stack,
            wall=wall,
            counter=means.byte_counter,
            measure_unsent=journal.measure_unsent,
            is_paused=means.is_paused,
            children=children,
        )
        nursery.start_soon(duty.run)
        if settings.min_wage_wei and children is not None:
            nursery.start_soon(leave_underpaid_jobs, settings.min_wage_wei, children, machine, dispatch.stall)
        limiter = RequestLimiter(machine, executions, apply, clock=clock, traffic=traffic)
        nursery.start_soon(limiter.run)
        if settings.runs_sent_code:
            from swarm.worker.code.fetching import Fetcher

            cast("CodeExecutor", means.executors[CODE_KIND]).start(
                input_cache,
                machine.withdraw_label,
                api,
                identity.address,
                traffic=traffic,
                on_received=counters.add_downloaded,
                start_soon=nursery.start_soon,
                preparations=preparations,
                fetcher=Fetcher(cast("ApiClient", api), input_cache, lambda: p2p.peer, nursery.start_soon),
            )
        if traffic is None:  # a limited connection is not spent on other workers
            p2p.inputs = InputServer(input_cache.get_file, key_id=api.key_id, on_sent=counters.add_shared)
        slot = partial(
            execute,
            find_objection=partial(find_oversized, traffic),
            executors=means.executors,
            tools=tools_for(
                means.fetch,
                means.learn,
                means.parser,
                storage,
                counters,
                worker=identity.address,
                max_bytes=settings.max_disk_bytes,
                check_lease=check_lease,
                sitemaps=means.sitemaps,
                save_cookies=means.save_cookies,
                get_session=means.get_session,
                gate_for=limiter.gate,
                browser=means.browser,
                inputs=Inputs(
                    api,
                    input_cache,
                    lambda: p2p.peer,
                    traffic,
                    counters.add_downloaded,
                    track=copies.add,
                    preparations=preparations,
                    read_result=storage.get,
                ),
                can_fetch=lambda kind: get_family(means.executors.get(kind)).can_fetch,
            ),
            versions={"swarm": swarm.__version__},
            executions=executions,
            begin=machine.started,
            discard=storage.release,
            withdraw=machine.withdraw_kind,
            clock=clock,
        )
        triage = Triage(machine, dispatch, means.network, SiteCheck(means.fetch, traffic), nursery)

        nursery.start_soon(uploads.run)
        nursery.start_soon(partial(handle_pushes, api.pushes, machine, apply, wake=wake, clock=clock))
        nursery.start_soon(
            partial(
                poll_loop,
                machine,
                marks,
                apply,
                wake=wake,
                clock=clock,
                stats=stats,
                reconnected=reconnected,
                on_response=partial(duty.end_jobs, nursery),
            )
        )
        nursery.start_soon(partial(expire_leases, machine, apply, leased=leased, clock=clock))
        nursery.start_soon(
            partial(log_idle, machine, lambda: api.connected, clock=clock, foreign_url=means.foreign_url)
        )
        root_peer = RootPeerWatch(api, p2p, settings.ca_file)
        if settings.p2p:
            nursery.start_soon(root_peer.run)
            nursery.start_soon(
                partial(run_peer, p2p, settings, means, machine, storage, counters=counters, wake=wake, clock=clock)
            )
        elif settings.agent is not None:
            opened = partial(report_addresses, machine, wake)
            nursery.start_soon(run_introduced_peer, p2p, settings.agent, identity, storage, opened)
        nursery.start_soon(payee.watch_collateral)
        if reporter is not None:
            source = StatusSource(
                settings,
                means,
                machine,
                counters,
                p2p,
                root_peer,
                clock=clock,
                children=children,
                cache=input_cache,
                cap=duty.cap,
                result_bytes=lambda: storage.total_bytes,
            )
            reporter.read = source.read
            stack.callback(reporter.freeze)
            nursery.start_soon(partial(source.follow_earnings, is_shown=reporter.is_shown))

        started()
        await drain_on_stop(stops, machine, apply, wake=wake, clock=clock, grace_s=settings.grace_s, say=say)
        p2p.leave()
        nursery.cancel_scope.cancel()
        disk.cancel_scope.deadline = trio.current_time() + FLUSH_TIMEOUT_S
    uploads.close()
    if not settings.keep_results and storage.total_bytes:
        await storage.evict()


def _tls_context(ca_file: Path | None) -> ssl.SSLContext:
    try:
        return trust_certificates(ca_file)
    except OSError as exc:
        raise ConfigurationError(f"--ca-file {ca_file}: {exc}", hint="expected a PEM file of certificates") from exc
