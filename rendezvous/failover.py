"""Failover from a root to a copy restored from its backup.

A restore increases the ledger's *term*, which is part of the signed settings. Workers switch to a root with a higher
term and never switch back. The restored root posts its settings to the original root's URL, so the original exits if it
comes back. Peers that know neither URL find the current root in the DHT, under the swarm key.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import Final
from urllib.parse import urlsplit

import aiohttp
import structlog

from rendezvous.api.bootstrap import Site
from rendezvous.api.resources import Door
from rendezvous.peer_thread import PeerThread
from swarm.urls.canonical import is_this_machine
from swarm.wire import encode

__all__ = ["SUCCESSOR_PATH", "end_former", "tell_doors"]

log = structlog.get_logger()

SUCCESSOR_PATH: Final = "/v1/successor"
#: The interval for notifying the original root during the first hour after a restore. It then grows, because the URL
#: may have a new owner.
TELL_EVERY_S: Final = 15.0
TELL_AT_LEAST_EVERY_S: Final = 600.0
TELL_FOR_S: Final = 30 * 86_400.0
TIMEOUT_S: Final = 10.0
#: The interval for updating the peer's list of root URLs.
FOLLOW_EVERY_S: Final = 10.0


async def tell_doors(former: str | None, peer: PeerThread, door: Door) -> None:
    """Publish the roots' URLs in the DHT, and step down if a root with a higher term appears there."""
    publisher = door.site
    if former is not None and _is_test_restore(publisher.doors()[0], former):
        return  # a test restore must not replace the real root's record
    while True:
        peer.tell_doors(publisher.doors(), seed=publisher.charter.seed, term=publisher.charter.term)
        await asyncio.sleep(FOLLOW_EVERY_S)
        if peer.successor is not None:
            (url, *_), term = peer.successor
            if not _is_test_restore(url, publisher.doors()[0]):
                door.give_way(url, term=term)


async def end_former(former: str | None, site: Site) -> None:
    """Repeatedly notify the original root that it has been replaced, in case it comes back."""
    if former is None or former in site.doors() or _is_test_restore(site.doors()[0], former):
        return
    timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
    async with aiohttp.ClientSession(timeout=timeout, trust_env=False) as http:
        while (age_s := time.time() - site.charter.term) < TELL_FOR_S:
            with contextlib.suppress(aiohttp.ClientError, TimeoutError, OSError, ValueError):
                body, headers = encode(site.signed()), {"Content-Type": "application/json"}
                async with http.post(
                    former + SUCCESSOR_PATH, data=body, headers=headers, allow_redirects=False
                ) as response:
                    if response.status == 200:
                        log.warning("former_root_ended", url=former)
            await asyncio.sleep(min(max(TELL_EVERY_S, age_s / 240), TELL_AT_LEAST_EVERY_S))


def _is_test_restore(restored: str, former: str) -> bool:
    """Return whether a remotely reachable root was restored at a local-only URL."""
    return _is_local(restored) and not _is_local(former)


def _is_local(url: str) -> bool:
    return is_this_machine(urlsplit(url).hostname or "")
