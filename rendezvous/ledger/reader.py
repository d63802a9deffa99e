"""What can be read of the ledger. Readers have connections of their own: they and the writer never wait for each other.

Every method is one short read transaction and may be called from any thread. Pages are keyset pages: the cursor is the
last row's place, so that a page costs the same wherever it is. Each subject has a file of its own (``task_reader``,
``job_reader`` …); what is here says which ready tasks can go out, and to whom.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy.engine import Engine

from rendezvous.ledger.db.tables import TERM
from rendezvous.ledger.models.base import WorkerFacts, WorkerRef
from rendezvous.ledger.readers.hosts import SiteReader
from rendezvous.ledger.readers.results import ResultReader
from rendezvous.ledger.readers.rules import RuleReader
from rendezvous.ledger.readers.schedules import ScheduleReader
from rendezvous.ledger.readers.tasks import TaskReader
from rendezvous.ledger.readers.workers import KeyRow, WorkerReader
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.transaction import load_money
from rendezvous.ledger.tasks.explain import looking, why_not
from rendezvous.policy.pauses import Pause
from rendezvous.policy.rate_limit import FOREVER
from swarm.model import Refusal, TaskId

__all__ = ["KeyRow", "LedgerReader"]


class LedgerReader(TaskReader, ScheduleReader, WorkerReader, RuleReader, ResultReader, SiteReader):
    """Reads of one ledger.

    *Resource handling*: borrows connections of the engine for the length of a call.

    Raises:
        LedgerUnavailable: (every method) the database can't be read.
    """

    def __init__(self, engine: Engine, *, settings: LedgerSettings | None = None) -> None:
        super().__init__(engine)
        self._settings: Final = settings or LedgerSettings()

    if not TYPE_CHECKING:  # whoever is checked says ``MoneyReader(reader)``

        def __getattr__(self, name: str) -> Any:
            """What is read of money could be asked for here."""
            if name.startswith("_"):
                raise AttributeError(name)
            return getattr(load_money().MoneyReader(self), name)

    def refusals(
        self, task: TaskId, workers: Sequence[tuple[WorkerRef, WorkerFacts]], *, now: float
    ) -> list[tuple[WorkerRef, Refusal | None]]:
        """Why each of these workers doesn't get a task now; None where it would. The same code decides the grants.

        Args:
            task: its id; one that doesn't exist gives an empty list.
            workers: the live workers, and what they said they are.
            now: ledger time, seconds.
        """
        return why_not(self._database, task, workers, settings=self._settings, now=now)

    def pauses(self) -> list[Pause]:
        """What is paused: the swarm first, then hosts and jobs."""
        pauses = looking(self._database, settings=self._settings, now=0.0).book.rules.pauses
        swarm = [] if pauses.swarm is None else [pauses.swarm]
        return [*swarm, *pauses.hosts.values(), *pauses.jobs.values()]

    def term(self) -> int:
        """The term that the last restore of this ledger began; 0 where it never was restored."""
        row = self._database.row("SELECT value FROM counters WHERE name = :name", name=TERM)
        return 0 if row is None else int(row.value)

    def next_in_line(self, limit: int) -> list[TaskId]:
        """Tasks that go out next: the first of each demand, then the first of hosts whose pace keeps them closed."""
        sql = """
            SELECT id FROM tasks WHERE seq IN (
                SELECT seq FROM (
                    SELECT (SELECT head_seq FROM lanes
                        WHERE demand = demands.n AND head_seq IS NOT NULL AND opens_at IS NULL
                        ORDER BY head_rank, head_seq LIMIT 1) AS seq
                    FROM demands
                ) AS open WHERE seq IS NOT NULL LIMIT :most
            )
            UNION ALL
            SELECT id FROM tasks WHERE seq IN (
                SELECT head_seq FROM lanes WHERE opens_at IS NOT NULL AND head_seq IS NOT NULL
                ORDER BY opens_at LIMIT :most
            )
        """
        return [row.id for row in self._database.rows(sql, most=limit)][:limit]

    def openings(self, now: float) -> tuple[float | None, int]:
        """When the next line of ready tasks opens that its host's pace keeps closed, and how many are open by now.

        Args:
            now: ledger time, seconds.

        Returns:
            A ledger time, None where no line is closed; and how many closed lines a turn would open now.
        """
        # Asked for twenty times a second while workers wait for paced hosts: what stays closed isn't looked through.
        sql = """
            SELECT
                (SELECT opens_at FROM lanes WHERE opens_at < :forever AND head_seq IS NOT NULL
                    ORDER BY opens_at LIMIT 1) AS next,
                (SELECT count(*) FROM lanes WHERE opens_at <= :now AND head_seq IS NOT NULL) AS open
        """
        row = self._database.row(sql, now=now, forever=FOREVER)
        return row.next, row.open

    def oldest_ready_since(self) -> float | None:
        """Since when the first submitted of the tasks that are first in their lines is ready, ledger seconds.

        Returns:
            None where none is ready.
        """
        # Of the lanes: the least number of all ready tasks would be looked for among all that were ever finished.
        sql = """
            SELECT events.at FROM tasks JOIN events ON events.id = tasks.last_event
            WHERE tasks.seq = (SELECT min(head_seq) FROM lanes)
        """
        row = self._database.row(sql)
        return None if row is None else float(row.at)

    def ready_by_host(self, limit: int) -> list[tuple[str, int]]:
        """The hosts that have most ready tasks, and how many."""
        sql = """
            SELECT hosts.host, CAST(sum(ready.tasks) AS BIGINT) AS tasks
            FROM (SELECT lane, count(*) AS tasks FROM tasks WHERE status = 'pending' GROUP BY lane) ready
            JOIN lanes ON lanes.n = ready.lane
            JOIN hosts ON hosts.n = lanes.host
            GROUP BY hosts.host ORDER BY 2 DESC, 1 LIMIT :most
        """
        found = self._database.rows(sql, most=limit)
        return [(row.host, row.tasks) for row in found]

    def empty_lanes(self) -> list[int]:
        """Lanes (their numbers) that no task is in."""
        # Not NOT IN: PostgreSQL would read all tasks again for each lane.
        sql = "SELECT n FROM lanes WHERE head_seq IS NULL EXCEPT SELECT lane FROM tasks LIMIT 10000"
        return [row.n for row in self._database.rows(sql)]
