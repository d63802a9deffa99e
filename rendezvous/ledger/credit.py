"""The credit of workers: their daily totals of accepted tasks, and the names of their owners.

A task counts once, for the worker whose result has completed it, and in the same transaction. The totals refer to no
task or job, so they outlive those.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, WorkerRef
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.transaction import Transaction
from swarm.system.text.names import fold_name
from swarm.wire.credit import CreditView

_SET_NAME: Final = Sql("UPDATE workers SET credit_name = :name WHERE n = :n")
_HIDDEN: Final = Sql("SELECT name FROM hidden_names")
_HIDE: Final = Sql("INSERT INTO hidden_names (name) VALUES (:name) ON CONFLICT DO NOTHING")
_SHOW: Final = Sql("DELETE FROM hidden_names WHERE name = :name")


class SetCreditName(Operation[None], frozen=True, kw_only=True):
    """Credit all of a worker's tasks to a name, or to nobody."""

    worker: WorkerRef
    name: str | None


class HideName(Operation[bool], frozen=True, kw_only=True):
    """Hide a name from the public page in any letter case, or show it again. Returns whether that is a change."""

    name: str
    is_hidden: bool
    who: str
    why: str = ""


class Contributor(NamedTuple):
    """The totals of the workers with one name, or of those without one."""

    name: str | None
    workers: int
    tasks: int
    time_s: float
    recent_tasks: int


def set_credit_name(tx: Transaction, op: SetCreditName) -> None:
    tx.db.run(_SET_NAME, name=op.name, n=tx.worker(op.worker).n)


def hide_name(tx: Transaction, op: HideName) -> bool:
    key = fold_name(op.name)
    stored = [name for (name,) in tx.db.rows(_HIDDEN) if fold_name(name) == key]
    if bool(stored) == op.is_hidden:
        return False
    for name in stored or [key]:
        tx.db.run(_HIDE if op.is_hidden else _SHOW, name=name)
    log_action(tx, who=op.who, action="hid name" if op.is_hidden else "showed name", subject=op.name, why=op.why)
    return True


class CreditReader(Reader):
    """The credit queries of the ledger reader. A day is counted from 1970, in UTC."""

    def read_credits(self, workers: Sequence[WorkerRef]) -> dict[WorkerRef, CreditView]:
        """Return the credit of those of some workers that the ledger knows."""
        sql = """
            SELECT address, instance, credit_name, coalesce(sum(tasks), 0) AS tasks, coalesce(sum(time_s), 0) AS time_s
            FROM workers LEFT JOIN credits ON credits.worker = workers.n
            WHERE address IN (SELECT value FROM json_each(:addresses))
                AND instance IN (SELECT value FROM json_each(:instances))
            GROUP BY address, instance, credit_name
        """
        if not workers:
            return {}
        addresses = list({worker.address for worker in workers})
        rows = self._database.rows(sql, addresses=addresses, instances=[worker.instance for worker in workers])
        return {
            WorkerRef(row.address, row.instance): CreditView(int(row.tasks), round(row.time_s, 3), row.credit_name)
            for row in rows
        }

    def list_contributors(self, recent_days: range = range(0)) -> list[Contributor]:
        """Return the totals for each name that has any, the largest first."""
        sql = """
            SELECT credit_name, count(*) AS workers, sum(tasks) AS tasks, sum(time_s) AS time_s, sum(recent) AS recent
            FROM (
                SELECT worker, sum(tasks) AS tasks, sum(time_s) AS time_s,
                    sum(CASE WHEN day >= :start AND day < :stop THEN tasks ELSE 0 END) AS recent
                FROM credits GROUP BY worker) totals
            JOIN workers ON workers.n = totals.worker GROUP BY credit_name ORDER BY 3 DESC, 1
        """
        return [
            Contributor(row.credit_name, row.workers, int(row.tasks), row.time_s, int(row.recent))
            for row in self._database.rows(sql, start=recent_days.start, stop=recent_days.stop)
        ]

    def count_daily_tasks(self, *, since_day: int) -> dict[int, int]:
        sql = "SELECT day, sum(tasks) AS tasks FROM credits WHERE day >= :day GROUP BY day"
        return {day: int(tasks) for day, tasks in self._database.rows(sql, day=since_day)}

    def list_hidden_names(self) -> set[str]:
        """Return the hidden names, in the form of ``fold_name``."""
        return {fold_name(name) for (name,) in self._database.rows("SELECT name FROM hidden_names")}
