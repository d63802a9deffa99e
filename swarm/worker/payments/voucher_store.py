"""Durable storage of the worker's vouchers.

This database is separate from the journal because it needs stronger durability: each voucher is synced to disk, in a
thread, before it is acknowledged. A row contains everything that the contract needs, so it can be redeemed without this
program. The file can be read while the worker is running.
"""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import attrs
import trio

from swarm.errors import ConfigurationError, StoreFull
from swarm.eth.abi import WORD_BYTES
from swarm.eth.vouchers import SIGNATURE_BYTES, Escrow, Voucher
from swarm.model import Address, TaskId, Wei
from swarm.protocol.poll import Done
from swarm.protocol.statements import IOU_TTL_S
from swarm.system.files import sqlite_file
from swarm.system.files.disk_full import translate_disk_full
from swarm.worker.payments.voucher_checks import Account, Expected, VerifiedVoucher

VOUCHERS_FILE: Final = "vouchers.db"
#: A file with a newer schema is rejected.
SCHEMA_VERSION: Final = 1
#: A task that is still unpaid after 90 days is assumed not to have been accepted.
EXPECTED_TTL_S: Final = 90 * 86_400.0
#: Each IOU takes about 500 bytes.
MAX_IOUS: Final = 500_000
#: The number of digits in 2^256.
MAX_WEI_DIGITS: Final = 78

#: ``expected`` holds unpaid rewards. ``vouchers`` holds each channel's latest voucher, which supersedes earlier ones.
_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS accounts (
    chain_id INTEGER NOT NULL,
    contract TEXT NOT NULL,
    payer TEXT NOT NULL,
    payee TEXT NOT NULL,
    rpc TEXT,
    written_at REAL NOT NULL,
    PRIMARY KEY (chain_id, contract, payer, payee)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS expected (
    task TEXT NOT NULL,
    generation INTEGER NOT NULL,
    result TEXT NOT NULL,
    reward_wei TEXT NOT NULL,
    written_at REAL NOT NULL,
    PRIMARY KEY (task, generation)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS vouchers (
    chain_id INTEGER NOT NULL,
    contract TEXT NOT NULL,
    payer TEXT NOT NULL,
    payee TEXT NOT NULL,
    cumulative_wei TEXT NOT NULL,
    tasks_root BLOB NOT NULL,
    signature BLOB NOT NULL,
    tasks INTEGER NOT NULL,
    written_at REAL NOT NULL,
    PRIMARY KEY (chain_id, contract, payer, payee, cumulative_wei)
) WITHOUT ROWID
"""
#: Created on every start, because a stored file may lack it.
_IOU_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS ious (
    payer TEXT NOT NULL,
    task TEXT NOT NULL,
    result TEXT NOT NULL,
    fence INTEGER NOT NULL,
    iou TEXT NOT NULL,
    written_at REAL NOT NULL
)
"""
_DELETE_OLD_IOUS: Final = """
DELETE FROM ious WHERE rowid IN (SELECT rowid FROM ious ORDER BY rowid LIMIT ?)
    AND (written_at < ? OR rowid <= (SELECT max(rowid) FROM ious) - ?)
"""
_INSERT_IOU: Final = "INSERT INTO ious VALUES (?, ?, ?, ?, ?, ?)"
_SELECT_IOUS: Final = """
SELECT iou FROM ious WHERE payer = ? AND fence > ?
ORDER BY EXISTS (SELECT 1 FROM expected WHERE expected.task = ious.task AND expected.result = ious.result), rowid
"""
_INSERT_EXPECTED: Final = "INSERT OR REPLACE INTO expected VALUES (?, ?, ?, ?, ?)"
_DELETE_EXPECTED: Final = "DELETE FROM expected WHERE task = ? AND generation = ?"
_DELETE_VOUCHERS: Final = "DELETE FROM vouchers WHERE chain_id = ? AND contract = ? AND payer = ? AND payee = ?"
_INSERT_VOUCHER: Final = "INSERT OR REPLACE INTO vouchers VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
_INSERT_ACCOUNT: Final = "INSERT OR REPLACE INTO accounts VALUES (?, ?, ?, ?, ?, ?)"
_SELECT_VOUCHERS: Final = (
    "SELECT chain_id, contract, payer, payee, cumulative_wei, tasks_root, signature, tasks "
    "FROM vouchers ORDER BY written_at"
)


@attrs.frozen(kw_only=True)
class StoredVoucher:
    """A voucher read from the store."""

    verified: VerifiedVoucher

    @property
    def channel(self) -> tuple[Escrow, Address, Address]:
        """Contract, payer and payee."""
        return self.verified.escrow, self.verified.voucher.requester, self.verified.voucher.worker


class VoucherStore:
    """The voucher database, with expected rewards cached in memory. Create one with ``open_voucher_store``."""

    def __init__(self, connection: sqlite3.Connection, *, path: Path, clock: Callable[[], float]) -> None:
        self._connection: Final = connection
        self._path: Final = path
        self._clock: Final = clock
        self._write_lock: Final = trio.Lock()
        self._expected = _read_expected(connection, since=clock() - EXPECTED_TTL_S)
        self._unsaved_ious: list[tuple[Any, ...]] = []
        _read_all(connection)  # detect corruption now, while the caller can report it

    async def note_account(self, account: Account, *, rpc: str | None) -> None:
        """Save the worker's payment account, and the node URL from the swarm's settings.

        Raises:
            StoreFull: the disk is full.
        """
        escrow = account.escrow
        channel_key = (escrow.chain_id, escrow.address, account.payer, account.payee)
        await self._write([(_INSERT_ACCOUNT, [(*channel_key, rpc, self._clock())])])

    def last_voucher(self, escrow: Escrow, payer: Address, payee: Address) -> VerifiedVoucher | None:
        """Return the channel's voucher with the highest amount, if any. This blocks, and is meant for startup."""
        wanted = (escrow, payer, payee)
        verified = [stored.verified for stored in _read_all(self._connection) if stored.channel == wanted]
        return max(verified, key=lambda stored: stored.cumulative_wei, default=None)

    def expected(self, task: TaskId, generation: int) -> Expected | None:
        """Return a task's promised reward, or None if the task is unknown or already paid."""
        return self._expected.get((task, generation))

    async def expect(self, task: TaskId, generation: int, expected: Expected) -> None:
        """Record a task's promised reward.

        Raises:
            StoreFull: the disk is full. The reward is still tracked in memory.
        """
        self._expected[task, generation] = expected
        row = (task, generation, expected.result, str(expected.reward_wei), self._clock())
        await self._write([(_INSERT_EXPECTED, [row])])

    async def save_voucher(self, kept: VerifiedVoucher, *, tasks: Iterable[tuple[TaskId, int]]) -> None:
        """Durably replace the channel's voucher, and mark these tasks as paid.

        Raises:
            StoreFull: the disk is full or the file is corrupt. Nothing was written.
        """
        paid = [key for key in tasks if key in self._expected]
        await self._write(
            [
                (_DELETE_VOUCHERS, [_channel_key(kept)]),
                (_INSERT_VOUCHER, [_to_row(kept, at=self._clock())]),
                (_DELETE_EXPECTED, paid),
            ]
        )
        for key in paid:
            del self._expected[key]

    async def save_iou(self, payer: Address, done: Done, iou: str) -> None:
        """Store the IOU for a result. Those that arrive together share one write, which also deletes old ones.

        Raises:
            StoreFull: the disk is full. The IOU is written with the next one.
        """
        self._unsaved_ious.append((payer, done.task, done.cid, done.fence, iou, self._clock()))
        await self._flush_ious()

    async def list_ious(self, payer: Address, *, after_fence: int) -> list[str]:
        """Return the IOUs for leases with higher fences, starting with those that a voucher covers."""
        with contextlib.suppress(StoreFull):
            await self._flush_ious()
        async with self._write_lock:
            query = partial(self._connection.execute, _SELECT_IOUS, (payer, after_fence))
            stored = await trio.to_thread.run_sync(lambda: [iou for (iou,) in query()])
            return stored + [iou for *_, iou, _ in self._unsaved_ious]

    async def _flush_ious(self) -> None:
        async with self._write_lock:
            if rows := self._unsaved_ious[:]:
                limits = (2 * len(rows), self._clock() - IOU_TTL_S, MAX_IOUS)
                batch = [(_INSERT_IOU, rows), (_DELETE_OLD_IOUS, [limits])]
                await trio.to_thread.run_sync(sqlite_file.write, self._connection, self._path, batch)
                del self._unsaved_ious[: len(rows)]

    async def _write(self, batch: Sequence[sqlite_file.Statement]) -> None:
        async with self._write_lock:  # one thread at a time
            await trio.to_thread.run_sync(sqlite_file.write, self._connection, self._path, batch)


@contextlib.asynccontextmanager
async def open_voucher_store(path: Path, *, clock: Callable[[], float]) -> AsyncIterator[VoucherStore]:
    """Open the voucher store of a data directory that the caller has locked.

    Args:
        path: the SQLite file, which is created if necessary.
        clock: returns the Unix time.

    Raises:
        StoreFull: the disk is full.
        ConfigurationError: the file is corrupt or was written by a newer release.
    """
    try:
        with translate_disk_full(path):
            connection = await trio.to_thread.run_sync(_connect, path)
            store = VoucherStore(connection, path=path, clock=clock)
    except sqlite3.Error as exc:
        raise ConfigurationError(
            f"cannot open the voucher store {path}: {exc}",
            hint="this file holds your earnings, so do not delete it; restore it from a backup",
        ) from exc
    try:
        yield store
    finally:
        connection.close()


def _connect(path: Path) -> sqlite3.Connection:
    connection = sqlite_file.open_file(path, schema=_SCHEMA, version=SCHEMA_VERSION, synchronous="FULL")
    connection.execute(_IOU_SCHEMA)
    return connection


def _channel_key(verified: VerifiedVoucher) -> tuple[Any, ...]:
    return verified.escrow.chain_id, verified.escrow.address, verified.voucher.requester, verified.voucher.worker


def _to_row(verified: VerifiedVoucher, *, at: float) -> tuple[Any, ...]:
    voucher = verified.voucher
    return (
        *_channel_key(verified),
        str(voucher.cumulative_wei),
        voucher.tasks_root,
        verified.signature,
        verified.tasks,
        at,
    )


def _read_all(connection: sqlite3.Connection) -> list[StoredVoucher]:
    """Read all vouchers. A file from an older release may have several per channel."""
    return [StoredVoucher(verified=_from_row(row)) for row in connection.execute(_SELECT_VOUCHERS)]


def _from_row(row: tuple[object, ...]) -> VerifiedVoucher:
    """Parse a row of ``vouchers``. Raise ``sqlite3.DatabaseError`` if it is invalid."""
    chain_id, contract, payer, payee, cumulative_wei, root, signature, tasks = row
    if not (
        isinstance(chain_id, int)
        and isinstance(tasks, int)
        and isinstance(contract, str)
        and isinstance(payer, str)
        and isinstance(payee, str)
        and isinstance(root, bytes)
        and len(root) == WORD_BYTES
        and isinstance(signature, bytes)
        and len(signature) == SIGNATURE_BYTES
        and tasks >= 0
    ):
        raise sqlite3.DatabaseError("it contains an invalid voucher")
    voucher = Voucher(requester=payer, worker=payee, cumulative_wei=_parse_wei(cumulative_wei), tasks_root=root)
    escrow = Escrow(chain_id=chain_id, address=contract)
    return VerifiedVoucher(escrow=escrow, voucher=voucher, signature=signature, tasks=tasks)


def _parse_wei(text: object) -> Wei:
    if not isinstance(text, str) or not text.isascii() or not text.isdigit() or len(text) > MAX_WEI_DIGITS:
        raise sqlite3.DatabaseError("it contains an invalid amount")
    return int(text)


def _read_expected(connection: sqlite3.Connection, *, since: float) -> dict[tuple[TaskId, int], Expected]:
    """Delete the expected rewards recorded before the Unix time ``since``, and return the rest."""
    with connection:
        connection.execute("DELETE FROM expected WHERE written_at < ?", (since,))
    rows = connection.execute("SELECT task, generation, result, reward_wei FROM expected")
    return {
        (task, generation): Expected(result=result, reward_wei=_parse_wei(reward_wei))
        for task, generation, result, reward_wei in rows
    }


@attrs.frozen(kw_only=True)
class StoredAccount:
    """A stored payment account, with the most recent node URL from the swarm's settings."""

    escrow: Escrow
    payer: Address
    payee: Address
    rpc: str | None


def read_unpaid(path: Path) -> list[Wei]:
    """Return the reward of each result that has no voucher yet. Safe to call while a worker is running.

    Raises:
        ConfigurationError: the file cannot be read.
    """
    with _open_for_reading(path) as connection:
        rows = connection.execute("SELECT DISTINCT result, reward_wei FROM expected") if connection else ()
        return [_parse_wei(reward_wei) for _, reward_wei in rows]


@contextlib.contextmanager
def _open_for_reading(path: Path) -> Iterator[sqlite3.Connection | None]:
    """Yield a read-only connection, or None if the worker has not created the schema yet."""
    if not path.exists():
        yield None
        return
    if path.stat().st_size % 512:  # SQLite notices an incomplete page only when it reads that page
        raise ConfigurationError(f"cannot read the voucher store {path}: the file is truncated")
    try:
        with contextlib.closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=rw", uri=True)) as connection:
            connection.execute("PRAGMA query_only=ON")
            (version,) = connection.execute("PRAGMA user_version").fetchone()
            has_schema = version or connection.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]
            yield connection if has_schema else None
    except sqlite3.Error as exc:
        raise ConfigurationError(f"cannot read the voucher store {path}: {exc}") from exc


def read_voucher_store(path: Path) -> list[tuple[StoredAccount, StoredVoucher | None]]:
    """Return each account with its latest voucher, oldest account first. Safe to call while a worker is running.

    Raises:
        ConfigurationError: the file cannot be read.
    """
    with _open_for_reading(path) as connection:
        if connection is None:
            return []
        accounts = connection.execute(
            "SELECT chain_id, contract, payer, payee, rpc FROM accounts ORDER BY written_at"
        ).fetchall()
        vouchers = _read_all(connection)
    last = {stored.channel: stored for stored in sorted(vouchers, key=lambda stored: stored.verified.cumulative_wei)}
    entries = []
    for chain_id, contract, payer, payee, rpc in accounts:
        account = StoredAccount(escrow=Escrow(chain_id=chain_id, address=contract), payer=payer, payee=payee, rpc=rpc)
        if not (
            isinstance(chain_id, int) and all(isinstance(value, str) for value in (contract, payer, payee, rpc or ""))
        ):
            raise ConfigurationError(f"cannot read the voucher store {path}: it contains an invalid account")
        entries.append((account, last.get((account.escrow, payer, payee))))
    return entries
