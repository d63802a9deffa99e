"""The ledger's asyncio interface: a writer thread with group commit, a reader pool and periodic sweeps.

Callers queue operations. The writer applies everything that is queued in one transaction and returns the results after
the commit. It never waits to fill a group, because the next group forms during the current commit. Results are
therefore always durable, and a burst of operations costs one fsync.

This module handles threads and the event loop. Task logic starts in ``core.py``.
"""

from __future__ import annotations

import asyncio
import contextlib
import queue
import random
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

import msgspec
import structlog

from rendezvous.ledger.admin import BATCH
from rendezvous.ledger.cluster.clock import LedgerClock
from rendezvous.ledger.cluster.event_delivery import EventDelivery
from rendezvous.ledger.cluster.roles import LeaderRole, SingleRoot
from rendezvous.ledger.cluster.timekeeper import Jump, ReadConfirmedTime, Timekeeper
from rendezvous.ledger.core import Group, LedgerCore, list_follows, weight_of
from rendezvous.ledger.db.engine import open_plain_engine
from rendezvous.ledger.db.errors import name_of
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.db.sqlite import BUSY_TIMEOUT_MS
from rendezvous.ledger.disk import LedgerDisk
from rendezvous.ledger.histogram import COMMIT_BOUNDS_S, Histogram
from rendezvous.ledger.hooks import LedgerHooks, find_link_follower
from rendezvous.ledger.jobs.deletion import DeleteJob, FinishDeletion, PurgeJob
from rendezvous.ledger.models.base import Answer, Operation
from rendezvous.ledger.models.ops import (
    ArchiveTasks,
    Cancel,
    ClearLanes,
    LedgerEvent,
    Op,
    Probe,
    ProcessPoll,
    Rearm,
    Replay,
    Sweep,
    TaskOutcome,
)
from rendezvous.ledger.policy.privacy import StoreAccess
from rendezvous.ledger.policy.programs import LocalPrograms
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.hosts import apply_default_rate_limit
from rendezvous.ledger.state.shared_rate_limit import SharedRateLimiter
from rendezvous.ledger.timeline import Mark
from swarm.errors import ClosedError, ConfigurationError, LedgerUnavailable
from swarm.model import Status

if TYPE_CHECKING:
    from sqlalchemy.engine import Engine

    from rendezvous.ledger.cluster.election import Cluster
    from rendezvous.ledger.db.postgres import OpenConnections

log = structlog.get_logger()

#: The limits on operations and changed tasks per group. Larger groups were no faster.
GROUP_OPS: Final = 512
GROUP_TASKS: Final = 4_000
#: On PostgreSQL, a group holds the write lock for a dozen round trips whatever its size, so larger ones do pay.
SHARED_GROUP_TASKS: Final = 8_000
READER_THREADS: Final = 4
#: The maximum interval between sweeps.
TICK_S: Final = 1.0
#: The minimum interval between sweeps, so that a burst of failures doesn't cause a burst of sweeps.
MIN_SWEEP_INTERVAL_S: Final = 0.02
#: After a longer gap between sweeps, workers may have been unable to renew, so leases are extended first.
STALL_S: Final = 5.0
#: If a group gets no response for this long, new calls fail with ``LedgerUnavailable``.
SILENT_S: Final = 10.0
#: The interval between checks for an unresponsive database during shutdown.
WATCHDOG_INTERVAL_S: Final = 0.1
#: The interval between searches for tasks to archive.
ARCHIVE_EVERY_S: Final = 3600.0
#: The operations that may use the disk's reserve.
_CLEANING: Final = (Cancel, DeleteJob, PurgeJob, FinishDeletion)

T = TypeVar("T")
_Call = tuple[Op, "asyncio.Future[Any]"]
Listener = Callable[[Sequence[LedgerEvent]], None]


class Ledger:
    """An open ledger. Call its methods only from the event loop that opened it."""

    def __init__(
        self,
        core: LedgerCore,
        reader: LedgerReader,
        *,
        clock: Callable[[], float],
        last_event: int = 0,
        disk: LedgerDisk | None = None,
        shared_engine: Engine | None = None,
        connections: Sequence[OpenConnections] = (),  # aborted if shutdown stalls; empty for SQLite
    ) -> None:
        self.reader: Final = reader
        self.disk: Final = disk
        self.cluster: SingleRoot | Cluster = SingleRoot()
        if shared_engine is not None:
            from rendezvous.ledger.cluster import election

            self.cluster = election.Cluster(shared_engine, on_commit=self._on_remote_commit)
        self._is_shared: Final = shared_engine is not None
        self._delivery: Final = EventDelivery(last_event, read=reader.ledger_events, deliver=self._deliver)
        self._core: Final = core
        self._clock: Final = clock
        self._loop: Final = asyncio.get_running_loop()
        self._queue: Final[queue.SimpleQueue[list[_Call] | None]] = queue.SimpleQueue()
        self._writer: Final = threading.Thread(target=self._run_writer, name="ledger-writer", daemon=True)
        self._readers: Final = ThreadPoolExecutor(READER_THREADS, thread_name_prefix="ledger-reader")
        self._listeners: Final[list[Listener]] = []
        #: Serialises callers that submit megabytes over several calls, so that only one has its data in memory.
        self.bulk: Final = asyncio.Lock()
        #: Set when a task is delayed, since it may be due before the next planned sweep.
        self._delayed: Final = asyncio.Event()
        #: Returns True while no worker can reach the root. Leases are not reaped during that time.
        self.is_cut_off: Callable[[], bool] = lambda: False
        self._swept_at: float | None = None
        self._reaping_suspended = False
        #: The duration of each group in seconds, including the wait for the write lock.
        self.commit_times: Final = Histogram(COMMIT_BOUNDS_S)
        #: The monotonic time at which the writer started waiting for the database, or None if it is idle.
        self._blocked_since: float | None = None
        #: The reason for the last database failure. Code that detects a recovery resets it to None.
        self.last_error: str | None = None
        self._connections: Final = tuple(connections)
        self._watchdog: asyncio.Task[None] | None = None
        self._aborted = False
        self._closed = False

    @property
    def programs(self) -> LocalPrograms:
        """The programs that share a local swarm."""
        return self._core.programs

    @property
    def store_access(self) -> StoreAccess:
        """Whether outsiders can read the root's store."""
        return self._core.store_access

    def now(self) -> float:
        """Return the ledger time in Unix seconds. It jumps when the wall clock does, and the stored timers with it."""
        return self._clock()

    def steady(self) -> float:
        """Return a time in seconds that never jumps. Use it for durations that are kept in memory."""
        return self._clock.steady() if isinstance(self._clock, LedgerClock) else self._clock()

    @property
    def last_jump(self) -> Jump | None:
        """The last jump of ledger time that this root applied."""
        return None if self._core.timekeeper is None else self._core.timekeeper.last_jump

    @property
    def has_spot_checks(self) -> bool:
        """True if any job uses spot checks."""
        return self._core.has_spot_checks

    @property
    def mark(self) -> Mark | None:
        """The mark of this root's latest commit, which is at most ``TICK_S`` old while the database is available."""
        return self._core.mark

    @property
    def era(self) -> int:
        """A number that each recovery raises, as of that commit. It is 0 if there has been none."""
        return 0 if self.mark is None else self.mark.era

    @property
    def awaits_nonce_check(self) -> bool:
        """True if paid tasks wait for ``rollback.CheckNonce``."""
        return self._core.awaits_nonce_check

    @property
    def waiting(self) -> int:
        """The number of operations queued for the writer."""
        return self._queue.qsize()

    def sync_only_results(self) -> None:
        """Let a power failure undo the commits since a task last finished. Requesters must be able to repeat those."""
        self._core.sync_only_results()

    # ── calls ─────────────────────────────────────────────────────────────────────────────────────────────────────

    async def call(self, op: Operation[Answer]) -> Answer:
        """Apply an operation and return its result once it is durable.

        Cancelling the caller does not cancel the operation.

        Raises:
            LedgerUnavailable: the database is unreachable, unwritable or has not responded for ``SILENT_S``. The
                operation was not applied, unless the connection was lost during the commit, in which case the outcome
                is unknown.
            ClosedError: the ledger is closed.
        """
        if isinstance(op, Cancel | Replay) and op.job is not None:
            return await self._call_in_batches(op)  # type: ignore[return-value]  # both have this result type
        return await self._enqueue(op)

    def call_together(
        self, first: Operation[Answer], second: Operation[T]
    ) -> tuple[asyncio.Future[Answer], asyncio.Future[T]]:
        """Apply two operations like ``call``, in one commit. ``Dispatcher`` decides their order."""
        first_future, second_future = self._put(first, second)
        return first_future, second_future

    async def _enqueue(self, op: Operation[Answer]) -> Answer:
        future: asyncio.Future[Answer] = self._put(op)[0]
        return await future

    def _put(self, *ops: Op) -> list[asyncio.Future[Any]]:
        if self._closed:
            raise ClosedError("the ledger is closed")
        self._check_responsive()
        futures = [self._loop.create_future() for _ in ops]
        self._queue.put(list(zip(ops, futures, strict=True)))
        return futures

    def _check_responsive(self) -> None:
        """Raise ``LedgerUnavailable`` if the database has stopped responding."""
        if self._aborted:
            raise self._aborted_error()
        if (blocked_s := self._blocked_s()) > SILENT_S:
            raise LedgerUnavailable(self.reader.location, f"no response for {blocked_s:.0f} s")

    def _blocked_s(self) -> float:
        since = self._blocked_since
        return 0.0 if since is None else time.monotonic() - since

    def _aborted_error(self) -> LedgerUnavailable:
        return LedgerUnavailable(
            self.reader.location, f"no response for {SILENT_S:g} s, and this root is shutting down"
        )

    async def _call_in_batches(self, op: Cancel | Replay) -> tuple[TaskOutcome, ...]:
        """Process a whole job in batches, so that worker polls can run in between."""
        outcomes: list[TaskOutcome] = []
        while True:
            batch: tuple[TaskOutcome, ...] = await self._enqueue(op)
            outcomes.extend(batch)
            if len(batch) - len(op.tasks) < BATCH:
                return tuple(outcomes)
            op = msgspec.structs.replace(op, tasks=(), after=batch[-1].task)

    async def read(self, query: Callable[[LedgerReader], T], *, brief: bool = False) -> T:
        """Run a query in a reader thread.

        Args:
            query: a function that takes the ``LedgerReader``.
            brief: the query reads only a few rows by index. On SQLite it then runs inline, because switching threads
                costs four times as much (290 µs for a 74 µs query, under load).

        Raises:
            LedgerUnavailable: the database can't be read.
            ClosedError: the ledger is closed.
        """
        if self._closed:
            raise ClosedError("the ledger is closed")
        self._check_responsive()
        if brief and not self._is_shared:
            return query(self.reader)
        return await self._loop.run_in_executor(self._readers, query, self.reader)

    @property
    def session_id(self) -> int | None:
        """The writer's PostgreSQL session, or None on SQLite. It changes after every failure of the database."""
        return self._core.session_id

    async def read_durable(self, query: Callable[[LedgerReader], T | None]) -> T | None:
        """Run a query like ``read``, and wait until no failure can undo its result, unless that is None.

        On PostgreSQL, a commit is visible before it reaches the disk and the standby. A later commit implies both,
        provided that the database has not failed in between.
        """
        session_id = self._core.session_id
        result = await self.read(query)
        if result is not None and self._is_shared:
            await self.call(Probe())
            if self._core.session_id != session_id:
                return await self.read_durable(query)
        return result

    def subscribe(self, listener: Listener) -> Callable[[], None]:
        """Call a listener on the event loop after each commit, with the committed events in order.

        Returns:
            A function that ends the subscription.
        """
        self._listeners.append(listener)

        def unsubscribe() -> None:
            with contextlib.suppress(ValueError):
                self._listeners.remove(listener)

        return unsubscribe

    # ── writer thread ─────────────────────────────────────────────────────────────────────────────────────────────

    def _run_writer(self) -> None:
        while (batch := self._queue.get()) is not None:
            self._blocked_since = started_at = time.monotonic()
            self._delivery.defer_remote()
            ops = self._fill_batch(batch)
            if not self._aborted:
                self._core.acquire_write_lock(ops)
            if not list_follows(ops):  # during a crawl, latecomers wait so that they too are prepared without the lock
                ops = self._fill_batch(batch)
            group = self._apply(ops)
            self.commit_times.observe(time.monotonic() - started_at)
            self._blocked_since = time.monotonic()  # delivery may first read other roots' events
            deliver = partial(self._deliver, futures=[future for _, future in batch], results=group.results)
            self._delivery.committed(group.events, deliver)
            self._blocked_since = None

    def _fill_batch(self, batch: list[_Call]) -> list[Op]:
        """Move queued calls to a batch until it is full, and return all its operations."""
        tasks = sum(weight_of(op) for op, _ in batch)
        max_tasks = SHARED_GROUP_TASKS if self._is_shared else GROUP_TASKS
        while len(batch) < GROUP_OPS and tasks < max_tasks and not self._queue.empty():
            calls = self._queue.get()
            if calls is None:
                self._queue.put(None)  # stop after this batch
                break
            batch += calls
            tasks += sum(weight_of(op) for op, _ in calls)
        return [op for op, _ in batch]

    def _deliver(
        self,
        events: Sequence[LedgerEvent],
        *,
        futures: Sequence[asyncio.Future[Any]] = (),
        results: Sequence[Any] = (),
    ) -> None:
        """Pass events, and the results of their group, to the event loop."""
        if events and not futures and isinstance(self._clock, LedgerClock):
            (self._core.timekeeper or self._clock).follow(events[-1].at)
        with contextlib.suppress(RuntimeError):  # the loop is closed, so no caller is waiting
            self._loop.call_soon_threadsafe(self._resolve, futures, results, events)

    def _on_remote_commit(self, notification: tuple[int, int] | None) -> None:
        """Deliver events that another root committed. Runs on the cluster's listener thread."""
        if notification is None:
            with contextlib.suppress(LedgerUnavailable):  # the next notification catches up
                self._delivery.deliver_remote(self.reader.last_event_id())
        elif notification[1] != self._core.session_id:
            self._core.announced_event = max(self._core.announced_event, notification[0])
            self._delivery.deliver_remote(notification[0])

    def _apply(self, ops: list[Op]) -> Group:
        if self._aborted:
            return Group(results=[self._aborted_error()] * len(ops), events=[])
        self._make_room(ops)
        now = self.steady()
        reaps = [op.reaps for op in ops if isinstance(op, Sweep)]
        # The first poll after an outage may report results on leases that have expired in the meantime.
        reconnected = self._reaping_suspended and any(isinstance(op, ProcessPoll) for op in ops)
        stalled = reconnected or (any(reaps) and (self._swept_at is None or now - self._swept_at > STALL_S))
        try:
            group = self._core.apply([Rearm(), *ops] if stalled else ops, now=self._clock())
        except Exception as exc:
            # Supervision boundary: callers must always get a result, and the writer must keep running.
            log.exception("ledger_group_failed", operations=len(ops))
            return Group(results=[exc] * len(ops), events=[])
        results = group.results[1:] if stalled else group.results
        if (reconnected or any(reaps)) and not any(isinstance(result, Exception) for result in group.results):
            if stalled and self._swept_at is not None:
                log.warning("leases_rearmed", stalled_s=round(now - self._swept_at, 1), leases=group.results[0])
            self._swept_at, self._reaping_suspended = now, False
        elif reaps and not any(reaps):
            self._reaping_suspended = True
        return Group(results=results, events=group.events)

    def _make_room(self, ops: Sequence[Op]) -> None:
        if self.disk is not None and any(isinstance(op, _CLEANING) for op in ops):
            self.disk.make_room()

    def _resolve(
        self, futures: Sequence[asyncio.Future[Any]], results: Sequence[Any], events: Sequence[LedgerEvent]
    ) -> None:
        if events:
            if Status.WAITING in [event.to for event in events]:
                self._delayed.set()
            for listener in tuple(self._listeners):
                try:
                    listener(events)
                except Exception:
                    # A bug in a listener must not prevent callers from getting their results.
                    log.exception("ledger_listener_failed", listener=repr(listener))
        for future, result in zip(futures, results, strict=True):
            if future.done():
                continue
            if isinstance(result, BaseException):
                if isinstance(result, LedgerUnavailable):
                    self.last_error = result.reason
                future.set_exception(result)
            else:
                future.set_result(result)

    # ── background tasks ──────────────────────────────────────────────────────────────────────────────────────────

    async def _run_sweeps(self) -> None:
        """Sweep whenever work is due. A root without the reaper role only checks that the ledger is writable."""
        available = True
        while True:
            due_s = TICK_S
            try:
                async with asyncio.timeout(SILENT_S):
                    if self.cluster.holds(LeaderRole.REAPER):
                        due_s = await self.call(Sweep(reaps=not self.is_cut_off()))
                    else:
                        self._swept_at = None  # treat a takeover as a stall: workers may not have renewed
                        await self.call(Probe())
                if not available:
                    log.info("ledger_available")
                available = True
            except (LedgerUnavailable, TimeoutError) as exc:
                if available:
                    timed_out = f"no response for {SILENT_S:g} s"
                    reason = exc.reason if isinstance(exc, LedgerUnavailable) else timed_out
                    log.error("ledger_unavailable", address=self.reader.location, reason=reason)
                available = False
            except Exception:
                # Supervision boundary: without sweeps, leases would never expire.
                log.exception("ledger_sweep_failed")
            self._delayed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(due_s, TICK_S)):
                    await self._delayed.wait()
            await asyncio.sleep(MIN_SWEEP_INTERVAL_S)

    async def _run_archiver(self, after_s: float) -> None:
        """Periodically archive old tasks and delete empty host queues, if this root has the reaper role."""
        while True:
            try:
                if self.cluster.holds(LeaderRole.REAPER):
                    if after_s:
                        await self._archive_tasks(after_s)
                    await self._delete_empty_queues()
            except LedgerUnavailable as exc:
                log.warning("archive_postponed", reason=str(exc))
            except Exception:
                # Supervision boundary: the next round tries again.
                log.exception("archive_failed")
            await asyncio.sleep(ARCHIVE_EVERY_S)

    async def _archive_tasks(self, after_s: float) -> None:
        now = await self.call(ReadConfirmedTime())
        before = now - after_s
        cursor: int | None = 0
        while cursor is not None:
            records, cursor = await self.read(
                partial(LedgerReader.records_before, before=before, now=now, after=cursor)
            )
            if records:
                await self.call(
                    ArchiveTasks(tasks=tuple(records), ended_before=before, records=tuple(records.values()))
                )

    async def _delete_empty_queues(self) -> None:
        if queues := await self.read(LedgerReader.empty_queues):
            await self.call(ClearLanes(lanes=tuple(queues)))

    # ── shutdown ──────────────────────────────────────────────────────────────────────────────────────────────────

    def begin_shutdown(self) -> None:
        """Begin shutdown. From now on, abort the database connections if a call takes longer than ``SILENT_S``.

        The limit covers the current group, pending reads and leaving the cluster, whether the server is frozen or just
        slow. A running root waits indefinitely instead, since only the response reveals whether a group was committed.
        """
        if self._connections and self._watchdog is None:
            self._watchdog = asyncio.create_task(self._abort_if_unresponsive())

    async def _abort_if_unresponsive(self) -> None:
        while True:
            if self._aborted or self._blocked_s() > SILENT_S:
                self._abort_connections()  # repeatedly, because a failed thread may reconnect
            await asyncio.sleep(WATCHDOG_INTERVAL_S)

    def _abort_connections(self) -> None:
        """Shut down all connections, so that calls blocked on them fail with ``LedgerUnavailable``."""
        first, self._aborted = not self._aborted, True  # set first, so that the writer doesn't retry
        count = sum(connections.abort() for connections in self._connections)
        if first:
            log.error("ledger_hung_up", address=self.reader.location, waited_s=SILENT_S, connections=count)

    async def _close(self) -> None:
        self._closed = True
        self.begin_shutdown()
        if not isinstance(self.cluster, SingleRoot) and not await asyncio.to_thread(self.cluster.stop):
            self._abort_connections()
            await asyncio.to_thread(self.cluster.stop)
        self._queue.put(None)
        await asyncio.to_thread(self._writer.join)
        self._blocked_since = time.monotonic()  # the watchdog now times the readers
        await asyncio.to_thread(self._readers.shutdown)
        if self._watchdog is not None:
            self._watchdog.cancel()
        self._core.close()


@contextlib.contextmanager
def _warn_if_slow(engine: Engine) -> Iterator[None]:
    """Explain a long start. PostgreSQL waits for a missing standby without a timeout or a message."""
    todo = "unless it is being upgraded, check that its synchronous standby is running"
    warn = partial(log.warning, "ledger_slow_to_open", address=name_of(engine.url), todo=todo)
    timer = asyncio.get_running_loop().call_later(SILENT_S, warn)
    try:
        yield
    finally:
        timer.cancel()


@asynccontextmanager
async def open_ledger(
    location: str,
    settings: LedgerSettings | None = None,
    *,
    hooks: Sequence[LedgerHooks],
    clock: Callable[[], float] | None = None,
    rng: random.Random | None = None,
    busy_timeout_ms: int = BUSY_TIMEOUT_MS,
    shared_limiter: SharedRateLimiter | None = None,
    checks_nonce: bool = False,
    data: Path | None = None,
) -> AsyncIterator[Ledger]:
    """Open a ledger, and migrate it to this version if it is SQLite.

    The context owns the writer thread, the reader threads and all connections. On exit, it waits for queued operations,
    unless PostgreSQL does not respond for ``SILENT_S``.

    Args:
        location: a SQLAlchemy URL, or the path of a SQLite file.
        settings: the ledger's settings.
        hooks: the applications' parts of the ledger.
        clock: returns the ledger time in Unix seconds. Defaults to a ``LedgerClock`` that follows the wall clock.
        rng: the source of jitter.
        busy_timeout_ms: how long a statement waits for another process's lock on the database.
        shared_limiter: the shared rate limiter, if any.
        checks_nonce: hold back paid tasks whenever ``Ledger.awaits_nonce_check``. The caller must then check it.
        data: the root's data directory, which an error may name.

    Raises:
        LedgerUnavailable: the database can't be opened or written. There is no fallback.
        ConfigurationError: the location is invalid, the ledger has another version's schema, or it has crawls and
            no application follows links.
    """
    settings = settings or LedgerSettings()
    engine = open_plain_engine(location, busy_timeout_ms=busy_timeout_ms)
    reading = open_plain_engine(location, reading=True)
    shared = cast("Engine", engine) if engine.dialect.name == "postgresql" else None
    connections = []
    if shared:
        from rendezvous.ledger.db.postgres import OpenConnections, database_time

        connections = [OpenConnections(shared), OpenConnections(cast("Engine", reading))]
    try:
        with _warn_if_slow(shared) if shared else contextlib.nullcontext():
            await asyncio.to_thread(migrate, engine, data=data)
            await asyncio.to_thread(apply_default_rate_limit, engine, settings)
        reader = LedgerReader(reading, hooks=hooks, settings=settings)
        if find_link_follower(hooks) is None and await asyncio.to_thread(reader.has_crawls):
            raise ConfigurationError(
                "this ledger contains crawls, but the root runs without the crawler",
                hint="run it with the crawler; no crawl was changed",
            )
        timekeeper = None
        if clock is None:
            wall = await asyncio.to_thread(database_time, shared) if shared else None
            timekeeper = Timekeeper.start(last_timestamp=await asyncio.to_thread(reader.last_timestamp), wall=wall)
            clock = timekeeper.clock
        ledger = Ledger(
            LedgerCore(
                engine,
                hooks=hooks,
                rng=rng,
                settings=settings,
                shared_limiter=shared_limiter,
                timekeeper=timekeeper,
                checks_nonce=checks_nonce,
            ),
            reader,
            clock=clock,
            last_event=await asyncio.to_thread(reader.last_event_id),
            disk=settings.disk,
            shared_engine=shared,
            connections=connections,
        )
        if not isinstance(ledger.cluster, SingleRoot):
            await asyncio.to_thread(ledger.cluster.start)
        ledger._writer.start()
        background = [
            asyncio.create_task(ledger._run_sweeps()),
            asyncio.create_task(ledger._run_archiver(settings.archive_after_s)),
        ]
        try:
            yield ledger
        finally:
            for task in background:
                task.cancel()
            await asyncio.gather(*background, return_exceptions=True)
            await ledger._close()
    finally:
        engine.dispose()
        reading.dispose()
        for registry in connections:
            registry.abort()  # abort reads whose callers were cancelled
