"""Endpoints for downloading result blocks.

CIDs cannot be guessed, so knowing one is enough for a requester to read its block. The client verifies the bytes.
A manifest's CID is in every exported row, however, so only its owner may read one that was fetched with credentials.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Annotated, Final

from aiohttp import web
from msgspec import Meta

from rendezvous.api.http.request import Call, Posted
from rendezvous.api.resources import ApiServer
from swarm.content.manifest import decode_manifest
from swarm.content.url_keys import find_url_key
from swarm.errors import MalformedInput
from swarm.ipfs.car import CAR_TYPE, encode_car
from swarm.ipfs.cid import is_raw, parse_cid
from swarm.model import DISCARDED, Cid, Refusal, RefusalCode, TaskId
from swarm.protocol.archives import uses_credentials
from swarm.wire import MAX_CONTENTS_PER_CALL, RECOVERED_HEADER, CidText, Request, ResultView

#: Headers that stop browsers from running crawled content in the root's origin.
DOWNLOAD_HEADERS: Final = {"X-Content-Type-Options": "nosniff", "Content-Disposition": "attachment"}
#: No more blocks are added to a response beyond this size. The client requests the rest.
MAX_RESPONSE_BYTES: Final = 8 * 1024 * 1024
#: Nor after this long: recovering lost blocks from workers takes up to 15 s per batch, and clients time out at 30 s.
MAX_RESPONSE_S: Final = 10.0
#: Blocks per store read, each up to 2 MiB.
READ_BATCH_SIZE: Final = 25
#: Records up to this size are sent with a list of completions. For larger ones, base64 costs more than a request.
MAX_SMALL_RECORDS_BYTES: Final = 8 * 1024


class Wanted(Request, frozen=True):
    """The CIDs of the blocks to download."""

    cids: Annotated[tuple[CidText, ...], Meta(min_length=1, max_length=MAX_CONTENTS_PER_CALL)]


async def content(server: ApiServer, call: Call) -> web.Response | Refusal:
    """Download a raw block by its CID."""
    parse_cid(call.path("cid"))  # raises if it is invalid
    available, headers = await read_blocks(server, call.identity.owner_filter, [call.path("cid")])
    block = available.get(call.path("cid"))
    if block is None:
        message = f"block {call.path('cid')} was not found on the root or on any connected worker"
        return Refusal(RefusalCode.NOT_FOUND, message)
    return web.Response(
        body=block,
        content_type="application/vnd.ipld.raw",
        # The content of a CID never changes.
        headers={**DOWNLOAD_HEADERS, **headers, "Cache-Control": "private, max-age=31536000, immutable"},
    )


async def contents(server: ApiServer, call: Posted[Wanted]) -> web.Response:
    """Download several blocks as a CAR file.

    The response is limited in size and time, so it may be partial. Request any missing blocks again.
    """
    body = call.body
    for cid in body.cids:
        parse_cid(cid)
    available: dict[Cid, bytes] = {}
    headers: dict[str, str] = {}
    size_bytes, started_at = 0, server.clock()
    for start in range(0, len(body.cids), READ_BATCH_SIZE):
        cids = body.cids[start : start + READ_BATCH_SIZE]
        batch, batch_headers = await read_blocks(server, call.identity.owner_filter, cids)
        available |= batch
        headers |= batch_headers
        size_bytes += sum(map(len, batch.values()))
        if size_bytes >= MAX_RESPONSE_BYTES or server.clock() - started_at > MAX_RESPONSE_S:
            break
    blocks = [(cid, available[cid]) for cid in dict.fromkeys(body.cids) if cid in available]
    return web.Response(
        body=b"".join(encode_car(blocks)), content_type=CAR_TYPE, headers={**DOWNLOAD_HEADERS, **headers}
    )


async def read_small_results(server: ApiServer, owner: str | None, results: Sequence[ResultView]) -> dict[Cid, bytes]:
    """Read the inline manifests of a caller's own results, and the records of each if they are small.

    Lost blocks are left out, because their recovery would delay the other results.
    """
    cids = [view.result for view in results if view.result is not None and view.reason not in DISCARDED]
    if not cids:
        return {}
    inline = await server.ledger.read(lambda reader: reader.inline_results(cids), brief=len(cids) <= READ_BATCH_SIZE)
    blocks: dict[Cid, bytes] = {}
    wanted: set[Cid] = set()
    for result in inline:
        blocks[result.cid] = result.manifest
        if result.record_cid is not None and result.record is not None:
            blocks[result.record_cid] = result.record
        else:
            wanted.update(_list_small_records(result.manifest))
    if wanted:
        blocks |= await _remove_private(server, owner, await server.store.get_many(wanted))
    return blocks


def _list_small_records(manifest: bytes) -> list[Cid]:
    try:
        refs = [outcome.records for outcome in decode_manifest(manifest).outcomes if outcome.records is not None]
    except MalformedInput:  # the client reports it
        return []
    if sum(ref.size_bytes for ref in refs) > MAX_SMALL_RECORDS_BYTES:
        return []
    return [ref.cid for ref in refs if is_raw(ref.cid)]


async def read_blocks(
    server: ApiServer, owner: str | None, cids: Sequence[Cid]
) -> tuple[dict[Cid, bytes], dict[str, str]]:
    """Read the blocks that a caller may see, recovering missing ones from workers. A header flags any recovery."""
    available = await server.store.get_many(cids)
    missing = [cid for cid in cids if cid not in available]
    recovered = await server.store.recover(missing) if missing else {}
    blocks = await _remove_private(server, owner, {**available, **recovered})
    return blocks, {RECOVERED_HEADER: "yes"} if recovered else {}


async def _remove_private(server: ApiServer, owner: str | None, blocks: dict[Cid, bytes]) -> dict[Cid, bytes]:
    if owner is not None:
        for cid in await _find_private_manifests(server, owner, blocks):
            del blocks[cid]
    return blocks


async def _find_private_manifests(server: ApiServer, owner: str, blocks: Mapping[Cid, bytes]) -> list[Cid]:
    """Return the blocks that are manifests of other owners' tasks with credentials."""
    tasks: dict[Cid, TaskId] = {}
    for cid, block in blocks.items():
        with contextlib.suppress(MalformedInput):  # a page or its rows
            tasks[cid] = decode_manifest(block).task
    if not tasks:
        return []
    foreign = await server.ledger.read(lambda reader: reader.foreign_tasks(list(tasks.values()), owner))
    private = {view.id for view in foreign if uses_credentials(view) or any(map(find_url_key, view.urls))}
    return [cid for cid, task in tasks.items() if task in private]
