"""The reservation of space for results in the root's store."""

from __future__ import annotations

import math
from typing import Final

import structlog
import trio

from swarm.content.manifest import decode_manifest
from swarm.worker.api.client import ApiClient
from swarm.worker.leasing.control import LeaseControl
from swarm.worker.outbox.journal import Journal
from swarm.worker.outbox.pending import PendingOutcomes
from swarm.worker.outbox.records import JournalRecord
from swarm.worker.outbox.storage import Storage

log = structlog.get_logger()

#: The results that wait for room in the root's store take turns to ask for it, at this interval.
ROOM_INTERVAL_S: Final = 0.5


class Room:
    """The results that ask for space. Those that the root has refused are sent to ``waiting``."""

    def __init__(
        self, api: ApiClient, journal: Journal, storage: Storage, control: LeaseControl, pending: PendingOutcomes
    ) -> None:
        self._api: Final = api
        self._journal: Final = journal
        self._storage: Final = storage
        self._control: Final = control
        self._pending: Final = pending
        self.waiting, self._turns = trio.open_memory_channel[JournalRecord](math.inf)

    async def admit(self, *records: JournalRecord) -> bool:
        """Reserve space for results of one job. If the root has none, free their slots, but keep their leases."""
        if await self._reserve(*records) is not False:
            return True
        for record in records:
            log.warning("result_waits", task_id=record.task, fence=record.fence, why="the root's store has no room")
            self._pending.refused[record.key] = record
            self._control.keep_waiting(record.fence)
        self._pending.check_backlog()
        return False

    async def _reserve(self, *records: JournalRecord) -> bool | None:
        if any(record.task in self._pending.resubmitted for record in records):
            return True  # a resubmitted result may have earned a reward already
        manifests = [decode_manifest(record.manifest or b"") for record in records if not record.is_self_contained]
        size_bytes = await self._storage.measure([ref.cid for one in manifests for ref in one.new_content_refs()])
        return await self._api.reserve_space(
            records[-1].task, size_bytes + sum(record.frame_bytes for record in records)
        )

    async def run(self, admitted: trio.MemorySendChannel[JournalRecord]) -> None:
        """Pass on each refused result once the root has room, or release its task before its lease runs out."""
        async for record in self._turns:
            if not self._control.keep_waiting(record.fence):
                await self._give_up(record)
            elif await self._reserve(record):
                self._pending.refused.pop(record.key, None)
                admitted.send_nowait(record)  # a batch ahead of it could wait for this reservation
            else:
                self.waiting.send_nowait(record)
                for _, fence in list(self._pending.refused):
                    if not self._control.keep_waiting(fence):  # it could expire before its turn
                        self._control.release(fence)
                await trio.sleep(ROOM_INTERVAL_S)

    async def _give_up(self, record: JournalRecord) -> None:
        log.warning("result_kept", task_id=record.task, fence=record.fence, why="its lease has ended")
        self._control.release(record.fence)
        self._storage.release(record.fence)
        await self._pending.shelve(record)
        self._pending.refused.pop(record.key, None)
        if self._pending.has_backlog():  # keeping it would stall this worker
            self._journal.delete(*record.key)
        self._pending.check_backlog()
