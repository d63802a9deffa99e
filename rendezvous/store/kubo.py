"""A Kubo as the root's store, which may be shared with other roots and other uses."""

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
from swarm.storage.blocks import ABANDONED_AFTER_S, Room, check_block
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

#: The longest that one call to Kubo may take; it answers in milliseconds (facts/ipfs.md, 2).
KUBO_TIMEOUT_S: Final = 30.0
#: One that doesn't tell its version within this is as good as away.
ABSENT_S: Final = 5.0
#: Pins of this name, and the Unix time of the put, are ours; so others' in the same Kubo are never touched.
PIN_NAME: Final = "task-swarm/"
OUR_PIN: Final = re.compile(re.escape(PIN_NAME) + r"([0-9]{1,15}(?:\.[0-9]{1,6})?)")
#: The first two numbers of a version of Kubo.
VERSION: Final = re.compile(r"(\d{1,6})\.(\d{1,6})\b")
#: Before this version of Kubo pins have no names, so that ours can't be told from others'.
NAMES_PINS: Final = (0, 26)
LEAST_KUBO: Final = "{}.{}".format(*NAMES_PINS)
#: Before this one it tells the name of a pin only where it lists all pins, which takes longer.
NAMES_ONE_PIN: Final = (0, 38)
#: Blocks of one ``dag/import``, and of the ``pin/add`` after it, whose URL names them all.
TOGETHER: Final = 100
#: A line of ``pin/ls`` has some 150 bytes; an error some hundred.
MAX_ANSWER_BYTES: Final = 64 * 1024


class _Disk(msgspec.Struct):
    """``diskinfo`` of ``diag/sys``, bytes. On Linux ``total_space`` is what is left for all but root."""

    total_space: int
    free_space: int


class _Repository(msgspec.Struct):
    """``repo/stat``, bytes."""

    RepoSize: int


@asynccontextmanager
async def open_kubo_store(
    multiaddr: str,
    *,
    inline: Inline = nothing_inline,
    timeout_s: float = KUBO_TIMEOUT_S,
    clock: Callable[[], float] = time.time,
) -> AsyncIterator[KuboStore]:
    """Keep blocks in a Kubo, which may be shared with other roots and other uses.

    *Resource handling*: holds connections until the context is left.

    Args:
        multiaddr: its RPC.
        inline: finds a manifest in the ledger.
        timeout_s: the longest that one call may take.
        clock: Unix time, seconds.

    Raises:
        ConfigurationError: the multiaddr isn't one of an RPC.
        IpfsUnreachable: no Kubo answers there.
    """
    url = rpc_url(multiaddr)
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=timeout_s)) as session:
        store = KuboStore(session, url, address=multiaddr, inline=inline, clock=clock)
        await store.check()
        yield store


def _pin_name(put_at: float) -> str:
    return f"{PIN_NAME}{put_at:.6f}"


class _KuboError(Exception):
    """An error that Kubo answered with."""


class KuboStore(RootStore):
    """Blocks in a Kubo; made by ``open_kubo_store``.

    Each block has a direct pin of its own: it needs no children, is safe from Kubo's collector from the put on, and
    says by its name that it is ours and since when. Nothing is looked for in the network.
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
        self._version: tuple[int, int] = NAMES_ONE_PIN

    async def check(self) -> None:
        """Find out whether a Kubo answers, and what it can do.

        Raises:
            IpfsUnreachable: none answers.
        """
        said = str(self._decode(await self._call("version")).get("Version"))
        if (found := VERSION.match(said)) is not None:
            self._version = int(found.group(1)), int(found.group(2))
        if self._version < NAMES_PINS:
            log.warning("kubo_too_old", version=said, least=LEAST_KUBO, effect="nothing is ever deleted from it")

    async def absence(self) -> str | None:
        """See ``RootStore``."""
        try:
            async with asyncio.timeout(ABSENT_S):
                await self._call("version")
        except IpfsUnreachable as fault:
            return str(fault)
        except TimeoutError:
            return f"{self._address}: no answer within {ABSENT_S:g} s"
        return None

    async def _put(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        for cid, data in blocks:
            check_block(cid, data)
        for batch in import_batches(blocks, max_blocks=TOGETHER):
            await self._import(batch)

    async def _import(self, blocks: Sequence[tuple[Cid, bytes]]) -> None:
        form = aiohttp.FormData()
        form.add_field("file", io.BytesIO(b"".join(encode_car(blocks))), filename="blocks.car", content_type=CAR_TYPE)
        stored = imported_count(self._decode(await self._call("dag/import", IMPORT_OPTIONS, form)))
        if stored != len(blocks):
            raise IpfsUnreachable(self._address, f"it stored {stored} blocks where {len(blocks)} were put")
        if not await self._pin([cid for cid, _ in blocks]):
            raise IpfsUnreachable(self._address, "it lost a block right after the put")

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
        for cid, said_bytes in contents:
            walk = MissingWalk(cid, size_bytes=said_bytes)
            await self._run(walk, pinned=pinned)
            missing |= dict.fromkeys(walk.missing)
        return [*missing]

    async def room(self) -> Room | None:
        """See ``RootStore``: of the disk that has Kubo's repository."""
        try:
            disk = msgspec.convert(self._decode(await self._call("diag/sys")).get("diskinfo"), _Disk)
            taken = msgspec.convert(self._decode(await self._call("repo/stat", {"size-only": "true"})), _Repository)
            free_bytes = min(disk.free_space, disk.total_space)
            return Room(size_bytes=taken.RepoSize + free_bytes, free_bytes=free_bytes)
        except (IpfsUnreachable, StoreFull, msgspec.ValidationError):  # it is away, or lets nobody ask
            return None

    async def delete(self, cid: Cid) -> bool:
        """See ``RootStore``. One that the operator has pinned too is left to the operator."""
        parse_cid(cid)
        was_kept = True
        try:
            await self._ask("pin/rm", {"arg": cid, "recursive": "false"})
        except _KuboError as fault:
            if "pinned" not in str(fault):
                raise self._fault(fault) from fault
            was_kept = await self._size(cid) is not None
        await self._call("block/rm", {"arg": cid, "force": "true"})
        return was_kept

    async def peer_ids(self) -> tuple[str, ...]:
        """See ``RootStore``. A Kubo whose RPC doesn't allow ``id`` keeps blocks all the same."""
        try:
            peer_id = self._decode(await self._ask("id", {})).get("ID")
        except (_KuboError, IpfsUnreachable) as fault:
            log.warning("kubo_id_unknown", reason=str(fault))
            return ()
        return (peer_id,) if isinstance(peer_id, str) and peer_id else ()

    async def collect(self, keep: Iterable[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        """See ``RootStore``.

        Raises:
            ConfigurationError: this Kubo can't say which blocks are the root's.
        """
        if self._version < NAMES_PINS:
            raise ConfigurationError(
                f"the Kubo at {self._address} keeps no names of pins, so which blocks are the root's isn't known",
                hint=f"update it to {LEAST_KUBO} or later; nothing was deleted",
            )
        put_before = self._clock() - min_age_s
        pins = await self._pins()
        kept: set[Cid] = set()
        for root in keep:
            if root not in kept:
                walk = MissingWalk(root)
                try:
                    await self._run(walk)
                except PeerError:  # no result names such a content; what was reached is kept all the same
                    log.warning("content_unreadable", cid=root)
                kept |= walk.seen
        removed = removed_bytes = 0
        for cid in pins.keys() - kept:
            # Asked again: it may have been put meanwhile.
            if pins[cid] <= put_before and await self._is_still_put(cid, pins[cid]):
                size_bytes = await self._size(cid)
                if await self.delete(cid):
                    removed += 1
                    removed_bytes += size_bytes or 0
        return removed, removed_bytes

    async def _run(self, walk: MissingWalk, *, pinned: set[Cid] | None = None) -> None:
        """Walk a content; with ``pinned`` what is here is made ours, but for those blocks, which are."""
        while (wanted := walk.wanted) is not None:
            if pinned is not None and wanted not in pinned:
                await self._pin([wanted])
            if walk.needs_bytes:
                walk.feed(await self.get(wanted))
            else:
                walk.found(await self._size(wanted))

    async def _pin(self, cids: Sequence[Cid]) -> bool:
        """Make blocks ours, as of now; False where one isn't here, and then none of them may be."""
        options = {"arg": cids, "recursive": "false", "name": _pin_name(self._clock()), "offline": "true"}
        try:
            await self._ask("pin/add", options)
        except _KuboError as fault:
            if is_not_found(fault):
                return False
            if "already pinned recursively" not in str(fault):
                raise self._fault(fault) from fault
            if len(cids) > 1:  # it stopped at one that the operator has pinned, which keeps that as well
                return all([await self._pin([cid]) for cid in cids])
        return True

    async def _size(self, cid: Cid) -> int | None:
        answer = await self._query_block("block/stat", cid)
        if answer is None:
            return None
        size_bytes = self._decode(answer).get("Size")
        if not isinstance(size_bytes, int):
            raise IpfsUnreachable(self._address, "it gave a block no size")
        return size_bytes

    async def _is_still_put(self, cid: Cid, put_at: float) -> bool:
        """Whether a block is ours, and was put then for the last time."""
        if self._version < NAMES_ONE_PIN:
            pins = await self._pins(name=_pin_name(put_at))
        else:
            pins = await self._pins(arg=cid)
        return pins.get(cid) == put_at

    async def _pins(self, **narrower: str) -> dict[Cid, float]:
        """Our pins, or those that Kubo's options say, and the Unix time of each put."""
        options = {"type": "direct", "names": "true", "name": PIN_NAME, "stream": "true", **narrower}
        pins: dict[Cid, float] = {}
        try:
            async with self._session.post(f"{self._url}/api/v0/pin/ls", params=options) as response:
                async for line in response.content:
                    pin = self._decode(line)
                    if "not pinned" in str(pin.get("Message", "")):
                        continue
                    if response.status != 200 or "Cid" not in pin:
                        raise IpfsUnreachable(self._address, str(pin.get("Message", "it lists pins in another way")))
                    put_at = OUR_PIN.fullmatch(str(pin.get("Name")))
                    if put_at is not None:
                        pins[str(pin["Cid"])] = float(put_at.group(1))
        except (aiohttp.ClientError, TimeoutError) as fault:
            raise IpfsUnreachable(self._address, reason_of(fault)) from fault
        return pins

    async def _query_block(self, command: str, cid: Cid, *, max_bytes: int = MAX_ANSWER_BYTES) -> bytes | None:
        """Run a command on a local block. Return None if Kubo does not have the block."""
        parse_cid(cid)
        try:
            return await self._ask(command, {"arg": cid, "offline": "true"}, max_bytes=max_bytes)
        except _KuboError as fault:
            if is_not_found(fault):
                return None
            raise self._fault(fault) from fault

    async def _call(
        self,
        command: str,
        options: Mapping[str, str | Sequence[str]] | None = None,
        form: aiohttp.FormData | None = None,
    ) -> bytes:
        try:
            return await self._ask(command, options or {}, form=form)
        except _KuboError as fault:
            raise self._fault(fault) from fault

    async def _ask(
        self,
        command: str,
        options: Mapping[str, str | Sequence[str]],
        *,
        form: aiohttp.FormData | None = None,
        max_bytes: int = MAX_ANSWER_BYTES,
    ) -> bytes:
        """One call; raises ``_KuboError`` where Kubo answers with an error."""
        try:
            async with self._session.post(f"{self._url}/api/v0/{command}", params=options, data=form) as response:
                body = bytearray()
                async for chunk in response.content.iter_any():
                    body += chunk
                    if len(body) > max_bytes:
                        raise IpfsUnreachable(self._address, f"it answered {command} with more than {max_bytes} bytes")
                status = response.status
        except (aiohttp.ClientError, TimeoutError) as fault:
            raise IpfsUnreachable(self._address, reason_of(fault)) from fault
        if status == 200:
            return bytes(body)
        try:
            message = str(self._decode(bytes(body))["Message"])
        except (IpfsUnreachable, KeyError):
            message = f"HTTP {status}: {body[:200].decode(errors='replace')}"
        raise _KuboError(message)

    def _fault(self, fault: _KuboError) -> StoreFull | IpfsUnreachable:
        if is_disk_full(fault):
            return StoreFull(self._address, hint="free some space on the disk of Kubo's repository (IPFS_PATH)")
        return IpfsUnreachable(self._address, str(fault))

    def _decode(self, body: bytes) -> dict[str, object]:
        try:
            answer = orjson.loads(body)
        except orjson.JSONDecodeError as fault:
            raise IpfsUnreachable(self._address, "it answered something that isn't JSON") from fault
        if not isinstance(answer, dict):
            raise IpfsUnreachable(self._address, "it answered JSON of another shape")
        return answer
