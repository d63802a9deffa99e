"""Queries about results: their CIDs, inline manifests and signed receipts."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.models.ops import SignedReceipt
from rendezvous.ledger.models.views import unpack
from swarm.model import Address, Cid, TaskId

__all__ = ["ResultReader"]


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

    def inline_manifests(self, after: int, up_to: int) -> list[tuple[Cid, bytes]]:
        """Return the distinct inline manifests of the completions with ``after < event ID <= up_to``."""
        sql = """
            SELECT cid, body FROM manifests WHERE cid IN (
                SELECT tasks.result FROM events JOIN tasks ON tasks.seq = events.seq
                WHERE events.id > :after AND events.id <= :up_to AND events.move = 'completed')
        """
        rows = self._database.rows(sql, after=after, up_to=up_to)
        return [(row.cid, row.body) for row in rows]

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
