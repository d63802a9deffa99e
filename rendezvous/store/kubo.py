"""A root store backed by a Kubo node, which may be shared with other roots and applications."""

from __future__ import annotations

import asyncio
import io
import re
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

import aiohttp
import msgspec
import orjson
import structlog

from rendezvous.store.port import Content, Inline, RootStore, nothing_inline
from swarm.content.car import CAR_TYPE, encode_car
from swarm.content.cid import MAX_BLOCK_BYTES, parse_cid, verify_block
from swarm.content.walk import MissingWalk
from swarm.errors import ConfigurationError, ContentMismatch, IpfsUnreachable, PeerError, StoreFull
from swarm.model import Cid
from swarm.net.error_text import reason_of
from swarm.storage.blocks import ABANDONED_AFTER_S, Capacity, check_block
from swarm.storage.kubo_rpc import (
    IMPORT_OPTIONS,
    import_batches,
    imported_count,
    is_disk_full,
    is_not_found,
    rpc_url,
)

__all__ = ["KuboStore", "open_kubo_store"]

log = structlog.get_logger()

#: Timeout per call. Kubo normally responds in milliseconds.
KUBO_TIMEOUT_S: Final = 30.0
#: Timeout for the health check.
HEALTH_TIMEOUT_S: Final = 5.0
#: Our pins are named with this prefix and the Unix time of the write. Other pins are never touched.
PIN_NAME: Final = "task-swarm/"
OUR_PIN: Final = re.compile(re.escape(PIN_NAME) + r"([0-9]{1,15}(?:\.[0-9]{1,6})?)")
#: Kubo's major and minor version.
VERSION: Final = re.compile(r"(\d{1,6})\.(\d{1,6})\b")
#: The first version with named pins, which are needed to tell our pins from others.
NAMED_PINS_VERSION: Final = (0, 26)
MIN_KUBO_VERSION: Final = "{}.{}".format(*NAMED_PINS_VERSION)
#: The first version that returns the name of a single pin. Older ones need a slower full listing.
SINGLE_PIN_NAME_VERSION: Final = (0, 38)
#: Blocks per ``dag/import``. The URL of the following ``pin/add`` lists them all.
MAX_IMPORT_BLOCKS: Final = 100
#: A ``pin/ls`` line is about 150 bytes, and an error a few hundred.
MAX_RESPONSE_BYTES: Final = 64 * 1024


class _Disk(msgspec.Struct):
    """The ``diskinfo`` of ``diag/sys``, in bytes.

    On Linux, ``total_space`` is the space available to non-root users.
    """

    total_space: int
    free_space: int


class _Repository(msgspec.Struct):
    """The ``repo/stat`` response, in bytes."""

    RepoSize: int


@asynccontextmanager
async def open_kubo_store(
    multiaddr: str,
    *,
    inline: Inline = nothing_inline,
    timeout_s: float = KUBO_TIMEOUT_S,
    clock: Callable[[], float] = time.time,
) -> AsyncIterator[KuboStore]:
    """Open a Kubo store, and close its connections on exit.

    Args:
        multiaddr: The RPC endpoint.
        inline: A callback that looks up manifests in the ledger.
        timeout_s: The timeout per call.
        clock: A source of Unix time.

    Raises:
        ConfigurationError: The multiaddr is invalid.
        IpfsUnreachable: Kubo did not respond.
    """
    url = rpc_url(multiaddr)
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=timeout_s)) as session:
        store = KuboStore(session, url, address=multiaddr, inline=inline, clock=clock)
        await store.check()
        yield store


def _pin_name(put_at: float) -> str:
    return f"{PIN_NAME}{put_at:.6f}"


class _KuboError(Exception):
    """An error response from Kubo."""


class KuboStore(RootStore):
    """Blocks stored in Kubo. Create instances with ``open_kubo_store``.

    Each block has its own direct pin, which protects it from Kubo's garbage collector without requiring its children.
    The pin's name records that the block is ours and when it was stored. Blocks are never fetched from the network.
    """

    def __init__(
        self,
        session: aiohttp.ClientSession,
        url: str,
        *,
        address: str,
        inline: Inline,
        clock: Callable[[], float],
    ) -> None:
        super().__init__(inline=inline)
        self._session = session
        self._url = url
        self._address = address
        self._clock = clock
        self._version: tuple[int, int] = SINGLE_PIN_NAME_VERSION

    async def check(self) -> None:
        """Detect Kubo's version, or raise ``IpfsUnreachable``."""
        version = str(self._decode(await self._call("version")).get("Version"))
        if (match := VERSION.match(version)) is not None:
            self._version = int(match.group(1)), int(match.group(2))
        if self._version < NAMED_PINS_VERSION:
            log.warning(
                "kubo_too_old", version=version, least=MIN_KUBO_VERSION, effect="garbage collection is disabled"
            )

    async def unreachable_reason(self) -> str | None:
        try:
            async with asyncio.timeout(HEALTH_TIMEOUT_S):
                await self._call("version")
        except IpfsUnreachable as exc:
            return str(exc)
        except TimeoutError:
            return f"{self._address}: no response within {HEALTH_TIMEOUT_S:g} s"
        return None

    async def _put(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        for cid, data in blocks:
            check_block(cid, data)
        for batch in import_batches(blocks, max_blocks=MAX_IMPORT_BLOCKS):
            await self._import(batch)

    async def _import(self, blocks: Sequence[tuple[Cid, bytes]]) -> None:
        form = aiohttp.FormData()
        form.add_field("file", io.BytesIO(b"".join(encode_car(blocks))), filename="blocks.car", content_type=CAR_TYPE)
        stored = imported_count(self._decode(await self._call("dag/import", IMPORT_OPTIONS, form)))
        if stored != len(blocks):
            raise IpfsUnreachable(self._address, f"Kubo stored {stored} of {len(blocks)} blocks")
        if not await self._pin([cid for cid, _ in blocks]):
            raise IpfsUnreachable(self._address, "a block disappeared before it could be pinned")

    async def _get(self, cids: Collection[Cid]) -> dict[Cid, bytes]:
        return {cid: block for cid in cids if (block := await self._get_one(cid)) is not None}

    async def _get_one(self, cid: Cid) -> bytes | None:
        block = await self._query_block("block/get", cid, max_bytes=MAX_BLOCK_BYTES)
        if block is None:
            return None
        try:
            verify_block(cid, block)
        except ContentMismatch:
            log.warning("block_rotted", cid=cid, size_bytes=len(block))
            await self.delete(cid)
            return None
        return block

    async def _missing(self, contents: Collection[Content]) -> list[Cid]:
        for cid, _ in contents:
            parse_cid(cid)
        roots = [cid for cid, _ in contents]
        pinned = {*roots} if await self._pin(roots) else set[Cid]()
        missing: dict[Cid, None] = {}
        for cid, declared_bytes in contents:
            walk = MissingWalk(cid, size_bytes=declared_bytes)
            await self._walk(walk, pinned=pinned)
            missing |= dict.fromkeys(walk.missing)
        return [*missing]

    async def capacity(self) -> Capacity | None:
        """Return the capacity of the disk that holds Kubo's repository, if known."""
        try:
            disk = msgspec.convert(self._decode(await self._call("diag/sys")).get("diskinfo"), _Disk)
            repository = msgspec.convert(
                self._decode(await self._call("repo/stat", {"size-only": "true"})), _Repository
            )
            free_bytes = min(disk.free_space, disk.total_space)
            return Capacity(size_bytes=repository.RepoSize + free_bytes, free_bytes=free_bytes)
        except (IpfsUnreachable, StoreFull, msgspec.ValidationError):  # Kubo is down, or forbids these calls
            return None

    async def delete(self, cid: Cid) -> bool:
        """Delete a block, unless the operator has also pinned it."""
        parse_cid(cid)
        existed = True
        try:
            await self._request("pin/rm", {"arg": cid, "recursive": "false"})
        except _KuboError as exc:
            if "pinned" not in str(exc):
                raise self._translate_error(exc) from exc
            existed = await self._size(cid) is not None
        await self._call("block/rm", {"arg": cid, "force": "true"})
        return existed

    async def peer_ids(self) -> tuple[str, ...]:
        """Return Kubo's peer ID. The store also works if the ``id`` call is forbidden."""
        try:
            peer_id = self._decode(await self._request("id", {})).get("ID")
        except (_KuboError, IpfsUnreachable) as exc:
            log.warning("kubo_id_unknown", reason=str(exc))
            return ()
        return (peer_id,) if isinstance(peer_id, str) and peer_id else ()

    async def collect(self, keep: Iterable[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        """Delete unreferenced blocks as described in ``RootStore.collect``.

        Raises:
            ConfigurationError: This Kubo version has no named pins.
        """
        if self._version < NAMED_PINS_VERSION:
            raise ConfigurationError(
                f"Kubo at {self._address} does not support named pins, so the root's blocks cannot be identified",
                hint=f"update it to {MIN_KUBO_VERSION} or later; nothing was deleted",
            )
        put_before = self._clock() - min_age_s
        pins = await self._pins()
        reachable: set[Cid] = set()
        for root in keep:
            if root not in reachable:
                walk = MissingWalk(root)
                try:
                    await self._walk(walk)
                except PeerError:  # malformed content; still keep the blocks reached so far
                    log.warning("content_unreadable", cid=root)
                reachable |= walk.seen
        removed = removed_bytes = 0
        for cid in pins.keys() - reachable:
            # Recheck the pin, because the block may have been stored again since the listing.
            if pins[cid] <= put_before and await self._is_pin_unchanged(cid, pins[cid]):
                size_bytes = await self._size(cid)
                if await self.delete(cid):
                    removed += 1
                    removed_bytes += size_bytes or 0
        return removed, removed_bytes

    async def _walk(self, walk: MissingWalk, *, pinned: set[Cid] | None = None) -> None:
        """Walk a DAG. If ``pinned`` is given, pin every local block that is not in it."""
        while (cid := walk.wanted) is not None:
            if pinned is not None and cid not in pinned:
                await self._pin([cid])
            if walk.needs_bytes:
                walk.feed(await self.get(cid))
            else:
                walk.feed_size(await self._size(cid))

    async def _pin(self, cids: Sequence[Cid]) -> bool:
        """Pin blocks with the current time. Return False if one is missing; the others may then be unpinned too."""
        options = {"arg": cids, "recursive": "false", "name": _pin_name(self._clock()), "offline": "true"}
        try:
            await self._request("pin/add", options)
        except _KuboError as exc:
            if is_not_found(exc):
                return False
            if "already pinned recursively" not in str(exc):
                raise self._translate_error(exc) from exc
            if len(cids) > 1:  # Kubo stopped at a block that the operator pinned, which is already safe
                return all([await self._pin([cid]) for cid in cids])
        return True

    async def _size(self, cid: Cid) -> int | None:
        payload = await self._query_block("block/stat", cid)
        if payload is None:
            return None
        size_bytes = self._decode(payload).get("Size")
        if not isinstance(size_bytes, int):
            raise IpfsUnreachable(self._address, "the block/stat response has no size")
        return size_bytes

    async def _is_pin_unchanged(self, cid: Cid, put_at: float) -> bool:
        """Return True if our pin on the block still has the timestamp ``put_at``."""
        if self._version < SINGLE_PIN_NAME_VERSION:
            pins = await self._pins(name=_pin_name(put_at))
        else:
            pins = await self._pins(arg=cid)
        return pins.get(cid) == put_at

    async def _pins(self, **filters: str) -> dict[Cid, float]:
        """Return the Unix timestamp of each of our pins, optionally filtered by ``pin/ls`` options."""
        options = {"type": "direct", "names": "true", "name": PIN_NAME, "stream": "true", **filters}
        pins: dict[Cid, float] = {}
        try:
            async with self._session.post(f"{self._url}/api/v0/pin/ls", params=options) as response:
                async for line in response.content:
                    pin = self._decode(line)
                    if "not pinned" in str(pin.get("Message", "")):
                        continue
                    if response.status != 200 or "Cid" not in pin:
                        raise IpfsUnreachable(self._address, str(pin.get("Message", "unexpected pin/ls response")))
                    put_at = OUR_PIN.fullmatch(str(pin.get("Name")))
                    if put_at is not None:
                        pins[str(pin["Cid"])] = float(put_at.group(1))
        except (aiohttp.ClientError, TimeoutError) as exc:
            raise IpfsUnreachable(self._address, reason_of(exc)) from exc
        return pins

    async def _query_block(self, command: str, cid: Cid, *, max_bytes: int = MAX_RESPONSE_BYTES) -> bytes | None:
        """Run a command on a local block. Return None if Kubo does not have the block."""
        parse_cid(cid)
        try:
            return await self._request(command, {"arg": cid, "offline": "true"}, max_bytes=max_bytes)
        except _KuboError as exc:
            if is_not_found(exc):
                return None
            raise self._translate_error(exc) from exc

    async def _call(
        self,
        command: str,
        options: Mapping[str, str | Sequence[str]] | None = None,
        form: aiohttp.FormData | None = None,
    ) -> bytes:
        try:
            return await self._request(command, options or {}, form=form)
        except _KuboError as exc:
            raise self._translate_error(exc) from exc

    async def _request(
        self,
        command: str,
        options: Mapping[str, str | Sequence[str]],
        *,
        form: aiohttp.FormData | None = None,
        max_bytes: int = MAX_RESPONSE_BYTES,
    ) -> bytes:
        """Make one RPC call. Raise ``_KuboError`` on an error response."""
        try:
            async with self._session.post(f"{self._url}/api/v0/{command}", params=options, data=form) as response:
                body = bytearray()
                async for chunk in response.content.iter_any():
                    body += chunk
                    if len(body) > max_bytes:
                        raise IpfsUnreachable(self._address, f"the {command} response has more than {max_bytes} bytes")
                status = response.status
        except (aiohttp.ClientError, TimeoutError) as exc:
            raise IpfsUnreachable(self._address, reason_of(exc)) from exc
        if status == 200:
            return bytes(body)
        try:
            message = str(self._decode(bytes(body))["Message"])
        except (IpfsUnreachable, KeyError):
            message = f"HTTP {status}: {body[:200].decode(errors='replace')}"
        raise _KuboError(message)

    def _translate_error(self, exc: _KuboError) -> StoreFull | IpfsUnreachable:
        if is_disk_full(exc):
            return StoreFull(self._address, hint="free up space on the disk that holds Kubo's repository (IPFS_PATH)")
        return IpfsUnreachable(self._address, str(exc))

    def _decode(self, body: bytes) -> dict[str, object]:
        try:
            payload = orjson.loads(body)
        except orjson.JSONDecodeError as exc:
            raise IpfsUnreachable(self._address, "the response is not JSON") from exc
        if not isinstance(payload, dict):
            raise IpfsUnreachable(self._address, "the response is not a JSON object")
        return payload
