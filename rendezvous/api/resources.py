"""The resources shared by all request handlers. ``rendezvous.root`` opens them."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, Protocol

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
from rendezvous.api.dispatch.sessions import Sessions
from rendezvous.api.dispatch.waker import Waker
from rendezvous.api.http.auth import Keys
from rendezvous.api.http.rate_limit import Network, RateLimiter, client_address
from rendezvous.api.http.uploads import PendingUploads
from rendezvous.api.metrics import Metrics, Values
from rendezvous.api.money import MoneyReports
from rendezvous.api.public_summary import PublicStatus
from rendezvous.api.readiness import Readiness
from rendezvous.api.throughput import ThroughputMeter
from rendezvous.apps.crawler.api.crawl_delay import CrawlDelays
from rendezvous.apps.crawler.api.key_directory import KeyDirectory
from rendezvous.apps.crawler.spot_checks import SpotChecks
from rendezvous.apps.functions.api.live_output import LiveBuffers
from rendezvous.fleet.registry import Fleet
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.policy.outputs import AllowedOutput
from rendezvous.store.cleanup import Cleanup
from rendezvous.store.inputs import InputStore
from rendezvous.store.port import RootStore
from rendezvous.store.space import SpaceGuard
from swarm.client.jobs.report import JobReport
from swarm.eth.gas import GasPrice
from swarm.model import Address, JobId, Refusal, Wei
from swarm.system.process.lazy import lazy_instance
from swarm.wire.components import Components

if TYPE_CHECKING:
    from rendezvous.apps.crawler.api.job_reports import JobReports
    from rendezvous.apps.crawler.logins import Logins
    from rendezvous.apps.crawler.preview import Previews
    from rendezvous.apps.crawler.quality.baselines import Baselines
    from rendezvous.apps.crawler.quality.field_guard import FieldGuard
    from rendezvous.apps.crawler.robots.cache import RobotsCache

log = structlog.get_logger()

#: Cache lifetime of the ledger and store gauges.
GAUGE_TTL_S: Final = 1.0
#: Counted from the start of a report, which takes many minutes for a million results.
REPORT_TTL_S: Final = 3600.0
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
    """The API server's resources, passed to every handler.

    Args:
        clock: returns monotonic time.
        wall: returns Unix time.
        is_stopping: returns whether the root is shutting down.
        stop: starts the shutdown.
        started_at: the value of ``clock`` at startup.
        base_fee_wei: returns the current base fee, or None if there is no chain or it is unreachable.
        gas_price: returns the whole price of a transaction, or None in the same cases.
        accept: signs the acceptance of a completion.
        alerts: the active alerts.
        watch: raises alerts.
        fields: detects selectors that have stopped matching.
        tiers: the names of the configured tiers.
        chain_seen: returns the latest view of the chain, or None if there is none.
        node_status: returns the time of that view, and whether the node is unreachable.
        key_directory: publishes the request signing keys, or None if signing is off.
        previews: runs selectors on a sample page.
        checks: spot-checks results before they are accepted.
        enrolling: serializes enrolments.
        shared_gauges: caches the ledger and store gauges.
        schedules_changed: set when a schedule's due time may have changed.
        cleanup: deletes jobs and frees their disk space.
        allowed_outputs: the locations to which schedules may write.
        webhook: posts alerts, or None if there is no ``--alert-webhook``.
        uploads: holds request bodies that arrive in parts.
        descriptors: tells whether the root is short of file descriptors.
        evidence: the cache of ``reports``.
        reports: tells whether the data of jobs is complete.
        baselines: extracts the rows of an older release again for ``--since``.
        money: reports costs and earnings.
        accept_tunnel: passes a socket and the client's IP address to the peer, or is None if there is no peer.
        inputs: stores the inputs of jobs.
        tunnels: the WebSockets that carry libp2p connections.
        live_output: holds the output of running calls.
        space: keeps one job from filling the store.
        components: the topic, Kubo node and chain, for display.
        about: the paragraphs that present the project on its public pages.
        has_public_status: whether anyone may read ``public_summary``.
        public_summary: caches the swarm's progress and its contributors.
    """

    ledger: Ledger
    store: RootStore
    robots: RobotsCache
    crawl_delays: CrawlDelays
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
    base_fee_wei: Callable[[], Awaitable[Wei | None]]
    accept: Accept
    alerts: Alerts
    watch: AlertMonitor
    fields: FieldGuard
    tiers: frozenset[str]
    previews: Previews
    checks: SpotChecks
    chain_seen: Callable[[], ChainSeen | None]
    node_status: Callable[[], NodeStatus]
    gas_price: Callable[[], Awaitable[GasPrice | None]] = get_no_price
    key_directory: KeyDirectory | None = None
    enrolling: asyncio.Lock = attrs.field(factory=asyncio.Lock)
    shared_gauges: AsyncCache[Values] = attrs.field(factory=lambda: AsyncCache(ttl_s=GAUGE_TTL_S, clock=time.monotonic))
    stop: Callable[[], None] = lambda: None
    schedules_changed: asyncio.Event = attrs.field(factory=asyncio.Event)
    cleanup: Cleanup = attrs.Factory(lambda self: Cleanup(self.ledger, self.store), takes_self=True)
    allowed_outputs: tuple[AllowedOutput, ...] = ()
    webhook: Webhook | None = None
    uploads: PendingUploads = attrs.field(factory=PendingUploads)
    logins: Logins = attrs.Factory(
        lambda self: lazy_instance("rendezvous.apps.crawler.logins:Logins", self.ledger, self.robots), takes_self=True
    )
    descriptors: DescriptorReserve = attrs.field(factory=DescriptorReserve)
    evidence: AsyncCache[JobReport] = attrs.field(factory=lambda: AsyncCache(ttl_s=REPORT_TTL_S, clock=time.monotonic))
    reports: JobReports = attrs.Factory(
        lambda self: lazy_instance(
            "rendezvous.apps.crawler.api.job_reports:JobReports", self.ledger, self.store, self.fields, self.evidence
        ),
        takes_self=True,
    )
    baselines: Baselines = attrs.Factory(
        lambda self: lazy_instance("rendezvous.apps.crawler.quality.baselines:Baselines", self.ledger, self.store),
        takes_self=True,
    )
    money: MoneyReports = attrs.Factory(lambda self: MoneyReports(self.ledger, self.publisher), takes_self=True)
    throughput: ThroughputMeter = attrs.Factory(lambda self: ThroughputMeter(self.wall()), takes_self=True)
    accept_tunnel: Callable[[socket.socket, str], None] | None = None
    tunnels: Sessions = attrs.field(factory=Sessions)
    #: In a local swarm, copies that contact sites with the settings of another program, by its workers' addresses.
    by_worker: dict[Address, ApiServer] = attrs.field(factory=dict, repr=False)
    inputs: InputStore = attrs.Factory(
        lambda self: InputStore(self.ledger, self.store, self.publisher.charter.seed), takes_self=True
    )
    live_output: LiveBuffers = attrs.Factory(lambda self: LiveBuffers(self.clock), takes_self=True)
    space: SpaceGuard = attrs.Factory(
        lambda self: SpaceGuard(self.ledger, self.store, self.cleanup.refused_at), takes_self=True
    )
    components: Components = attrs.field(factory=Components)
    about: tuple[str, ...] = ()
    has_public_status: bool = False
    public_summary: AsyncCache[PublicStatus | Refusal] = attrs.Factory(
        lambda self: AsyncCache(ttl_s=PUBLIC_STATUS_TTL_S, clock=self.clock), takes_self=True
    )

    def for_worker(self, worker: WorkerRef | None) -> ApiServer:
        """Return the server that contacts sites on behalf of a worker."""
        return self if worker is None else self.by_worker.get(worker.address, self)

    async def review_job(self, job: JobId) -> None:
        """Bring a job's warnings up to date. Unlike ``fields.review``, this loads the crawler only when called."""
        await self.fields.review(job)

    def step_down(self, successor: str, *, term: int) -> None:
        """Shut down because a root with a higher term has taken over at the URL ``successor``."""
        log.error("root_replaced", successor=successor, term=term)
        self.publisher.successor = successor
        self.stop()

    def charge_address(self, request: web.BaseRequest) -> Refusal | None:
        """Count an unauthenticated request against its IP address's rate limit."""
        return self.limiter.charge_address(client_address(request, self.trusted_proxies))
