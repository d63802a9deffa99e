"""An authenticated subset of Kubo's RPC API, through which workers upload results and others read them.

Kubo's own port is never exposed, because it has open debug endpoints. These endpoints are compatible with Kubo clients
such as ``ipfshttpclient``: unknown options are ignored and errors use Kubo's JSON format. Each requires an API key and
is bounded in size, memory and time.

Differences from Kubo:

- Content is always split into raw leaves of 1 MiB, so it has exactly one CID.
- Incomplete content is an error instead of a truncated response.
- Errors use specific HTTP statuses instead of always 500, unless the ``ipfs`` command would misreport them.
"""

from __future__ import annotations

import asyncio
import platform
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

import aiohttp
import orjson
import structlog
from aiohttp import BodyPartReader, web
from aiohttp.http_exceptions import HttpProcessingError

from rendezvous.api.http.integers import whole_number
from rendezvous.store.port import RootStore
from swarm import __version__
from swarm.errors import PeerError, StoreFull, UnreachableError
from swarm.ipfs.car import CAR_TYPE, CarReader
from swarm.ipfs.cid import MAX_BLOCK_BYTES, FileBuilder, dag_pb_cid, is_raw, parse_cid, raw_cid
from swarm.ipfs.kubo_rpc import NOT_FOUND
from swarm.ipfs.walk import FileWalk
from swarm.model import AGENT, Cid, Refusal, RefusalCode

log = structlog.get_logger()

#: Returns whether a request's API key may use these endpoints.
Authenticate = Callable[[web.Request], Awaitable[bool]]
#: Returns a block, or None if it is missing or hidden from the caller.
ReadBlock = Callable[[Cid], Awaitable[bytes | None]]
#: Returns the reader for a request's API key.
AuthorizeRead = Callable[[web.Request], Awaitable[ReadBlock | Refusal]]
#: Returns the root's peer ID and addresses, or None if it has no peer.
Identity = Callable[[], tuple[str, Sequence[str]] | None]

#: Maximum upload per request. Workers split results into blocks themselves; ``add`` is for small tools.
MAX_ADD_BYTES: Final = 64 * 1024 * 1024
#: Maximum files per request. Empty files escape the size limit but use memory until the response is sent.
MAX_FILES: Final = 1_024
#: Imported blocks are written in batches of this size, which bounds the memory per request.
WRITE_BATCH_BYTES: Final = 4 * 1024 * 1024
#: Memory used by an empty block.
BLOCK_OVERHEAD_BYTES: Final = 256
#: Time allowed for any upload: 64 MiB at 2 Mbit/s.
UPLOAD_TIMEOUT_S: Final = 300.0
#: A client that does not accept a block within this time is disconnected.
SEND_TIMEOUT_S: Final = 60.0
CHUNK_BYTES: Final = 64 * 1024
#: The Kubo version to report. ``ipfshttpclient.connect()`` requires at least 0.4.23 and less than 0.8.
RPC_VERSION: Final = "0.7.0"
CODECS: Final = {"raw": raw_cid, "dag-pb": dag_pb_cid, "protobuf": dag_pb_cid}
MAX_OFFSET: Final = 2**63 - 1
#: The ``ipfs`` command, which reports every 404 as "command not found".
_IPFS_COMMAND_AGENT: Final = "go-ipfs-cmds"
_READER: Final[web.RequestKey[ReadBlock]] = web.RequestKey("ipfs_reader")


class _RpcError(Exception):
    """A client error and its HTTP status."""

    def __init__(self, message: str, *, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


def add_ipfs_routes(
    app: web.Application,
    store: RootStore,
    *,
    authenticate: Authenticate,
    identity: Identity = lambda: None,
    authorize_read: AuthorizeRead | None = None,
    count_blocks: Callable[[int], None] = lambda _: None,
) -> None:
    """Add the RPC endpoints to an application.

    Args:
        app: the API server's application.
        store: the block store.
        authenticate: checks a request's API key.
        identity: provides the response to ``id``.
        authorize_read: replaces ``authenticate`` for the commands that store nothing.
        count_blocks: called with the number of blocks after each write.
    """

    async def require_worker(request: web.Request) -> None:
        if not await authenticate(request):
            raise _RpcError("send a worker's API key as 'Authorization: Bearer KEY'", status=403)

    async def require_reader(request: web.Request) -> None:
        if authorize_read is None:
            await require_worker(request)
            read_any: ReadBlock = partial(store.get, recover=True)
            request[_READER] = read_any
            return
        reader = await authorize_read(request)
        if isinstance(reader, Refusal):
            raise _RpcError(reader.message, status=429 if reader.code is RefusalCode.RATE_LIMITED else 403)
        request[_READER] = reader

    rpc = _Rpc(store, identity, count_blocks)
    for command, handler, authorize in (
        ("add", rpc.add, require_worker),
        ("cat", rpc.cat, require_reader),
        ("block/get", rpc.block_get, require_reader),
        ("block/put", rpc.block_put, require_worker),
        ("dag/import", rpc.dag_import, require_worker),
        ("id", rpc.id, require_reader),
        ("version", rpc.version, require_reader),
    ):
        app.router.add_post(f"/api/v0/{command}", _guarded(handler, authorize))


Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def _guarded(handler: Handler, authorize: Callable[[web.Request], Awaitable[None]]) -> Handler:
    async def guarded(request: web.Request) -> web.StreamResponse:
        try:
            await authorize(request)
            return await handler(request)
        except _RpcError as exc:
            if exc.status == 404 and request.headers.get("User-Agent", "").startswith(_IPFS_COMMAND_AGENT):
                return _error_response(str(exc), 500)
            return _error_response(str(exc), exc.status)
        except PeerError as exc:
            return _error_response(str(exc), 400)
        except TimeoutError:
            return _error_response(f"the upload took longer than {UPLOAD_TIMEOUT_S:g} s", 408)
        except StoreFull as exc:
            log.warning("store_full", reason=str(exc))
            return _error_response("the root's store is full: no space left on device", 507)
        except UnreachableError as exc:
            log.warning("ipfs_call_failed", path=request.path, reason=str(exc))
            return _error_response("the root's block store is unreachable; retry later", 503)

    return guarded


class _Rpc:
    def __init__(self, store: RootStore, identity: Identity, count_blocks: Callable[[int], None]) -> None:
        self._store = store
        self._identity = identity
        self._count_blocks = count_blocks

    async def _put(self, blocks: Sequence[tuple[Cid, bytes]]) -> None:
        await self._store.put_many(blocks)
        self._count_blocks(len(blocks))

    async def add(self, request: web.Request) -> web.StreamResponse:
        """Split files into blocks and store them. Respond with one JSON line per file."""
        _check_add_options(request)
        only_hash = _parse_flag(request, "only-hash")
        lines: list[dict[str, object]] = []
        remaining_bytes = MAX_ADD_BYTES
        async with asyncio.timeout(UPLOAD_TIMEOUT_S):
            async for part in _iter_files(request):
                builder = FileBuilder()
                async for chunk in _iter_chunks(part):
                    remaining_bytes -= len(chunk)
                    if remaining_bytes < 0:
                        raise _RpcError(f"the upload exceeds {MAX_ADD_BYTES} bytes; use block/put", status=413)
                    for cid, block in builder.feed(chunk):
                        await self._store_block(cid, block, only_hash=only_hash)
                for cid, block in builder.finish():
                    await self._store_block(cid, block, only_hash=only_hash)
                name = (part.filename or builder.root).encode(errors="replace").decode()
                lines.append({"Name": name, "Hash": builder.root, "Size": str(builder.total_bytes)})
        return _json_response(*lines)

    async def _store_block(self, cid: Cid, block: bytes, *, only_hash: bool) -> None:
        if not only_hash:
            await self._put([(cid, block)])

    async def cat(self, request: web.Request) -> web.StreamResponse:
        """Stream content or a byte range of it. Fail if any block is missing."""
        cid = _parse_cid_arg(request)
        offset_bytes, length_bytes = _parse_size(request, "offset") or 0, _parse_size(request, "length")
        walk = FileWalk(cid, max_bytes=MAX_OFFSET, offset_bytes=offset_bytes, length_bytes=length_bytes)
        content = await self._read_next(request, walk)
        if not is_raw(cid):
            for missing in await self._store.missing([(cid, None)]):
                await self._read(request, missing)  # recover it now, while an error can still be reported
        size_bytes = max(0, (walk.size_bytes or 0) - offset_bytes)
        if length_bytes is not None:
            size_bytes = min(size_bytes, length_bytes)
        response = web.StreamResponse(headers={"X-Content-Length": str(size_bytes), "X-Stream-Output": "1"})
        response.content_type = "text/plain"
        response.content_length = size_bytes
        await response.prepare(request)
        try:
            await _send(response, content)
            while walk.wanted is not None:
                await _send(response, await self._read_next(request, walk))
        except (_RpcError, PeerError, UnreachableError, TimeoutError) as exc:
            # The headers are already sent. Abort, so that the client cannot mistake a partial body for a complete one.
            log.warning("cat_cut", cid=cid, reason=str(exc) or "the client stopped reading")
            if request.transport is not None:
                request.transport.abort()
        return response

    async def _read_next(self, request: web.Request, walk: FileWalk) -> bytes:
        return walk.feed(await self._read(request, walk.wanted or ""))

    async def _read(self, request: web.Request, cid: Cid) -> bytes:
        block = await request[_READER](cid)
        if block is None:
            raise _not_found(cid)
        return block

    async def block_get(self, request: web.Request) -> web.StreamResponse:
        """Return one block."""
        block = await self._read(request, _parse_cid_arg(request))
        return web.Response(
            body=block, content_type="application/vnd.ipld.raw", headers={"X-Content-Type-Options": "nosniff"}
        )

    async def block_put(self, request: web.Request) -> web.StreamResponse:
        """Store blocks unchanged. Respond with one JSON line per block."""
        codec = request.query.get("cid-codec") or request.query.get("format") or "raw"
        cid_of = CODECS.get(codec)
        if cid_of is None:
            raise _RpcError(f"unsupported codec {codec[:40]!r}; use raw or dag-pb")
        if request.query.get("mhtype", "sha2-256") != "sha2-256" or request.query.get("mhlen", "-1") not in (
            "-1",
            "32",
        ):
            raise _RpcError("unsupported hash function; use sha2-256")
        lines: list[dict[str, object]] = []
        remaining_bytes = MAX_ADD_BYTES
        async with asyncio.timeout(UPLOAD_TIMEOUT_S):
            async for part in _iter_files(request):
                block = await _read_block(part, min(MAX_BLOCK_BYTES, remaining_bytes))
                remaining_bytes -= len(block)
                cid = cid_of(block)
                await self._put([(cid, block)])
                lines.append({"Key": cid, "Size": len(block)})
        return _json_response(*lines)

    async def dag_import(self, request: web.Request) -> web.StreamResponse:
        """Store the blocks of CAR files. CAR roots are not reported, because all blocks are stored alike.

        Unlike Kubo, this also accepts a CAR as the raw body, since multipart parsing costs more than storing the
        blocks.
        """
        blocks = block_bytes = 0
        remaining_bytes = MAX_ADD_BYTES
        batch: list[tuple[Cid, bytes]] = []
        batch_bytes = 0
        async with asyncio.timeout(UPLOAD_TIMEOUT_S):
            async for chunks in _iter_cars(request):
                car = CarReader()
                async for chunk in chunks:
                    remaining_bytes -= len(chunk)
                    if remaining_bytes < 0:
                        raise _RpcError(f"the upload exceeds {MAX_ADD_BYTES} bytes", status=413)
                    for cid, block in car.feed(chunk):
                        batch.append((cid, block))
                        batch_bytes += BLOCK_OVERHEAD_BYTES + len(block)
                        blocks += 1
                        block_bytes += len(block)
                    if batch_bytes >= WRITE_BATCH_BYTES:
                        await self._put(batch)
                        batch, batch_bytes = [], 0
                car.close()
            if batch:
                await self._put(batch)
        return _json_response({"Stats": {"BlockCount": blocks, "BlockBytesCount": block_bytes}})

    async def id(self, _request: web.Request) -> web.StreamResponse:
        """Return the root's peer identity."""
        peer_id, addresses = self._identity() or ("", ())
        return _json_response(
            {
                "ID": peer_id,
                "PublicKey": "",
                "Addresses": list(addresses),
                "AgentVersion": f"{AGENT}/{__version__}",
                "Protocols": [],
            }
        )

    async def version(self, _request: web.Request) -> web.StreamResponse:
        """Return the emulated Kubo version."""
        system = f"{platform.machine()}/{platform.system().lower()}"
        return _json_response({"Version": RPC_VERSION, "Commit": "", "Repo": "", "System": system, "Golang": ""})


# Request parsing


def _parse_cid_arg(request: web.Request) -> Cid:
    args = request.query.getall("arg", [])
    if len(args) != 1:
        raise _RpcError('argument "arg" is required exactly once')
    cid = args[0].removeprefix("/ipfs/")
    parse_cid(cid)
    return cid


def _parse_size(request: web.Request, name: str) -> int | None:
    text = request.query.get(name)
    if text is None:
        return None
    size_bytes = whole_number(text, at_most=MAX_OFFSET)
    if size_bytes is None:
        raise _RpcError(f"{name} must be a number of bytes")
    return size_bytes


def _parse_flag(request: web.Request, name: str) -> bool:
    return request.query.get(name, "false").lower() in ("", "1", "true", "t")


def _check_add_options(request: web.Request) -> None:
    """Reject options that would change the CID. ``raw-leaves`` is ignored, because clients send it by default."""
    if request.query.get("cid-version", "1") != "1":
        raise _RpcError("unsupported CID version; use 1")
    if request.query.get("chunker", "size-1048576") != "size-1048576":
        raise _RpcError("unsupported chunker; use size-1048576")
    if request.query.get("hash", "sha2-256") != "sha2-256":
        raise _RpcError("unsupported hash function; use sha2-256")
    for name in ("trickle", "wrap-with-directory", "nocopy", "inline"):
        if _parse_flag(request, name):
            raise _RpcError(f"unsupported option: {name}")


async def _iter_cars(request: web.Request) -> AsyncIterator[AsyncIterator[bytes]]:
    """Yield an iterator of chunks for each CAR in the body."""
    if request.content_type == CAR_TYPE:
        yield _iter_body(request)
    else:
        async for part in _iter_files(request):
            yield _iter_chunks(part)


async def _iter_body(request: web.Request) -> AsyncIterator[bytes]:
    try:
        async for chunk in request.content.iter_any():
            yield chunk
    except (aiohttp.ClientPayloadError, web.RequestPayloadError) as exc:
        raise _RpcError(f"the request body is truncated: {exc}") from exc


async def _iter_files(request: web.Request) -> AsyncIterator[BodyPartReader]:
    """Yield the files of a multipart body, which must contain at least one."""
    if request.content_type != "multipart/form-data":
        raise _RpcError("file argument 'data' is required, as multipart/form-data")
    with _multipart_errors():
        reader = await request.multipart()
    count = 0
    while True:
        with _multipart_errors():
            part = await reader.next()
        if part is None:
            break
        if not isinstance(part, BodyPartReader) or part.headers.get("Content-Type") == "application/x-directory":
            raise _RpcError("directories are not supported; upload files")
        count += 1
        if count > MAX_FILES:
            raise _RpcError(f"more than {MAX_FILES} files in one request", status=413)
        yield part
    if not count:
        raise _RpcError("file argument 'data' is required")


async def _iter_chunks(part: BodyPartReader) -> AsyncIterator[bytes]:
    while not part.at_eof():
        with _multipart_errors():
            chunk = await part.read_chunk(CHUNK_BYTES)
        yield chunk


@contextmanager
def _multipart_errors() -> Iterator[None]:
    """Convert the various exceptions that aiohttp raises for a malformed multipart body."""
    try:
        yield
    except (
        ValueError,
        AssertionError,
        LookupError,
        EOFError,
        HttpProcessingError,
        aiohttp.ClientPayloadError,
        web.RequestPayloadError,
    ) as exc:
        raise _RpcError(f"invalid multipart/form-data body: {exc}") from exc


async def _read_block(part: BodyPartReader, max_bytes: int) -> bytes:
    data = bytearray()
    async for chunk in _iter_chunks(part):
        data += chunk
        if len(data) > max_bytes:
            raise _RpcError(f"the block exceeds {max_bytes} bytes; other peers would reject it", status=413)
    return bytes(data)


# Responses


def _json_response(*lines: dict[str, object]) -> web.Response:
    return web.Response(body=b"".join(orjson.dumps(line) + b"\n" for line in lines), content_type="application/json")


async def _send(response: web.StreamResponse, content: bytes) -> None:
    async with asyncio.timeout(SEND_TIMEOUT_S):
        await response.write(content)


def _error_response(message: str, status: int) -> web.Response:
    body = {"Message": message, "Code": 0, "Type": "error"}
    return web.Response(status=status, body=orjson.dumps(body) + b"\n", content_type="application/json")


def _not_found(cid: Cid) -> _RpcError:
    return _RpcError(f"block was not found locally (offline): ipld: {NOT_FOUND} {cid}", status=404)
