"""Transfer of result blocks to the root or its IPFS API.

If the root stores results in Kubo, blocks go to its IPFS API, unless there is a backlog or that API fails. Otherwise
they travel in compressed bundles. A separate IPFS API accepts no bundles, and gets the blocks uncompressed.

Failed uploads are retried with backoff, without the bundles that have arrived. The worker requests no tasks in the
meantime.
"""

from __future__ import annotations

import math
import random
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from typing import Final, Protocol

import structlog
import trio

from swarm.content.manifest import decode_manifest
from swarm.errors import ConfigurationError, ContentMismatch, IpfsUnreachable, SwarmError
from swarm.ipfs.bundle import encode_bundle, group_blocks
from swarm.ipfs.frames import CompressedBlock, decompress
from swarm.model import Cid, RefusalCode, TaskId
from swarm.system.net.backoff import backoff
from swarm.system.net.byte_counts import add_transfer
from swarm.wire import MAX_INLINE_MANIFEST_BYTES
from swarm.worker.outbox.backlog import BacklogMeter
from swarm.worker.outbox.records import JournalRecord
from swarm.worker.outbox.storage import ContentLostError, Storage, compress_file

log = structlog.get_logger()

#: The backoff for uploads, and for writes to a full disk. The maximum is low because a root allows only a minute for
#: outstanding results after an outage.
FIRST_WAIT_S: Final = 1.0
LAST_WAIT_S: Final = 15.0
#: After the IPFS API has failed, bundles replace it for this long. A proxy may block it permanently.
_IPFS_PAUSE_S: Final = 60.0

HOLD_IPFS: Final = "the IPFS API is not responding"

#: A task ID and a fence.
Key = tuple[TaskId, int]


class PutBlocks(Protocol):
    """A blocking uploader, such as ``swarm.ipfs.kubo.IpfsUploader``. One thread uses it at a time."""

    def put_blocks(self, blocks: Iterable[tuple[Cid, bytes]]) -> None:
        """Upload blocks to the IPFS API. May raise ``IpfsUnreachable``."""

    def close(self) -> None:
        """Close the connection."""


class SendBundle(Protocol):
    """A function that sends compressed blocks to the root, such as ``ApiClient.send_bundle``."""

    async def __call__(self, bundle: bytes, *, via_session: bool) -> bool:
        """Send a bundle. Return False if it must be sent uncompressed instead. May raise ``IpfsUnreachable``."""
        ...


def retry_delays(rng: random.Random) -> Iterator[float]:
    """Return the jittered retry delays, in seconds."""
    return backoff(FIRST_WAIT_S, LAST_WAIT_S, jitter=rng)


class BlockSender:
    """An uploader of result blocks that retries until it succeeds.

    Args:
        storage: the source of the blocks.
        open_uploader: creates an uploader. Each concurrent upload has its own.
        hold: stops the worker from requesting tasks, given a reason.
        resume: lifts that hold.
        rng: the source of jitter.
        send_bundle: sends compressed results, if given.
        stalled: called after ``hold`` with the same reason, and an error that has the cause and the remedy.
        admit: called for each result if the root's store is full. It returns False to drop the upload.
        uses_kubo: returns whether the root stores results in Kubo.
    """

    def __init__(
        self,
        storage: Storage,
        *,
        open_uploader: Callable[[], PutBlocks],
        hold: Callable[[str], None],
        resume: Callable[[str], None],
        rng: random.Random,
        send_bundle: SendBundle | None = None,
        stalled: Callable[[str, SwarmError], None] = lambda _reason, _error: None,
        admit: Callable[[JournalRecord], Awaitable[bool]] | None = None,
        uses_kubo: Callable[[], bool] = lambda: False,
    ) -> None:
        self._uses_kubo = uses_kubo
        self._backlog = BacklogMeter()
        self._ipfs_paused_until = -math.inf
        self._admit = admit
        self._stalled = stalled
        self._send_bundle = send_bundle
        self._storage = storage
        self._open_uploader = open_uploader
        self._hold = hold
        self._resume = resume
        self._rng = rng
        self._idle_uploaders: list[PutBlocks] = []
        #: The in-flight uploads to restart after a reconnect.
        self._attempts: set[trio.CancelScope] = set()
        #: The results whose last upload failed.
        self._failing: set[Key] = set()
        #: Failed batches take turns. If the link has become slow, they would keep timing out together.
        self._retrying = trio.Lock()

    async def prepare(self) -> None:
        """Create an uploader if the root uses Kubo, so that the first result does not wait for its slow import."""
        if self._uses_kubo():
            with suppress(ConfigurationError):  # the first upload reports it
                self._idle_uploaders.append(await trio.to_thread.run_sync(self._open_uploader))

    async def send(self, records: Sequence[JournalRecord], *, via_session: bool = True) -> dict[Key, str]:
        """Upload the blocks of some results.

        Args:
            records: the results.
            via_session: try the root's session first. Pass False if the root could not read a previous upload.

        Returns:
            An error message for each result whose blocks are missing locally.
        """
        if via_session and self._uses_kubo() and (lost := await self._try_ipfs_api(records)) is not None:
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
                    if self._admit is not None and getattr(exc.__cause__, "code", None) == RefusalCode.STORE_FULL:
                        pending = [record for record in pending if await self._admit(record)]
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
        self._hold(HOLD_IPFS)
        self._stalled(HOLD_IPFS, SwarmError(f"cannot upload results: {error}", hint=hint))

    def _record_success(self, records: Sequence[JournalRecord]) -> None:
        if self._failing:
            self._failing.difference_update(record.key for record in records)
            if not self._failing:
                self._resume(HOLD_IPFS)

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
        if self._send_bundle is None:
            return False
        # The root verifies every block, so only an attempt that follows a failure looks for damage on this disk.
        blocks = (block for record in records for block in self._read(record, lost, verify=not via_session))
        groups = group_blocks(block for block in blocks if block.cid not in delivered)
        if all(record.is_self_contained for record in records):
            listed = [*groups]
            if len(listed) == 1:
                return await self._send_bundle(encode_bundle(listed[0]), via_session=via_session)
            groups = iter(listed)
        while group := await trio.to_thread.run_sync(lambda: next(groups, None)):
            if not await self._send_bundle(encode_bundle(group), via_session=False):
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
            uploader = self._open_uploader()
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
