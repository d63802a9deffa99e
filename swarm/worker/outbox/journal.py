"""What this worker owes the door, kept across a kill: each outcome from before it is sent until it is answered.

One SQLite file in the data directory. A commit is a write to the log without a sync of the disk (35 µs, where the way
to a thread and back takes 80), for all outcomes that come together: it survives a kill of the worker. What a power
failure takes is run again by whoever is granted the task. The log is folded into the file, with its syncs, in a thread.
Kept results go after ``KEEP_S``, or when there are more than ``MAX_KEPT``; what is owed goes once the worker joins
another swarm. The last results that the root took stay for one that is restored from a backup of before. It knows no
door and no leases; a fence is a number, and so is a term.
"""

from __future__ import annotations

import contextlib
import sqlite3
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Final

import attrs
import structlog
import trio

from swarm.errors import ConfigurationError, MalformedInput, StoreFull
from swarm.model import TaskId
from swarm.protocol.poll import Done, Failed
from swarm.storage import sqlite_file
from swarm.wire import decode, encode
from swarm.worker.outbox.batches import Batches
from swarm.worker.outbox.records import Record, State

__all__ = ["Journal", "open_journal"]

log = structlog.get_logger()

#: The schema; a newer file is refused rather than misread.
SCHEMA_VERSION: Final = 1
#: A result whose lease is over is of use if the task is granted to this worker again; after so long it isn't likely.
KEEP_S: Final = 3600.0
MAX_KEPT: Final = 1_000
#: So many results that were taken are remembered.
MAX_TAKEN: Final = 1_000
#: So many outcomes are folded into the file together: about 4 MB of log, as SQLite does by itself.
FOLD_AFTER: Final = 500

_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS outcomes (
    task TEXT NOT NULL,
    fence INTEGER NOT NULL,
    state TEXT NOT NULL,
    manifest BLOB,
    report BLOB,
    failed INTEGER NOT NULL,
    ran_s REAL NOT NULL,
    size_bytes INTEGER NOT NULL,
    written_at REAL NOT NULL,
    PRIMARY KEY (task, fence)
) WITHOUT ROWID
"""
#: Beside the schema, so that earlier versions can go on with the file.
_TAKEN: Final = """
CREATE TABLE IF NOT EXISTS taken (
    task TEXT NOT NULL,
    fence INTEGER NOT NULL,
    term INTEGER NOT NULL,
    report BLOB NOT NULL,
    size_bytes INTEGER NOT NULL,
    written_at REAL NOT NULL,
    PRIMARY KEY (task, fence)
) WITHOUT ROWID
"""
#: The swarm that all of it is of, by the id of its key.
_SWARM: Final = "CREATE TABLE IF NOT EXISTS swarm (key_id TEXT NOT NULL)"
_TAKE: Final = """
INSERT OR REPLACE INTO taken
SELECT task, fence, ?, report, size_bytes, written_at FROM outcomes WHERE task = ? AND fence = ?
"""
_DROP: Final = "DELETE FROM taken WHERE task = ? AND fence = ?"
_PUT: Final = "INSERT OR REPLACE INTO outcomes VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
_DELETE: Final = "DELETE FROM outcomes WHERE task = ? AND fence = ?"
_DAMAGED: Final = "results that weren't reported may be lost if it is removed; the door then grants their tasks again"


class Journal:
    """The outcomes on disk, and the same in memory; made by ``open_journal``."""

    def __init__(self, connection: sqlite3.Connection, *, path: Path, clock: Callable[[], float]) -> None:
        self._connection = connection
        self._path = path
        self._clock = clock
        self._records: dict[tuple[TaskId, int], Record] = {}
        self._fences: dict[TaskId, set[int]] = {}
        self._forgotten: list[tuple[TaskId, int]] = []
        #: What the root took, by the term of its ledger; the oldest first.
        self._taken: OrderedDict[tuple[TaskId, int], int] = OrderedDict()
        self._newly_taken: list[tuple[int, TaskId, int]] = []
        self._dropped: list[tuple[TaskId, int]] = []
        self._puts = Batches[Record](self._put_together)
        self._unfolded = 0
        self.owed_bytes = 0

    # ── what it holds ─────────────────────────────────────────────────────────────────────────────────────────────

    def records(self, state: State) -> list[Record]:
        """All records in one state, the oldest first."""
        return sorted(
            (record for record in self._records.values() if record.state is state),
            key=lambda record: record.written_at,
        )

    def get(self, task: TaskId, fence: int) -> Record | None:
        """One record, None where there is none."""
        return self._records.get((task, fence))

    def result_of(self, task: TaskId) -> Record | None:
        """A result of this task, of whatever lease: good for a new grant, so that it needn't be run again."""
        found = (self._records[task, fence] for fence in self._fences.get(task, ()))
        return next((record for record in found if record.manifest is not None), None)

    def __len__(self) -> int:
        return len(self._records)

    # ── writing ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def put(self, record: Record) -> None:
        """Hold a record; a kill of this process doesn't lose it once this returned.

        Raises:
            StoreFull: the disk is full; nothing was written.
        """
        record = attrs.evolve(record, written_at=self._clock())
        self._index(record)
        await self._puts.add(record)
        if self._unfolded >= FOLD_AFTER:  # the others go on
            self._unfolded = 0
            await trio.to_thread.run_sync(_fold, self._path)

    async def _put_together(self, records: Sequence[Record]) -> None:
        self._commit([_row(record) for record in records])

    def take(self, task: TaskId, fence: int, *, term: int) -> None:
        """Drop a result that a root of this term took; ``taken_before`` has it where its report is all of it."""
        record = self.get(task, fence)
        self.forget(task, fence)
        if record is None or not isinstance(record.report, Done) or record.report.manifest is None:
            return
        self._taken[task, fence] = term
        self._newly_taken.append((term, task, fence))
        if len(self._taken) > MAX_TAKEN:
            self._dropped.append(self._taken.popitem(last=False)[0])

    def taken_before(self, term: int) -> list[Record]:
        """What roots of earlier terms took last, the oldest first, but for what is held again. Sync: it is rare."""
        with contextlib.suppress(StoreFull):  # else what is on the disk has to do
            self.flush()
        wanted = [key for key, taken_at in self._taken.items() if taken_at < term and key not in self._records]
        found = []
        for key in wanted:
            sql = "SELECT report, size_bytes, written_at FROM taken WHERE task = ? AND fence = ?"
            for body, size_bytes, written_at in self._connection.execute(sql, key):
                try:
                    report = decode(body, Done)
                except MalformedInput as fault:  # as in ``load``: a newer version may say more of a result
                    log.warning("journal_record_dropped", task_id=key[0], fence=key[1], error=str(fault))
                    continue
                record = Record(
                    task=report.task,
                    fence=report.fence,
                    state=State.STORED,
                    manifest=report.manifest,
                    report=report,
                    ran_s=report.ran_s,
                    size_bytes=size_bytes,
                    written_at=written_at,
                )
                found.append(record)
        return found

    def forget(self, task: TaskId, fence: int) -> None:
        """Drop a record that was answered. It may come back after a crash; saying it again is harmless."""
        record = self._records.pop((task, fence), None)
        if record is None:
            return
        if self._taken.pop((task, fence), None) is not None:
            self._dropped.append((task, fence))
        self.owed_bytes -= record.size_bytes
        self._fences[task].discard(fence)
        if not self._fences[task]:
            del self._fences[task]
        self._forgotten.append((task, fence))

    def _index(self, record: Record) -> None:
        key = (record.task, record.fence)
        before = self._records.get(key)
        self.owed_bytes += record.size_bytes - (before.size_bytes if before is not None else 0)
        self._records[key] = record
        self._fences.setdefault(record.task, set()).add(record.fence)

    async def keep(self, record: Record) -> None:
        """Keep a result whose lease is over, for a new grant; drops what was kept too long.

        Raises:
            StoreFull: the disk is full.
        """
        self._prune(leave_free=1)
        await self.put(attrs.evolve(record, state=State.KEPT))

    def _prune(self, *, leave_free: int = 0) -> None:
        kept = self.records(State.KEPT)
        excess = len(kept) + leave_free - MAX_KEPT
        for place, record in enumerate(kept):
            if place < excess or self._clock() - record.written_at > KEEP_S:
                log.info("kept_result_dropped", task_id=record.task, fence=record.fence)
                self.forget(record.task, record.fence)

    def flush(self) -> None:
        """Write what was forgotten since the last commit; it goes along with the next record otherwise.

        Raises:
            StoreFull: the disk is full.
        """
        if self._forgotten or self._dropped:
            self._commit([])

    def _commit(self, put: Sequence[tuple[object, ...]], *, more: Sequence[sqlite_file.Written] = ()) -> None:
        """Write records, and forget what is forgotten; sync, on the loop: see the module's own words."""
        # forgotten first: a record that is forgotten and then put again stays
        batch: list[sqlite_file.Written] = [
            (_DROP, self._dropped),
            (_TAKE, self._newly_taken),
            (_DELETE, self._forgotten),
            (_PUT, put),
            *more,
        ]
        sqlite_file.write(self._connection, self._path, [(sql, rows) for sql, rows in batch if rows])
        for written in (self._dropped, self._newly_taken, self._forgotten):
            written.clear()
        self._unfolded += max(1, len(put))

    def load(self) -> None:
        """Read all records. Sync: it runs once, before anything else does."""
        rows = self._connection.execute(
            "SELECT task, fence, state, manifest, report, failed, ran_s, size_bytes, written_at FROM outcomes"
        )
        for task, fence, state, manifest, report, failed, ran_s, size_bytes, written_at in rows:
            try:
                said = None if report is None else _read_report(report, failed=bool(failed))
            except MalformedInput as fault:
                log.warning("journal_record_dropped", task_id=task, fence=fence, error=str(fault))
                continue
            record = Record(
                task=task,
                fence=fence,
                state=State(state),
                manifest=manifest,
                report=said,
                ran_s=ran_s,
                size_bytes=size_bytes,
                written_at=written_at,
            )
            self._index(record)
        self._prune()
        taken = self._connection.execute("SELECT task, fence, term FROM taken ORDER BY written_at")
        self._taken.update({(task, fence): term for task, fence, term in taken})

    def keep_for(self, key_id: str) -> None:
        """Keep only what was done for the swarm with this key: no other one is told of it. Sync, as ``load``."""
        known = self._connection.execute("SELECT key_id FROM swarm").fetchone()
        if known == (key_id,):
            return
        if known is not None:
            log.info("joined_another_swarm", results_dropped=len(self) + len(self._taken))
            for key in [*self._records]:
                self.forget(*key)
            self._dropped += self._taken
            self._taken.clear()
        with contextlib.suppress(StoreFull):  # the next start drops them
            self._commit([], more=[("DELETE FROM swarm", [()]), ("INSERT INTO swarm VALUES (?)", [(key_id,)])])


def _read_report(body: bytes, *, failed: bool) -> Done | Failed:
    return decode(body, Failed) if failed else decode(body, Done)


def _row(record: Record) -> tuple[object, ...]:
    return (
        record.task,
        record.fence,
        record.state.value,
        record.manifest,
        None if record.report is None else encode(record.report),
        isinstance(record.report, Failed),
        record.ran_s,
        record.size_bytes,
        record.written_at,
    )


@contextlib.asynccontextmanager
async def open_journal(path: Path, *, clock: Callable[[], float]) -> AsyncIterator[Journal]:
    """The journal of a data directory that the caller has locked.

    Args:
        path: the SQLite file; made where there is none.
        clock: Unix seconds.

    Raises:
        ConfigurationError: the file is damaged, or of a newer version.

    *Resource handling*: leaving the block writes what waits and closes the file.
    """
    try:
        connection = await trio.to_thread.run_sync(_connect, path)  # used by the loop from now on
    except sqlite3.Error as fault:
        raise ConfigurationError(
            f"the journal {path} can't be opened: {fault}",
            hint=_DAMAGED,
        ) from fault
    journal = Journal(connection, path=path, clock=clock)
    try:
        try:
            journal.load()
        except (sqlite3.Error, ValueError, TypeError) as fault:  # its pages, or what stands in its rows
            raise ConfigurationError(f"the journal {path} is damaged: {fault}", hint=_DAMAGED) from fault
        yield journal
        with contextlib.suppress(StoreFull):  # only forgettings wait: said again at worst
            journal.flush()
    finally:
        connection.close()


def _connect(path: Path) -> sqlite3.Connection:
    # not folded by SQLite itself: ``_fold`` does it
    connection = sqlite_file.open_file(path, schema=_SCHEMA, version=SCHEMA_VERSION, synchronous="NORMAL", fold=False)
    connection.execute(_TAKEN)
    connection.execute(_SWARM)
    return connection


def _fold(path: Path) -> None:
    """Fold the log into the file; sync, in a thread, on a connection of its own. A full disk is met by the next put."""
    with contextlib.closing(sqlite3.connect(path)) as connection, contextlib.suppress(sqlite3.OperationalError):
        connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
