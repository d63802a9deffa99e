"""All that the door's handlers lean on, opened by ``rendezvous.root`` and passed inward as one value."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

import attrs
import structlog
from aiohttp import web

from rendezvous.acceptance import Accept
from rendezvous.alerts import Alerts
from rendezvous.alerts.fields import FieldGuard
from rendezvous.alerts.watch import Watch
from rendezvous.api.bootstrap import Site
from rendezvous.api.dispatch.crawl_delay import HostPaces
from rendezvous.api.dispatch.event_buffer import EventStream
from rendezvous.api.dispatch.poll import Turns
from rendezvous.api.dispatch.sessions import Sessions
from rendezvous.api.dispatch.spot_checks import SpotChecks
from rendezvous.api.dispatch.waker import Waker
from rendezvous.api.http.auth import Keys
from rendezvous.api.http.rate_limit import Network, RateLimiter, client_address
from rendezvous.api.key_directory import KeyDirectory
from rendezvous.api.metrics import Metrics, Values
from rendezvous.api.readiness import Readiness
from rendezvous.cache import Shared
from rendezvous.fleet import Fleet
from rendezvous.ledger.ledger import Ledger
from rendezvous.preview import Previews
from rendezvous.robots import RobotsCache
from rendezvous.store import RootStore
from swarm.model import Refusal, Wei

log = structlog.get_logger()

#: What was read of ledger and store for Prometheus is good for so long, seconds, however many ask.
GAUGES_GOOD_FOR_S: Final = 1.0


class ChainSeen(Protocol):
    """What the pay desk saw of the chain; ``rendezvous.chain.view`` has it."""

    @property
    def head(self) -> int:
        """The newest block's number."""

    @property
    def timestamp(self) -> int:
        """Its time, Unix seconds."""

    @property
    def final(self) -> int:
        """The newest final block's number; below zero where there is none."""

    @property
    def wallet_wei(self) -> Wei:
        """The paying key's ether."""

    @property
    def escrow_wei(self) -> Wei:
        """What it has in the contract."""


#: Its former name.
Robots = RobotsCache


@attrs.frozen(kw_only=True)
class Door:
    """The resources of the door.

    Args:
        clock: monotonic seconds.
        wall: Unix seconds.
        is_stopping: true once the root was told to stop.
        stop: tells it so.
        started_at: when it started, by ``clock``.
        base_fee_wei: what a unit of gas costs now; None where there is no chain, or it doesn't answer.
        accept: signs that a completion counts.
        alerts: what the operator should know now.
        watch: raises them.
        fields: notices fields that don't give any more what they gave.
        tiers: the names of the tiers that have a share of their own.
        chain_seen: what the pay desk saw last; None where there is no chain, or it wasn't seen yet.
        key_directory: publishes the keys that sign requests to sites; None where they aren't signed.
        previews: show what selectors find on a page.
        checks: looks at some results before they count.
        enrolling: held by the enrolment that is under way.
        shared_gauges: what was read for Prometheus.
        schedules_changed: set when a schedule may be due at another time than it was.
    """

    ledger: Ledger
    store: RootStore
    robots: RobotsCache
    paces: HostPaces
    waker: Waker
    fleet: Fleet
    keys: Keys
    site: Site
    turns: Turns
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
    watch: Watch
    fields: FieldGuard
    tiers: frozenset[str]
    previews: Previews
    checks: SpotChecks
    chain_seen: Callable[[], ChainSeen | None]
    key_directory: KeyDirectory | None = None
    enrolling: asyncio.Lock = attrs.field(factory=asyncio.Lock)
    shared_gauges: Shared[Values] = attrs.field(factory=lambda: Shared(for_s=GAUGES_GOOD_FOR_S, clock=time.monotonic))
    stop: Callable[[], None] = lambda: None
    schedules_changed: asyncio.Event = attrs.field(factory=asyncio.Event)

    def give_way(self, successor: str, *, term: int) -> None:
        """End: a root of a later term took our place, at this door."""
        log.error("root_replaced", successor=successor, term=term)
        self.site.successor = successor
        self.stop()

    def charge_address(self, request: web.BaseRequest) -> Refusal | None:
        """Charge a call that has no good key to the address that it comes from."""
        return self.limiter.charge_address(client_address(request, self.trusted_proxies))
