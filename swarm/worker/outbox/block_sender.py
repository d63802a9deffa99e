"""Sends what results need to where the root reads it: small ones to its door, else to the IPFS address.

Where neither answers it tries again with growing waits, and wanting stops meanwhile.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final, Protocol

import structlog
import trio

from swarm.content.cid import build
from swarm.content.manifest import decode_manifest
from swarm.errors import ConfigurationError, ContentMismatch, IpfsUnreachable
from swarm.model import Cid, TaskId
from swarm.wire import MAX_INLINE_MANIFEST_BYTES
from swarm.worker.outbox.records import Record
from swarm.worker.outbox.storage import ContentLostError, Storage

log = structlog.get_logger()

#: Waits between attempts to upload, and to write to a full disk: half to whole of these, doubling. A root that was away
#: gives its workers a minute to hand in what they hold.
FIRST_WAIT_S: Final = 1.0
LAST_WAIT_S: Final = 15.0

HOLD_IPFS: Final = "the IPFS address doesn't answer"

#: A task, and the fence of a lease on it.
Key = tuple[TaskId, int]


class PutBlocks(Protocol):
    """An uploader; ``swarm.storage.ipfs.IpfsUploader`` is one. Sync, used by one thread at a time."""

    def put_blocks(self, blocks: Iterable[tuple[Cid, bytes]]) -> None:
        """Put blocks at the IPFS address; raises ``IpfsUnreachable``."""

    def close(self) -> None:
        """Close the connection."""


class SendBlocks(Protocol):
    """Sends the door what the results of the next turn need; ``DoorClient.send_blocks`` does."""

    async def __call__(self, read: Callable[[], Sequence[tuple[Cid, bytes]]], *, size_bytes: int) -> bool:
        """Send what ``read`` gives; False where it has to be uploaded."""
        ...


async def upload_all(read: Callable[[], Sequence[tuple[Cid, bytes]]], *, size_bytes: int) -> bool:
    """The ``SendBlocks`` of a door that takes none."""
    del read, size_bytes
    return False


def growing_waits(rng: random.Random) -> Iterator[float]:
    """How long to wait between attempts, seconds."""
    wait_s = FIRST_WAIT_S
    while True:
        yield wait_s * rng.uniform(0.5, 1.0)
        wait_s = min(wait_s * 2, LAST_WAIT_S)


class BlockSender:
    """Sends the blocks of results.

    Args:
        storage: has them.
        open_uploader: makes an uploader; there is one for each upload at a time.
        send_blocks: tried first, where results are small.
        hold: stop asking for tasks, for a reason.
        resume: end that.
        rng: spreads the waits.
    """

    def __init__(
        self,
        storage: Storage,
        *,
        open_uploader: Callable[[], PutBlocks],
        send_blocks: SendBlocks,
        hold: Callable[[str], None],
        resume: Callable[[str], None],
        rng: random.Random,
    ) -> None:
        self._storage = storage
        self._open_uploader = open_uploader
        self._send_blocks = send_blocks
        self._hold = hold
        self._resume = resume
        self._rng = rng
        self._idle_uploaders: list[PutBlocks] = []
        #: Uploads under way that begin anew when the door is back.
        self._attempts: set[trio.CancelScope] = set()

    async def send(self, records: Sequence[Record], *, by_door: bool = True) -> dict[Key, str]:
        """Send what results need.

        Args:
            records: the results.
            by_door: whether the door may be tried first; not where it couldn't read them before.

        Returns:
            Which of them are lost here, and why.
        """
        if by_door:
            lost: dict[Key, str] = {}
            size_bytes = sum(record.size_bytes for record in records)
            if await self._send_blocks(partial(self._read, records, lost), size_bytes=size_bytes):
                return lost
        waits, was_cut = growing_waits(self._rng), False
        while True:
            with trio.CancelScope() as attempt:
                if not was_cut:  # one that is merely slow is left alone after that
                    self._attempts.add(attempt)
                try:
                    # Left behind when cancelled: it has its own deadline, and putting a block twice is harmless.
                    lost = await trio.to_thread.run_sync(
                        self._put_blocks,
                        records,
                        abandon_on_cancel=True,  # type: ignore[call-arg]  # stubs of an older trio stand in front
                    )
                except (IpfsUnreachable, ContentMismatch, ConfigurationError) as fault:
                    log.warning("upload_waits", reason=str(fault), results=len(records))
                    self._hold(HOLD_IPFS)
                    for record in records:  # it may take hours: from now on they are read from the disk
                        self._storage.release(record.fence)
                    await trio.sleep(next(waits))
                else:
                    self._resume(HOLD_IPFS)
                    return lost
                finally:
                    self._attempts.discard(attempt)
            was_cut = attempt.cancelled_caught

    def begin_anew(self) -> None:
        """The door is back: what was on its way there when it went would hang for half a minute."""
        for attempt in self._attempts:
            attempt.cancel()

    def _put_blocks(self, records: Sequence[Record]) -> dict[Key, str]:
        """Put what results need; sync, in a thread. An uploader that failed isn't used again."""
        lost: dict[Key, str] = {}
        self._keep_manifests(records)
        uploader = self._idle_uploaders.pop() if self._idle_uploaders else self._open_uploader()
        try:
            uploader.put_blocks(block for record in records for block in self._blocks_of(record, lost))
        except BaseException:
            uploader.close()
            raise
        self._idle_uploaders.append(uploader)
        return lost

    def _read(self, records: Sequence[Record], lost: dict[Key, str]) -> list[tuple[Cid, bytes]]:
        """What small results need; sync, in a thread."""
        self._keep_manifests(records)
        return [block for record in records for block in self._blocks_of(record, lost)]

    def _keep_manifests(self, records: Iterable[Record]) -> None:
        # The door gets them in the turn where they are small, but others fetch them from here, as they do the rest.
        self._storage.keep([block for record in records for block in build(record.manifest or b"").blocks.items()])

    def _blocks_of(self, record: Record, lost: dict[Key, str]) -> Iterator[tuple[Cid, bytes]]:
        """What a result needs, until something of it turns out to be lost."""
        body = record.manifest or b""
        try:
            for ref in decode_manifest(body).brought():
                yield from self._storage.blocks_of(ref.cid)
        except ContentLostError as fault:
            lost[record.key] = str(fault)
        else:
            if len(body) > MAX_INLINE_MANIFEST_BYTES:
                yield from build(body).blocks.items()

    def close(self) -> None:
        """Close the uploaders' connections."""
        while self._idle_uploaders:
            self._idle_uploaders.pop().close()
