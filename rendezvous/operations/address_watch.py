"""Tracking of the network addresses of a root that was started with ``--share``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import structlog
from aiohttp import web

from rendezvous.api.http.tls_site import TlsContexts
from rendezvous.api.sockets import start_site
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.system.net.bind import Bind
from swarm.system.net.interfaces import OwnAddresses, list_unique_local_addresses

log = structlog.get_logger()

_NEW_LINK_HINT: Final = "for a new join link, run: swarm-root invite"
#: A check takes a few system calls.
CHECK_INTERVAL_S: Final = 2.0


class AddressWatch:
    """A watcher that keeps the API's sockets and URLs up to date with this machine's addresses.

    Args:
        settings: The root's settings.
        runner: The API server.
        tls: The server's TLS contexts.
        announce: Called with the root's URLs whenever they change. The first is the one for join links.
    """

    def __init__(
        self,
        settings: RootSettings,
        runner: web.AppRunner,
        tls: TlsContexts,
        announce: Callable[[tuple[str, ...]], None],
    ) -> None:
        self._settings = settings
        self._runner = runner
        self._tls = tls
        self._announce = announce
        self._addresses = OwnAddresses(global_ipv6=settings.listens_on_global_ipv6)
        self._urls: tuple[str, ...] = (settings.url,)
        self._sites: dict[str, web.BaseSite | None] = {}

    async def run(self) -> None:
        """Check the addresses periodically, until cancelled."""
        while self._settings.is_shared:
            await asyncio.sleep(CHECK_INTERVAL_S)
            await self.check()

    async def check(self) -> None:
        """Listen on any new address, and then announce it. An offline root keeps its URLs."""
        try:
            if self._settings.shares_unique_local_ipv6:
                await self._listen_on({str(address) for address in list_unique_local_addresses()})
            if self._settings.follows_address:
                self._set_urls(tuple(self._settings.url_at(str(address)) for address in self._addresses.find()))
        except OSError as exc:  # for example, the process is out of file descriptors
            log.debug("address_check_failed", reason=str(exc))

    async def _listen_on(self, hosts: set[str]) -> None:
        for host in self._sites.keys() - hosts:
            if (site := self._sites.pop(host)) is not None:
                await site.stop()
        for host in hosts - self._sites.keys():
            bind = Bind(host=host, port=self._settings.bind.port)
            try:
                self._sites[host] = await start_site(self._runner, bind, self._tls)
            except ConfigurationError as exc:
                self._sites[host] = None  # report it only once
                log.warning("address_unusable", address=host, reason=str(exc.__cause__))

    def _set_urls(self, urls: tuple[str, ...]) -> None:
        if not urls or urls == self._urls:
            return
        if urls[0] != self._urls[0]:
            log.info("root_address_changed", url=urls[0], former=self._urls[0], todo=_NEW_LINK_HINT)
        self._urls = urls
        self._announce(urls)
