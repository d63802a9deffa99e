"""Reads of results: their CIDs, manifests that came inline, and what was signed for them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import orjson

from rendezvous.ledger.db.reading import PAGE_MOST, Reader
from rendezvous.ledger.models.ops import SignedReceipt
from rendezvous.ledger.models.views import unpack
from swarm.model import Address, Cid, TaskId

__all__ = ["ResultReader"]


class ResultReader(Reader):
    """Results, manifests and receipts."""

    def receipt(self, task: TaskId, *, owner: str | None = None, worker: Address | None = None) -> SignedReceipt | None:
        """What was signed for a task's latest completion.

        Args:
            task: whose.
            owner: whose it must be; None is anybody's.
            worker: who must have signed; None is anybody.
        """
        sql = """
            SELECT task, generation, fence, worker, payout, result, reward_wei, signature, accepted_at, acceptance
            FROM receipts
            WHERE task = :task AND (worker = :worker OR :worker IS NULL) AND (:anybodys = 1 OR EXISTS (
                SELECT 1 FROM tasks JOIN jobs ON jobs.n = tasks.job WHERE tasks.id = :task AND jobs.owner = :owner))
            ORDER BY generation DESC LIMIT 1
        """
        row = self._database.row(sql, task=task, worker=worker, owner=owner, anybodys=int(owner is None))
        return None if row is None else SignedReceipt(**{**row._asdict(), "reward_wei": int(row.reward_wei)})

    def manifest(self, cid: Cid) -> bytes | None:
        """A manifest that came inline with its completion."""
        row = self._database.row("SELECT body FROM manifests WHERE cid = :cid", cid=cid)
        return None if row is None else row.body

    def manifests(self, cids: Iterable[Cid]) -> dict[Cid, bytes]:
        """Those of these manifests that came inline with their completions."""
        found = self._database.rows(
            "SELECT cid, body FROM manifests WHERE cid IN (SELECT value FROM json_each(:cids))", cids=list(cids)
        )
        return {row.cid: row.body for row in found}

    def inline_manifests(self, after: int, up_to: int) -> list[tuple[Cid, bytes]]:
        """The manifests that came inline with the completions after one event, up to another; each once."""
        sql = """
            SELECT cid, body FROM manifests WHERE cid IN (
                SELECT tasks.result FROM events JOIN tasks ON tasks.seq = events.seq
                WHERE events.id > :after AND events.id <= :up_to AND events.move = 'completed')
        """
        found = self._database.rows(sql, after=after, up_to=up_to)
        return [(row.cid, row.body) for row in found]

    def result_cids(self) -> Iterator[Cid]:
        """The results that wait for a second worker's, and of all tasks, oldest task first; then of archived ones."""
        waiting = self._database.rows("SELECT result FROM first_results WHERE result IS NOT NULL")
        yield from (orjson.loads(row.result)["cid"] for row in waiting)
        after = 0
        while found := self._database.rows(
            """
            SELECT seq, result FROM tasks WHERE seq > :after AND result IS NOT NULL ORDER BY seq LIMIT :most
            """,
            after=after,
            most=PAGE_MOST,
        ):
            yield from (row.result for row in found)
            after = found[-1].seq
        after = 0
        while found := self._database.rows(
            "SELECT seq, record FROM archive WHERE seq > :after AND status = 'completed' ORDER BY seq LIMIT :most",
            after=after,
            most=PAGE_MOST,
        ):
            yield from (unpack(row.record)[0].result for row in found)
            after = found[-1].seq
