"""The crawler's state in a running root.

Most services are imported and created on first use, so that a root that runs only functions starts faster.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Final

from rendezvous.api.families.base import Family
from rendezvous.api.services import ApplicationServices, RootParts
from rendezvous.apps.crawler.api.crawl_delay import CrawlDelays
from rendezvous.apps.crawler.api.key_directory import KeyDirectory
from rendezvous.apps.crawler.outputs import check_output
from rendezvous.apps.crawler.robots import MAX_WAIT_S
from rendezvous.apps.crawler.robots.outages import Outages
from rendezvous.apps.crawler.robots.store import RobotsStore
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.ledger.policy.families import PAGE, FamilyRules
from rendezvous.ledger.reader import LedgerReader
from rendezvous.settings import RootSettings
from swarm.apps.crawler.web.signature import RequestSigner, signer_for
from swarm.errors import LedgerUnavailable
from swarm.model import CRAWL_KIND, Address, JobId
from swarm.protocol.agent import trusted_cas, user_agent
from swarm.protocol.deliveries import ScheduleOutput
from swarm.protocol.membership import Program
from swarm.wire.tasks import NO_HOST

if TYPE_CHECKING:
    from rendezvous.apps.crawler.api.job_reports import JobReports
    from rendezvous.apps.crawler.logins import Logins
    from rendezvous.apps.crawler.preview import Previews
    from rendezvous.apps.crawler.quality.field_guard import FieldGuard
    from rendezvous.apps.crawler.robots.cache import RobotsCache
    from rendezvous.apps.crawler.spot_checks import SpotChecks


class SiteClients:
    """The services that contact sites, with the settings of the root or of one program in a local swarm."""

    def __init__(
        self, ledger: Ledger, settings: RootSettings | Program, signer: RequestSigner | None, outages: Outages | None
    ) -> None:
        self._ledger: Final = ledger
        self._settings: Final = settings
        self._signer: Final = signer
        self._outages: Final = outages
        self._tls: Final = trusted_cas(Path(settings.site_ca_file) if settings.site_ca_file else None)
        self._store: Final = RobotsStore(ledger)

    @cached_property
    def robots(self) -> RobotsCache:
        from rendezvous.apps.crawler.robots.cache import RobotsCache

        return RobotsCache(
            agent=user_agent(self._settings.contact, role="root"),
            tls=self._tls,
            allow_private=self._settings.allow_private,
            allow_unresolved=self._settings.allow_unresolved,
            answer_within_s=MAX_WAIT_S,
            outages=self._outages,
            store=self._store,
            signer=self._signer,
        )

    @cached_property
    def logins(self) -> Logins:
        from rendezvous.apps.crawler.logins import Logins

        return Logins(self._ledger, self.robots)


class CrawlerServices(ApplicationServices):
    """The crawler's services."""

    name = "crawler"

    def __init__(self, root: RootParts) -> None:
        settings = root.settings
        self._root: Final = root
        self._parsers: Final = contextlib.AsyncExitStack()
        self._signer: RequestSigner | None = None
        #: Publishes the request signing keys, unless signing is off.
        self.key_directory: KeyDirectory | None = None
        if settings.signature_agent is not None:
            self._signer = signer_for(root.identity.seed, settings.signature_agent, settings.signature_agent_form)
            self.key_directory = KeyDirectory(self._signer, root.ledger)
        self.sites: Final = SiteClients(root.ledger, settings, self._signer, Outages(root.directory.outages))
        self._sites_by_worker: Final[dict[Address, SiteClients]] = {}
        host_rate = 0.0 if root.ledger.programs.are_separated else settings.host_rate
        self.crawl_delays: Final = CrawlDelays(root.ledger, rate_per_s=host_rate, clock=time.monotonic)
        self.allowed_outputs: Final = settings.allow_output
        self.export_directory: Final = root.directory.path / "exports.tmp"

    @cached_property
    def checks(self) -> SpotChecks:
        from rendezvous.apps.crawler.spot_checks import SpotChecks

        root = self._root
        checks = SpotChecks(root.ledger, root.store, root.metrics, root.fleet)
        self._parsers.push_async_callback(checks.aclose)
        return checks

    @cached_property
    def fields(self) -> FieldGuard:
        from rendezvous.apps.crawler.quality.field_guard import FieldGuard
        from rendezvous.apps.crawler.quality.recheck import Rechecks

        root = self._root
        rechecks = Rechecks(root.ledger, lambda: root.identity.ethereum is None and CRAWL_KIND in root.fleet.kinds())
        return FieldGuard(root.ledger, root.store, root.alerts, rechecks)

    @cached_property
    def reports(self) -> JobReports:
        from rendezvous.apps.crawler.api.job_reports import JobReports

        return JobReports(self._root.ledger, self._root.store, self.fields)

    @cached_property
    def previews(self) -> Previews:
        from rendezvous.apps.crawler.preview import Previews

        settings = self._root.settings
        return Previews(
            allow_private=settings.allow_private,
            allow_unresolved=settings.allow_unresolved,
            contact=settings.contact,
            site_ca_file=settings.site_ca_file,
        )

    def get_sites(self, worker: WorkerRef | None) -> SiteClients:
        """Return the services that contact sites on behalf of a worker."""
        return self.sites if worker is None else self._sites_by_worker.get(worker.address, self.sites)

    async def guard_fields(self) -> None:
        """Run the field guard, once the ledger has had a page."""
        first_event = await _wait_for_first_page(self._root.ledger)
        await self.fields.run(first_event)

    def find_family(self, rules: FamilyRules, /) -> Family | None:
        if rules is not PAGE:
            return None
        from rendezvous.apps.crawler.family import PageFamily
        from rendezvous.apps.crawler.quality.baselines import Baselines

        ledger, store = self._root.ledger, self._root.store
        baselines = Baselines(ledger, store)
        self._parsers.push_async_callback(baselines.aclose)
        return PageFamily(ledger, store, self.checks, robots=self.sites.robots, baselines=baselines, fields=self.fields)

    async def prepare_results(self, job: JobId, owner: str | None, /) -> bool:
        is_pending = await self._root.ledger.read(lambda reader: reader.is_repair_pending(job, owner), brief=True)
        return not is_pending or await self.fields.repair(job)

    async def accept_output(self, output: ScheduleOutput, owner: str, /) -> bool:
        await asyncio.to_thread(check_output, self.allowed_outputs, output, owner=owner)
        return True

    def add_program(self, program: Program, /) -> None:
        sites = SiteClients(self._root.ledger, program, self._signer, outages=None)
        self._sites_by_worker.update(dict.fromkeys(program.workers, sites))

    def clear_caches(self) -> None:
        self.crawl_delays.clear_cache()

    async def aclose(self) -> None:
        await self._parsers.aclose()


async def _wait_for_first_page(ledger: Ledger) -> int | None:
    """Wait until the ledger has had a page. If that page is new, return the ID of its first event."""
    first_event: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def listen(events: Sequence[LedgerEvent]) -> None:
        pages = [event.id for event in events if event.host != NO_HOST]
        if pages and not first_event.done():
            first_event.set_result(pages[0])

    unsubscribe = ledger.subscribe(listen)
    try:
        return None if await ledger.read(LedgerReader.has_hosts) else await first_event
    except LedgerUnavailable:  # the field guard waits for the ledger
        return None
    finally:
        unsubscribe()
