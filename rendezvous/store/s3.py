"""A root store with its packs in a bucket and its index in the ledger's database.

The ledger and the bucket hold the same random ID. Without that check, a mistyped prefix would look like lost packs, and
two ledgers that shared a prefix would delete each other's results.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import AsyncIterator, Callable, Container
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, ParamSpec, TypeVar

import structlog

from rendezvous.directory import RootDirectory
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.bucket import Bucket, BucketUnreachable
from rendezvous.store.directory import PackedStore
from rendezvous.store.port import Inline, nothing_inline
from swarm.errors import ConfigurationError
from swarm.ipfs.blocks import COPY_BLOCKS, BlockStore, FileStore
from swarm.ipfs.pack_index import Database, PackIndex, batched
from swarm.ipfs.pack_store import ABANDONED_AFTER_S
from swarm.model import Cid

log = structlog.get_logger()

ID_OBJECT: Final = "ledger-id"
#: The store has its own threads, so that an S3 outage cannot block ledger reads.
THREADS: Final = 16

_P = ParamSpec("_P")
_T = TypeVar("_T")


@asynccontextmanager
async def open_s3_store(url: str, ledger: str, *, inline: Inline = nothing_inline) -> AsyncIterator[S3Store]:
    """Open the store at ``s3://bucket/prefix`` for the ledger at a location.

    Raises:
        ConfigurationError: boto3 or credentials are missing, or the bucket does not belong to this ledger.
        UnreachableError: The bucket or the database is unavailable.
    """
    from rendezvous.store.ledger_index import open_index_database

    with ExitStack() as stack:
        bucket = stack.enter_context(closing(await asyncio.to_thread(Bucket, url)))
        database, clock = open_index_database(ledger)
        stack.callback(database.close)
        executor = ThreadPoolExecutor(THREADS, thread_name_prefix="s3")
        stack.callback(executor.shutdown, wait=False, cancel_futures=True)
        ledger_id = await asyncio.to_thread(_claim_bucket, bucket, database)
        yield S3Store(bucket, database, ledger_id=ledger_id, executor=executor, clock=clock, inline=inline)


def _claim_bucket(bucket: Bucket, database: Database) -> bytes:
    """Check that the bucket is writable and belongs to this ledger, and return their shared ID."""
    found = bucket.get_object(ID_OBJECT)
    insert = "INSERT INTO pack_bucket (n, id, url) VALUES (1, ?, ?) ON CONFLICT DO NOTHING"
    database.write([(insert, (secrets.token_hex(16), bucket.url))])
    ((stored_id, previous_url),) = database.read("SELECT id, url FROM pack_bucket")
    ledger_id: bytes = stored_id.encode()
    if found not in (None, ledger_id):
        raise ConfigurationError(
            f"{bucket.url} holds the results of another ledger", hint="choose an unused prefix, or correct --ledger"
        )
    if found is None and database.read("SELECT 1 FROM pack_blocks LIMIT 1"):
        raise ConfigurationError(
            f"this ledger's results were stored in {previous_url}, and {bucket.url}/{ID_OBJECT} does not exist",
            hint="check --store and AWS_ENDPOINT_URL; to move the store, copy all of its objects first",
        )
    bucket.put_object(ID_OBJECT, ledger_id)
    return ledger_id


#: The index is checked again after each recovery. See ``rendezvous.ledger.timeline.Mark.era``.
_ERA: Final = "SELECT coalesce(max(value), 0) FROM counters WHERE name IN ('term', 'era')"


class S3Store(PackedStore):
    """See ``open_s3_store``."""

    def __init__(
        self,
        bucket: Bucket,
        database: Database,
        *,
        ledger_id: bytes,
        executor: Executor,
        clock: Callable[[], float],
        inline: Inline,
    ) -> None:
        super().__init__(FileStore(bucket, PackIndex(database), clock=clock), inline=inline)
        self._bucket = bucket
        self._database = database
        self._ledger_id = ledger_id
        self._executor = executor
        self._last_error: str | None = None

    async def unreachable_reason(self) -> str | None:
        if self._last_error is not None:  # requests cost money, so probe only after a failure
            with suppress(BucketUnreachable, TimeoutError):
                await asyncio.wait_for(self._run(self._bucket.put_object, ID_OBJECT, self._ledger_id), timeout=2)
                self._last_error = None
        return self._last_error

    async def sweep(self, live: Container[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        started = time.monotonic()
        now = await self._run(self._blocks.clock)  # this may query the database
        return await self._run(self._blocks.sweep, live, used_before=now - min_age_s - (time.monotonic() - started))

    async def prepare(self, directory: RootDirectory, reader: LedgerReader) -> None:
        """Make existing results readable before a root starts: upload local blocks, and repair a restored index.

        Raises:
            ConfigurationError: The ledger has results in a store that cannot be copied.
        """
        await self._run(self._prepare, directory, reader)

    async def repair_index(self) -> None:
        """Reconcile the index with the bucket, because the ledger went back while this root was running."""
        await self._run(self._repair_index)

    def _repair_index(self) -> None:
        ((era,),) = self._database.read(_ERA)
        if self._database.read("SELECT url, term FROM pack_bucket")[0] != (self._bucket.url, era):
            self._blocks.repair()
            self._database.write([("UPDATE pack_bucket SET term = ? WHERE url = ?", (era, self._bucket.url))])

    def _prepare(self, directory: RootDirectory, reader: LedgerReader) -> None:
        ((url, term),) = self._database.read("SELECT url, term FROM pack_bucket")
        can_copy = has_blocks(directory.blocks) and not directory.copies.exists()
        if term is None and not can_copy and any(reader.result_cids()):
            raise ConfigurationError(
                f"this ledger has results in Kubo or on another root, which would be missing from {self._bucket.url}",
                hint="start the root that has the blocks with --store first; to leave Kubo, use a new ledger",
            )
        current = self._bucket.url, self._database.read(_ERA)[0][0]
        if (url, term) != current:
            self._blocks.repair()
        if is_migrating := has_blocks(directory.blocks):
            log.info("store_uploading", directory=str(directory.blocks), store=self._bucket.url)
            with closing(BlockStore(directory.blocks, max_bytes=None)) as local:
                for cids in batched(local.cids(), COPY_BLOCKS):
                    self._blocks.put_compressed(local.get_compressed(cids).values())
        self._database.write([("UPDATE pack_bucket SET url = ?, term = ?", current)])
        if is_migrating:
            copy = directory.blocks.rename(f"{directory.blocks}.uploaded-{self._blocks.clock():.0f}")
            log.info("store_uploaded", store=self._bucket.url, hint=f"you can delete {copy}")

    async def _run(self, function: Callable[_P, _T], /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        try:
            return await asyncio.get_running_loop().run_in_executor(self._executor, partial(function, *args, **kwargs))
        except BucketUnreachable as exc:
            self._last_error = str(exc)
            raise


def has_blocks(directory: Path) -> bool:
    """Return True if a block directory has content, in any release's layout."""
    return any(any(directory.glob(pattern)) for pattern in ("packs/*.pack", "small.sqlite", "??/baf*"))
