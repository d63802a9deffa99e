"""The guard that keeps one job from filling the store, or the disk of a SQLite ledger.

When only the *headroom* is free, the running job with the largest results is paused. Part of the headroom is a
*reserve* for small jobs: when only that is left, other large jobs are paused too. A job that stores less than the
space that it leaves is never held up.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable, MutableMapping
from typing import Final

import structlog
from cachetools import TTLCache

from rendezvous.ledger.cluster.roles import LeaderRole
from rendezvous.ledger.db.reading import MAX_PAGE_SIZE
from rendezvous.ledger.disk import MAX_HEADROOM_BYTES, compute_headroom
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.admin_ops import Resume
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.space import THE_STORE, PauseForSpace, SpacePause
from rendezvous.store.port import RootStore
from swarm.errors import SwarmError
from swarm.ipfs.blocks import Capacity
from swarm.model import TERMINAL, Address, JobId, Refusal, RefusalCode, TaskId
from swarm.system.text.sizes import format_bytes
from swarm.wire.jobs import Reservation

log = structlog.get_logger()

#: The part of the headroom that is left to small jobs.
RESERVE_SHARE: Final = 0.25
#: A job resumes at this multiple of the free space at which it would pause.
RESUME_FACTOR: Final = 1.25
#: The store is checked before writes at this rate could reach the headroom.
MAX_BYTES_PER_S: Final = 200_000_000
MIN_INTERVAL_S: Final = 0.2
MAX_INTERVAL_S: Final = 5.0
#: With this much free space, a worker may upload ``SPARE_BYTES`` more than it has reserved.
AMPLE_BYTES: Final = 4 * MAX_HEADROOM_BYTES
SPARE_BYTES: Final = 32_000_000
#: The longest that the upload of a worker that has died can delay others.
RESERVATION_S: Final = 60.0
MAX_RESERVATIONS: Final = 1_000
#: A result keeps its job paused for this long after its worker last asked for room.
AWAITED_S: Final = 300.0
_STORE_SHORTAGE: Final = "the root's store is nearly full"


async def has_room(ledger: Ledger, capacity: Capacity | None, job: JobId | None, size_bytes: int) -> bool:
    """Return whether a job may store more. It may use the reserve only if it leaves as much as it stores."""
    if capacity is None:
        return True
    left_bytes = capacity.free_bytes - size_bytes
    if left_bytes >= RESERVE_SHARE * compute_headroom(capacity):
        return True
    return job is not None and left_bytes >= size_bytes + await ledger.read(lambda reader: reader.measure_job(job))


class SpaceGuard:
    """A service that pauses the jobs which would fill the store, and resumes them when it has room."""

    def __init__(self, ledger: Ledger, store: RootStore, refused_at: MutableMapping[TaskId, float]) -> None:
        self._ledger: Final = ledger
        self._store: Final = store
        self._refused_at: Final = refused_at
        self._reserving: Final = asyncio.Lock()
        self._reserved: Final[TTLCache[TaskId, int]] = TTLCache(MAX_RESERVATIONS, RESERVATION_S)

    async def reserve(self, task: TaskId, worker: Address, size_bytes: int) -> Reservation | Refusal:
        """Reserve space for a result, or pause its job. A result without a lease is only checked."""
        asked_at = self._ledger.now()
        async with self._reserving:
            tasks = [task, *self._reserved]
            holders = await self._ledger.read(lambda reader: reader.list_holders(tasks), brief=True)
            job = holders.get((task, worker))
            for finished in set(tasks) - {held for held, _ in holders}:
                self._reserved.pop(finished, None)
            others_bytes = sum(self._reserved.get(held, 0) for held, _ in holders if held != task)
            capacity = await self._store.capacity()
            if await has_room(self._ledger, capacity, job, size_bytes + others_bytes):
                if job is not None:
                    self._reserved.setdefault(task, size_bytes)  # repeating it must not extend it
                is_ample = capacity is None or capacity.free_bytes - size_bytes - others_bytes > AMPLE_BYTES
                return Reservation(spare_bytes=SPARE_BYTES if is_ample else 0)
        if await has_room(self._ledger, capacity, job, size_bytes):
            return Refusal(RefusalCode.RATE_LIMITED, "other uploads may need this space; ask again", 1.0)
        why = f"the root's store has no room for a result of {format_bytes(size_bytes)} from worker {worker}"
        if capacity is not None:
            wanted_bytes = size_bytes + RESERVE_SHARE * compute_headroom(capacity)
            if shortage := self._describe_disk_shortage(wanted_bytes):
                why = f"{shortage}, so it has no room for a result of {format_bytes(size_bytes)}"
        if job is not None:
            self._refused_at[task] = asked_at
            await self._ledger.call(PauseForSpace(job=job, why=why, awaited_bytes=size_bytes))
        return Refusal(RefusalCode.STORE_FULL, why)

    async def run(self) -> None:
        """Check the store until cancelled."""
        while True:
            delay_s = MAX_INTERVAL_S
            try:
                await self._resize_reserve()
                if self._ledger.cluster.holds(LeaderRole.REAPER) and (capacity := await self._measure()):
                    await self._check(capacity)
                    delay_s = (capacity.free_bytes - compute_headroom(capacity)) / MAX_BYTES_PER_S
            except (SwarmError, OSError) as exc:
                log.warning("store_not_checked", reason=str(exc))
            await asyncio.sleep(min(max(delay_s, MIN_INTERVAL_S), MAX_INTERVAL_S))

    async def _resize_reserve(self) -> None:
        if (disk := self._ledger.disk) is not None:
            counts = await self._ledger.read(LedgerReader.counts, brief=True)
            unfinished = sum(count for status, count in counts.items() if status not in TERMINAL)
            with contextlib.suppress(OSError):  # the disk has just filled up, or has a quota
                await asyncio.to_thread(disk.resize_reserve, unfinished)

    async def _measure(self) -> Capacity | None:
        """Return the capacity of the store or of the ledger's disk, whichever has less space left."""
        capacities = [await self._store.capacity()]
        if self._ledger.disk is not None:
            capacities.append(self._ledger.disk.measure())
        return min(filter(None, capacities), key=lambda capacity: capacity.free_bytes, default=None)

    def _describe_disk_shortage(self, wanted_bytes: float) -> str | None:
        """Say what the ledger's disk lacks. Return None if only the store is short of space."""
        disk = self._ledger.disk
        if disk is None:
            return None
        capacity = disk.measure()
        if capacity.free_bytes >= max(wanted_bytes, compute_headroom(capacity)):
            return None
        return disk.describe_shortage(wanted_bytes)

    async def _check(self, capacity: Capacity) -> None:
        headroom_bytes = compute_headroom(capacity)
        pauses = await self._ledger.read(LedgerReader.list_space_pauses, brief=True)
        if not pauses and capacity.free_bytes >= headroom_bytes:
            return
        sizes = await self._ledger.read(lambda reader: _measure_jobs(reader, pauses))
        largest_bytes = max(sizes.values(), default=0)
        for job in sizes.keys() | pauses.keys():
            size_bytes = sizes.get(job, 0)
            share = 1.0 if size_bytes == largest_bytes else RESERVE_SHARE
            min_free_bytes = min(size_bytes, share * headroom_bytes)
            if job not in pauses and capacity.free_bytes < min_free_bytes:
                shortage = self._describe_disk_shortage(RESUME_FACTOR * min_free_bytes)
                why = f"{shortage or _STORE_SHORTAGE}, and this job takes {format_bytes(size_bytes)}"
                await self._ledger.call(PauseForSpace(job=job, why=why))
            elif job in pauses and capacity.free_bytes >= RESUME_FACTOR * min_free_bytes:
                await self._resume_if_fits(capacity, job, pauses[job])
        if pauses:
            await self._store.free_space()

    async def _resume_if_fits(self, capacity: Capacity, job: JobId, pause: SpacePause) -> None:
        size_bytes = pause.awaited_bytes if self._ledger.now() < pause.since + AWAITED_S else 0
        if await has_room(self._ledger, capacity, job, size_bytes):
            await self._ledger.call(Resume(scope=Scope.JOB, name=job, who=THE_STORE, own_only=True))


def _measure_jobs(reader: LedgerReader, paused: Iterable[JobId]) -> dict[JobId, int]:
    """Return the size of each unfinished job, with its tasks and inputs."""
    jobs = [*reader.running_jobs(MAX_PAGE_SIZE), *map(reader.job, paused)]
    return {job.id: reader.measure_job(job.id) for job in jobs if job is not None and not job.done}
