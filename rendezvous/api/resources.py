"""The resources shared by all request handlers. ``rendezvous.root`` opens them."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

import attrs
import structlog
from aiohttp import web

from rendezvous.alerts.board import Alerts
from rendezvous.alerts.node import NodeStatus
from rendezvous.alerts.watch import AlertMonitor
from rendezvous.alerts.webhook import Webhook
from rendezvous.api.bootstrap import SettingsPublisher
from rendezvous.api.cache import AsyncCache
from rendezvous.api.descriptors import DescriptorReserve
from rendezvous.api.dispatch.acceptance import Accept
from rendezvous.api.dispatch.event_buffer import EventStream
from rendezvous.api.dispatch.poll import PollHandler
from rendezvous.api.dispatch.pusher import Pusher
from rendezvous.api.dispatch.sessions import Sessions
from rendezvous.api.dispatch.waker import Waker
from rendezvous.api.families.steps import Families
from rendezvous.api.http.auth import Keys
from rendezvous.api.http.rate_limit import Network, RateLimiter, client_address
from rendezvous.api.http.request import Route
from rendezvous.api.http.uploads import PendingUploads
from rendezvous.api.metrics import Metrics, Values
from rendezvous.api.money import MoneyReports
from rendezvous.api.public_summary import PublicStatus
from rendezvous.api.readiness import Readiness
from rendezvous.api.services import RunningApplications
from rendezvous.api.throughput import ThroughputMeter
from rendezvous.fleet.registry import Fleet
from rendezvous.ledger.ledger import Ledger
from rendezvous.store.cleanup import Cleanup
from rendezvous.store.inputs import InputStore
from rendezvous.store.port import RootStore
from rendezvous.store.space import SpaceGuard
from swarm.eth.gas import GasPrice
from swarm.model import Refusal, Wei
from swarm.wire.components import Components

log = structlog.get_logger()

#: Cache lifetime of the ledger and store gauges.
GAUGE_TTL_S: Final = 1.0
PUBLIC_STATUS_TTL_S: Final = 60.0


class ChainSeen(Protocol):
    """The reconciler's latest view of the chain, implemented in ``rendezvous.chain.view``."""

    @property
    def head(self) -> int:
        """The number of the latest block."""

    @property
    def timestamp(self) -> int:
        """The Unix timestamp of the latest block."""

    @property
    def final(self) -> int:
        """The number of the latest final block, or a negative number if there is none."""

    @property
    def wallet_wei(self) -> Wei:
        """The payer's wallet balance."""

    @property
    def escrow_wei(self) -> Wei:
        """The payer's balance in the escrow contract."""


async def get_no_price() -> None:
    """Return None, because an unpaid swarm has no gas price."""


@attrs.frozen(kw_only=True)
class ApiServer:
    """The core's services, which are passed to every handler.

    Args:
        apps: the applications' own services.
        families: runs the steps that depend on the family of a task.
        routes: the endpoints of the core and of the applications.
        pusher: stores submissions, and grants their tasks at once if it can.
        clock: returns monotonic time.
        wall: returns Unix time.
        is_stopping: returns whether the root is shutting down.
        stop: starts the shutdown.
        started_at: the value of ``clock`` at startup.
        gas_price: returns the whole price of a transaction, or None if there is no chain or it is unreachable.
        accept: signs the acceptance of a completion.
        alerts: the active alerts.
        watch: raises alerts.
        tiers: the names of the configured tiers.
        chain_seen: returns the latest view of the chain, or None if there is none.
        node_status: returns the time of that view, and whether the node is unreachable.
        enrolling: serializes enrolments.
        shared_gauges: caches the ledger and store gauges.
        schedules_changed: set when a schedule's due time may have changed.
        cleanup: deletes jobs and frees their disk space.
        webhook: posts alerts, or None if there is no ``--alert-webhook``.
        uploads: holds request bodies that arrive in parts.
        descriptors: tells whether the root is short of file descriptors.
        money: reports costs and earnings.
        accept_tunnel: passes a socket and the client's IP address to the peer, or is None if there is no peer.
        inputs: stores the inputs of jobs.
        tunnels: the WebSockets that carry libp2p connections.
        space: keeps one job from filling the store.
        components: the topic, Kubo node and chain, for display.
        about: the paragraphs that present the project on its public pages.
        has_public_status: whether anyone may read ``public_summary``.
        public_summary: caches the swarm's progress and its contributors.
    """

    ledger: Ledger
    store: RootStore
    inputs: InputStore
    apps: RunningApplications
    families: Families
    routes: tuple[Route, ...]
    pusher: Pusher
    waker: Waker
    fleet: Fleet
    keys: Keys
    publisher: SettingsPublisher
    polls: PollHandler
    stream: EventStream
    sessions: Sessions
    limiter: RateLimiter
    metrics: Metrics
    readiness: Readiness
    trusted_proxies: tuple[Network, ...]
    clock: Callable[[], float]
    wall: Callable[[], float]
    is_stopping: Callable[[], bool]
    started_at: float
    accept: Accept
    alerts: Alerts
    watch: AlertMonitor
    tiers: frozenset[str]
    chain_seen: Callable[[], ChainSeen | None]
    node_status: Callable[[], NodeStatus]
    gas_price: Callable[[], Awaitable[GasPrice | None]] = get_no_price
    enrolling: asyncio.Lock = attrs.field(factory=asyncio.Lock)
    shared_gauges: AsyncCache[Values] = attrs.field(factory=lambda: AsyncCache(ttl_s=GAUGE_TTL_S, clock=time.monotonic))
    stop: Callable[[], None] = lambda: None
    schedules_changed: asyncio.Event = attrs.field(factory=asyncio.Event)
    cleanup: Cleanup = attrs.Factory(lambda self: Cleanup(self.ledger, self.store), takes_self=True)
    webhook: Webhook | None = None
    uploads: PendingUploads = attrs.field(factory=PendingUploads)
    descriptors: DescriptorReserve = attrs.field(factory=DescriptorReserve)
    money: MoneyReports = attrs.Factory(lambda self: MoneyReports(self.ledger, self.publisher), takes_self=True)
    throughput: ThroughputMeter = attrs.Factory(lambda self: ThroughputMeter(self.wall()), takes_self=True)
    accept_tunnel: Callable[[socket.socket, str], None] | None = None
    tunnels: Sessions = attrs.field(factory=Sessions)
    space: SpaceGuard = attrs.Factory(
        lambda self: SpaceGuard(self.ledger, self.store, self.cleanup.refused_at), takes_self=True
    )
    components: Components = attrs.field(factory=Components)
    about: tuple[str, ...] = ()
    has_public_status: bool = False
    public_summary: AsyncCache[PublicStatus | Refusal] = attrs.Factory(
        lambda self: AsyncCache(ttl_s=PUBLIC_STATUS_TTL_S, clock=self.clock), takes_self=True
    )

    def step_down(self, successor: str, *, term: int) -> None:
        """Shut down because a root with a higher term has taken over at the URL ``successor``."""
        log.error("root_replaced", successor=successor, term=term)
        self.publisher.successor = successor
        self.stop()

    def charge_address(self, request: web.BaseRequest) -> Refusal | None:
        """Count an unauthenticated request against its IP address's rate limit."""
        return self.limiter.charge_address(client_address(request, self.trusted_proxies))
