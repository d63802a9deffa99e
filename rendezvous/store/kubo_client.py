"""The root's asynchronous client for Kubo's RPC API."""

from __future__ import annotations

import base64
import re
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

import aiohttp
import orjson

from rendezvous.store.kubo_batch import Batch, encode_batch, to_raw_cid
from swarm.errors import IpfsUnreachable, StoreFull
from swarm.ipfs.car import CAR_TYPE, encode_car
from swarm.ipfs.cid import MAX_BLOCK_BYTES, dag_pb_cid, parse_cid
from swarm.ipfs.kubo_rpc import is_disk_full, is_not_found
from swarm.model import Cid
from swarm.system.net.error_text import reason_of

#: Blocks per ``cat``. This keeps the URL below the 8 KiB that reverse proxies accept.
MAX_READ_BLOCKS: Final = 64
#: A JSON response has a few hundred bytes.
MAX_RESPONSE_BYTES: Final = 64 * 1024
MAX_METRICS_BYTES: Final = 16 * 1024 * 1024
#: The start of a raw CID with the identity hash, which contains its 16 bytes of data.
INLINE_CID_PREFIX: Final = b"\x01\x55\x00\x10"

Options = Mapping[str, str | Sequence[str]]


class KuboError(IpfsUnreachable):
    """An error response from Kubo."""


class KuboClient:
    """Operations on Kubo's local blocks and pins. Each may raise ``IpfsUnreachable`` or ``StoreFull``."""

    def __init__(self, session: aiohttp.ClientSession, url: str, *, address: str) -> None:
        self._session = session
        self._url = url
        self.address = address

    async def pin(self, batch: Batch, blocks: Sequence[tuple[Cid, bytes]] = ()) -> None:
        """Import blocks and pin a batch. Kubo must already have the batch's other blocks.

        Kubo locks out its garbage collector for the whole request.
        """
        node = encode_batch(batch)
        # aiohttp's multipart writer would read a large body in a thread, one chunk at a time.
        boundary = secrets.token_hex(16)
        head = f"--{boundary}\r\nContent-Disposition: form-data\r\nContent-Type: {CAR_TYPE}\r\n\r\n"
        car = encode_car([(dag_pb_cid(node), node), *blocks])

        async def body() -> AsyncIterator[bytes]:
            yield b"".join([head.encode(), *car, f"\r\n--{boundary}--\r\n".encode()])

        form = aiohttp.AsyncIterablePayload(body(), content_type=f"multipart/form-data; boundary={boundary}")
        match await self.call("dag/import", {"pin-roots": "true", "fast-provide-root": "false"}, form):
            case {"Root": {"PinErrorMsg": ""}}:
                return
            case response:
                raise self._error(f"Kubo did not pin the blocks: {response}")

    async def unpin(self, cid: Cid, *, recursive: bool) -> None:
        """Remove a pin, unless it is already gone or has been replaced by a recursive one."""
        try:
            await self.call("pin/rm", {"arg": cid, "recursive": str(recursive).lower()})
        except KuboError as exc:
            if "pinned" not in str(exc):
                raise

    async def is_pinned(self, cid: Cid) -> bool:
        try:
            await self.call("pin/ls", {"arg": cid})
        except KuboError as exc:
            if "not pinned" not in str(exc):
                raise
            return False
        return True

    async def list_pins(self, pin_type: str) -> AsyncGenerator[tuple[Cid, str]]:
        """Yield the CID and name of each "direct" or "recursive" pin. Kubo cannot change any pin until this ends."""
        options = {"type": pin_type, "names": "true", "stream": "true"}
        async with self._post("pin/ls", options, is_stream=True) as response:
            async for line in response.content:
                pin = self._decode(line)
                if "Cid" not in pin:
                    raise self._error(f"unexpected pin/ls response: {pin}")
                yield str(pin["Cid"]), str(pin.get("Name", ""))

    async def remove(self, cid: Cid) -> bool:
        """Delete a block, or return False if this CID is pinned. Kubo traverses all recursive pins to find out."""
        error = (await self.call("block/rm", {"arg": cid, "force": "true"})).get("Error")
        if error and "pinned" not in str(error):
            raise self._error(str(error))
        return not error

    async def read_blocks(self, cids: Sequence[Cid]) -> AsyncIterator[tuple[Cid, bytes]]:
        """Yield the blocks that Kubo has, without verifying them."""
        for start in range(0, len(cids), MAX_READ_BLOCKS):
            group = cids[start : start + MAX_READ_BLOCKS]
            blocks = await self._read_together(group) if len(group) > 1 else None
            for cid in group:
                if (block := blocks[cid] if blocks else await self.read_block(cid)) is not None:
                    yield cid, block

    async def _read_together(self, cids: Sequence[Cid]) -> dict[Cid, bytes] | None:
        """Read blocks in one request. Return None unless all of them arrive.

        Only ``cat`` reads several CIDs, and it does not delimit them. So each is followed by a random inline block.
        """
        delimiter = secrets.token_bytes(16)
        delimiter_cid = "b" + base64.b32encode(INLINE_CID_PREFIX + delimiter).decode().lower()
        paths = [path for cid in cids for path in (to_raw_cid(cid), delimiter_cid)]
        try:
            async with self._post("cat", {"arg": paths}) as response:
                body = await self._read_body(response, len(cids) * (MAX_BLOCK_BYTES + len(delimiter)))
        except KuboError:
            return None
        blocks = body.split(delimiter)[:-1]
        return dict(zip(cids, blocks, strict=True)) if len(blocks) == len(cids) else None

    async def read_block(self, cid: Cid) -> bytes | None:
        """Return a block without verifying it, or None if it is missing."""
        return await self._query_block("block/get", cid)

    async def read_size(self, cid: Cid) -> int | None:
        """Return a block's size in bytes, or None if it is missing."""
        body = await self._query_block("block/stat", cid)
        if body is None:
            return None
        size_bytes = self._decode(body).get("Size")
        if not isinstance(size_bytes, int):
            raise IpfsUnreachable(self.address, "the block/stat response has no size")
        return size_bytes

    async def _query_block(self, command: str, cid: Cid) -> bytes | None:
        parse_cid(cid)
        try:
            async with self._post(command, {"arg": cid}) as response:
                return await self._read_body(response, MAX_BLOCK_BYTES)
        except KuboError as exc:
            if is_not_found(exc):
                return None
            raise

    async def read_start_time(self) -> str | None:
        """Return the daemon's start time, which only its metrics have, or None if they are not served."""
        try:
            async with self._session.get(f"{self._url}/debug/metrics/prometheus") as response:
                metrics = await self._read_body(response, MAX_METRICS_BYTES)
        except (aiohttp.ClientError, TimeoutError) as exc:
            raise IpfsUnreachable(self.address, reason_of(exc)) from exc
        match = re.search(rb"^process_start_time_seconds ([\d.e+]+)$", metrics, re.MULTILINE)
        return match[1].decode() if match else None

    async def call(
        self, command: str, options: Options | None = None, form: aiohttp.Payload | None = None
    ) -> dict[str, object]:
        """Run a command that responds with one JSON object."""
        async with self._post(command, options or {}, form) as response:
            return self._decode(await self._read_body(response))

    @asynccontextmanager
    async def _post(
        self, command: str, options: Options, form: aiohttp.Payload | None = None, *, is_stream: bool = False
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request and yield its successful response. For a stream, the timeout applies to each read."""
        timeout = self._session.timeout
        if is_stream:
            timeout = aiohttp.ClientTimeout(connect=timeout.total, sock_read=timeout.total)
        try:
            async with self._session.post(
                f"{self._url}/api/v0/{command}", params={"offline": "true", **options}, data=form, timeout=timeout
            ) as response:
                if response.status != 200:
                    body = await self._read_body(response)
                    message = f"HTTP {response.status}: {body[:200].decode(errors='replace')}"
                    with suppress(IpfsUnreachable, KeyError):
                        message = str(self._decode(body)["Message"])
                    if response.status in (401, 403):
                        hint = f"pass --ipfs-auth-file with an AuthSecret that may use /api/v0/{command}"
                        raise KuboError(self.address, message.strip(), hint=hint)
                    raise self._error(message)
                yield response
        except (aiohttp.ClientError, TimeoutError) as exc:
            raise IpfsUnreachable(self.address, reason_of(exc)) from exc

    async def _read_body(self, response: aiohttp.ClientResponse, max_bytes: int = MAX_RESPONSE_BYTES) -> bytes:
        body = bytearray()
        async for chunk in response.content.iter_any():
            body += chunk
            if len(body) > max_bytes:
                raise IpfsUnreachable(self.address, f"the response to {response.url.path} exceeds {max_bytes} bytes")
        return bytes(body)

    def _error(self, message: str) -> StoreFull | KuboError:
        error = KuboError(self.address, message)
        if is_disk_full(error):
            return StoreFull(self.address, hint="free up space on the disk that holds Kubo's repository (IPFS_PATH)")
        return error

    def _decode(self, body: bytes) -> dict[str, object]:
        try:
            payload = orjson.loads(body)
        except orjson.JSONDecodeError as exc:
            raise IpfsUnreachable(self.address, "the response is not JSON") from exc
        if not isinstance(payload, dict):
            raise IpfsUnreachable(self.address, "the response is not a JSON object")
        return payload
