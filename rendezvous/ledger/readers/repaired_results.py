"""Queries for the amended manifests that the root stores beside signed results."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from rendezvous.ledger.db.reading import Reader, ReadingDatabase
from swarm.model import Cid
from swarm.wire import ResultView


def find_repaired_results(database: ReadingDatabase, results: Iterable[Cid | None]) -> dict[Cid, Cid]:
    """Return the amended manifests of those results that have one."""
    sql = "SELECT original, result FROM repaired_results WHERE original IN (SELECT value FROM json_each(:cids))"
    cids = [cid for cid in results if cid is not None]
    return dict(database.rows(sql, cids=cids)) if cids else {}


class RepairedResultReader(Reader):
    """The queries that every list of results passes through."""

    def find_repaired_results(self, results: Iterable[Cid | None]) -> dict[Cid, Cid]:
        return find_repaired_results(self._database, results)

    def use_repaired_results(self, views: Sequence[ResultView]) -> tuple[ResultView, ...]:
        """Replace each result that has been repaired."""
        repaired = self.find_repaired_results(view.result for view in views)
        return tuple(
            msgspec.structs.replace(view, result=repaired[view.result]) if view.result in repaired else view
            for view in views
        )
