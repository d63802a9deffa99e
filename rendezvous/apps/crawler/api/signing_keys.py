"""Endpoints through which workers register request signing keys and sites fetch them."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from rendezvous.api.http.request import Call, Empty, Posted
from rendezvous.api.resources import ApiServer
from rendezvous.apps.crawler.services import CrawlerServices
from rendezvous.ledger.models.ops import KeepSigningKey
from swarm.apps.crawler.web.signature import is_proven
from swarm.model import Refusal, RefusalCode
from swarm.wire import SigningKey

#: Maximum clock difference between a worker and the root.
MAX_SKEW_S: Final = 60.0

_SIGNING_DISABLED: Final = Refusal(
    RefusalCode.NOT_FOUND, "request signing is disabled; enable it with swarm-root run --signature-agent"
)


async def directory(server: ApiServer, call: Call) -> web.Response | Refusal:
    """List the public keys that sign the swarm's requests to sites (Web Bot Auth)."""
    key_directory = server.apps.get(CrawlerServices).key_directory
    return _SIGNING_DISABLED if key_directory is None else await key_directory.serve()


async def keep(server: ApiServer, call: Posted[SigningKey]) -> Empty | Refusal:
    """Register the key that your worker uses to sign requests to sites."""
    key = call.body
    key_directory = server.apps.get(CrawlerServices).key_directory
    if key_directory is None:
        return _SIGNING_DISABLED
    if call.identity.worker is None:
        return Refusal(RefusalCode.FORBIDDEN, "this API key does not belong to a worker; enrol first")
    if not is_proven(key, key_directory.agent):
        return Refusal(RefusalCode.SIGNATURE_INVALID, f"the key must sign the directory of {key_directory.agent}")
    ahead_s = key.created - server.wall()
    if abs(ahead_s) > MAX_SKEW_S:
        return Refusal(
            RefusalCode.SIGNATURE_INVALID,
            f"the worker's clock is {abs(ahead_s):.0f} s {'fast' if ahead_s > 0 else 'slow'}, so sites "
            "would reject its signatures; synchronize it with NTP",
        )
    await server.ledger.call(KeepSigningKey(worker=call.identity.worker, key=key))
    return Empty()
