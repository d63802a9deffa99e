"""Transfer of result blocks to the root or its IPFS API.

If the root stores results in Kubo, blocks go to its IPFS API, unless there is a backlog or that API fails. Otherwise
they travel in compressed bundles. A separate IPFS API accepts no bundles, and gets the blocks uncompressed.

Failed uploads are retried with backoff, without the bundles that have arrived. The worker requests no tasks in the
meantime.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING, Final

import attrs
import structlog
import trio

from swarm.content.manifest import decode_manifest
from swarm.errors import ConfigurationError, ContentMismatch, IpfsUnreachable, SwarmError
from swarm.ipfs.bundle import encode_bundle, group_blocks
from swarm.ipfs.frames import CompressedBlock, decompress
from swarm.model import Cid, RefusalCode
from swarm.system.net.byte_counts import add_transfer
from swarm.wire import MAX_INLINE_MANIFEST_BYTES
from swarm.wire.workers import Stall, to_line
from swarm.worker.leasing.control import LeaseControl
from swarm.worker.outbox.backlog import BacklogMeter
from swarm.worker.outbox.ipfs_address import Destination
from swarm.worker.outbox.pending import UPLOAD_FAILED, retry_delays
from swarm.worker.outbox.records import JournalRecord, Key
from swarm.worker.outbox.room import Room
from swarm.worker.outbox.storage import ContentLostError, Storage, compress_file

if TYPE_CHECKING:
    from swarm.ipfs.kubo import IpfsUploader

log = structlog.get_logger()

#: After the IPFS API has failed, bundles replace it for this long. A proxy may block it permanently.
_IPFS_PAUSE_S: Final = 60.0

HOLD_IPFS: Final = "the IPFS API is not responding"


@attrs.define(eq=False)
class BlockSender:
    """An uploader of result blocks that retries until it succeeds."""

    _storage: Storage
    _destination: Destination
    _control: LeaseControl
    _room: Room
    _rng: random.Random
    _backlog: BacklogMeter = attrs.field(factory=BacklogMeter)
    _ipfs_paused_until: float = -math.inf
    #: Each concurrent upload has its own.
    _idle_uploaders: list[IpfsUploader] = attrs.field(factory=list)
    #: The in-flight uploads to restart after a reconnect.
    _attempts: set[trio.CancelScope] = attrs.field(factory=set)
    #: The results whose last upload failed.
    _failing: set[Key] = attrs.field(factory=set)
    #: Failed batches take turns. If the link has become slow, they would keep timing out together.
    _retrying: trio.Lock = attrs.field(factory=trio.Lock)

    async def prepare(self) -> None:
        """Create an uploader if the root uses Kubo, so that the first result does not wait for its slow import."""
        if self._destination.uses_kubo:
            with suppress(ConfigurationError):  # the first upload reports it
                self._idle_uploaders.append(await trio.to_thread.run_sync(self._destination.open_uploader))

    async def send(self, records: Sequence[JournalRecord], *, via_session: bool = True) -> dict[Key, str]:
        """Upload the blocks of some results.

        Args:
            records: the results.
            via_session: try the root's session first. Pass False if the root could not read a previous upload.

        Returns:
            An error message for each result whose blocks are missing locally.
        """
        if via_session and self._destination.uses_kubo and (lost := await self._try_ipfs_api(records)) is not None:
            return lost
        delays, restarted = retry_delays(self._rng), False
        delivered: set[Cid] = set()
        pending = records
        while True:
            # Restart only once, because the upload may just be slow.
            with trio.CancelScope() if restarted else self._restartable() as attempt:
                try:
                    is_failed_batch = len(records) > 1 and records[0].key in self._failing
                    async with self._retrying if is_failed_batch else nullcontext():
                        lost = await self._send_once(pending, delivered, via_session=via_session)
                except (IpfsUnreachable, ContentMismatch, ConfigurationError) as exc:
                    self._record_failure(records, exc)
                    if getattr(exc.__cause__, "code", None) == RefusalCode.STORE_FULL:
                        pending = [record for record in pending if await self._room.admit(record)]
                    if pending:
                        await trio.sleep(next(delays))
                else:
                    self._record_success(records)
                    return lost
            restarted, via_session = attempt.cancelled_caught, False

    async def _try_ipfs_api(self, records: Sequence[JournalRecord]) -> dict[Key, str] | None:
        """Upload results like ``send``, with one attempt. Return None if they have to be sent in a bundle."""
        now = trio.current_time()
        has_backlog = self._backlog.record_batch([record.size_bytes for record in records], now=now)
        if has_backlog or now < self._ipfs_paused_until:
            return None
        with self._restartable():
            try:
                return await self._send_to_ipfs_api(records)
            except (IpfsUnreachable, ContentMismatch, ConfigurationError) as exc:
                log.info("ipfs_upload_failed", reason=str(exc), bundles_for_s=_IPFS_PAUSE_S)
                self._ipfs_paused_until = trio.current_time() + _IPFS_PAUSE_S
        return None

    def _record_failure(self, records: Sequence[JournalRecord], error: SwarmError) -> None:
        hint = error.hint or "check the root's log, and any proxy between this worker and the root"
        log.warning("upload_waits", reason=str(error), results=len(records), todo=hint)
        self._failing.update(record.key for record in records)
        message = to_line(f"cannot upload results: {error}")
        self._control.stall(HOLD_IPFS, Stall(code=UPLOAD_FAILED, message=message, hint=to_line(hint)))

    def _record_success(self, records: Sequence[JournalRecord]) -> None:
        if self._failing:
            self._failing.difference_update(record.key for record in records)
            if not self._failing:
                self._control.resume(HOLD_IPFS)

    async def _send_once(
        self, records: Sequence[JournalRecord], delivered: set[Cid], *, via_session: bool
    ) -> dict[Key, str]:
        lost: dict[Key, str] = {}
        if await self._send_compressed(records, lost, delivered, via_session=via_session):
            return lost
        return await self._send_to_ipfs_api(records)

    async def _send_to_ipfs_api(self, records: Sequence[JournalRecord]) -> dict[Key, str]:
        # Safe to abandon: the upload has its own timeout and is idempotent.
        lost = await trio.to_thread.run_sync(
            self._put_blocks,
            records,
            abandon_on_cancel=True,  # type: ignore[call-arg]  # outdated trio stubs
        )
        add_transfer(sent_bytes=sum(record.size_bytes for record in records))
        return lost

    async def _send_compressed(
        self, records: Sequence[JournalRecord], lost: dict[Key, str], delivered: set[Cid], *, via_session: bool
    ) -> bool:
        # The root verifies every block, so only an attempt that follows a failure looks for damage on this disk.
        blocks = (block for record in records for block in self._read(record, lost, verify=not via_session))
        groups = group_blocks(block for block in blocks if block.cid not in delivered)
        if all(record.is_self_contained for record in records):
            listed = [*groups]
            if len(listed) == 1:
                return await self._destination.send_bundle(encode_bundle(listed[0]), via_session=via_session)
            groups = iter(listed)
        while group := await trio.to_thread.run_sync(lambda: next(groups, None)):
            if not await self._destination.send_bundle(encode_bundle(group), via_session=False):
                return False
            delivered.update(block.cid for block in group)
        return True

    @contextmanager
    def _restartable(self) -> Iterator[trio.CancelScope]:
        with trio.CancelScope() as attempt:
            self._attempts.add(attempt)
            try:
                yield attempt
            finally:
                self._attempts.discard(attempt)

    def restart_uploads(self) -> None:
        """Retry in-flight uploads after a reconnect instead of waiting for their timeout."""
        for attempt in self._attempts:
            attempt.cancel()
        self._ipfs_paused_until = -math.inf
        self.close()  # the root's URL or the API key may have changed

    def _put_blocks(self, records: Sequence[JournalRecord]) -> dict[Key, str]:
        """Upload blocks, in a thread. An uploader that fails is discarded."""
        lost: dict[Key, str] = {}
        try:
            uploader = self._idle_uploaders.pop()
        except IndexError:
            uploader = self._destination.open_uploader()
        try:
            uploader.put_blocks(self._decompress(records, lost))
        except BaseException:
            uploader.close()
            raise
        self._idle_uploaders.append(uploader)
        return lost

    def _decompress(self, records: Sequence[JournalRecord], lost: dict[Key, str]) -> Iterator[tuple[Cid, bytes]]:
        return ((block.cid, decompress(block.frame)) for record in records for block in self._read(record, lost))

    def _read(self, record: JournalRecord, lost: dict[Key, str], *, verify: bool = True) -> Iterator[CompressedBlock]:
        """Yield a result's blocks. If one is missing, record the error in ``lost`` and stop.

        This reads from disk unless the record is self-contained.
        """
        yield from record.blocks
        body = record.manifest or b""
        try:
            for ref in () if record.is_self_contained else decode_manifest(body).new_content_refs():
                if not any(block.cid == ref.cid for block in record.blocks):
                    yield from self._storage.read_compressed(ref.cid, verify_leaves=verify)
        except ContentLostError as exc:
            lost[record.key] = str(exc)
        else:
            if len(body) > MAX_INLINE_MANIFEST_BYTES:
                yield from compress_file(body)

    def close(self) -> None:
        """Close the uploaders' connections."""
        with suppress(IndexError):  # an upload's thread may take the last one
            while self._idle_uploaders:
                self._idle_uploaders.pop().close()
