"""Two roots with one key: the one whose ledger was restored last is the swarm's, the one before it ends.

A restore raises the ledger's *term*, and signed settings say it. Workers leave a root for one of a later term, and go
back to none; the restored root shows its settings to the door that the backup is of, so that an old copy which wakes up
learns of them. Who knows neither door finds the latest by the swarm's key in the DHT.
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
#: How often the former door is told, seconds, in the first hour after the restore; later ever more rarely, since the
#: address may be somebody else's by then.
TELL_EVERY_S: Final = 15.0
TELL_AT_LEAST_EVERY_S: Final = 600.0
TELL_FOR_S: Final = 30 * 86_400.0
TIMEOUT_S: Final = 10.0
#: How soon the peer hears that another root has joined us, or left, seconds.
FOLLOW_EVERY_S: Final = 10.0


async def tell_doors(former: str | None, peer: PeerThread, door: Door) -> None:
    """Have the peer say in the DHT where the swarm's doors are; end where a later root has said it of its own."""
    site = door.site
    if former is not None and _is_trial(site.doors()[0], former):
        return  # others look for the root itself
    while True:
        peer.tell_doors(site.doors(), seed=site.charter.seed, term=site.charter.term)
        await asyncio.sleep(FOLLOW_EVERY_S)
        if peer.successor is not None:
            (url, *_), term = peer.successor
            if not _is_trial(url, site.doors()[0]):
                door.give_way(url, term=term)


async def end_former(former: str | None, site: Site) -> None:
    """Tell the root at the former address that this one took its place, now and whenever it wakes up."""
    if former is None or former in site.doors() or _is_trial(site.doors()[0], former):
        return  # nobody moved
    timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
    async with aiohttp.ClientSession(timeout=timeout, trust_env=False) as http:
        while (age_s := time.time() - site.charter.term) < TELL_FOR_S:
            with contextlib.suppress(aiohttp.ClientError, TimeoutError, OSError, ValueError):
                body, headers = encode(site.signed()), {"Content-Type": "application/json"}
                async with http.post(
                    former + SUCCESSOR_PATH, data=body, headers=headers, allow_redirects=False
                ) as answer:
                    if answer.status == 200:
                        log.warning("former_root_ended", url=former)
            await asyncio.sleep(min(max(TELL_EVERY_S, age_s / 240), TELL_AT_LEAST_EVERY_S))


def _is_trial(restored: str, former: str) -> bool:
    """Whether a backup is only tried out on some machine: nobody else reaches that door, as they did the former."""
    return _is_here(restored) and not _is_here(former)


def _is_here(url: str) -> bool:
    return is_this_machine(urlsplit(url).hostname or "")
