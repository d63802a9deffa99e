"""Start-up and shutdown of the root. Begin reading at ``serve``.

Start-up locks the data directory and starts the peer thread first, because importing libp2p takes most of a second. It
then opens the ledger and block store, builds the API server, listens and reports readiness.

Shutdown stops accepting connections, closes worker sessions, stops the peer, waits for requests in progress and closes
the ledger.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import hmac
import os
import socket
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import attrs
import msgspec
import structlog
from aiohttp import web

from rendezvous.about import read_about
from rendezvous.api.app import build_app
from rendezvous.api.bootstrap import RootIdentity
from rendezvous.api.descriptors import WANTED_DESCRIPTORS
from rendezvous.api.http.client_errors import silence_client_errors
from rendezvous.api.http.protocol import ApiRunner
from rendezvous.api.http.tls_site import require_https
from rendezvous.api.ipfs_access import serve_ipfs_rpc
from rendezvous.api.payments_off import hold_unfunded_tasks, watch_owed_rewards
from rendezvous.api.resources import ApiServer
from rendezvous.api.sockets import claim_bind, list_peer_addresses, listen, peer_port, rpc_multiaddr
from rendezvous.api.tls import create_tls_contexts
from rendezvous.application import RootApplication
from rendezvous.dashboard.app import add_dashboard
from rendezvous.directory import RootDirectory, find_directory, open_directory
from rendezvous.fleet.pending_offers import RESERVED_S
from rendezvous.fleet.registry import Fleet
from rendezvous.ledger.db.engine import is_shared
from rendezvous.ledger.disk import find_disk
from rendezvous.ledger.ledger import Ledger, open_ledger
from rendezvous.ledger.new_start import MarkNewStart
from rendezvous.ledger.policy.outputs import AllowedOutput
from rendezvous.ledger.policy.rate_limit import HOST_BURST
from rendezvous.ledger.sampler import sample_progress
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.shared_rate_limit import open_shared_rate_limiter
from rendezvous.operations.address_watch import AddressWatch
from rendezvous.operations.recovery.failover import notify_former_root, publish_root_record
from rendezvous.operations.recovery.new_start import watch_new_start
from rendezvous.operations.recovery.watch import follow_recoveries
from rendezvous.operations.schedules.runner import Scheduler
from rendezvous.settings import RootSettings
from rendezvous.store.collect import collect_from, has_lost_ledger
from rendezvous.store.configured import open_configured_store
from rendezvous.store.copies import copy_manifests, wake_on_completion
from rendezvous.store.kubo import KuboStore
from rendezvous.store.lost import LostBlocks
from rendezvous.store.port import RootStore
from rendezvous.store.s3 import S3Store
from rendezvous.store.when_full import free_when_full
from rendezvous.wiring import (
    attach_peer,
    build_server,
    charter_of,
    describe_peer,
    ensure_operator_key,
    follow_cluster,
    forward_events,
    inline_manifests,
    is_worker,
    join_link,
    register_root,
    save_workers,
    save_workers_periodically,
)
from swarm import __version__
from swarm.errors import ConfigurationError, SwarmError
from swarm.protocol.agent import user_agent
from swarm.system.net.bind import is_loopback_only
from swarm.system.process.descriptors import raise_descriptor_limit
from swarm.wire import PeerSettings
from swarm.wire.components import Components

if TYPE_CHECKING:  # a root imports only the features that it uses
    from rendezvous.chain.keys import LocalSigner
    from rendezvous.chain.reconcile import ChainSettings, Reconciler
    from rendezvous.chain.view import OutboxRules
    from rendezvous.operations.intake import Intake
    from rendezvous.peer.announce import Announcer
    from rendezvous.peer.thread import PeerThread
    from swarm.peer.config import Advertised

log = structlog.get_logger()

#: Time allowed for requests in progress to finish at shutdown.
SHUTDOWN_TIMEOUT_S: Final = 2.0
#: Timeout for idle connections, including those that never send a request.
KEEPALIVE_S: Final = 75.0
#: Time spent draining a rejected request's body, so that the client receives the response.
LINGER_S: Final = 2.0
#: Wei per gwei.
GWEI: Final = 10**9


class Ready(msgspec.Struct, frozen=True):
    """Connection details of a started root, as written to ``--ready-file``. ``door`` is the root's URL."""

    door: str
    peer_id: str | None
    operator_key_file: str
    join_link: str
    #: The URL for commands on the root's machine.
    local_url: str | None = None
    components: Components = Components()
    version: str = __version__


@attrs.frozen(kw_only=True)
class RootResources:
    """A root whose resources are open, but which is not listening yet."""

    settings: RootSettings
    directory: RootDirectory
    charter: RootIdentity
    server: ApiServer
    app: web.Application
    peer: PeerThread | None
    #: The payment reconciler, or None in an unpaid swarm.
    reconciler: Reconciler | None = None
    #: The source of gossip messages, or None without a peer.
    announcer: Announcer | None = None


async def serve(
    settings: RootSettings,
    applications: Sequence[RootApplication],
    *,
    ready: Callable[[Ready], None],
    stop: asyncio.Event,
    watch: Callable[[Fleet], Coroutine[Any, Any, None]] | None = None,
    beside: Callable[[RootResources], contextlib.AbstractAsyncContextManager[None]] | None = None,
) -> None:
    """Run a root until ``stop`` is set.

    Args:
        settings: The root's settings.
        applications: The applications to run, such as those of ``rendezvous.apps.table``.
        ready: Called once the API is accepting requests.
        stop: Set to request a shutdown.
        watch: Runs after ``ready`` until the shutdown begins, to observe the workers.
        beside: Returns a context that lasts for as long as the root's resources, such as a further server.

    Raises:
        ConfigurationError: The settings are invalid, or a root restored from a backup has replaced this one.
        LedgerUnavailable: The database is unreachable at start-up.
    """
    silence_client_errors()
    raise_descriptor_limit(WANTED_DESCRIPTORS)
    settings, reserved_socket = claim_bind(settings)
    async with contextlib.AsyncExitStack() as stack:
        if reserved_socket is not None:
            stack.enter_context(reserved_socket)
        root = await stack.enter_async_context(open_root(settings, applications, stop=stop))
        if root.peer is not None:
            await root.peer.ready()
        if beside is not None:
            await stack.enter_async_context(beside(root))
        tls = create_tls_contexts(settings, root.directory)
        if tls.https is not None:
            root.app.middlewares.insert(0, require_https(settings.url))
        runner = ApiRunner(
            root.app,
            access_log=None,
            shutdown_timeout=SHUTDOWN_TIMEOUT_S,
            keepalive_timeout=KEEPALIVE_S,
            lingering_time=LINGER_S,
        )
        await runner.setup()
        try:
            if settings.metrics_bind is not None:
                from rendezvous.api.metrics_server import serve_metrics

                await stack.enter_async_context(
                    serve_metrics(root.server, settings.metrics_bind.host, settings.metrics_bind.port)
                )
            await listen(settings, runner, reserved_socket, tls)
            addresses = AddressWatch(settings, runner, tls, partial(_announce_urls, root))
            await addresses.check()
            ready(await _ready_info(root))
            if settings.local:
                from rendezvous.operations.local import ProgramServer

                await ProgramServer(root.server, settings).start()
            log.info("root_started", door=settings.url, admission=root.charter.admission, p2p=settings.p2p)
            async with _run_in_background(addresses.run(), *([watch(root.server.fleet)] if watch else [])):
                await stop.wait()
            log.info("root_stopping")
            for site in runner.sites:
                await site.stop()
            root.server.stream.wake()
            await asyncio.gather(root.server.sessions.close_all(), root.server.tunnels.close_all())
            if root.peer is not None:
                await root.peer.stop()
        finally:
            await runner.cleanup()
    log.info("root_stopped")
    if root.server.publisher.successor is not None:
        raise ConfigurationError(
            f"this root has been replaced by one restored from a backup, at {root.server.publisher.successor}",
            hint="workers and requesters now use that root; to switch back, back up this root and restore it",
        )


@contextlib.asynccontextmanager
async def open_root(
    settings: RootSettings, applications: Sequence[RootApplication], *, stop: asyncio.Event
) -> AsyncIterator[RootResources]:
    """Open the root's resources and build the API server, without listening.

    Leaving the context stops the background tasks and the peer, closes the store and the ledger, and unlocks the
    directory.

    Raises:
        ConfigurationError: The settings conflict, or the directory is unusable.
        LedgerUnavailable: The database is unreachable.
        QueueUnreachable: The Redis server for ``--intake`` or ``--pacing`` is unreachable.
    """
    settings.check()
    _check_allowed_outputs(settings.allow_output, data=settings.data)
    about = read_about(settings.about)
    async with contextlib.AsyncExitStack() as stack:
        start = _open_data_directory(stack, settings, applications)
        start.about = about
        _start_peer(stack, start)
        ledger = await _open_ledger(stack, start)
        await _open_payments(stack, start, ledger)
        store = await _open_store(stack, start, ledger)
        server = await _open_api_server(stack, start, ledger, store, stop=stop)
        intakes = await _open_intakes(stack, start, server)
        app = _build_web_app(server, start.peer_settings)
        announcer = await _start_services(stack, start, server, intakes)
        stack.callback(ledger.begin_shutdown)  # runs before the final saves
        yield RootResources(
            settings=start.settings,
            directory=start.directory,
            charter=start.identity,
            server=server,
            app=app,
            peer=start.peer,
            reconciler=start.reconciler,
            announcer=announcer,
        )


@attrs.define(kw_only=True)
class _StartUp:
    """The state that the stages of ``open_root`` build up."""

    settings: RootSettings
    applications: Sequence[RootApplication]
    directory: RootDirectory
    ledger_location: str
    identity: RootIdentity
    signer: LocalSigner | None
    about: tuple[str, ...] = ()
    peer: PeerThread | None = None
    peer_settings: Callable[[], PeerSettings | None] = lambda: None
    reconciler: Reconciler | None = None


def _check_allowed_outputs(allowed: Sequence[AllowedOutput], *, data: Path) -> None:
    """Raise ``ConfigurationError`` if requesters could write to the root's data directory."""
    for entry in allowed:
        if entry.is_directory and data.resolve().is_relative_to(os.path.realpath(entry.base_directory)):
            raise ConfigurationError(
                f"--allow-output {entry.name} contains the root's data directory", hint="allow a separate directory"
            )


def _open_data_directory(
    stack: contextlib.AsyncExitStack, settings: RootSettings, applications: Sequence[RootApplication]
) -> _StartUp:
    """Lock the data directory, and load the root's keys."""
    directory = stack.enter_context(open_directory(settings.data, name=settings.name))
    settings = _restrict_inspection(settings, directory)
    location = directory.ledger_location(settings.ledger)
    if disk := find_disk(location):
        stack.enter_context(disk.use_reserve())
    directory = directory.save(url=settings.url, name=settings.name, p2p_port=_peer_port(settings, directory))
    directory = directory.save_urls(settings.url, local_url=settings.local_url)
    identity = charter_of(settings, directory, shared=is_shared(location))
    signer = None
    if settings.rpc is not None:
        from rendezvous.chain.keys import open_signer

        settings = _with_contract(settings, directory)
        signer = open_signer(settings.chain_key or directory.wallet, settings.passphrase_file)
    elif directory.contract_file.exists() and not directory.swarm.is_inspection:
        log.warning("payments_off", hint="this root has a contract; add --rpc URL to pay rewards")
    return _StartUp(
        settings=settings,
        applications=applications,
        directory=directory,
        ledger_location=location,
        identity=identity,
        signer=signer,
    )


def _start_peer(stack: contextlib.AsyncExitStack, start: _StartUp) -> None:
    settings = start.settings
    if settings.p2p:
        start.peer = _create_peer(settings, start.directory, start.identity)
    start.peer_settings = describe_peer(
        start.identity, start.peer, ipfs=rpc_multiaddr(settings), public_url=settings.fixed_public_url
    )
    if start.peer is not None:
        start.peer.start()
        stack.push_async_callback(start.peer.stop)


async def _open_ledger(stack: contextlib.AsyncExitStack, start: _StartUp) -> Ledger:
    rate_limiter = await stack.enter_async_context(open_shared_rate_limiter(start.settings.pacing))
    ledger = await stack.enter_async_context(
        open_ledger(
            start.ledger_location,
            _ledger_settings(start.settings, start.signer, start.directory),
            hooks=[application.ledger_hooks for application in start.applications],
            shared_limiter=rate_limiter,
            checks_nonce=start.signer is not None,
            data=start.directory.path,
        )
    )
    if await ledger.read(partial(has_lost_ledger, start.directory)):
        await ledger.call(MarkNewStart())
    start.identity = attrs.evolve(start.identity, term=await ledger.read(lambda reader: reader.term()))
    return ledger


async def _open_payments(stack: contextlib.AsyncExitStack, start: _StartUp, ledger: Ledger) -> None:
    if start.signer is None:
        await hold_unfunded_tasks(ledger)
        return
    from rendezvous.chain.reconcile import open_reconciler

    start.reconciler = await stack.enter_async_context(
        open_reconciler(ledger, start.signer, _chain_settings(start.settings, start.directory))
    )
    ethereum = msgspec.structs.replace(start.reconciler.ethereum, rpc=start.settings.advertised_rpc)
    start.identity = attrs.evolve(start.identity, ethereum=ethereum)


async def _open_store(stack: contextlib.AsyncExitStack, start: _StartUp, ledger: Ledger) -> RootStore:
    """Open the store, and register the root with it in the cluster."""
    store = await stack.enter_async_context(
        open_configured_store(start.settings, start.directory, ledger.reader, inline=inline_manifests(ledger))
    )
    store = await stack.enter_async_context(free_when_full(store, partial(collect_from, store, ledger.reader)))
    if isinstance(store, KuboStore):
        await store.check_access(ledger.store_access)
    if start.peer is not None:
        store.recover = LostBlocks(store, start.peer.find_blocks, may_save=partial(_may_save_any_block, ledger)).recover
    start.identity = attrs.evolve(start.identity, stores=await store.peer_ids())
    await register_root(ledger, start.identity, has_peer=start.peer is not None, bucket=start.settings.store)
    if isinstance(store, S3Store):  # registering has shown that no running root uses another store
        await store.prepare(start.directory, ledger.reader)
    return store


async def _may_save_any_block(ledger: Ledger) -> bool:
    """Return False if a block of an unknown job may be private, and the store would publish it."""
    return not (ledger.store_access.is_public and await ledger.read(lambda reader: reader.has_trusted_only_jobs()))


async def _open_api_server(
    stack: contextlib.AsyncExitStack, start: _StartUp, ledger: Ledger, store: RootStore, *, stop: asyncio.Event
) -> ApiServer:
    start.directory = start.directory.save_ledger(start.ledger_location)
    await ensure_operator_key(start.directory, ledger, start.identity)
    server = await build_server(
        start.settings,
        start.applications,
        directory=start.directory,
        charter=start.identity,
        peer=start.peer_settings,
        ledger=ledger,
        store=store,
        stop=stop,
        reconciler=start.reconciler,
        signer=start.signer,
        about=start.about,
    )
    server = attach_peer(server, start.peer)
    for services in server.apps:
        stack.push_async_callback(services.aclose)
    stack.push_async_callback(save_workers, server)
    return server


async def _open_intakes(stack: contextlib.AsyncExitStack, start: _StartUp, server: ApiServer) -> Sequence[Intake]:
    if not start.settings.intake:
        return ()
    from rendezvous.operations.intake import open_intakes

    return await stack.enter_async_context(
        open_intakes(
            start.settings.intake,
            server.ledger,
            server.metrics,
            server.families,
            network_id=start.identity.network_id,
            paid=start.identity.ethereum is not None,
            watch=server.watch,
        )
    )


def _build_web_app(server: ApiServer, peer_settings: Callable[[], PeerSettings | None]) -> web.Application:
    app = build_app(server)
    add_dashboard(app, server)
    serve_ipfs_rpc(
        app,
        server,
        may_upload=is_worker(server.keys),
        identity=lambda: None if (info := peer_settings()) is None else (info.id, info.addrs),
    )
    return app


async def _start_services(
    stack: contextlib.AsyncExitStack, start: _StartUp, server: ApiServer, intakes: Sequence[Intake]
) -> Announcer | None:
    """Start the background services, and return the source of gossip if there is a peer."""
    settings, directory = start.settings, start.directory
    services = [
        save_workers_periodically(server),
        server.sessions.recheck(server.keys, is_making_progress=server.fleet.load_meter.is_making_progress),
        server.tunnels.recheck(server.keys),
        server.waker.run(),
        follow_cluster(server, start.peer),
        sample_progress(server.ledger),
        server.watch.run(),
    ]
    if not directory.swarm.is_inspection:
        services += _list_acting_services(start, server)
    if start.reconciler is not None:
        services += [start.reconciler.run(), start.reconciler.audit_daily(), _check_nonces(settings, server)]
    services += [intake.run() for intake in intakes]
    if settings.ipfs is not None:
        completed = asyncio.Event()
        stack.enter_context(wake_on_completion(server.ledger, completed))
        kubo = (*start.identity.stores, settings.ipfs)[0]
        services.append(copy_manifests(server.ledger, server.store, completed, file=directory.copies, kubo=kubo))
    if isinstance(server.store, KuboStore):
        services.append(server.store.watch_access(server.ledger.store_access))
    services.append(server.money.run())
    if not directory.swarm.is_inspection:
        services.append(watch_owed_rewards(server))
    announcer, woken = None, asyncio.Event()
    if start.peer is not None:
        from rendezvous.peer.announce import Announcer, announce

        services += _list_peer_services(start.peer, server, directory)
        announcer = Announcer(
            server.fleet,
            root=start.identity.peer_id,
            epoch=start.peer.epoch,
            clock=time.monotonic,
            root_url=settings.url,
            term=start.identity.term,
            head_start_s=RESERVED_S,
        )
        services.append(announce(announcer, woken, _publisher(start.peer, server)))
    # In assign mode, tasks are not announced and gossip carries only heartbeats.
    stack.enter_context(forward_events(server, None if server.waker.pushes else announcer, woken))
    await stack.enter_async_context(_run_in_background(*services))
    return announcer


def _announce_urls(root: RootResources, urls: tuple[str, ...]) -> None:
    """Publish the root's new URLs. The DHT record follows the signed settings, and mDNS follows the peer."""
    root.server.publisher.set_own_urls(urls)
    root.server.ledger.cluster.set_url(urls[0])
    if root.announcer is not None:
        root.announcer.set_root_url(urls[0])
    try:
        find_directory(root.directory.path).save_urls(urls[0], local_url=root.settings.local_url)
    except (OSError, SwarmError) as exc:
        log.warning("root_url_not_saved", reason=str(exc), todo=f"pass --url {urls[0]} to swarm-root invite")


def _restrict_inspection(settings: RootSettings, directory: RootDirectory) -> RootSettings:
    """Keep a copy that was restored with ``--inspect`` away from the swarm's peers, wallet and queues."""
    if not directory.swarm.is_inspection:
        return settings
    log.warning("inspecting_backup", without="peers, payments, intakes, schedules, deletions and the alert webhook")
    return attrs.evolve(settings, p2p=False, rpc=None, intake=())


def _list_acting_services(start: _StartUp, server: ApiServer) -> list[Coroutine[Any, Any, None]]:
    """Return the services that change jobs or contact others by themselves, which a copy for inspection omits."""
    is_paid = server.publisher.charter.ethereum is not None
    scheduler = Scheduler(server.ledger, server.families, server.alerts, server.schedules_changed, paid=is_paid)
    services = [
        server.cleanup.run(start.ledger_location, start.settings),
        server.space.run(),
        scheduler.run(),
        follow_recoveries(server, has_chain=is_paid, waits=start.settings.recovery_waits),
        watch_new_start(server),
        notify_former_root(start.directory.swarm.former, server.publisher),
    ]
    for application in start.applications:
        services += application.list_background_tasks(server)
    if server.webhook is not None:
        services.append(server.webhook.run())
    return services


def _list_peer_services(
    peer: PeerThread, server: ApiServer, directory: RootDirectory
) -> list[Coroutine[Any, Any, None]]:
    services = [publish_root_record(directory.swarm.former, peer, server)]
    if isinstance(server.store, KuboStore):
        from rendezvous.peer.kubo import stay_connected

        services.append(stay_connected(peer, server.store.identify))
    return services


async def _check_nonces(settings: RootSettings, server: ApiServer) -> None:
    from rendezvous.chain.recovery import NonceChecker
    from rendezvous.chain.rpc import open_rpc

    async with open_rpc(settings.rpc or "") as rpc:
        checker = NonceChecker(server.ledger, rpc, server.publisher.payer or "")
        await checker.run(server.alerts, on_checked=server.waker.wake_all)


def _with_contract(settings: RootSettings, directory: RootDirectory) -> RootSettings:
    resolved = settings.with_contract(None if settings.contract else directory.contract())
    if resolved.contract is None:
        raise ConfigurationError(
            "--rpc is set, but no contract has been deployed from this data directory",
            hint="pass --contract, or run swarm-root contract deploy --rpc URL",
        )
    return resolved


def _chain_settings(settings: RootSettings, directory: RootDirectory) -> ChainSettings:
    from rendezvous.chain.reconcile import ChainSettings

    return ChainSettings(
        url=settings.rpc or "",
        contract=settings.contract or "",
        holder=f"{socket.gethostname()}:{directory.path}",
        rules=_chain_rules(settings),
        idle_s=settings.rpc_interval,
    )


def _chain_rules(settings: RootSettings) -> OutboxRules:
    from rendezvous.chain.view import OutboxRules

    rules = OutboxRules(
        max_fee_wei=int(settings.max_fee * GWEI),
        max_transaction_gas_wei=settings.max_gas_per_transaction,
        max_daily_gas_wei=settings.max_gas_per_day,
    )
    if settings.finality == "finalized":
        return attrs.evolve(rules, finalized_tag=True)
    return attrs.evolve(rules, finality_blocks=settings.finality)


def _ledger_settings(settings: RootSettings, signer: LocalSigner | None, directory: RootDirectory) -> LedgerSettings:
    return LedgerSettings(
        payer=signer.address if signer is not None else None,
        host_rate_per_s=settings.host_rate,
        host_burst=max(HOST_BURST, settings.host_rate),  # allow a burst of one second's requests
        swarm_rate_per_s=settings.swarm_rate,
        swarm_burst=max(HOST_BURST, settings.swarm_rate),
        region_hours=dict(settings.region_hours),
        newcomer_budget=settings.newcomer_budget,
        tier_shares=settings.tier_shares,
        first_lease_s=settings.first_lease,
        signs_all=settings.receipts == "all",
        trusted_workers=frozenset(settings.trusted_worker),
        archive_after_s=settings.archive_after,
        recovery_waits=settings.recovery_waits,
        disk=None if settings.is_private else find_disk(directory.ledger_location(settings.ledger)),
        has_operator=not (settings.local or settings.is_private),
        agent=user_agent(settings.contact, role="root"),
        # Every root has the seed, but a copy of the ledger does not contain it.
        request_key=hmac.digest(directory.seed, b"task-swarm requests", hashlib.sha256),
    )


def _peer_port(settings: RootSettings, directory: RootDirectory) -> int | None:
    if not settings.p2p or settings.p2p_listen:
        return None
    return peer_port(settings.bind, directory.swarm.p2p_port)


def _create_peer(settings: RootSettings, directory: RootDirectory, charter: RootIdentity) -> PeerThread:
    from rendezvous.peer.thread import PeerThread
    from swarm.peer.config import PeerConfig

    listen = settings.p2p_listen or list_peer_addresses(settings, directory.swarm.p2p_port or 0)
    config = PeerConfig(
        seed=charter.peer_seed or charter.seed,
        topic=charter.topic,
        rendezvous_tag=charter.rendezvous_tag,
        listen=listen,
        roots=frozenset({charter.peer_id}),
        dht=settings.dht,
        mdns=settings.mdns and not is_loopback_only(listen),
        advertisement=_mdns_advertisement(settings, charter),
        known_peers=directory.known_peers,
        sequence_start=directory.start_epoch(now_ns=time.time_ns()),
    )
    return PeerThread(config, psk=settings.psk)


def _mdns_advertisement(settings: RootSettings, charter: RootIdentity) -> Advertised | None:
    """Describe the root for mDNS. Return None if it has ``--tls-cert`` but no public URL to match it."""
    from swarm.peer.config import Advertised

    lacks_public_url = settings.lacks_public_url
    if lacks_public_url and settings.tls_cert is not None:
        return None
    return Advertised(
        name=charter.name,
        key_id=charter.key_id,
        port=settings.bind.port,
        url=None if lacks_public_url or (settings.follows_address and settings.tls_cert is None) else settings.url,
        by_invite=charter.admission != "open",
        tls=settings.is_self_certified,
    )


def _publisher(peer: PeerThread, server: ApiServer) -> Callable[[bytes], None]:
    def publish(message: bytes) -> None:
        server.metrics.count("swarm_announcements_total")
        peer.publish(message)

    return publish


async def _ready_info(root: RootResources) -> Ready:
    return Ready(
        door=root.settings.url,
        peer_id=root.charter.peer_id if root.peer is not None else None,
        operator_key_file=str(root.directory.operator_key_file),
        join_link=await join_link(root.settings, root.charter, root.server.ledger),
        local_url=root.settings.local_url,
        components=root.server.components,
    )


@contextlib.asynccontextmanager
async def _run_in_background(*services: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run services for the duration of the context. If one fails, its exception propagates."""
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(service) for service in services]
            try:
                yield
            finally:
                for task in tasks:
                    task.cancel()
    except BaseExceptionGroup as exc:
        if len(exc.exceptions) == 1:  # the task group is an implementation detail
            raise exc.exceptions[0] from None
        raise
