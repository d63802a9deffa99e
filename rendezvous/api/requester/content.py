"""Blocks of results, for requesters. A CID can't be guessed: who knows it was given it. The client checks the bytes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final

from aiohttp import web
from msgspec import Meta

from rendezvous.api.http.request import Call, Posted
from rendezvous.api.resources import Door
from swarm.content.car import CAR_TYPE, encode_car
from swarm.content.cid import parse_cid
from swarm.errors import MalformedInput
from swarm.model import Cid, Refusal, RefusalCode
from swarm.wire import MAX_CONTENTS_PER_CALL, RECOVERED, CidText, Request

#: What a site sent is never run in the door's own origin.
NEVER_RUN: Final = {"X-Content-Type-Options": "nosniff", "Content-Disposition": "attachment"}
#: One answer stops before it holds more; who asked for more asks again.
ANSWERED_BYTES: Final = 8 * 1024 * 1024
#: Likewise after so long, seconds: workers are asked for what is lost, which takes up to 15 s each time, and clients
#: give an answer 30 s.
ANSWERED_S: Final = 10.0
#: Blocks that are read at once, of up to 2 MiB each.
READ_AT_ONCE: Final = 25


class Wanted(Request, frozen=True):
    """The blocks that somebody wants."""

    cids: Annotated[tuple[CidText, ...], Meta(min_length=1, max_length=MAX_CONTENTS_PER_CALL)]


async def content(door: Door, call: Call) -> web.Response | Refusal:
    """One block by its CID, raw."""
    try:
        parse_cid(call.path("cid"))
    except MalformedInput as fault:
        return Refusal(RefusalCode.BAD_REQUEST, str(fault))
    found, headers = await _read(door, [call.path("cid")])
    block = found.get(call.path("cid"))
    if block is None:
        lost = f"the block {call.path('cid')} isn't here (any more), and no worker that is there has it"
        return Refusal(RefusalCode.NOT_FOUND, lost)
    return web.Response(
        body=block,
        content_type="application/vnd.ipld.raw",
        # a CID's bytes never change
        headers={**NEVER_RUN, **headers, "Cache-Control": "private, max-age=31536000, immutable"},
    )


async def contents(door: Door, call: Posted[Wanted]) -> web.Response | Refusal:
    """Many blocks, as a CAR; ask again for what it lacks."""
    wanted = call.body
    try:
        for cid in wanted.cids:
            parse_cid(cid)
    except MalformedInput as fault:
        return Refusal(RefusalCode.BAD_REQUEST, str(fault))
    found: dict[Cid, bytes] = {}
    headers: dict[str, str] = {}
    size_bytes, began = 0, door.clock()
    for start in range(0, len(wanted.cids), READ_AT_ONCE):
        read, told = await _read(door, wanted.cids[start : start + READ_AT_ONCE])
        found |= read
        headers |= told
        size_bytes += sum(map(len, read.values()))
        if size_bytes >= ANSWERED_BYTES or door.clock() - began > ANSWERED_S:
            break
    blocks = [(cid, found[cid]) for cid in dict.fromkeys(wanted.cids) if cid in found]
    return web.Response(body=b"".join(encode_car(blocks)), content_type=CAR_TYPE, headers={**NEVER_RUN, **headers})


async def _read(door: Door, cids: Sequence[Cid]) -> tuple[dict[Cid, bytes], dict[str, str]]:
    """Those of these blocks that are here, or that a worker still has; and the header that says so of the latter."""
    found = await door.store.get_many(cids)
    lost = [cid for cid in cids if cid not in found]
    recovered = await door.store.recover(lost) if lost else {}
    return {**found, **recovered}, {RECOVERED: "yes"} if recovered else {}
