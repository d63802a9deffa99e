"""The crawler's part of a worker: its executors, the tools for pages, and the triage of failures."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import attrs
import trio

from swarm.apps.crawler.executors.table import EXECUTORS
from swarm.apps.crawler.extract.fields import MARKDOWN, has_markdown
from swarm.apps.crawler.parsing.parser import Parser, open_parser
from swarm.apps.crawler.parsing.parser_client import ParserProcess
from swarm.apps.crawler.web.fetcher import Fetcher
from swarm.apps.crawler.web.guard import Guard
from swarm.apps.crawler.worker.limiter import RequestLimiter
from swarm.apps.crawler.worker.network_check import NetworkCheck, probe_host
from swarm.apps.crawler.worker.rendering import SharedBrowser, open_shared_browser
from swarm.apps.crawler.worker.robots import fetch_rules
from swarm.apps.crawler.worker.signing_key import keep_published
from swarm.apps.crawler.worker.site_check import SiteCheck
from swarm.apps.crawler.worker.tools import PageTools, fetcher_for
from swarm.apps.crawler.worker.triage import Triage
from swarm.content.manifest import RENDER_LABEL
from swarm.executors.base import Tools
from swarm.executors.families import get_family
from swarm.executors.registry import Executors
from swarm.protocol.identity import Identity
from swarm.protocol.poll import Grant
from swarm.system.process.browser import find_browser
from swarm.wire import LOGIN_LABEL, REQUESTS_LABEL
from swarm.worker.api.client import ApiClient
from swarm.worker.application import Services, Startup, WorkerApplication
from swarm.worker.results import Result
from swarm.worker.settings import WorkerSettings


@attrs.frozen(kw_only=True)
class Web:
    """The crawler's access to sites, opened by ``Crawler.connect`` or supplied by a test."""

    fetcher: Fetcher
    parser: Parser
    network: NetworkCheck
    browser: SharedBrowser | None = None


class Crawler(WorkerApplication):
    """The application that fetches pages, for its own kinds and for plugins.

    Args:
        parser_process: a parser that the caller has already started.
    """

    web: Web
    _settings: WorkerSettings
    _worker_executors: Executors
    _tools: PageTools
    _triage: Triage

    def __init__(self, parser_process: ParserProcess | None = None) -> None:
        self._parser_process = parser_process
        self.executors = {kind: create() for kind, create in EXECUTORS.items()}

    def check(self, settings: WorkerSettings) -> None:
        """Check the browser, because without one the worker would take tasks only to fail them."""
        if settings.render:
            from swarm.apps.crawler.browser.pool import verify_browser

            program = find_browser(settings.browser)
            if settings.check_browser:
                verify_browser(program)

    @asynccontextmanager
    async def open(self, startup: Startup) -> AsyncIterator[None]:
        self._settings = startup.settings
        labels = [RENDER_LABEL] if startup.settings.render else []
        labels += (REQUESTS_LABEL, LOGIN_LABEL)
        if has_markdown():
            labels.append(MARKDOWN)
        self.labels = labels
        yield

    @asynccontextmanager
    async def connect(self, identity: Identity, api: ApiClient) -> AsyncIterator[None]:
        settings = self._settings
        first_parser = self._parser_process
        self._parser_process = None  # a later attempt starts its own
        guard = Guard(allow_private=settings.allow_private, allow_unresolved=settings.allow_unresolved)
        network = NetworkCheck(partial(probe_host, guard), partial(fetch_rules, api))
        async with (
            fetcher_for(settings, identity, api) as fetcher,
            open_parser(first=first_parser) as parser,
            open_shared_browser(settings, fetcher) as browser,
            trio.open_nursery() as nursery,
        ):
            self.web = Web(fetcher=fetcher, parser=parser, network=network, browser=browser)
            nursery.start_soon(keep_published, identity, api)
            yield
            nursery.cancel_scope.cancel()

    def start(self, services: Services) -> None:
        web, traffic = self.web, services.traffic
        executions = services.control.executions
        limiter = RequestLimiter(services.machine, executions, services.apply, clock=services.clock, traffic=traffic)
        services.nursery.start_soon(limiter.run)
        self._worker_executors = services.executors
        self._tools = PageTools(services, web.fetcher, web.parser, web.browser, limiter)
        self._triage = Triage(services, web.network, SiteCheck(web.fetcher.get, traffic))

    def extend_tools(self, grant: Grant, tools: Tools) -> Tools:
        if get_family(self._worker_executors.get(grant.task.kind)).can_fetch:
            return self._tools.add(grant, tools)
        return tools

    async def review(self, result: Result) -> Result | None:
        return await self._triage.review(result)
