"""A SQLite journal of outcomes that the root has not acknowledged yet.

Outcomes that arrive together, and their compressed content, share one commit to the write-ahead log, without fsync.
That costs less than a thread round trip, so commits run on the event loop. Checkpoints, which do sync, run in a thread.
The journal therefore survives a killed process. Outcomes lost in a power failure are simply executed again.

Results whose lease has ended are retained within the limits ``RETENTION_S`` and ``MAX_RETAINED``. Recently accepted
results are retained too, in case the root is restored from an older backup. Joining another swarm deletes everything.
"""

from __future__ import annotations

import contextlib
import sqlite3
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Iterable
from pathlib import Path
from typing import Final

import attrs
import msgspec
import structlog
import trio

from swarm.errors import ConfigurationError, ContentMismatch, MalformedInput, StoreFull
from swarm.ipfs.frames import CompressedBlock
from swarm.model import Cid, TaskId
from swarm.protocol.poll import Done, Failed
from swarm.system.files import sqlite_file
from swarm.system.files.disk_full import translate_disk_full
from swarm.wire import decode, encode
from swarm.worker.outbox.records import JournalRecord, State

log = structlog.get_logger()

#: A file with a newer schema is rejected.
SCHEMA_VERSION: Final = 1
#: The retention time of a result whose lease has ended. After that, a new grant of its task is unlikely.
RETENTION_S: Final = 3600.0
MAX_RETAINED: Final = 1_000
#: The number of accepted results to retain.
MAX_ACCEPTED: Final = 1_000
#: The log is checkpointed after this many outcomes, or this much content.
CHECKPOINT_AFTER: Final = 500
CHECKPOINT_AFTER_BYTES: Final = 16 * 1024 * 1024
#: A full disk has room again once the journal can take this much.
PROBE_BYTES: Final = 256 * 1024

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
#: Created on every start, because a stored file may lack it.
_ACCEPTED_SCHEMA: Final = """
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
#: ``JournalRecord.blocks``, as a MessagePack map from CID to zstd frame. Large rows are faster in a table with row IDs.
_CONTENT_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS content (
    task TEXT NOT NULL,
    fence INTEGER NOT NULL,
    frames BLOB NOT NULL,
    PRIMARY KEY (task, fence)
)
"""
#: The key ID of the swarm that the journal belongs to.
_SWARM_SCHEMA: Final = "CREATE TABLE IF NOT EXISTS swarm (key_id TEXT NOT NULL)"
_INSERT_ACCEPTED: Final = """
INSERT OR REPLACE INTO taken
SELECT task, fence, ?, report, size_bytes, written_at FROM outcomes WHERE task = ? AND fence = ?
"""
_DELETE_ACCEPTED: Final = "DELETE FROM taken WHERE task = ? AND fence = ?"
_PUT: Final = "INSERT OR REPLACE INTO outcomes VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
_DELETE: Final = "DELETE FROM outcomes WHERE task = ? AND fence = ?"
_PUT_CONTENT: Final = "INSERT OR REPLACE INTO content VALUES (?, ?, ?)"
_DELETE_CONTENT: Final = "DELETE FROM content WHERE task = ? AND fence = ?"
_CORRUPT_HINT: Final = "deleting it loses any unreported results, and the root will grant their tasks again"


class Journal:
    """The outcomes on disk, mirrored in memory. Create one with ``open_journal``. Without a path, none is written."""

    def __init__(self, connection: sqlite3.Connection, *, path: Path | None, clock: Callable[[], float]) -> None:
        self._connection = connection
        self._path = path
        self._clock = clock
        self._records: dict[tuple[TaskId, int], JournalRecord] = {}
        self._fences: dict[TaskId, set[int]] = {}
        self._pending_puts: dict[tuple[TaskId, int], JournalRecord] = {}
        self._pending_deletes: list[tuple[TaskId, int]] = []
        #: The ledger term in which each result was accepted, oldest first.
        self._accepted: OrderedDict[tuple[TaskId, int], int] = OrderedDict()
        self._pending_accepts: list[tuple[int, TaskId, int]] = []
        self._pending_evictions: list[tuple[TaskId, int]] = []
        self._checkpoint_done: trio.Event | None = None
        self._bytes_since_checkpoint = 0
        self._writes_since_checkpoint = 0
        self.owed_bytes = 0
        #: The memory used by the records' content.
        self.frame_bytes = 0

    # Reading

    def measure_unsent(self) -> int:
        """Return the size of the results whose content has yet to be uploaded."""
        return sum(record.size_bytes for record in self.records(State.STORED))

    def records(self, state: State) -> list[JournalRecord]:
        """Return the records in a state, oldest first."""
        return sorted(
            (record for record in self._records.values() if record.state is state),
            key=lambda record: record.written_at,
        )

    def get(self, task: TaskId, fence: int) -> JournalRecord | None:
        return self._records.get((task, fence))

    def result_of(self, task: TaskId) -> JournalRecord | None:
        """Return a result of this task from any lease, which a new grant can reuse."""
        records = (self._records[task, fence] for fence in self._fences.get(task, ()))
        return next((record for record in records if record.manifest is not None), None)

    def list_results(self) -> list[tuple[TaskId, int]]:
        """Return the task and fence of each result that could be delivered, including the retained accepted ones."""
        pending = (key for key, record in self._records.items() if record.manifest is not None)
        return [*dict.fromkeys((*self._accepted, *pending))]

    def __len__(self) -> int:
        return len(self._records)

    # Writing

    async def put(self, record: JournalRecord) -> None:
        """Write a record. Once this returns, the record survives the process being killed.

        Raises:
            StoreFull: the disk is full. The record stays in memory, and is written with the next one.
        """
        record = attrs.evolve(record, written_at=self._clock())
        self._index(record)
        if self._path is None:
            return
        self._pending_puts[record.key] = record
        await trio.lowlevel.cancel_shielded_checkpoint()  # let the other tasks that are ready add their records
        while self._checkpoint_done is not None:
            await self._checkpoint_done.wait()
        if record.key in self._pending_puts:
            self._commit_puts()
        if self._writes_since_checkpoint >= CHECKPOINT_AFTER or self._bytes_since_checkpoint >= CHECKPOINT_AFTER_BYTES:
            await self._run_checkpoint(self._path)

    async def check_space(self) -> None:
        """Write the records that did not fit, and test that there is room for more.

        Raises:
            StoreFull: the disk is full.
        """
        while self._checkpoint_done is not None:
            await self._checkpoint_done.wait()
        self._commit_puts()
        self._commit((_PUT_CONTENT, [("", 0, bytes(PROBE_BYTES))]))
        self._commit((_DELETE_CONTENT, [("", 0)]))

    def _commit_puts(self) -> None:
        records = self._pending_puts.values()
        contents = [(*record.key, _encode_blocks(record.blocks)) for record in records if record.blocks]
        self._commit((_PUT, [*map(_row, records)]), (_PUT_CONTENT, contents))
        self._writes_since_checkpoint += len(records)
        self._bytes_since_checkpoint += sum(record.frame_bytes for record in records)
        self._pending_puts.clear()

    async def _run_checkpoint(self, path: Path) -> None:
        """Checkpoint the log while other writers wait. If they continued, SQLite could never reuse the log."""
        self._writes_since_checkpoint = self._bytes_since_checkpoint = 0
        done = self._checkpoint_done = trio.Event()
        try:
            await trio.to_thread.run_sync(_checkpoint, path)
        finally:
            self._checkpoint_done = None
            done.set()

    def mark_accepted(self, task: TaskId, fence: int, *, term: int) -> None:
        """Remove an accepted result. If its manifest is inline, it stays available to ``accepted_before``."""
        record = self.get(task, fence)
        self.delete(task, fence)
        if self._path is None or record is None or not isinstance(record.report, Done) or not record.report.manifest:
            return
        self._accepted[task, fence] = term
        self._pending_accepts.append((term, task, fence))
        if len(self._accepted) > MAX_ACCEPTED:
            self._pending_evictions.append(self._accepted.popitem(last=False)[0])

    def clear_accepted(self) -> None:
        """Delete the retained accepted results."""
        self._pending_evictions += self._accepted
        self._accepted.clear()

    def accepted_before(self, term: int) -> list[JournalRecord]:
        """Return the results accepted in earlier terms, oldest first, except those that are pending again.

        This blocks, but is rarely called.
        """
        with contextlib.suppress(StoreFull):  # fall back to the rows already on disk
            self.flush()
        keys = [
            key for key, accepted_term in self._accepted.items() if accepted_term < term and key not in self._records
        ]
        records = []
        for key in keys:
            sql = "SELECT report, size_bytes, written_at FROM taken WHERE task = ? AND fence = ?"
            for body, size_bytes, written_at in self._connection.execute(sql, key):
                try:
                    report = decode(body, Done)
                except MalformedInput as exc:  # a newer release may have written unknown fields
                    log.warning("journal_record_dropped", task_id=key[0], fence=key[1], error=str(exc))
                    continue
                record = JournalRecord(
                    task=report.task,
                    fence=report.fence,
                    state=State.STORED,
                    manifest=report.manifest,
                    report=report,
                    ran_s=report.ran_s,
                    size_bytes=size_bytes,
                    written_at=written_at,
                )
                records.append(record)
        return records

    def delete(self, task: TaskId, fence: int) -> None:
        """Delete a record. A crash may bring it back, which is harmless because reports are idempotent."""
        record = self._records.pop((task, fence), None)
        if record is None:
            return
        if self._accepted.pop((task, fence), None) is not None:
            self._pending_evictions.append((task, fence))
        self.owed_bytes -= record.size_bytes
        self.frame_bytes -= record.frame_bytes
        self._fences[task].discard(fence)
        if not self._fences[task]:
            del self._fences[task]
        self._pending_puts.pop((task, fence), None)
        if self._path is not None:
            self._pending_deletes.append((task, fence))

    def _index(self, record: JournalRecord) -> None:
        key = (record.task, record.fence)
        previous = self._records.get(key)
        self.owed_bytes += record.size_bytes - (previous.size_bytes if previous is not None else 0)
        self.frame_bytes += record.frame_bytes - (previous.frame_bytes if previous is not None else 0)
        self._records[key] = record
        self._fences.setdefault(record.task, set()).add(record.fence)

    async def keep(self, record: JournalRecord) -> None:
        """Retain a result whose lease has ended for a new grant, and prune old ones.

        Raises:
            StoreFull: the disk is full.
        """
        self._prune(leave_free=1)
        await self.put(attrs.evolve(record, state=State.KEPT))

    def _prune(self, *, leave_free: int = 0) -> None:
        retained = self.records(State.KEPT)
        excess = len(retained) + leave_free - MAX_RETAINED
        for index, record in enumerate(retained):
            if index < excess or self._clock() - record.written_at > RETENTION_S:
                log.info("kept_result_dropped", task_id=record.task, fence=record.fence)
                self.delete(record.task, record.fence)

    def flush(self) -> None:
        """Commit pending deletions now instead of with the next record.

        Raises:
            StoreFull: the disk is full.
        """
        if self._pending_deletes or self._pending_evictions:
            self._commit()

    def _commit(self, *statements: sqlite_file.Statement) -> None:
        """Commit statements and pending deletions. This blocks the event loop; see the module docstring."""
        if self._path is None:
            return
        # Deletions go first, so that a record that was deleted and then written again survives.
        batch: list[sqlite_file.Statement] = [
            (_DELETE_ACCEPTED, self._pending_evictions),
            (_INSERT_ACCEPTED, self._pending_accepts),
            (_DELETE, self._pending_deletes),
            (_DELETE_CONTENT, self._pending_deletes),
            *statements,
        ]
        sqlite_file.write(self._connection, self._path, [(sql, rows) for sql, rows in batch if rows])
        for pending in (self._pending_evictions, self._pending_accepts, self._pending_deletes):
            pending.clear()

    def load(self) -> None:
        """Read all records. This blocks, and runs once at startup."""
        rows = self._connection.execute(
            "SELECT task, fence, state, manifest, report, failed, ran_s, size_bytes, written_at, frames"
            " FROM outcomes LEFT JOIN content USING (task, fence)"
        )
        for task, fence, state, manifest, report, failed, ran_s, size_bytes, written_at, frames in rows:
            try:
                decoded = None if report is None else _read_report(report, failed=bool(failed))
                blocks = () if frames is None else _read_blocks(frames)
            except (MalformedInput, ContentMismatch, msgspec.DecodeError) as exc:
                log.warning("journal_record_dropped", task_id=task, fence=fence, error=str(exc))
                continue
            record = JournalRecord(
                task=task,
                fence=fence,
                state=State(state),
                manifest=manifest,
                report=decoded,
                ran_s=ran_s,
                size_bytes=size_bytes,
                written_at=written_at,
                blocks=blocks,
            )
            self._index(record)
        self._prune()
        accepted = self._connection.execute("SELECT task, fence, term FROM taken ORDER BY written_at")
        self._accepted.update({(task, fence): term for task, fence, term in accepted})

    def bind_to_swarm(self, key_id: str) -> None:
        """Bind the journal to a swarm at startup, and delete another swarm's results so that they cannot leak."""
        stored = self._connection.execute("SELECT key_id FROM swarm").fetchone()
        if stored == (key_id,):
            return
        if stored is not None:
            log.info("joined_another_swarm", results_dropped=len(self) + len(self._accepted))
            for key in [*self._records]:
                self.delete(*key)
            self.clear_accepted()
        with contextlib.suppress(StoreFull):  # retried at the next start
            self._commit(("DELETE FROM swarm", [()]), ("INSERT INTO swarm VALUES (?)", [(key_id,)]))


def _read_report(body: bytes, *, failed: bool) -> Done | Failed:
    return decode(body, Failed) if failed else decode(body, Done)


def _encode_blocks(blocks: Iterable[CompressedBlock]) -> bytes:
    return msgspec.msgpack.encode({block.cid: block.frame for block in blocks})


def _read_blocks(body: bytes) -> tuple[CompressedBlock, ...]:
    frames = msgspec.msgpack.decode(body, type=dict[Cid, bytes])
    return tuple(CompressedBlock.from_frame(cid, frame) for cid, frame in frames.items())


def _row(record: JournalRecord) -> tuple[object, ...]:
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
async def open_journal(path: Path | None, *, clock: Callable[[], float]) -> AsyncIterator[Journal]:
    """Open the journal of a data directory that the caller has locked. It is flushed and closed on exit.

    Args:
        path: the SQLite file, which is created if necessary, or None to keep the outcomes in memory only.
        clock: returns the Unix time.

    Raises:
        StoreFull: the disk is full.
        ConfigurationError: the file is corrupt or was written by a newer release.
    """
    try:
        with contextlib.nullcontext() if path is None else translate_disk_full(path):
            connection = await trio.to_thread.run_sync(_connect, path)  # used only by the event loop from here on
    except sqlite3.Error as exc:
        raise ConfigurationError(
            f"cannot open the journal {path}: {exc}",
            hint=_CORRUPT_HINT,
        ) from exc
    journal = Journal(connection, path=path, clock=clock)
    try:
        try:
            journal.load()
        except (sqlite3.Error, ValueError, TypeError) as exc:  # corrupt pages or invalid rows
            raise ConfigurationError(f"the journal {path} is corrupt: {exc}", hint=_CORRUPT_HINT) from exc
        yield journal
        with contextlib.suppress(StoreFull):  # a lost deletion only causes a duplicate report
            journal.flush()
        if not len(journal):
            with contextlib.suppress(sqlite3.DatabaseError):  # this only returns unused space
                connection.execute("VACUUM")
    finally:
        connection.close()


def _connect(path: Path | None) -> sqlite3.Connection:
    if path is None:
        connection = sqlite_file.connect(Path(":memory:"), schema=_SCHEMA, version=SCHEMA_VERSION)
    else:  # automatic checkpoints would block the event loop, so ``_checkpoint`` runs them in a thread
        connection = sqlite_file.open_file(
            path, schema=_SCHEMA, version=SCHEMA_VERSION, synchronous="NORMAL", autocheckpoint=False
        )
    connection.execute(_ACCEPTED_SCHEMA)
    connection.execute(_CONTENT_SCHEMA)
    connection.execute(_SWARM_SCHEMA)
    return connection


def _checkpoint(path: Path) -> None:
    """Checkpoint the log on a separate connection. A full disk is ignored here, and reported by the next write."""
    with (
        contextlib.closing(sqlite_file.connect_durably(path)) as connection,
        contextlib.suppress(sqlite3.OperationalError),
    ):
        connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
