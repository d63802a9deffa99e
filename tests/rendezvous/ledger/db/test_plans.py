"""Query plans on SQLite."""

from __future__ import annotations

from pathlib import Path

from rendezvous.ledger.crawler.frontier import quotas
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.tasks import cookies
from rendezvous.money import journal

JOINS = {
    f"{module.__name__}.{name}": value
    for module in (quotas, cookies, journal)
    for name, value in vars(module).items()
    if isinstance(value, Sql) and "FROM json_each(?) AS j" in value.sqlite and "UNION" not in value.sqlite
}


def test_lists_are_the_outer_loop_of_their_joins(tmp_path: Path) -> None:
    """Otherwise, each lookup reads all of a job's rows, and a crawl takes quadratic time."""
    engine = open_engine(str(tmp_path / "ledger.sqlite"))
    migrate(engine)
    with engine.connect() as connection:
        for name, statement in JOINS.items():
            plan = connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {statement.sqlite}", (None,) * len(statement.names))
            assert plan.all()[0].detail.startswith("SCAN j "), name
    engine.dispose()
