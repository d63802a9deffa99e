"""Failover from a root to a copy restored from its backup.

A restore increases the ledger's *term*, which is part of the signed settings. Workers switch to a root with a higher
term and never switch back. The restored root posts its settings to the original root's URL, so the original exits if it
comes back. Peers that know neither URL find the current root in the DHT, under the swarm key.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import time
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

import aiohttp
import structlog

from rendezvous.api.bootstrap import SettingsPublisher
from rendezvous.api.resources import ApiServer
from rendezvous.http_client import open_session
from swarm.system.net.plain_http import secure_url
from swarm.system.net.urls import is_this_machine
from swarm.wire import encode

if TYPE_CHECKING:
    from rendezvous.peer.thread import PeerThread

log = structlog.get_logger()

SUCCESSOR_PATH: Final = "/v1/successor"
#: The interval for notifying the original root during the first hour after a restore. It then grows, because the URL
#: may have a new owner.
MIN_NOTIFY_INTERVAL_S: Final = 15.0
MAX_NOTIFY_INTERVAL_S: Final = 600.0
NOTIFY_PERIOD_S: Final = 30 * 86_400.0
TIMEOUT_S: Final = 10.0
#: The interval for updating the peer's list of root URLs.
ADVERTISE_INTERVAL_S: Final = 10.0


async def publish_root_record(former: str | None, peer: PeerThread, server: ApiServer) -> None:
    """Publish the roots' URLs in the DHT, and step down if a root with a higher term appears there."""
    publisher = server.publisher
    if former is not None and _is_test_restore(publisher.root_urls()[0], former):
        return  # a test restore must not replace the real root's record
    while True:
        peer.publish_root_record(publisher.root_urls(), seed=publisher.charter.seed, term=publisher.charter.term)
        await asyncio.sleep(ADVERTISE_INTERVAL_S)
        if peer.successor is not None:
            (url, *_), term = peer.successor
            if not _is_test_restore(url, publisher.root_urls()[0]):
                server.step_down(url, term=term)


async def notify_former_root(former: str | None, publisher: SettingsPublisher) -> None:
    """Repeatedly notify the original root that it has been replaced, in case it comes back."""
    former = former and secure_url(former)
    if former is None or former in publisher.root_urls() or _is_test_restore(publisher.root_urls()[0], former):
        return
    timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
    async with open_session(timeout) as http:
        while (age_s := time.time() - publisher.charter.term) < NOTIFY_PERIOD_S:
            with contextlib.suppress(aiohttp.ClientError, TimeoutError, OSError, ValueError):
                try:
                    await _post_settings(http, former, publisher, tls=True)
                except aiohttp.ClientConnectorCertificateError:  # the original root may have its own certificate
                    from swarm.protocol.root_certificate import trust_swarm_key  # slow to import

                    await _post_settings(http, former, publisher, tls=trust_swarm_key(publisher.key_id))
            await asyncio.sleep(min(max(MIN_NOTIFY_INTERVAL_S, age_s / 240), MAX_NOTIFY_INTERVAL_S))


async def _post_settings(
    http: aiohttp.ClientSession, former: str, publisher: SettingsPublisher, *, tls: ssl.SSLContext | bool
) -> None:
    body = encode(publisher.signed())
    headers = {"Content-Type": "application/json"}
    async with http.post(
        former + SUCCESSOR_PATH, data=body, headers=headers, allow_redirects=False, ssl=tls
    ) as response:
        if response.status == 200:
            log.warning("former_root_ended", url=former)


def _is_test_restore(restored: str, former: str) -> bool:
    """Return whether a remotely reachable root was restored at a local-only URL."""
    return _is_local(restored) and not _is_local(former)


def _is_local(url: str) -> bool:
    return is_this_machine(urlsplit(url).hostname or "")
