"""Queries about results: their CIDs, inline manifests and signed receipts."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import SignedReceipt
from rendezvous.ledger.models.views import unpack
from swarm.model import Address, Cid, TaskId

#: Many calls can return the same value, so a plain ``IN`` would read a row for each of them.
_INLINE_BLOCKS: Final = Sql("""
    SELECT j.value, coalesce(
        (SELECT body FROM manifests WHERE cid = j.value),
        (SELECT record FROM manifests WHERE record_cid = j.value LIMIT 1))
    FROM json_each(:digests) AS j
""")


class InlineResult(NamedTuple):
    """A row of the table of inline manifests."""

    cid: Cid
    manifest: bytes
    record_cid: Cid | None
    record: bytes | None


class ResultReader(Reader):
    """The result queries of the ledger reader."""

    def receipt(self, task: TaskId, *, owner: str | None = None, worker: Address | None = None) -> SignedReceipt | None:
        """Return the receipt for a task's latest completion.

        Args:
            task: the task ID.
            owner: if given, the task must belong to this owner.
            worker: if given, this worker must have signed the receipt.
        """
        sql = """
            SELECT task, generation, fence, worker, payout, result, reward_wei, signature, accepted_at, acceptance
            FROM receipts
            WHERE task = :task AND (worker = :worker OR :worker IS NULL) AND (:any_owner = 1 OR EXISTS (
                SELECT 1 FROM tasks JOIN jobs ON jobs.n = tasks.job WHERE tasks.id = :task AND jobs.owner = :owner))
            ORDER BY generation DESC LIMIT 1
        """
        row = self._database.row(sql, task=task, worker=worker, owner=owner, any_owner=int(owner is None))
        return None if row is None else SignedReceipt(**{**row._asdict(), "reward_wei": int(row.reward_wei)})

    def bucket_url(self) -> str | None:
        """Return the URL of the S3 store, if it holds this ledger's results."""
        sql = "SELECT url FROM pack_bucket WHERE term IS NOT NULL AND EXISTS (SELECT 1 FROM pack_blocks)"
        row = self._database.row(sql)
        return None if row is None else row.url

    def manifest(self, cid: Cid) -> bytes | None:
        """Return a manifest if it was submitted inline with its completion."""
        row = self._database.row("SELECT body FROM manifests WHERE cid = :cid", cid=cid)
        return None if row is None else row.body

    def manifests(self, cids: Iterable[Cid]) -> dict[Cid, bytes]:
        """Return the inline manifests among these CIDs."""
        rows = self._database.rows(
            "SELECT cid, body FROM manifests WHERE cid IN (SELECT value FROM json_each(:cids))", cids=list(cids)
        )
        return {row.cid: row.body for row in rows}

    def inline_blocks(self, cids: Iterable[Cid]) -> dict[Cid, bytes]:
        """Return the inline manifests and records among these CIDs."""
        rows = self._database.select(_INLINE_BLOCKS, digests=list(cids))
        return {cid: block for cid, block in rows if block is not None}

    def inline_results(self, cids: Iterable[Cid]) -> list[InlineResult]:
        """Return the inline manifests among these CIDs, each with its record if that is inline too."""
        sql = "SELECT cid, body, record_cid, record FROM manifests WHERE cid IN (SELECT value FROM json_each(:cids))"
        return [InlineResult(*row) for row in self._database.rows(sql, cids=list(cids))]

    def inline_manifests(self, after: int, up_to: int) -> list[tuple[Cid, bytes]]:
        """Return the distinct inline manifests and records of the completions with ``after < event ID <= up_to``.

        Those of private jobs are omitted, because the caller copies them to Kubo.
        """
        sql = """
            SELECT cid, body, record_cid, record FROM manifests WHERE cid IN (
                SELECT tasks.result FROM events JOIN tasks ON tasks.seq = events.seq JOIN jobs ON jobs.n = tasks.job
                WHERE events.id > :after AND events.id <= :up_to AND events.move = 'completed'
                    AND coalesce(jobs.is_trusted_only, 0) = 0)
        """
        rows = self._database.rows(sql, after=after, up_to=up_to)
        records = {row.record_cid: row.record for row in rows if row.record_cid is not None}
        return [*records.items(), *((row.cid, row.body) for row in rows)]

    def result_cids(self) -> Iterator[Cid]:
        """Yield all result CIDs: those of tasks (oldest first), then archived ones, then repaired ones.

        Results move in the same order, so one that moves during the scan is not missed. Deleted jobs are skipped.
        """
        sql = """
            SELECT seq, result FROM tasks WHERE seq > :after AND result IS NOT NULL
                AND job NOT IN (SELECT n FROM deleted_jobs) ORDER BY seq LIMIT :limit
        """
        yield from (row.result for row in self._database.scan(sql, after=0))
        sql = """
            SELECT seq, record FROM archive WHERE seq > :after AND status = 'completed'
                AND job NOT IN (SELECT n FROM deleted_jobs) ORDER BY seq LIMIT :limit
        """
        yield from (unpack(row.record)[0].result for row in self._database.scan(sql, after=0))
        sql = """
            SELECT original, result FROM repaired_results WHERE original > :after
                AND job NOT IN (SELECT n FROM deleted_jobs) ORDER BY original LIMIT :limit
        """
        yield from (row.result for row in self._database.scan(sql, after=""))
