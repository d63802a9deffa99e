"""The keys that sign requests to sites: workers tell theirs, and sites read them all."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from rendezvous.api.http.request import Call, Empty, Posted
from rendezvous.api.resources import Door
from rendezvous.ledger.models.ops import KeepSigningKey
from swarm.model import Refusal, RefusalCode
from swarm.web.signature import is_proven
from swarm.wire import SigningKey

#: A worker's clock may differ by this much from ours, seconds.
MAX_SKEW_S: Final = 60.0

_OFF: Final = Refusal(
    RefusalCode.NOT_FOUND, "this swarm doesn't sign its requests to sites; swarm-root run --signature-agent does"
)


async def directory(door: Door, call: Call) -> web.Response | Refusal:
    """The keys that sign the swarm's requests to sites (Web Bot Auth)."""
    del call
    return _OFF if door.key_directory is None else await door.key_directory.serve()


async def keep(door: Door, call: Posted[SigningKey]) -> Empty | Refusal:
    """The key that you sign your requests to sites with."""
    key = call.body
    if door.key_directory is None:
        return _OFF
    if call.who.worker is None:
        return Refusal(RefusalCode.FORBIDDEN, "this key isn't bound to a worker; enrol first")
    if not is_proven(key, door.key_directory.agent):
        return Refusal(
            RefusalCode.SIGNATURE_INVALID, f"the key has to sign the directory of {door.key_directory.agent}"
        )
    ahead_s = key.created - door.wall()
    if abs(ahead_s) > MAX_SKEW_S:
        return Refusal(
            RefusalCode.SIGNATURE_INVALID,
            f"the worker's clock is {abs(ahead_s):.0f} s {'fast' if ahead_s > 0 else 'slow'}: no site would take its "
            "signatures; set it, by NTP best of all",
        )
    await door.ledger.call(KeepSigningKey(worker=call.who.worker, key=key))
    return Empty()
