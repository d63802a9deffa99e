"""Endpoints for downloading result blocks.

CIDs cannot be guessed, so knowing one is enough for a requester to read its block. The client verifies the bytes.
"""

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

#: Headers that stop browsers from running crawled content in the root's origin.
NEVER_RUN: Final = {"X-Content-Type-Options": "nosniff", "Content-Disposition": "attachment"}
#: No more blocks are added to a response beyond this size. The client requests the rest.
ANSWERED_BYTES: Final = 8 * 1024 * 1024
#: Nor after this long: recovering lost blocks from workers takes up to 15 s per batch, and clients time out at 30 s.
ANSWERED_S: Final = 10.0
#: Blocks per store read, each up to 2 MiB.
READ_AT_ONCE: Final = 25


class Wanted(Request, frozen=True):
    """The CIDs of the blocks to download."""

    cids: Annotated[tuple[CidText, ...], Meta(min_length=1, max_length=MAX_CONTENTS_PER_CALL)]


async def content(door: Door, call: Call) -> web.Response | Refusal:
    """Download a raw block by its CID."""
    try:
        parse_cid(call.path("cid"))
    except MalformedInput as exc:
        return Refusal(RefusalCode.BAD_REQUEST, str(exc))
    available, headers = await _read_blocks(door, [call.path("cid")])
    block = available.get(call.path("cid"))
    if block is None:
        message = f"block {call.path('cid')} was not found on the root or on any connected worker"
        return Refusal(RefusalCode.NOT_FOUND, message)
    return web.Response(
        body=block,
        content_type="application/vnd.ipld.raw",
        # The content of a CID never changes.
        headers={**NEVER_RUN, **headers, "Cache-Control": "private, max-age=31536000, immutable"},
    )


async def contents(door: Door, call: Posted[Wanted]) -> web.Response | Refusal:
    """Download several blocks as a CAR file.

    The response is limited in size and time, so it may be partial. Request any missing blocks again.
    """
    body = call.body
    try:
        for cid in body.cids:
            parse_cid(cid)
    except MalformedInput as exc:
        return Refusal(RefusalCode.BAD_REQUEST, str(exc))
    available: dict[Cid, bytes] = {}
    headers: dict[str, str] = {}
    size_bytes, started_at = 0, door.clock()
    for start in range(0, len(body.cids), READ_AT_ONCE):
        batch, batch_headers = await _read_blocks(door, body.cids[start : start + READ_AT_ONCE])
        available |= batch
        headers |= batch_headers
        size_bytes += sum(map(len, batch.values()))
        if size_bytes >= ANSWERED_BYTES or door.clock() - started_at > ANSWERED_S:
            break
    blocks = [(cid, available[cid]) for cid in dict.fromkeys(body.cids) if cid in available]
    return web.Response(body=b"".join(encode_car(blocks)), content_type=CAR_TYPE, headers={**NEVER_RUN, **headers})


async def _read_blocks(door: Door, cids: Sequence[Cid]) -> tuple[dict[Cid, bytes], dict[str, str]]:
    """Read blocks, recovering missing ones from workers. Also return a header that flags any recovery."""
    available = await door.store.get_many(cids)
    missing = [cid for cid in cids if cid not in available]
    recovered = await door.store.recover(missing) if missing else {}
    return {**available, **recovered}, {RECOVERED: "yes"} if recovered else {}
