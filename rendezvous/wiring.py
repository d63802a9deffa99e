"""Construction of the API server's components and their subscriptions to ledger events."""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import attrs
import msgspec
import structlog
from aiohttp import web

from rendezvous.alerts.board import Alert, Alerts
from rendezvous.alerts.node import NodeStatus
from rendezvous.alerts.watch import CLUSTER_WIDE_ALERTS, LEDGER_UNAVAILABLE, STORE_FULL, STORE_UNAVAILABLE, AlertMonitor
from rendezvous.alerts.webhook import Webhook, read_secret
from rendezvous.api.bootstrap import RootIdentity, SettingsPublisher
from rendezvous.api.dispatch.acceptance import DigestSigner, acceptor
from rendezvous.api.dispatch.event_buffer import EventStream
from rendezvous.api.dispatch.marks import Marks
from rendezvous.api.dispatch.notify import Notifier
from rendezvous.api.dispatch.poll import PollHandler
from rendezvous.api.dispatch.pusher import Pusher
from rendezvous.api.dispatch.sessions import Sessions
from rendezvous.api.dispatch.waker import Assigner, Waker
from rendezvous.api.families.steps import Families
from rendezvous.api.faults import update_fault_alerts
from rendezvous.api.http.auth import Keys, bearer, digest_of, new_invite, new_invite_secret, new_key
from rendezvous.api.http.rate_limit import Limits, RateLimiter
from rendezvous.api.http.request import Caller
from rendezvous.api.metrics import Metrics
from rendezvous.api.operator.trust import update_trust_alerts
from rendezvous.api.operator.workers import sync_remote_workers, sync_trusted_workers
from rendezvous.api.readiness import Readiness
from rendezvous.api.resources import ApiServer, get_no_price
from rendezvous.api.routes import list_routes
from rendezvous.api.services import RootParts, RunningApplications
from rendezvous.api.sockets import add_public_address
from rendezvous.api.stalls import update_stall_alerts
from rendezvous.api.versions import update_refusal_alert
from rendezvous.application import RootApplication
from rendezvous.directory import RootDirectory
from rendezvous.fleet.registry import EVICT_AFTER_S, Fleet
from rendezvous.ledger.cluster.roles import HEARTBEAT_INTERVAL_S, LeaderRole, RootInfo, SingleRoot
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.admin_ops import PutKey
from rendezvous.ledger.models.ops import LedgerEvent, SaveWorkerStatus
from rendezvous.ledger.policy.alarms import AlarmRules
from rendezvous.ledger.trust import PutTrustedInvite, ReleaseUntrusted
from rendezvous.settings import RootSettings
from rendezvous.store.inputs import InputStore
from rendezvous.store.port import Inline, RootStore
from swarm.errors import SwarmError
from swarm.model import Role
from swarm.protocol.signing import TRUSTED_INVITE_PREFIX, JoinLink, format_join_link
from swarm.wire import EthereumSettings, PeerSettings
from swarm.wire.components import Components

if TYPE_CHECKING:
    from rendezvous.api.dispatch.vouchers import Vouchers
    from rendezvous.chain.reconcile import Reconciler
    from rendezvous.peer.announce import Announcer
    from rendezvous.peer.thread import PeerThread

log = structlog.get_logger()

OPERATOR: Final = "operator"
#: Interval for saving worker state. Changes that must survive a restart are saved immediately.
SAVE_INTERVAL_S: Final = 5.0
#: Interval for loading other roots' workers, which each root saves every 5 s.
CLUSTER_SYNC_INTERVAL_S: Final = 5.0
#: Reads of up to this many rows run on the event loop. Larger ones would delay other requests.
MAX_INLINE_READ_ROWS: Final = 32
#: The invite printed at start-up is enough for a small fleet and lasts a day.
START_INVITE_USES: Final = 1_000
START_INVITE_S: Final = 86_400.0


def describe_peer(
    charter: RootIdentity, peer: PeerThread | None, *, ipfs: str | None, public_url: str | None = None
) -> Callable[[], PeerSettings | None]:
    """Return a function that gives the peer's current settings, or None while no peer is running.

    Args:
        charter: The root's identity.
        peer: The peer, if enabled.
        ipfs: The multiaddr for uploading results. If None, workers use the root's URL.
        public_url: The value of ``--public-url``, whose host may lead to the peer through a forwarded port.
    """

    def settings() -> PeerSettings | None:
        if peer is None or not peer.addrs:
            return None
        addrs = add_public_address(peer.addrs, public_url)
        # Uploads always go through the root's authenticated RPC, so Kubo's own port is never exposed.
        return PeerSettings(id=charter.peer_id, addrs=addrs, ipfs=ipfs, topic=charter.topic, closed=peer.is_closed)

    return settings


def _list_components(settings: RootSettings, charter: RootIdentity) -> Components:
    ethereum = None
    if charter.ethereum is not None and settings.rpc is not None:
        from swarm.eth.json_rpc import redact_url  # an unpaid root loads no payment code

        ethereum = msgspec.structs.replace(charter.ethereum, rpc=redact_url(settings.rpc))
    return Components(topic=charter.topic if settings.p2p else None, kubo=settings.ipfs, ethereum=ethereum)


def charter_of(settings: RootSettings, directory: RootDirectory, *, shared: bool) -> RootIdentity:
    """Build the root's identity and fixed configuration.

    Args:
        settings: The root's settings.
        directory: The root's data directory.
        shared: Whether other roots with the same swarm key may use the ledger.
    """
    return RootIdentity(
        seed=directory.seed,
        name=directory.swarm.name,
        network_id=directory.swarm.network_id,
        admission=settings.effective_admission,
        root_urls=(settings.url,),
        local_urls=settings.local_urls,
        self_certified=settings.is_self_certified,
        allowed=frozenset(settings.allow),
        signature_agent=settings.signature_agent,
        signature_agent_form=settings.signature_agent_form,
        peer_seed=directory.own_seed() if shared else None,
    )


async def build_server(
    settings: RootSettings,
    applications: Sequence[RootApplication],
    *,
    directory: RootDirectory,
    charter: RootIdentity,
    peer: Callable[[], PeerSettings | None],
    ledger: Ledger,
    store: RootStore,
    stop: asyncio.Event,
    reconciler: Reconciler | None = None,
    signer: DigestSigner | None = None,
    about: tuple[str, ...] = (),
) -> ApiServer:
    """Assemble the API server and load the known workers from the ledger."""
    metrics = Metrics()
    rng = random.Random()  # noqa: S311 -- only spreads out wake-ups

    fleet = Fleet(clock=time.monotonic, ledger=ledger)
    ledger.is_cut_off = fleet.is_silent
    await ledger.call(ReleaseUntrusted())
    fleet.set_trusted(await ledger.read(lambda reader: reader.trusted_addresses()))
    fleet.load(await ledger.read(lambda reader: reader.workers(seen_since=ledger.now() - EVICT_AFTER_S)))
    alerts = Alerts(wall=ledger.now) if reconciler is None else reconciler.alerts
    readiness = Readiness(ledger, clock=time.monotonic)
    monitor = AlertMonitor(
        alerts,
        ledger,
        AlarmRules(
            success=settings.alert_success,
            queue_age_s=settings.alert_queue_age,
            expiries=settings.alert_expiries,
            blocks=settings.alert_blocks,
        ),
        outages={
            STORE_FULL: store.outage,
            STORE_UNAVAILABLE: store.unreachable_reason,
            LEDGER_UNAVAILABLE: readiness.outage,
        },
    )
    publisher = SettingsPublisher(charter, peer=peer, clock=time.time, cluster_roots=ledger.cluster.roots)
    # The programs of a local swarm have their own rate limits, which the ledger applies.
    ledger.programs.are_separated = settings.local and not settings.is_shared
    inputs = InputStore(ledger, store, charter.seed)
    parts = RootParts(
        settings=settings,
        directory=directory,
        identity=charter,
        ledger=ledger,
        store=store,
        inputs=inputs,
        fleet=fleet,
        metrics=metrics,
        alerts=alerts,
    )
    apps = RunningApplications([*filter(None, (application.create_services(parts) for application in applications))])
    families = Families(ledger, apps)
    assigns = settings.mode == "assign"
    pusher = Pusher(
        ledger=ledger,
        fleet=fleet,
        metrics=metrics,
        families=families,
        rng=rng,
        pushes_to_all=assigns,
    )
    waker = (
        Assigner(ledger, fleet, metrics, rng=rng, pusher=pusher) if assigns else Waker(ledger, fleet, metrics, rng=rng)
    )
    server = ApiServer(
        ledger=ledger,
        store=store,
        apps=apps,
        families=families,
        routes=list_routes(applications),
        pusher=pusher,
        waker=waker,
        fleet=fleet,
        keys=Keys(ledger, clock=time.monotonic),
        publisher=publisher,
        components=_list_components(settings, charter),
        inputs=inputs,
        polls=PollHandler(
            ledger=ledger,
            store=store,
            fleet=fleet,
            metrics=metrics,
            families=families,
            on_free_slots=waker.schedule_round,
            pushes=waker.pushes,
            roots=publisher.roots,
            network_id=charter.network_id,
            vouchers=await _create_vouchers(ledger, signer, charter.ethereum),
            marks=None if directory.swarm.is_inspection else Marks(ledger, charter.seed),
        ),
        stream=EventStream(await ledger.read(lambda reader: reader.last_event_id())),
        sessions=Sessions(),
        limiter=RateLimiter(Limits(), clock=time.monotonic),
        metrics=metrics,
        readiness=readiness,
        trusted_proxies=settings.trusted_proxy,
        about=about,
        has_public_status=settings.public_status,
        clock=time.monotonic,
        wall=ledger.now,
        is_stopping=stop.is_set,
        stop=stop.set,
        started_at=time.monotonic(),
        gas_price=get_no_price if reconciler is None else reconciler.fetch_gas_price,
        chain_seen=(lambda: None) if reconciler is None else reconciler.seen,
        node_status=NodeStatus if reconciler is None else reconciler.node_status,
        accept=acceptor(charter.seed, signer, charter.ethereum),
        alerts=alerts,
        watch=monitor,
        tiers=frozenset(settings.tier_shares),
    )
    return attrs.evolve(server, webhook=webhook_of(settings, server))


def attach_peer(server: ApiServer, peer: PeerThread | None) -> ApiServer:
    """Let the server's workers reach the peer through the API, and use it as a relay."""
    if peer is None:
        return server
    peer.is_member = server.fleet.has_live_peer
    return attrs.evolve(server, accept_tunnel=peer.accept_tunnel)


async def _create_vouchers(
    ledger: Ledger, signer: DigestSigner | None, ethereum: EthereumSettings | None
) -> Vouchers | None:
    """Create the voucher issuer, or return None in an unpaid swarm."""
    if signer is None or ethereum is None:
        return None
    from rendezvous.api.dispatch.vouchers import Vouchers
    from rendezvous.ledger.money.reader import MoneyReader, read_money

    payees = [channel.payee for channel in await read_money(ledger, MoneyReader.all_channels, signer.address)]
    was_restored = ledger.era > 0
    return Vouchers(ledger, signer, ethereum, payees=payees, was_restored=was_restored)


@contextlib.contextmanager
def forward_events(server: ApiServer, announcer: Announcer | None, woken: asyncio.Event) -> Iterator[None]:
    """Forward committed ledger events to sessions, event streams, alerts and gossip for the duration of the context."""
    notifier = Notifier(
        fleet=server.fleet, stream=server.stream, metrics=server.metrics, ready=server.waker.ready, tiers=server.tiers
    )
    server.waker.offers.announcer = announcer

    def listen(events: Sequence[LedgerEvent]) -> None:
        server.waker.offers.close(events)
        notifier.publish(events)
        server.watch.handle_events(events)
        if announcer is not None:
            woken.set()

    unsubscribe = server.ledger.subscribe(listen)
    try:
        yield
    finally:
        unsubscribe()


def inline_manifests(ledger: Ledger) -> Inline:
    """Return the store's lookup function for the blocks that are stored inline in the ledger."""

    async def inline(cids: Collection[str]) -> Mapping[str, bytes]:
        return await ledger.read(lambda reader: reader.inline_blocks(cids), brief=len(cids) <= MAX_INLINE_READ_ROWS)

    return inline


def is_worker(keys: Keys) -> Callable[[web.Request], Awaitable[bool]]:
    """Return the IPFS RPC's authentication check, which requires a worker key."""

    async def check(request: web.Request) -> bool:
        caller = await keys.caller(bearer(request.headers.get("Authorization")))
        return isinstance(caller, Caller) and caller.role is Role.WORKER

    return check


def webhook_of(settings: RootSettings, server: ApiServer) -> Webhook | None:
    """Create the alert webhook and subscribe it to alerts, if one is configured.

    Raises:
        ConfigurationError: The secret file cannot be read.
    """
    if settings.alert_webhook is None:
        return None
    charter = server.publisher.charter
    webhook = Webhook(
        settings.alert_webhook,
        secret=None if settings.alert_secret_file is None else read_secret(settings.alert_secret_file),
        swarm=charter.name,
        network_id=charter.network_id,
        wall=server.wall,
        rng=random.Random(),  # noqa: S311 -- only used for jitter
    )
    cluster = server.ledger.cluster

    def forward(alert: Alert, is_active: bool) -> None:
        if alert.code not in CLUSTER_WIDE_ALERTS or cluster.holds(LeaderRole.REAPER):
            webhook.enqueue(alert, is_active)

    server.alerts.subscribe(forward)
    return webhook


# ── keys and links ────────────────────────────────────────────────────────────────────────────────────────────────


async def ensure_operator_key(directory: RootDirectory, ledger: Ledger, charter: RootIdentity) -> None:
    """Create the operator key on first start, and register it if the ledger does not have it.

    Each name has only one key, so roots that share a ledger use different operator names.
    """
    key = directory.operator_key()
    if key is None:
        key = new_key(Role.OPERATOR)
        directory.save_operator_key(key)
    digest = digest_of(key)
    if await ledger.read(lambda reader: reader.key(digest)) is None:
        owner = OPERATOR if charter.peer_seed is None else f"{OPERATOR}-{charter.peer_id[-8:]}"
        await ledger.call(PutKey(digest=digest, role=Role.OPERATOR, owner=owner))


def new_trusted_invite(*, expires_in_s: float, is_compute: bool = False) -> tuple[str, PutTrustedInvite]:
    """Return the secret of an invite that confers trust, and the operation that stores its hash."""
    secret = TRUSTED_INVITE_PREFIX + new_invite_secret(is_compute=is_compute)
    return secret, PutTrustedInvite(digest=digest_of(secret), expires_in_s=expires_in_s, who=OPERATOR)


async def join_link(settings: RootSettings, charter: RootIdentity, ledger: Ledger) -> str:
    """Return a join link with a new invite."""
    secret, op = new_invite(uses=START_INVITE_USES, expires_in_s=START_INVITE_S)
    await ledger.call(op)
    link = JoinLink(url=settings.url, invite=secret, key_id=charter.key_id, self_certified=charter.self_certified)
    return format_join_link(link)


# ── worker state ────────── ───────────────────────────────────────────────────────────────────────────────────────


async def save_workers_periodically(server: ApiServer) -> None:
    """Periodically report stalled workers, save worker state and evict inactive workers, until cancelled."""
    while True:
        await asyncio.sleep(SAVE_INTERVAL_S)
        update_stall_alerts(server)
        update_refusal_alert(server)
        await update_fault_alerts(server)
        await save_workers(server)
        await sync_trusted_workers(server)
        await update_trust_alerts(server)
        server.fleet.evict_silent()
        server.polls.evict_stale()


async def save_workers(server: ApiServer) -> None:
    """Save changed worker state. If the ledger is unavailable, keep the changes for the next call."""
    unsaved = server.fleet.take_unsaved()
    if not unsaved:
        return
    try:
        await server.ledger.call(SaveWorkerStatus(seen=unsaved))
    except SwarmError as exc:
        server.fleet.mark_unsaved(unsaved)
        log.warning("workers_not_saved", error=str(exc))


# ── cluster (PostgreSQL only) ─────────────────────────── ─────────────────────────────────────────────────────────


async def register_root(ledger: Ledger, charter: RootIdentity, *, has_peer: bool, bucket: str | None = None) -> None:
    """Register this root in the cluster.

    Raises:
        ConfigurationError: This root is incompatible with the others that use the ledger.
        LedgerUnavailable: The database cannot be written.
    """
    card = RootInfo(
        id=charter.peer_id,
        key_id=charter.key_id,
        network_id=charter.network_id,
        url=charter.root_urls[0],
        peer_id=charter.peer_id if has_peer else None,
        stores=(bucket,) if bucket else charter.stores,
    )
    await asyncio.to_thread(ledger.cluster.join, card)


async def follow_cluster(server: ApiServer, peer: PeerThread | None) -> None:
    """Track the other roots and their workers until cancelled."""
    if isinstance(server.ledger.cluster, SingleRoot):
        return
    known_roots: tuple[str, ...] = ()
    synced_at = time.monotonic()
    while True:
        await asyncio.sleep(HEARTBEAT_INTERVAL_S)
        roots = server.publisher.roots()
        if roots != known_roots:
            known_roots = roots
            log.info("roots_changed", doors=server.publisher.root_urls())
            if peer is not None:
                peer.trust(frozenset(roots))
        if time.monotonic() - synced_at >= CLUSTER_SYNC_INTERVAL_S:
            synced_at = time.monotonic()
            await sync_remote_workers(server)
